"""One listening port of the tower: a task for each connection, whose faults end only that connection."""

import asyncio
from collections import Counter

from node.errors import MalformedMessage
from node.peer.handshake import HandshakeResponder
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.tower_stream import TowerStream
from node.tower.sessions import SessionKey, TowerSessions, source_of
from node.wire import wtwire
from node.wire.codec import WireStruct

TIMEOUT_S = 15.0  # for the handshake, and for each message
MAX_CONNECTIONS = 256
MAX_CONNECTIONS_PER_ADDRESS = 16  # loopback is exempt

log = logs.get("tower")


class TowerPort:
    def __init__(
        self, runtime: Runtime, sessions: TowerSessions, secret: bytes, chain_hash: bytes, *, is_public: bool
    ) -> None:
        self._runtime = runtime
        self._sessions = sessions
        self._secret = secret
        self._chain_hash = chain_hash
        self._is_public = is_public
        self.tasks: dict[TowerStream, asyncio.Task[None]] = {}
        self._by_source = Counter[str]()
        self._by_key: dict[bytes, TowerStream] = {}

    def protocol(self) -> TowerStream:
        return TowerStream(
            HandshakeResponder(self._secret, self._runtime.entropy(32)), TIMEOUT_S, self._accept
        )

    def _accept(self, stream: TowerStream) -> None:
        source = source_of(stream.host)
        if len(self.tasks) >= MAX_CONNECTIONS or (
            source and self._by_source[source] >= MAX_CONNECTIONS_PER_ADDRESS
        ):
            stream.close()
            return
        self._by_source[source] += 1
        self.tasks[stream] = self._runtime.spawn(self._serve(stream, source), "tower client")

    async def close(self) -> None:
        """Returns when no request is under way."""
        for stream in list(self.tasks):
            stream.close()
        if self.tasks:
            await asyncio.wait(list(self.tasks.values()))

    async def _serve(self, stream: TowerStream, source: str) -> None:
        try:
            theirs = await stream.receive(wtwire.TowerInit)
            await stream.send([wtwire.init(self._chain_hash, is_tower=True)])
            wtwire.check_init(theirs, self._chain_hash)
            await self._take_session(stream)
            try:
                await self._answer(stream, (stream.remote_key, self._is_public))
            finally:
                del self._by_key[stream.remote_key]
        except MalformedMessage as error:
            log.info("tower_client_dropped", address=stream.host, error=str(error))
        except OSError:  # an idle client just hangs up
            pass
        except Exception:  # a client must not be able to stop the tower
            log.exception("internal_error", address=stream.host)
        finally:
            stream.close()
            del self.tasks[stream]
            self._by_source -= Counter((source,))

    async def _take_session(self, stream: TowerStream) -> None:
        """The newest connection wins: after a failover, the old leader's may linger."""
        while (older := self._by_key.get(stream.remote_key)) is not None:
            older.close()
            await asyncio.wait((self.tasks[older],))
        self._by_key[stream.remote_key] = stream

    async def _answer(self, stream: TowerStream, key: SessionKey) -> None:
        match request := await stream.receive(WireStruct):
            case wtwire.CreateSession():
                await stream.send([await self._sessions.create(key, request, stream.host)])
            case wtwire.DeleteSession():
                await stream.send([await self._sessions.delete(key)])
            case wtwire.StateUpdate():
                await self._take_states(stream, key, request)
            case _:
                raise MalformedMessage(f"{type(request).__name__} is no request")

    async def _take_states(self, stream: TowerStream, key: SessionKey, first: wtwire.StateUpdate) -> None:
        """States that have arrived together share one transaction."""
        while True:
            updates = [first, *stream.arrived(wtwire.StateUpdate)]
            replies = await self._sessions.update(key, updates)
            await stream.send(replies)
            if replies[-1].code or updates[-1].is_complete:
                return
            first = await stream.receive(wtwire.StateUpdate)
