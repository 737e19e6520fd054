"""Tracks the outbound connections that frontends are making for us, and their waiting callers."""

import asyncio

from node.backend.link.links import FrontendLink
from node.backend.link.session import Session
from node.backend.wait_table import WaitKind
from node.errors import Refused
from node.link import frames
from node.link.messages import DialPeer
from node.peer.handshake import HandshakeInitiator
from node.wire.ids import NodeId

MAX_DIALS = 256  # under way at once
DIAL_TIMEOUT_S = WaitKind.DIAL.deadline.s


class PendingDials:
    """Mutable; kept by the switchboard."""

    def __init__(self) -> None:
        self._under_way: dict[int, tuple[FrontendLink, asyncio.Future[Session]]] = {}
        self._waiting: dict[NodeId, list[asyncio.Future[Session]]] = {}
        self._last = 0
        self.peers: dict[int, NodeId] = {}  # of the dials under way

    def __len__(self) -> int:
        return len(self._under_way)

    async def dial(
        self, link: FrontendLink, node_id: NodeId, address: str, initiator: HandshakeInitiator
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
        link.write(frames.control(DialPeer(dial, node_id, address, initiator.act_one(), DIAL_TIMEOUT_S)))
        try:
            async with asyncio.timeout(2 * DIAL_TIMEOUT_S):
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

    def arrived(self, session: Session) -> None:
        """Wake the callers that wait for this peer."""
        for future in self._waiting.pop(session.node_id, []):
            if not future.done():
                future.set_result(session)

    def failed(self, link: FrontendLink, dial: int, cause: str) -> None:
        """Fail a dial. A frontend can fail only its own."""
        owner, future = self._under_way.get(dial, (None, None))
        if owner is link and future is not None and not future.done():
            future.set_exception(Refused(f"connection failed: {cause}"))

    def lost(self, link: FrontendLink) -> None:
        """Fail all dials of a lost frontend."""
        for dial in list(self._under_way):
            self.failed(link, dial, "frontend lost")
