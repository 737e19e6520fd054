"""The backend's end of one link, without sockets."""

import asyncio
import random
from typing import NamedTuple

from node.backend.link.links import FrontendLink
from node.crypto.keys import public_key
from node.link import frames
from node.link import messages as m
from node.peer.handshake import HandshakeInitiator
from node.runtime.handshakes import HandshakeWorker

NODE_SECRET, PEER_SECRET = b"\x11" * 32, b"\x22" * 32
NODE_ID, PEER_ID = public_key(NODE_SECRET), public_key(PEER_SECRET)
HELLO = m.Hello(m.PROTOCOL_MIN, m.PROTOCOL_MAX, "f1", "test")


class FakeRuntime:
    def __init__(self) -> None:
        self.random, self.now_s, self.tasks = random.Random(1), 1_000.0, []

    def monotonic(self) -> float:
        return self.now_s

    def entropy(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def spawn(self, work, name):
        self.tasks.append(asyncio.get_running_loop().create_task(work))
        return self.tasks[-1]

    async def run_blocking(self, lane, work):
        return work()

    async def quiet(self) -> None:
        while self.tasks:
            await self.tasks.pop(0)


class Shown(NamedTuple):
    """A TLS connection, as far as it is asked for the other side's certificate."""

    certificate: bytes

    def getpeercert(self, *, binary_form: bool) -> bytes:
        assert binary_form
        return self.certificate


class FakeTransport:
    def __init__(self, certificate: bytes = b"") -> None:
        self.written, self.closed = b"", False
        self._shown = Shown(certificate) if certificate else None

    def write(self, data: bytes) -> None:
        self.written += data

    def get_extra_info(self, name: str) -> Shown | None:
        return self._shown if name == "ssl_object" else None

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_write_buffer_size(self) -> int:
        return 0

    def close(self) -> None:
        self.closed = True

    abort = close


class LinkHandler:
    """Writes down what the link reports."""

    def __init__(self) -> None:
        self.calls: list = []

    def refusal(self, frontend_id: str, process: int) -> str:
        return ""

    def __getattr__(self, name: str):
        return lambda *arguments: self.calls.append((name, *arguments))

    def named(self, name: str) -> list:
        return [call[1:] for call in self.calls if call[0] == name]


class Identity:
    epoch, node_id, chain_hash, features, graph_sequence, limits, dialling = (
        3,
        NODE_ID,
        bytes(32),
        b"\x80",
        9,
        m.SessionSettings(),
        m.DialPolicy(socks="127.0.0.1:9050"),
    )
    leads = True

    def may_speak(self):
        return self.leads


class Bench:
    """One link, said hello to unless told otherwise."""

    def __init__(
        self,
        hello: m.Hello | None = HELLO,
        per_s: int = 100,
        *,
        certificate: bytes = b"",
        elsewhere: bool = False,
    ) -> None:
        self.runtime, self.handler, self.transport = FakeRuntime(), LinkHandler(), FakeTransport(certificate)
        self.identity = Identity()
        self.handshakes = HandshakeWorker(self.runtime, NODE_SECRET, per_s, elsewhere=elsewhere)
        self.link = FrontendLink(self.runtime, self.handler, self.identity, self.handshakes)
        self.link.connection_made(self.transport)
        if hello is not None:
            self.tell(hello)

    def tell(self, *messages: m.ControlMessage) -> None:
        self.link.data_received(b"".join(map(frames.control, messages)))

    def told(self, kind: type) -> list:
        found = [
            frames.decode_to_frontend(body)
            for k, body in frames.FrameReader().receive(self.transport.written)
            if k == frames.CONTROL
        ]
        return [message for message in found if isinstance(message, kind)]

    async def peer_in(self, number: int = 1) -> HandshakeInitiator:
        """A peer through its whole handshake."""
        peer = HandshakeInitiator(PEER_SECRET, b"\x33" * 32, NODE_ID)
        self.tell(m.HandshakeStarted(number, "1.2.3.4:5", peer.act_one()))
        await self.runtime.quiet()
        self.tell(m.HandshakeAct(number, peer.act_two(self.told(m.HandshakeAct)[-1].act)))
        await self.runtime.quiet()
        return peer
