"""What a simulated peer's frontend and backend say to each other goes through no socket, and arrives as through one."""

import asyncio

import pytest

from lnsim.peers.worker.light_runtime import LightRuntime, light_store
from node.config.model import BackendConfig

LINK = "unix:/nowhere/link.sock"


class Log(asyncio.Protocol):
    def __init__(self):
        self.data, self.calls, self.lost = b"", 0, asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.data += data
        self.calls += 1

    def connection_lost(self, exc):
        self.lost.set()


def fail(task, error):
    raise AssertionError(task) from error


async def turn():
    """Everything that was due has happened."""
    for _ in range(3):
        await asyncio.sleep(0)


@pytest.fixture
async def ends():
    runtime, far = LightRuntime(fail), Log()
    await runtime.listen(LINK, lambda: far)
    return await runtime.connect(LINK, Log), far


async def test_what_is_written_in_one_turn_arrives_together_in_the_next(ends):
    near, far = ends
    near.transport.write(b"one ")
    near.transport.write(b"two")
    assert far.data == b""
    assert far.transport.get_write_buffer_size() == 0
    assert near.transport.get_write_buffer_size() == 7
    await turn()
    assert (far.data, far.calls) == (b"one two", 1)


async def test_a_paused_reader_gets_the_data_later(ends):
    near, far = ends
    far.transport.pause_reading()
    near.transport.write(b"early")
    await turn()
    near.transport.write(b", late")
    assert far.data == b""
    far.transport.resume_reading()
    await turn()
    assert far.data == b"early, late"


async def test_both_ends_hear_of_the_end_after_all_that_was_written(ends):
    near, far = ends
    near.transport.write(b"bye")
    near.transport.close()
    await asyncio.gather(near.lost.wait(), far.lost.wait())
    assert far.data == b"bye"
    assert far.transport.is_closing()
    far.transport.write(b"too late")
    await turn()
    assert near.data == b""


async def test_every_peer_has_its_own_unix_sockets(ends):
    with pytest.raises(ConnectionRefusedError):
        await LightRuntime(fail).connect(LINK, Log)


async def test_a_closed_listener_accepts_no_connections():
    runtime = LightRuntime(fail)
    (await runtime.listen(LINK, Log)).close()
    with pytest.raises(ConnectionRefusedError):
        await runtime.connect(LINK, Log)


async def test_what_was_committed_is_found_again(tmp_path):
    runtime, config = LightRuntime(fail), BackendConfig(data_dir=str(tmp_path))
    store = light_store(config)
    await runtime.run_blocking("store", lambda: store.commit([]))
    assert store.position.commits == 1
    store.close()
    assert light_store(config).found.commits == 1
