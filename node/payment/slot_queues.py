"""Queues the route searches that wait for an HTLC slot, by the channels that would give them a route."""

from collections.abc import Iterable
from itertools import islice

from node.payment.send import FindRoutes
from node.wire.ids import ChannelId

MAX_CHANNELS = 16  # that one payment waits for


class SlotQueues:
    """By payment hash, the longest wait first. Each is of a running payment."""

    def __init__(self) -> None:
        self.by_channel: dict[ChannelId, dict[bytes, FindRoutes]] = {}
        self._channels: dict[bytes, tuple[ChannelId, ...]] = {}

    def add(self, payment_hash: bytes, request: FindRoutes, channel_ids: Iterable[ChannelId]) -> None:
        self.discard(payment_hash)
        self._channels[payment_hash] = tuple(islice(channel_ids, MAX_CHANNELS))
        for channel_id in self._channels[payment_hash]:
            self.by_channel.setdefault(channel_id, {})[payment_hash] = request

    def discard(self, payment_hash: bytes) -> None:
        for channel_id in self._channels.pop(payment_hash, ()):
            del self.by_channel[channel_id][payment_hash]
            if not self.by_channel[channel_id]:
                del self.by_channel[channel_id]

    def pop(self, channel_id: ChannelId) -> tuple[bytes, FindRoutes]:
        """Take the first in this channel's queue out of all queues."""
        payment_hash, request = next(iter(self.by_channel[channel_id].items()))
        self.discard(payment_hash)
        return payment_hash, request
