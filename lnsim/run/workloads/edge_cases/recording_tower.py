"""A tower that only keeps what it is sent, so that a case can tell which breaches it could punish."""

from collections.abc import Iterator
from contextlib import closing, suppress

from lnsim.run.workloads.edge_cases.gossip_peer import CHAIN
from node.bitcoin import justice
from node.bitcoin.block import parse_transaction
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import MalformedMessage
from node.peer.handshake import HandshakeResponder
from node.runtime.runtime import Runtime
from node.runtime.tower_stream import TowerStream
from node.wire import wtwire
from node.wire.codec import WireStruct
from node.wire.wtwire import ReplyCode

TIMEOUT_S = 15.0


class RecordingTower:
    def __init__(self, runtime: Runtime) -> None:
        self.address = ""
        self.room: int | None = None  # states that it takes before it refuses them
        self.drops_next_reply = False
        self.violations: list[str] = []
        self.sessions: dict[bytes, tuple[wtwire.CreateSession, list[wtwire.StateUpdate | None]]] = {}
        self._runtime = runtime
        self._secret = runtime.entropy(32)
        self.key = public_key(self._secret).hex()

    async def start(self) -> None:
        listener = await self._runtime.listen("127.0.0.1:0", self._stream)
        self.address = f"{self.key}@{listener.address}"

    def feerates_per_kw(self, commitment: str) -> Iterator[int]:
        """Of each valid penalty that it has for this transaction."""
        breach = parse_transaction(bytes.fromhex(commitment))
        for session, states in self.sessions.values():
            for state in states:
                if state is not None and state.hint == sha256(breach.txid)[:16]:
                    with suppress(MalformedMessage):
                        kit = justice.decrypt(state.blob, breach.txid)
                        justice.justice(
                            kit, breach, justice.BlobType(session.blob_type), session.feerate_per_kw
                        )
                        yield session.feerate_per_kw

    def fill_sessions(self) -> None:
        """Leave room for one more state in each, as if the others had come from an earlier leader."""
        for session, states in self.sessions.values():
            states.extend([None] * (session.max_updates - 1 - len(states)))

    def _stream(self) -> TowerStream:
        return TowerStream(
            HandshakeResponder(self._secret, self._runtime.entropy(32)), TIMEOUT_S, self._accept
        )

    def _accept(self, stream: TowerStream) -> None:
        self._runtime.spawn(self._serve(stream), "recording tower")

    async def _serve(self, stream: TowerStream) -> None:
        with closing(stream), suppress(OSError, MalformedMessage):
            await stream.receive(wtwire.TowerInit)
            await stream.send([wtwire.init(CHAIN, is_tower=True)])
            while isinstance(request := await stream.receive(WireStruct), wtwire.StateUpdate):
                reply = self._update(stream.remote_key, request)
                if self.drops_next_reply:
                    self.drops_next_reply = False
                    return
                await stream.send([reply])
                if reply.code:
                    return
            if isinstance(request, wtwire.CreateSession):
                count = len(self.sessions.setdefault(stream.remote_key, (request, []))[1])
                await stream.send(
                    [wtwire.CreateSessionReply(ReplyCode.ALREADY_EXISTS if count else ReplyCode.OK, count)]
                )
            else:
                self.sessions.pop(stream.remote_key, None)
                await stream.send([wtwire.DeleteSessionReply(ReplyCode.OK)])

    def _update(self, key: bytes, update: wtwire.StateUpdate) -> wtwire.StateUpdateReply:
        if key not in self.sessions:
            return wtwire.StateUpdateReply(ReplyCode.PERMANENT_FAILURE)
        session, states = self.sessions[key]
        if self.room == 0:
            return wtwire.StateUpdateReply(ReplyCode.TEMPORARY_FAILURE, len(states))
        if not update.last_applied < update.sequence == len(states) + 1 <= session.max_updates:
            self.violations.append(f"state {update.sequence} after {len(states)} of {session.max_updates}")
            return wtwire.StateUpdateReply(ReplyCode.OUT_OF_ORDER, len(states))
        self.room = self.room and self.room - 1
        states.append(update)
        return wtwire.StateUpdateReply(ReplyCode.OK, len(states))
