"""Finds channels by their funding outputs. A channel id says nothing about those after a splice or dual funding."""

from collections.abc import Iterable

from node.wire.ids import ChannelId

Outpoint = tuple[bytes, int]


class OutpointIndex:
    """Mutable; owned by the channel registry."""

    def __init__(self) -> None:
        self._outpoints: dict[ChannelId, tuple[Outpoint, ...]] = {}
        # by txid: a peer may name any outpoint, so an output can have several claimants, the oldest first
        self._by_txid: dict[bytes, list[tuple[int, ChannelId]]] = {}

    def set(self, channel_id: ChannelId, outpoints: Iterable[Outpoint]) -> None:
        """Replace the channel's outpoints. With none, it is forgotten."""
        before, now = self._outpoints.pop(channel_id, ()), tuple(dict.fromkeys(outpoints))
        if now:
            self._outpoints[channel_id] = now
        for txid, index in before:
            if (txid, index) not in now:
                self._by_txid[txid].remove((index, channel_id))
                if not self._by_txid[txid]:
                    del self._by_txid[txid]
        for txid, index in now:
            if (txid, index) not in before:
                self._by_txid.setdefault(txid, []).append((index, channel_id))

    def at(self, outpoint: Outpoint) -> list[ChannelId]:
        return [each for index, each in self._by_txid.get(outpoint[0], ()) if index == outpoint[1]]

    def funded_by(self, txid: bytes) -> list[ChannelId]:
        """In the order of the outputs."""
        return [channel_id for _, channel_id in sorted(self._by_txid.get(txid, ()))]
