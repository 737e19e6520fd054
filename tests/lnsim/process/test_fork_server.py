"""Children of a fork server behave as any other child process."""

import asyncio
import gc
from contextlib import closing

import psutil
import pytest
from waiting import until

from lnsim.process.fork_server import ForkedChild, ForkServer
from lnsim.process.process import ProcessFailed

PROGRAM = """
import signal, sys
def main(status):
    if status:
        sys.exit(print("no", file=sys.stderr) or status)
    print('{"ready": true}', flush=True)
    signal.pause()
"""


@pytest.fixture
def server(tmp_path):
    (tmp_path / "forked_program.py").write_text(PROGRAM)
    return ForkServer(["forked_program"], {"PYTHONPATH": str(tmp_path)})


async def test_a_child_has_its_status_and_its_log(server, tmp_path):
    with closing(server), pytest.raises(ProcessFailed, match="status 3 before it was ready\nno"):
        await ForkedChild("one", server, tmp_path, "forked_program:main", 3).start()


async def test_children_outlive_their_server_but_not_their_client(server, tmp_path):
    one, two = (ForkedChild(name, server, tmp_path, "forked_program:main", 0) for name in ("one", "two"))
    with closing(server):
        assert await one.start() == {"ready": True}
        (first := psutil.Process(server.pid)).kill()
        await until(lambda: first.status() == psutil.STATUS_ZOMBIE)
        await two.start()
        assert (one.is_up, two.is_up) == (True, True)
    await until(lambda: not one.is_up and not two.is_up)


async def test_passed_sockets_stay_open_until_the_server_answers_or_ends(server, tmp_path):
    def sockets():
        return {each.fd for each in psutil.Process().net_connections("unix")}

    with closing(server):
        (process := psutil.Process(server.pid)).suspend()
        gc.collect()
        before = sockets()
        starting = asyncio.create_task(ForkedChild("one", server, tmp_path, "forked_program:main", 0).start())
        await until(lambda: len(sockets() - before) >= 4, what="both ends of both pairs are open")
        process.kill()
        with pytest.raises(ProcessFailed, match="the fork server has ended"):
            await starting
