"""Holds up a peer's session right after a chosen channel message, so that a fault falls exactly there."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from lnsim.peers.worker.habits import hook
from node.backend.backend import Backend
from node.backend.link.session import Session, SessionState
from node.link import frames
from node.wire import bolt2, bolt7
from node.wire.codec import message_type
from node.wire.ids import NodeId

NAMES = {
    bolt2.Stfu.number: "stfu",
    bolt2.SpliceInit.number: "splice_init",
    bolt2.SpliceAck.number: "splice_ack",
    bolt2.OpenChannel2.number: "open_channel2",
    bolt2.AcceptChannel2.number: "accept_channel2",
    bolt2.TxInitRbf.number: "tx_init_rbf",
    bolt2.TxAckRbf.number: "tx_ack_rbf",
    bolt2.TxAddInput.number: "tx_add_input",
    bolt2.TxAddOutput.number: "tx_add_output",
    bolt2.TxComplete.number: "tx_complete",
    bolt2.TxSignatures.number: "tx_signatures",
    bolt2.TxAbort.number: "tx_abort",
    bolt2.StartBatch.number: "batch",
    bolt2.SpliceLocked.number: "splice_locked",
    bolt2.ChannelReady.number: "channel_ready",
    bolt2.ChannelReestablish.number: "channel_reestablish",
    bolt2.UpdateAddHtlc.number: "update",
    bolt2.UpdateFulfillHtlc.number: "update",
    bolt2.RevokeAndAck.number: "update",
    bolt7.AnnouncementSignatures.number: "announcement_signatures",
}
# A commitment_signed is named by what it follows in its direction: it is for a new funding, in a batch, or neither.
SIGNED_AFTER = {"tx_complete": "commitment_signed", "batch": "batch"}


class MessageTrap:
    """The trap of one peer, until it restarts. The public methods are commands of the worker."""

    def __init__(self, backend: Backend) -> None:
        self._board = backend.switchboard
        self._node_id = NodeId(b"")
        self._wanted: str | None = None
        self._skip = 0
        self._last = {True: "", False: ""}  # by whether it was sent
        self._sprung = asyncio.Event()
        self._caught = ""
        self._session: Session | None = None  # that is held up
        self._held: list[Callable[[], None]] = []
        self._receive = hook(self._board, "message", self._received)

    async def set_trap(self, *, node_id: str, message: str, skip: int) -> None:
        """Catch this message to or from that node, after `skip` others like it. No name stands for any of `NAMES`."""
        self._node_id, self._wanted, self._skip = NodeId(bytes.fromhex(node_id)), message, skip
        for link in self._board.links.values():
            if "gather" not in vars(link):
                hook(link, "gather", partial(self._sent, link.gather))

    async def await_trap(self, *, timeout_s: float) -> str:
        """The name of the message that was caught, or nothing after the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._sprung.wait()
        return self._caught

    async def release_trap(self) -> None:
        """Pass on what was held up, unless its session has ended."""
        session, held = self._session, self._held
        self._session, self._held, self._wanted, self._caught = None, [], None, ""
        self._sprung.clear()
        for pass_on in held:
            if session is not None and session.state is SessionState.READY:
                pass_on()
        if session is not None:
            session.link.write(b"")

    def _received(self, session: Session, raw: bytes) -> None:
        if session is self._session:
            self._held.append(partial(self._received, session, raw))
            return
        self._count(session, raw, is_sent=False)
        self._receive(session, raw)

    def _sent(self, gather: Callable[[bytes], None], frame: bytes) -> None:
        ((kind, body),) = frames.FrameReader().receive(frame)
        session = self._board.session_of(self._node_id)
        if kind == frames.PEER and session is not None:
            number, _, raw = frames.split_peer(body)
            if number == session.number and session is self._session:
                self._held.append(partial(self._sent, gather, frame))
                return
            if number == session.number:
                self._count(session, raw, is_sent=True)
        gather(frame)

    def _count(self, session: Session, raw: bytes, *, is_sent: bool) -> None:
        if session.node_id != self._node_id:
            return
        number = message_type(raw)
        if number == bolt2.CommitmentSigned.number:
            name = SIGNED_AFTER.get(self._last[is_sent], "update")
        elif not (name := NAMES.get(number, "")):
            return
        self._last[is_sent] = name
        if self._wanted in ("", name):
            self._skip -= 1
            if self._skip < 0:
                self._session, self._caught, self._wanted = session, name, None
                self._sprung.set()
