"""Where a world keeps its files: nothing is left of it, nor of one whose process was killed."""

import subprocess
import sys

from lnsim.stages.world import world as world_module
from lnsim.stages.world.loop import run
from lnsim.stages.world.world import World

KILLED = """
import asyncio, os, signal
from pathlib import Path
from lnsim.stages.world import world
from lnsim.stages.world.loop import run

async def live():
    (world.World(1).directory / "database").write_bytes(bytes(1_000))
    os.kill(os.getpid(), signal.SIGKILL)

world.MEMORY = Path({place!r})
run(live())
"""


def test_the_next_world_removes_what_a_killed_one_left(tmp_path, monkeypatch):
    monkeypatch.setattr(world_module, "MEMORY", tmp_path)
    subprocess.run([sys.executable, "-c", KILLED.format(place=str(tmp_path))], check=False)
    (left,) = tmp_path.iterdir()

    async def story():
        one, other = World(1), World(2)
        assert {one.directory, other.directory} == set(tmp_path.iterdir())
        one.close()
        other.close()

    run(story())
    assert not left.exists()
    assert not list(tmp_path.iterdir())
