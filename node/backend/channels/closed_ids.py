"""The ids of closed channels, which no later channel may take."""

from array import array
from bisect import bisect_left, insort
from collections.abc import Iterable

from node.crypto.hashes import sha256
from node.wire.ids import ChannelId


class ClosedChannelIds:
    """Eight bytes for each. A collision would only refuse one open."""

    def __init__(self, channel_ids: Iterable[ChannelId] = ()) -> None:
        self._digests = array("Q", sorted(map(_digest, channel_ids)))

    def add(self, channel_id: ChannelId) -> None:
        insort(self._digests, _digest(channel_id))

    def __contains__(self, channel_id: ChannelId) -> bool:
        index = bisect_left(self._digests, digest := _digest(channel_id))
        return index < len(self._digests) and self._digests[index] == digest


def _digest(channel_id: ChannelId) -> int:
    return int.from_bytes(sha256(channel_id)[:8], "big")
