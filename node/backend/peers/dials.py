"""Tracks the outbound connections that frontends are making for us, and their waiting callers."""

import asyncio
from collections.abc import Iterable

from node.backend.link.links import FrontendLink
from node.backend.link.session import Session, SessionState
from node.config.addresses import kind_of
from node.errors import Refused
from node.link import frames
from node.link.messages import DialPeer, DialPolicy
from node.peer.handshake import HandshakeInitiator
from node.waits.wait_table import WaitKind
from node.wire.ids import NodeId

MAX_DIALS = 256  # under way at once
DIAL_TIMEOUT_S = WaitKind.DIAL.deadline.s
PROXY_DIAL_TIMEOUT_S = 120.0  # as in LND: Tor may need several circuits to reach an onion service
CROSSED_S = 5.0  # for the peer's own connection to exchange init, after it has closed ours


def dial_timeout_s(address: str, dialling: DialPolicy) -> float:
    return PROXY_DIAL_TIMEOUT_S if dialling.way(kind_of(address)) == "proxy" else DIAL_TIMEOUT_S


class PendingDials:
    """Mutable; kept by the switchboard."""

    def __init__(self) -> None:
        self._under_way: dict[int, tuple[FrontendLink, asyncio.Future[Session]]] = {}
        self._waiting: dict[NodeId, list[asyncio.Future[Session]]] = {}
        self._answered: set[NodeId] = set()  # peers that have finished the handshake of a dial under way
        self._last = 0
        self.peers: dict[int, NodeId] = {}  # of the dials under way

    def __len__(self) -> int:
        return len(self._under_way)

    async def dial(
        self,
        link: FrontendLink,
        node_id: NodeId,
        address: str,
        initiator: HandshakeInitiator,
        timeout_s: float = DIAL_TIMEOUT_S,
    ) -> Session:
        """Dial, and return the peer's next session, inbound or outbound. Raises Refused."""
        if len(self._under_way) >= MAX_DIALS:
            raise Refused("too many connections are being made")
        self._last += 1
        dial = self._last
        future: asyncio.Future[Session] = asyncio.get_running_loop().create_future()
        self._under_way[dial], self.peers[dial] = (link, future), node_id
        self._waiting.setdefault(node_id, []).append(future)
        link.dials[dial] = initiator
        link.write(frames.control(DialPeer(dial, node_id, address, initiator.act_one(), timeout_s)))
        try:
            async with asyncio.timeout(timeout_s + DIAL_TIMEOUT_S):  # the handshake and init follow
                return await future
        except TimeoutError:
            raise Refused(f"{address} did not answer in time") from None
        finally:
            link.dials.pop(dial, None)
            del self._under_way[dial], self.peers[dial]
            waiting = self._waiting.get(node_id, [])
            if future in waiting:
                waiting.remove(future)
            if not waiting:
                self._waiting.pop(node_id, None)
                self._answered.discard(node_id)

    def established(self, session: Session) -> None:
        if not session.incoming and session.node_id in self._waiting:
            self._answered.add(session.node_id)

    def arrived(self, session: Session) -> None:
        """Wake the callers that wait for this peer."""
        for future in self._waiting.pop(session.node_id, []):
            if not future.done():
                future.set_result(session)

    def failed(self, link: FrontendLink, dial: int, cause: str, links: Iterable[FrontendLink] = ()) -> None:
        """Fail a dial. A frontend can fail only its own.

        LND closes ours after the handshake if its own came first, and that may still be under way on one of `links`.
        """
        owner, future = self._under_way.get(dial, (None, None))
        if owner is not link or future is None:
            return
        sessions = (session for other in links for session in other.sessions.values())
        may_have_crossed = self.peers[dial] in self._answered and any(
            session.incoming and session.state is not SessionState.READY for session in sessions
        )
        if may_have_crossed:
            asyncio.get_running_loop().call_later(CROSSED_S, _fail, future, cause)
        else:
            _fail(future, cause)

    def lost(self, link: FrontendLink) -> None:
        """Fail all dials of a lost frontend."""
        for dial in list(self._under_way):
            self.failed(link, dial, "frontend lost")


def _fail(future: asyncio.Future[Session], cause: str) -> None:
    if not future.done():
        future.set_exception(Refused(f"connection failed: {cause}"))
