"""How a child process starts, and that it ends with its parent."""

import subprocess
import sys

import psutil
import pytest
from waiting import until

from lnsim.process.process import ChildProcess

PARENT = """
import asyncio, os, pathlib, sys
from lnsim.process.process import ChildProcess

async def main():
    {prepare}
    child = ChildProcess("child", ["/bin/sh", "-c", "echo {{}}; exec /bin/sleep 600"], pathlib.Path())
    await child.start()
    {finish}

asyncio.run(main())
"""


def run_parent(directory, prepare, finish):
    code = PARENT.format(prepare=prepare, finish=finish)
    return subprocess.run([sys.executable, "-c", code], cwd=directory, capture_output=True, check=False)


def test_no_fork_handler_of_the_application_runs_in_a_child(tmp_path):
    """Those of gRPC start threads, which now and then abort the child before its exec."""
    done = run_parent(
        tmp_path, "os.register_at_fork(after_in_child=lambda: os._exit(9))", "await child.stop()"
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("prepare", ["", "os.environ['PATH'] = os.getcwd()"], ids=["util-linux", "BusyBox"])
async def test_a_child_ends_with_its_killed_parent(prepare, tmp_path):
    (tmp_path / "setpriv").write_text("#!/bin/sh\nexit 1\n")  # BusyBox's has no --pdeathsig
    (tmp_path / "setpriv").chmod(0o755)
    (tmp_path / "sleep").symlink_to("/bin/sleep")
    pid = int(run_parent(tmp_path, prepare, "print(child.pid, flush=True); os.kill(os.getpid(), 9)").stdout)

    def is_gone():
        try:
            return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    await until(is_gone)


async def test_a_missing_program_is_named(tmp_path):
    with pytest.raises(FileNotFoundError, match="no-such-program"):
        await ChildProcess("child", ["no-such-program"], tmp_path).start()
