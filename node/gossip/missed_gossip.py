"""Tracks gossip that we dropped for lack of time, memory or blocks, and queries its sender for it again.

For each peer it keeps the first block to query again, and a few channels of which the peer sent only an
update. Only the sender is queried, so a peer that makes us miss fake gossip causes no queries to others.
"""

from collections.abc import Container

from msgspec import Struct

from node.gossip import raw as gossip

FIRST_PAUSE_S = 5.0
MAX_PAUSE_S = 640.0
UNKNOWN_PAUSE_S = 60.0  # a flush interval, in which the announcement may come by itself
MAX_UNKNOWN = 200  # channels in one query to a peer


class _PendingResync(Struct):
    first_block: int | None  # None: nothing was missed since the peer was asked last
    due_s: float
    pause_s: float = FIRST_PAUSE_S


class MissedGossip:
    """What to request again from each session, and when."""

    def __init__(self) -> None:
        self._debts: dict[int, _PendingResync] = {}
        self._unknown: dict[int, tuple[float, set[int]]] = {}  # when to ask, and for which channels

    def __len__(self) -> int:
        return len(self._debts)

    def miss(self, peer: int, raw: bytes, now_s: float) -> None:
        """Record a message that was dropped unread. A node_announcement is re-announced daily anyway."""
        kind = int.from_bytes(raw[:2], "big")
        if kind == gossip.CHANNEL_ANNOUNCEMENT:
            self.ask_from(peer, gossip.block_height(gossip.channel_fields(raw).short_channel_id), now_s)
        elif kind == gossip.CHANNEL_UPDATE:
            self.ask_from(peer, int.from_bytes(gossip.update_channel(raw)[:3], "big"), now_s)

    def ask_from(self, peer: int, block: int, now_s: float) -> None:
        debt = self._debts.get(peer)
        if debt is None:
            self._debts[peer] = _PendingResync(block, now_s + FIRST_PAUSE_S)
        else:
            debt.first_block = block if debt.first_block is None else min(debt.first_block, block)

    def is_pending(self, peer: int) -> bool:
        """Whether gossip of this peer was missed, and is yet to be requested again."""
        return peer in self._debts and self._debts[peer].first_block is not None

    def leave(self, peer: int) -> None:
        self._debts.pop(peer, None)
        self._unknown.pop(peer, None)

    def ask_for(self, peer: int, short_channel_id: int, now_s: float) -> None:
        """The peer sent an update of a channel that we lack."""
        _, channels = self._unknown.setdefault(peer, (now_s + UNKNOWN_PAUSE_S, set()))
        if len(channels) < MAX_UNKNOWN:
            channels.add(short_channel_id)

    def due_channels(self, now_s: float, busy: Container[int]) -> list[tuple[int, list[int]]]:
        """The peers to query now, each with its channels. A `busy` peer has a query open."""
        due = [peer for peer, (due_s, _) in self._unknown.items() if due_s <= now_s and peer not in busy]
        return [(peer, sorted(self._unknown.pop(peer)[1])) for peer in due]

    def due(self, now_s: float) -> list[tuple[int, int]]:
        """The peers to query now, each with a first block. A peer that we keep missing is queried less often."""
        due = []
        for peer, debt in list(self._debts.items()):
            if now_s < debt.due_s:
                continue
            if debt.first_block is None:
                del self._debts[peer]
                continue
            due.append((peer, debt.first_block))
            debt.first_block = None
            debt.pause_s = min(2 * debt.pause_s, MAX_PAUSE_S)
            debt.due_s = now_s + debt.pause_s
        return due
