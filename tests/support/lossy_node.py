"""Our node with one frontend, whose connection with a neighbour can be lost at one chosen message."""

import asyncio
import time
from contextlib import suppress
from typing import NamedTuple

from cluster_node import ClusterNode
from ports import HOST

from node.link import frames
from node.wire import bolt1, codec

US, THEM = "us", "them"
IGNORED = b"\xff\xff"  # an odd message type that nobody knows


class Step(NamedTuple):
    """The `nth` message of these names that one side sends."""

    sender: str
    names: tuple[str, ...]
    nth: int = 1

    def __str__(self) -> str:
        return f"{self.names[0]}{self.nth}_from_{self.sender}"


class Relay:
    """Passes connections on. `changer(is_answer)` makes the function through which one direction's bytes go."""

    def __init__(self, dial, changer=lambda _is_answer: bytes) -> None:
        self._dial, self._changer = dial, changer
        self._writers: set[asyncio.StreamWriter] = set()

    async def serve(self, reader, writer) -> None:
        try:
            far_reader, far_writer = await self._dial()
        except OSError:
            writer.close()
            return
        self._writers |= {writer, far_writer}
        await asyncio.gather(self._pump(reader, far_writer, False), self._pump(far_reader, writer, True))
        self._writers -= {writer, far_writer}

    async def _pump(self, reader, writer, is_answer: bool) -> None:
        change = self._changer(is_answer)
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(change(data))
        writer.close()

    def cut(self) -> None:
        for writer in self._writers:
            writer.transport.abort()


class LossyNode(ClusterNode):
    """Peer messages are plain on the link, so they are watched there. TCP is cut in a relay of its own."""

    def __init__(self, *arguments, **settings) -> None:
        super().__init__(*arguments, frontends=0, **settings)
        self.lost = asyncio.Event()
        self.messages: set[tuple[str, str]] = set()  # sender and name of all that were sent, lost or not
        self.is_cut = False
        self._step: Step | None = None
        self._seen = 0
        self._lost_senders = (US, THEM)
        self._dead_sessions: set[int] = set()
        self._servers: list[asyncio.Server] = []
        self._relays: list[Relay] = []

    async def __aexit__(self, *exc: object) -> None:
        try:
            await super().__aexit__(*exc)
        finally:
            for server, relay in zip(self._servers, self._relays, strict=True):
                server.close()
                relay.cut()

    async def _start(self) -> None:
        await super()._start()
        link, watched = self.backend.facts["link"].removeprefix("unix:"), self.directory / "watched.sock"
        self._relays.append(Relay(lambda: asyncio.open_unix_connection(link), self._watcher))
        self._servers.append(await asyncio.start_unix_server(self._relays[-1].serve, watched))
        self.backend.facts["link"] = f"unix:{watched}"
        await self.start_frontend("f1")

    async def connect_to(self, peer) -> None:
        """The peer learns no address of ours, so every connection passes the relay."""

        async def dial():
            if self.is_cut:
                raise ConnectionRefusedError
            return await asyncio.open_connection(peer.host, peer.port)

        self._relays.append(Relay(dial))
        self._servers.append(await asyncio.start_server(self._relays[-1].serve, HOST, 0))
        port = self._servers[-1].sockets[0].getsockname()[1]
        await self.connect(node_id=peer.node_id, address=f"{HOST}:{port}")

    def lose_at(self, step: Step, *, is_one_way: bool = False) -> None:
        """That message does not arrive, nor does any later one of its connection; then `lost` is set."""
        self._step, self._seen = step, 0
        self._lost_senders = (step.sender,) if is_one_way else (US, THEM)
        self.lost.clear()

    def cut(self) -> None:
        """Until `is_cut` is reset."""
        self.is_cut = True
        self._relays[-1].cut()

    def _watcher(self, is_from_backend: bool):
        reader, sender = frames.FrameReader(), US if is_from_backend else THEM

        def change(data: bytes) -> bytes:
            passed = b""
            for kind, body in reader.receive(data):
                kept = self._peer_frame(sender, body) if kind == frames.PEER else body
                passed += (len(kept) + 1).to_bytes(4, "big") + bytes((kind,)) + kept
            return passed

        return change

    def _peer_frame(self, sender: str, body: bytes) -> bytes:
        """A lost message keeps its length and sequence number, and means nothing."""
        session, _, raw = frames.split_peer(body)
        step, message = self._step, codec.decode(raw)
        if step is not None and step.sender == sender and type(message).__name__ in step.names:
            self._seen += 1
            if self._seen == step.nth:
                self._step = None
                self._dead_sessions.add(session)
                self.lost.set()
        self.messages.add((sender, type(message).__name__))
        is_lost = session in self._dead_sessions and sender in self._lost_senders
        print(f"{time.strftime('%X')} session {session}, {sender}: {_summary(message)}{' (lost)' * is_lost}")
        return body[: -len(raw)] + IGNORED + raw[2:] if is_lost else body


def _summary(message: codec.Message) -> str:
    """For the output of a case that fails."""
    channel_id = getattr(message, "channel_id", b"")[:4].hex()
    text = message.data if isinstance(message, bolt1.Error | bolt1.Warning) else ""
    return f"{type(message).__name__} {channel_id} {text}".strip()
