"""The public channel graph: raw announcements by channel and node, changed by applying deltas.

The graph is mutable: its owner applies deltas, and all others only read. It verifies nothing, since
`node.gossip.validation` has done that. It has no dict keys that an attacker could choose: short_channel_ids
are ints, whose hashes are not seeded, so they enter only once the chain has confirmed them (or, if channels
are assumed valid, up to a limit).
"""

import struct
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from copy import copy
from typing import assert_never
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from node.gossip import raw as gossip

STALE_AFTER_S = 14 * 24 * 3600  # BOLT 7, pruning: two weeks
FORGET_SPENT_AFTER_BLOCKS = 72  # BOLT 7, channel_announcement: time for a splice to be announced

# Two copies of the graph are compared by a checksum for each bucket of channels and nodes. Part of the link protocol.
BUCKETS = 8_191
_DIGESTS = struct.Struct(f">{BUCKETS}I")

NO_TIMES = bytes(8)
UNKNOWN_CAPACITY_SAT = 21_000_000 * 100_000_000  # of a channel that was not looked up: all bitcoin


class AnnouncedChannel(Struct, frozen=True, gc=False):
    """A channel as announced; timestamps and checksums are eight bytes each, as reply_channel_range carries them."""

    short_channel_id: int
    node_id_1: bytes
    node_id_2: bytes
    capacity_sat: int
    announcement: bytes
    update_1: bytes | None = None
    update_2: bytes | None = None
    timestamps: bytes = NO_TIMES
    checksums: bytes = NO_TIMES

    def update(self, direction: int) -> bytes | None:
        return self.update_2 if direction else self.update_1

    def node_id(self, direction: int) -> bytes:
        """The node that sends in this direction."""
        return self.node_id_2 if direction else self.node_id_1

    def timestamp(self, direction: int) -> int:
        """The timestamp of this direction's channel_update, or 0 if there is none."""
        return int.from_bytes(self.timestamps[4 * direction : 4 * direction + 4], "big")


class AnnouncedNode(Struct, frozen=True, gc=False):
    """A node with at least one channel; its announcement if it made one."""

    node_id: bytes
    channels: int
    announcement: bytes | None = None


class ChannelAdded(Struct, frozen=True, tag=True, gc=False):
    """Delta: a channel_announcement was accepted."""

    announcement: bytes
    capacity_sat: int


class ChannelUpdated(Struct, frozen=True, tag=True, gc=False):
    """Delta: a channel_update was accepted."""

    update: bytes


class NodeAnnounced(Struct, frozen=True, tag=True, gc=False):
    """Delta: a node_announcement was accepted."""

    announcement: bytes


class ChannelSpent(Struct, frozen=True, tag=True, gc=False):
    """Delta: the funding output was spent at this height, or (None) a reorg undid the spend."""

    short_channel_id: int
    height: int | None
    may_be_splice: bool = False  # it is still used for routes. Frontends are not told: they find none.


class ChannelRemoved(Struct, frozen=True, tag=True, gc=False):
    """Delta: the channel was pruned or closed."""

    short_channel_id: int


# A change to the graph. Applying one twice or slightly late is harmless, so a snapshot taken in slices plus
# the deltas of that time give the same graph.
Delta = ChannelAdded | ChannelUpdated | NodeAnnounced | ChannelSpent | ChannelRemoved


