"""Functions of ours in processes of their own: whatever becomes of one, whoever asked it something hears so."""

import asyncio
import os
import signal
import subprocess
import sys

import psutil
import pytest

from lnsim.process.api_client import CallFailed
from lnsim.process.json_lines import RemoteProcess, serve
from lnsim.process.process import ProcessFailed, Supervisor

pytestmark = pytest.mark.e2e

LIMIT_S = 60


def greeter(connection, greeting):
    async def answer(target, name, arguments):
        if name == "never":
            await asyncio.Event().wait()
        if name == "refuse":
            raise CallFailed("not today", error_code="busy")
        return f"{greeting} {target}" * arguments["times"]

    asyncio.run(serve(connection, answer))


@pytest.fixture
async def supervisor(tmp_path):
    made = Supervisor(tmp_path, lambda *_: None)
    yield made
    await made.stop()
    assert made.left_over() == 0


@pytest.fixture
async def remote(supervisor):
    made = RemoteProcess("x", greeter, "hello")
    await made.spawn(supervisor)
    return made


async def test_each_request_gets_its_own_response_and_a_stop_fails_the_rest(supervisor, remote):
    never = asyncio.create_task(remote.call("", "never", {}))
    answers = await asyncio.gather(*(remote.call("you", "greet", {"times": times}) for times in (500_000, 1)))
    assert answers == ["hello you" * 500_000, "hello you"]
    with pytest.raises(CallFailed, match="not today") as refused:
        await remote.call("", "refuse", {})
    assert refused.value.error_code == "busy"
    await supervisor.stop()
    with pytest.raises(CallFailed, match="x ended with status 0"):
        await never
    assert not supervisor.given_up


async def test_a_process_that_dies_fails_its_pending_request(supervisor, remote):
    child = supervisor.children["x"]
    os.kill(child.pid, signal.SIGSTOP)
    question = asyncio.create_task(remote.call("", "never", {}))
    for _ in range(2):  # until it has been written
        await asyncio.sleep(0)
    child.kill()
    with pytest.raises(CallFailed, match=f"x ended with status {-signal.SIGKILL}"):
        await question
    assert supervisor.given_up == ["x"]


async def test_an_internal_error_ends_the_process_and_is_logged(supervisor, remote):
    with pytest.raises(CallFailed, match="x ended with status 1"):
        await remote.call("you", "greet", {})
    assert "KeyError" in (supervisor.directory / "x.log").read_text()


async def test_one_that_ends_early_is_told_with_its_own_words(supervisor):
    with pytest.raises(ProcessFailed, match="missing 1 required positional argument"):
        await RemoteProcess("x", greeter).spawn(supervisor)


UNGUARDED = """
import signal
from lnsim.process.spawn import SpawnedProcess

def busy(connection):
    import signal
    connection.send("up")
    while True:
        signal.pause()

print("once", flush=True)
signal.signal(signal.SIGINT, signal.default_int_handler)
connection = SpawnedProcess(busy).open()
try:
    print(connection.recv(), flush=True)
    connection.recv()
except KeyboardInterrupt:
    pass
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells a child of its parent's death")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["ctrl-c", "kill"])
def test_a_script_without_a_guard_runs_once_and_leaves_no_process(tmp_path, number):
    (tmp_path / "script.py").write_text(UNGUARDED)
    argv = [sys.executable, tmp_path / "script.py"]
    with subprocess.Popen(
        argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
    ) as parent:
        said = [parent.stdout.readline() for _ in range(2)]
        children = psutil.Process(parent.pid).children(recursive=True)
        os.killpg(parent.pid, number)
        rest, _ = parent.communicate(timeout=LIMIT_S)  # its child holds the same pipe until it is gone
    assert (said, rest) == (["once\n", "up\n"], "")
    assert len(children) == 1
