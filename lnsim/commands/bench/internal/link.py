"""Benchmark: the link's throughput of peer messages between two processes, over a Unix socket."""

import asyncio
from typing import cast

from multiprocess.connection import Connection

from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.process.loop import new_runtime
from lnsim.process.loop import run as run_loop
from lnsim.process.process import READY_TIMEOUT_S
from lnsim.process.spawn import SpawnedProcess
from node.config.addresses import split_address
from node.link import frames
from node.link.flow import ReceiveWindow, SendWindow

MESSAGE_SIZE = 200
SESSION = 1
PER_TURN = 100  # frames written in one turn of the loop
WARM_UP_S = 0.2


class FrameReceiver(asyncio.Protocol):
    """Reads frames and checks their sequence numbers, as both ends of a real link do."""

    def __init__(self) -> None:
        self.received = 0
        self.connected = asyncio.Event()
        self._reader = frames.FrameReader()
        self._window = ReceiveWindow()
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.connected.set()

    def data_received(self, data: bytes) -> None:
        for kind, body in self._reader.receive(data):
            assert kind == frames.PEER
            _, sequence, raw = frames.split_peer(body)
            assert self._window.receive(sequence)
            assert len(raw) == MESSAGE_SIZE
            self.received += 1

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()


async def run(plan: BenchmarkPlan) -> Figures:
    """200-byte peer messages per second, one way, each written as a frame of its own and checked on arrival.

    Wall clock; the sender is a process of its own and waits whenever its socket is full.
    """
    directory = plan.scratch("link")
    receiver = FrameReceiver()
    runtime = new_runtime()
    listener = await runtime.listen(f"unix:{directory / 'link.sock'}", lambda: receiver)
    sender = SpawnedProcess(_send, listener.address)
    sender.open().close()
    try:
        await asyncio.wait_for(receiver.connected.wait(), READY_TIMEOUT_S)
        await asyncio.sleep(WARM_UP_S)
        began_s, before = runtime.monotonic(), receiver.received
        await asyncio.sleep(plan.seconds)
        rate = (receiver.received - before) / (runtime.monotonic() - began_s)
    finally:
        sender.kill()
        sender.join()
        receiver.close()
        listener.close()
    return {"messages_per_s": rate}


def _send(_connection: Connection, address: str) -> None:
    """In the other process: writes PEER frames until it is killed."""

    async def write() -> None:
        _, writer = await asyncio.open_unix_connection(split_address(address)[1])
        window, raw = SendWindow(1 << 30), bytes(MESSAGE_SIZE)
        while True:
            for _ in range(PER_TURN):
                writer.transport.write(frames.peer(SESSION, window.sent(len(raw)), raw))
            window.acked(window.sequence)
            await writer.drain()
            await asyncio.sleep(0)

    run_loop(write())