class NetworkGraph:
    """Channels and nodes, each with the raw messages that announced them."""

    def __init__(self, chain_hash: bytes) -> None:
        self.chain_hash = chain_hash
        self.channels: dict[int, AnnouncedChannel] = {}
        self.nodes: dict[bytes, AnnouncedNode] = {}
        self.spent: dict[int, int] = {}  # short_channel_id -> height of the spending block
        self.splicing = set[int]()  # of those, the ones that may go on under a new short_channel_id
        self.sequence = 0  # of the last delta; the two ends of a link compare it
        self.newest = bytes(4)  # the highest timestamp of any message ever kept
        self._ordered: list[int] = []
        self._unordered: list[int] = []
        self._sums: dict[int, int] = defaultdict(int)  # by bucket

    def apply(self, delta: Delta) -> bool:
        """Apply a delta and advance the sequence number. False if it changed nothing."""
        self.sequence += 1
        match delta:
            case ChannelAdded(announcement, capacity_sat):
                return self.add_channel(announcement, capacity_sat)
            case ChannelUpdated(update):
                return self.add_update(update)
            case NodeAnnounced(announcement):
                return self.add_node(announcement)
            case ChannelSpent(short_channel_id, height, may_be_splice):
                return self.mark_spent(short_channel_id, height, may_be_splice=may_be_splice)
            case ChannelRemoved(short_channel_id):
                return self.remove_channel(short_channel_id)
            case _:
                assert_never(delta)

    def add_channel(self, announcement: bytes, capacity_sat: int) -> bool:
        fields = gossip.channel_fields(announcement)
        short_channel_id = fields.short_channel_id
        if short_channel_id in self.channels:
            return False
        self.channels[short_channel_id] = AnnouncedChannel(
            short_channel_id,
            self._join(fields.node_id_1),
            self._join(fields.node_id_2),
            capacity_sat,
            announcement,
        )
        self._unordered.append(short_channel_id)
        self._sums[short_channel_id % BUCKETS] += crc32(announcement) + capacity_sat
        return True

    def add_update(self, update: bytes) -> bool:
        """Keep a channel_update that is newer than the one known, of a known channel."""
        channel = self.channels.get(int.from_bytes(update[98:106], "big"))
        if channel is None:
            return False
        timestamp, checksum = update[106:110], gossip.update_checksum(update).to_bytes(4, "big")
        times, sums = channel.timestamps, channel.checksums
        if update[111] & 1:
            if timestamp <= times[4:]:
                return False
            changed = replace(
                channel, update_2=update, timestamps=times[:4] + timestamp, checksums=sums[:4] + checksum
            )
        else:
            if timestamp <= times[:4]:
                return False
            changed = replace(
                channel, update_1=update, timestamps=timestamp + times[4:], checksums=checksum + sums[4:]
            )
        self.channels[channel.short_channel_id] = changed
        self._sums[channel.short_channel_id % BUCKETS] += crc32(update) - crc32(
            channel.update(update[111] & 1) or b""
        )
        self.newest = max(self.newest, timestamp)
        return True

    def add_node(self, announcement: bytes) -> bool:
        """Keep a node_announcement that is newer than the one known, of a node with channels."""
        node = self.nodes.get(gossip.node_id(announcement))
        if node is None:
            return False
        known = node.announcement
        if known is not None and gossip.node_timestamp(announcement) <= gossip.node_timestamp(known):
            return False
        self._announce(node, announcement)
        self.newest = max(self.newest, gossip.node_timestamp(announcement).to_bytes(4, "big"))
        return True

    def _announce(self, node: AnnouncedNode, announcement: bytes | None) -> None:
        self._sums[_bucket_of(node.node_id)] += crc32(announcement or b"") - crc32(node.announcement or b"")
        self.nodes[node.node_id] = replace(node, announcement=announcement)

    def mark_spent(self, short_channel_id: int, height: int | None, *, may_be_splice: bool = False) -> bool:
        """Mark a channel as spent, so that it is neither served nor relayed, until `buried` lists it. None
        unmarks it.
        """
        known = self.spent.get(short_channel_id), short_channel_id in self.splicing
        if short_channel_id not in self.channels or known == (height, may_be_splice):
            return False
        (self.splicing.add if may_be_splice else self.splicing.discard)(short_channel_id)
        if height is None:
            del self.spent[short_channel_id]
        else:
            self.spent[short_channel_id] = height
        return True

    def remove_channel(self, short_channel_id: int) -> bool:
        """Drop a channel, and its nodes where it was their last one."""
        channel = self.channels.pop(short_channel_id, None)
        if channel is None:
            return False
        self._order()
        del self._ordered[bisect_left(self._ordered, short_channel_id)]
        self.spent.pop(short_channel_id, None)
        self.splicing.discard(short_channel_id)
        messages = filter(None, (channel.announcement, channel.update_1, channel.update_2))
        self._sums[short_channel_id % BUCKETS] -= sum(map(crc32, messages)) + channel.capacity_sat
        self._leave(channel.node_id_1)
        self._leave(channel.node_id_2)
        return True

    def stale(self, now_s: int, own_id: bytes, among: Iterable[int] | None = None) -> list[int]:
        """The channels to prune: those whose older channel_update is more than two weeks old.

        BOLT 7, pruning: a direction that never had an update does not count. A channel without any update
        stays, since its announcement has no timestamp (it is not relayed either). Channels of `own_id` are
        never pruned, since we know that they exist.
        """
        oldest = (now_s - STALE_AFTER_S).to_bytes(4, "big")
        found = []
        for channel in filter(None, map(self.channels.get, self.channels if among is None else among)):
            times = channel.timestamps
            is_old = bytes(4) < times[:4] < oldest or bytes(4) < times[4:] < oldest
            if is_old and own_id not in (channel.node_id(0), channel.node_id(1)):
                found.append(channel.short_channel_id)
        return found

    def buried(self, height: int) -> list[int]:
        """Spent channels whose spending transaction is so deep that they may be removed."""
        # bolt7.channel_announcement.spent
        return [scid for scid, at in self.spent.items() if height - at + 1 >= FORGET_SPENT_AFTER_BLOCKS]

    def within(self, first_block: int, number_of_blocks: int) -> list[int]:
        """The short_channel_ids of a range of blocks, ascending."""
        self._order()
        ordered = self._ordered
        return ordered[
            bisect_left(ordered, first_block << 40) : bisect_left(
                ordered, (first_block + number_of_blocks) << 40
            )
        ]

    def after(self, short_channel_id: int, most: int) -> list[int]:
        """Up to `most` short_channel_ids above the given one, for iterating over a graph that changes."""
        self._order()
        start = bisect_right(self._ordered, short_channel_id)
        return self._ordered[start : start + most]

    def snapshot(self, slice_size: int = 256) -> Iterator[Delta]:
        """The whole graph as deltas; the graph may change while this is being read."""
        last = -1
        while slice_ := self.after(last, slice_size):
            last = slice_[-1]
            for channel in map(self.channels.get, slice_):
                if channel is not None:
                    yield from self._deltas(channel)
        for node in map(self.nodes.get, tuple(self.nodes)):
            if node is not None and node.announcement is not None:
                yield NodeAnnounced(node.announcement)

    def digests(self) -> bytes:
        sums = [0] * BUCKETS
        for bucket, total in self._sums.items():
            sums[bucket] = total & 0xFFFF_FFFF
        for short_channel_id, height in self.spent.items():
            sums[short_channel_id % BUCKETS] ^= crc32(short_channel_id.to_bytes(8, "big"), height)
        return _DIGESTS.pack(*sums)

    def differing_buckets(self, digests: bytes) -> list[int] | None:
        """From the copy that has these digests. None if they are not of our format."""
        if len(digests) != _DIGESTS.size:
            return None
        pairs = zip(_DIGESTS.unpack(digests), _DIGESTS.unpack(self.digests()), strict=True)
        return [bucket for bucket, (theirs, ours) in enumerate(pairs) if theirs != ours]

    def snapshot_of(self, buckets: Collection[int]) -> list[Delta]:
        """What turns another copy's `without` into this graph, if they differ only in these buckets."""
        channels, nodes = self._in(buckets)
        # a node's announcement goes with its last channel
        nodes += [self.nodes[channel.node_id(end)] for channel in channels for end in (0, 1)]
        announcements = dict.fromkeys(node.announcement for node in nodes if node.announcement)
        return [
            *(delta for channel in channels for delta in self._deltas(channel)),
            *map(NodeAnnounced, announcements),
        ]

    def without(self, buckets: Collection[int]) -> "NetworkGraph":
        """A copy that lacks these buckets."""
        rest = NetworkGraph(self.chain_hash)
        rest.copy_from(self)
        channels, nodes = self._in(buckets)
        for node in nodes:
            rest._announce(node, None)
        for channel in channels:
            rest.remove_channel(channel.short_channel_id)
        return rest

    def copy_from(self, other: "NetworkGraph") -> None:
        vars(self).update({name: copy(value) for name, value in vars(other).items()})

    def _in(self, buckets: Collection[int]) -> tuple[list[AnnouncedChannel], list[AnnouncedNode]]:
        if not (wanted := set(buckets)):
            return [], []
        return (
            [
                channel
                for short_channel_id, channel in self.channels.items()
                if short_channel_id % BUCKETS in wanted
            ],
            [node for node_id, node in self.nodes.items() if _bucket_of(node_id) in wanted],
        )

    def messages_missing_in(self, other: "NetworkGraph") -> Iterator[bytes]:
        """The gossip of nodes and unspent channels that `other` lacks, in an order in which it can be relayed."""
        for short_channel_id, channel in self.channels.items():
            known = other.channels.get(short_channel_id)
            if known == channel or short_channel_id in self.spent:
                continue
            if known is None:
                yield channel.announcement
            for direction in (0, 1):
                if (raw := channel.update(direction)) and (known is None or raw != known.update(direction)):
                    yield raw
        for node_id, node in self.nodes.items():
            former = other.nodes.get(node_id)
            if node.announcement and (former is None or node.announcement != former.announcement):
                yield node.announcement

    def _deltas(self, channel: AnnouncedChannel) -> Iterator[Delta]:
        yield ChannelAdded(channel.announcement, channel.capacity_sat)
        if channel.update_1 is not None:
            yield ChannelUpdated(channel.update_1)
        if channel.update_2 is not None:
            yield ChannelUpdated(channel.update_2)
        if (height := self.spent.get(channel.short_channel_id)) is not None:
            yield ChannelSpent(channel.short_channel_id, height)

    def _order(self) -> None:
        """Sort in the ids that were added. The list is nearly sorted, so this takes about linear time."""
        if self._unordered:
            self._ordered += self._unordered
            self._ordered.sort()
            self._unordered.clear()

    def _join(self, node_id: bytes) -> bytes:
        """Count a channel of this node, and return the node id's interned bytes object."""
        node = self.nodes.get(node_id)
        if node is None:
            self.nodes[node_id] = AnnouncedNode(node_id, 1)
            return node_id
        self.nodes[node_id] = replace(node, channels=node.channels + 1)
        return node.node_id

    def _leave(self, node_id: bytes) -> None:
        node = self.nodes[node_id]
        if node.channels == 1:
            self._announce(node, None)
            del self.nodes[node_id]
        else:
            self.nodes[node_id] = replace(node, channels=node.channels - 1)


def _bucket_of(node_id: bytes) -> int:
    return crc32(node_id) % BUCKETS
