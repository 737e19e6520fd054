"""Every module path of a release still imports."""

import subprocess
import sys
from pathlib import Path

from node.moved import MOVED

LISTS = Path(__file__).parent.glob("*/modules.txt")
RELEASED = sorted({name for path in LISTS for name in path.read_text().split()})
NEED_RAY = {
    "lnsim.worker.ray_actor",
    "lnsim.worker.ray_host",
    "lnsim.peers.worker.ray_host",
}  # an extra that the tests do not install


def python(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


def test_every_released_path_imports():
    program = """
import importlib, importlib.util, sys
for name in sys.argv[1:]:
    assert importlib.util.find_spec(name.rstrip("?")), name
    if not name.endswith("?"):
        importlib.import_module(name)
"""
    python("-c", program, *(name + "?" * (name in NEED_RAY) for name in RELEASED))


def test_only_released_paths_are_listed():
    assert set(MOVED) <= set(RELEASED)


def test_an_old_path_warns_its_importer_and_gives_the_same_objects():
    program = """
import lnsim.world.loop
from node.crypto import spoken
from node.runtime.tls import MutualTls
from node.runtime.config import BackendConfig, model
import lnsim.stages.world.loop, node.config.model, node.crypto.signmessage, node.runtime.tls.mutual
assert lnsim.world.loop is lnsim.stages.world.loop
assert spoken is node.crypto.signmessage and spoken.__name__ == "node.crypto.signmessage"
assert MutualTls is node.runtime.tls.mutual.MutualTls
assert model is node.config.model and BackendConfig is model.BackendConfig
"""
    said = python("-c", program).stderr
    assert (
        "<string>:2: DeprecationWarning: lnsim.world.loop has moved: import lnsim.stages.world.loop" in said
    )
    assert "<string>:3: DeprecationWarning: node.crypto.spoken has moved" in said
    assert "<string>:4: DeprecationWarning: node.runtime.tls.MutualTls has moved" in said
    assert "<string>:5: DeprecationWarning: node.runtime.config has moved" in said


def test_an_old_path_runs_as_a_program():
    assert "demo" in python("-m", "lnsim.cli", "--help").stdout
