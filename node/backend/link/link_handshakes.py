"""Runs the BOLT 8 handshakes that one frontend relays to the backend, up to the transport keys."""

from collections.abc import Callable
from typing import Protocol

from node.backend.link.session import Session, SessionState
from node.crypto.keys import is_valid_point
from node.errors import MalformedMessage
from node.link import frames
from node.link.messages import (
    HandshakeAct,
    HandshakeEstablished,
    HandshakeRefused,
)
from node.peer.handshake import HandshakeFailed, HandshakeInitiator
from node.runtime import logs
from node.runtime.handshakes import HandshakeWorker
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

log = logs.get("link")


class HandshakeLink(Protocol):
    """The part of `FrontendLink` that handshakes use."""

    frontend_id: str
    sessions: dict[int, Session]
    dials: dict[int, HandshakeInitiator]

    def new_session(self, number: int, address: str) -> Session: ...
    def write(self, frame: bytes) -> None: ...
    def write_soon(self, frame: bytes) -> None: ...
    def ended(self, session: Session, cause: str) -> None: ...


class LinkHandshakes:
    def __init__(
        self,
        runtime: Runtime,
        link: HandshakeLink,
        established: Callable[[Session], None],
        handshakes: HandshakeWorker,
    ) -> None:
        self._runtime = runtime
        self._link = link
        self._established = established
        self._handshakes = handshakes

    def started(self, number: int, address: str, act: bytes) -> None:
        session = self._link.new_session(number, address)
        try:
            session.handshake = self._handshakes.responder(self._link.frontend_id)
        except HandshakeFailed as error:
            self._refuse(session, error.cause)
            return
        self._runtime.spawn(self._advance(session, act), "handshake")

    def done(self, number: int, address: str, node_id: NodeId) -> None:
        """Accept a handshake that a frontend ran with the node key, if the configuration allows that."""
        if not self._handshakes.elsewhere:
            log.error("handshake_not_ours", frontend=self._link.frontend_id)
            self._link.write(frames.control(HandshakeRefused(number, "handshakes are the backend's")))
            return
        if self._handshakes.resting:
            self._link.write(frames.control(HandshakeRefused(number, "busy")))
            return
        if not is_valid_point(node_id):
            raise MalformedMessage("a peer's node id is no point")
        session = self._link.new_session(number, address)
        session.node_id = node_id
        session.state = SessionState.INIT
        self._established(session)

    def act(self, number: int, act: bytes, dial: int | None) -> None:
        session = self._link.sessions.get(number)
        if dial is not None and session is None:
            initiator = self._link.dials.pop(dial, None)
            if initiator is None:
                self._link.write(frames.control(HandshakeRefused(number, "unknown dial")))
                return
            session = self._link.new_session(number, "")
            session.handshake = initiator
            session.incoming = False
        if session is not None:
            self._runtime.spawn(self._advance(session, act), "handshake")

    async def _advance(self, session: Session, act: bytes) -> None:
        handshake, session.handshake = session.handshake, None
        if handshake is None:  # an act out of turn: only a frontend gone wrong sends one
            self._refuse(session, "out of turn")
            return
        try:
            reply, result = await self._handshakes.act(handshake, act)
        except HandshakeFailed as error:
            self._refuse(session, error.cause)
            return
        if session.state is SessionState.ENDED:
            return
        if result is None:
            session.handshake = handshake
            self._link.write_soon(frames.control(HandshakeAct(session.number, reply)))
            return
        session.node_id = NodeId(result.remote_static)
        session.state = SessionState.INIT
        keys = (result.send_key, result.receive_key, result.chaining_key)
        self._link.write_soon(
            frames.control(HandshakeEstablished(session.number, session.node_id, *keys, act=reply))
        )
        self._established(session)

    def _refuse(self, session: Session, cause: str) -> None:
        self._link.write(frames.control(HandshakeRefused(session.number, cause)))
        self._link.ended(session, cause)
