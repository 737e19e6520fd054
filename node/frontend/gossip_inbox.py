"""Queues received gossip and verifies it round-robin by peer, so that channel messages never wait for it.

Verifying signatures takes longer than a payment should wait. So gossip is queued as it arrives, and a little
is verified in each iteration of the event loop. A peer with channels is always read: gossip that does not fit
is dropped, and queried again later. A peer without channels has nothing more urgent to send, so its socket is
paused instead, unless it answers our query: its pings would wait behind the answer.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from msgspec import Struct, field

from node.errors import MalformedMessage, PeerFault
from node.frontend.connection import PauseReason, PeerConnection

MAX_UNANSWERED = 500  # announcements of one peer that await a verdict; further ones stay queued
MESSAGES_PER_TURN = 16  # some 5 ms of signatures
MAX_PEER_BYTES = 4 << 20  # a peer's reply to one of our id queries is a third of this
STRANGERS_BYTES = 64 << 10
REQUESTED_BYTES = MAX_PEER_BYTES * 3 // 4
MAX_BYTES = 64 << 20  # of all peers


class _PeerQueue(Struct):
    messages: deque[bytes] = field(default_factory=deque)
    size: int = 0


class GossipInbox:
    """The bounded queues of unverified gossip, one per peer."""

    def __init__(
        self, look: Callable[[PeerConnection, bytes], None], miss: Callable[[PeerConnection, bytes], None]
    ) -> None:
        """`look` processes a message, and may raise to end the session. `miss` is called for dropped messages."""
        self._look_at = look
        self._miss = miss
        self._turns: dict[PeerConnection, _PeerQueue] = {}  # round-robin order
        # peers with too many announcements awaiting a verdict
        self._resting: dict[PeerConnection, _PeerQueue] = {}
        self._size = 0
        self._is_due = False

    def __len__(self) -> int:
        return sum(len(pile.messages) for piles in (self._turns, self._resting) for pile in piles.values())

    def has_messages(self, connection: PeerConnection) -> bool:
        pile = self._turns.get(connection) or self._resting.get(connection)
        return pile is not None and bool(pile.messages)

    def put(self, connection: PeerConnection, raw: bytes, *, is_requested: bool = False) -> None:
        pile = self._turns.get(connection) or self._resting.get(connection)
        if pile is None:
            pile = self._turns[connection] = _PeerQueue()
            self._look_soon()
        if max(pile.size - MAX_PEER_BYTES, self._size - MAX_BYTES) + len(raw) > 0:
            self._miss(connection, raw)
            return
        pile.messages.append(raw)
        pile.size += len(raw)
        self._size += len(raw)
        if connection.is_stranger and pile.size > (REQUESTED_BYTES if is_requested else STRANGERS_BYTES):
            connection.hold(PauseReason.GOSSIP)

    def answered(self, connection: PeerConnection) -> None:
        """The backend has given its verdict on one of this peer's announcements."""
        connection.unanswered -= 1
        if connection.unanswered < MAX_UNANSWERED // 2 and connection in self._resting:
            self._turns[connection] = self._resting.pop(connection)
            self._look_soon()

    def leave(self, connection: PeerConnection) -> None:
        for piles in (self._turns, self._resting):
            if (pile := piles.pop(connection, None)) is not None:
                self._size -= pile.size

    def _look_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._look)

    def _look(self) -> None:
        """Process a few messages round-robin, then yield to the event loop."""
        self._is_due = False
        for _ in range(MESSAGES_PER_TURN):
            if not self._turns:
                return
            connection = next(iter(self._turns))
            pile = self._turns.pop(connection)
            if not pile.messages:
                connection.release(PauseReason.GOSSIP)
                continue
            self._turns[connection] = pile
            raw = pile.messages.popleft()
            pile.size -= len(raw)
            self._size -= len(raw)
            try:
                self._look_at(connection, raw)
            except (MalformedMessage, PeerFault) as error:
                connection.close_for_fault(error)
            if connection.unanswered >= MAX_UNANSWERED and connection in self._turns:
                self._resting[connection] = self._turns.pop(connection)
        self._look_soon()
