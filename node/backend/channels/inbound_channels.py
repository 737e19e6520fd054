"""Chooses the channels by which an invoice tells payers to reach us, for route hints and blinded paths alike."""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import NamedTuple

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.summary import Trait
from node.channel.availability import Availability
from node.gossip.graph import NetworkGraph
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.runtime.batched_iteration import BatchCursor, one_by_one
from node.wire.ids import NodeId

MAX_NAMED = 8  # channels that one invoice needs for its amount: as many as a payment has parts by default
SHORTLISTED = 2 * MAX_NAMED  # public channels, and as many private ones
MAX_RANKED = 50  # channels at once: about a millisecond
LOOKED_AT_ONCE = 1_000  # in one tick
SPARE = 2  # times the amount is named, since the payer may not get through to every peer


class InboundChannel(NamedTuple):
    record: ChannelRecord
    hop: Bolt11RouteHintHop
    availability: Availability
    receivable_msat: int
    is_dead_end: bool  # the graph shows no way to its peer, except through us
    is_disabled: bool  # by the peer's last channel_update

    @property
    def certain_msat(self) -> int:
        """What any payer could send over it now."""
        is_certain = self.availability is Availability.USABLE and not (self.is_dead_end or self.is_disabled)
        return self.receivable_msat if is_certain else 0


def ranked(channels: Iterable[InboundChannel]) -> list[InboundChannel]:
    """The most promising first. A peer's second channel follows the first ones of equally good peers."""
    by_room = sorted(channels, key=lambda channel: channel.receivable_msat, reverse=True)
    first_of_peer = {channel.record.node_id: channel.record for channel in reversed(by_room)}
    return sorted(  # bolt11.fields.order
        by_room,
        key=lambda channel: (
            channel.is_dead_end,
            not channel.receivable_msat,
            channel.is_disabled,
            -channel.availability,
            channel.record is not first_of_peer[channel.record.node_id],
        ),
    )


def enough(channels: Iterable[InboundChannel], amount_msat: int, least: int) -> list[InboundChannel]:
    """The first `least` channels, and more while those are too small for the amount."""
    named: list[InboundChannel] = []
    for channel in channels:
        is_covered = sum(earlier.certain_msat for earlier in named) >= SPARE * amount_msat
        is_useless = not channel.receivable_msat
        if len(named) >= MAX_NAMED or (len(named) >= least and is_covered):
            break
        if len(named) < least or not is_useless:
            named.append(channel)
    return named


def without_dead_ends(channels: list[InboundChannel], amount_msat: int) -> list[InboundChannel]:
    """Dead ends stay if the others lack the room: their neighbours can pay, and our graph may lack a peer."""
    reachable = [channel for channel in channels if not channel.is_dead_end]
    has_room = sum(channel.receivable_msat for channel in reachable) >= max(1, amount_msat)
    return reachable if has_room else channels


def is_dead_end(graph: NetworkGraph, channels: ChannelRegistry, peer: NodeId) -> bool:
    """Whether the graph shows no way to the peer, except through us."""
    if (node := graph.nodes.get(peer)) is None:
        return True
    shared = (record.channel.short_channel_id for record in channels.of_peer(peer))
    return node.channels <= sum(short_channel_id in graph.channels for short_channel_id in shared)


def is_reached_only_privately(
    graph: NetworkGraph, channels: ChannelRegistry, shortlist: Iterable[ChannelRecord]
) -> bool:
    """Whether all our announced channels are with dead ends, and an unannounced one of the shortlist is not.

    Anybody can open an announced channel to us, so having one does not mean that payers find a way.
    """

    def is_way_in(record: ChannelRecord) -> bool:
        return channels.availability(record) is not Availability.GONE and not is_dead_end(
            graph, channels, record.node_id
        )

    return not any(map(is_way_in, channels.summary[Trait.ANNOUNCED])) and any(map(is_way_in, shortlist))


class InboundShortlist:
    """The channels that an invoice considers: all of a small node, and of a large one the best that it has seen.

    A channel competes for a place when it becomes usable, and in rounds over all channels.
    """

    def __init__(
        self, channels: ChannelRegistry, rank: Callable[[Iterable[ChannelRecord]], list[InboundChannel]]
    ) -> None:
        self._channels = channels
        self._rank = rank
        self._best: list[ChannelRecord] = []
        self._new: dict[ChannelRecord, None] = {}
        self._rounds = BatchCursor[ChannelRecord](LOOKED_AT_ONCE)

    @property
    def _is_small(self) -> bool:
        return len(self._channels.by_id) <= MAX_RANKED

    def records(self) -> list[ChannelRecord]:
        """None of them is gone."""
        if self._is_small:
            return list(filter(self._is_there, self._channels.by_id.values()))
        if self._new:
            self._choose()
        if not any(record.channel.is_usable for record in self._best):  # as after a start
            usable, some = self._channels.summary[Trait.USABLE], self._channels.by_id.values()
            self._new = dict.fromkeys(islice(usable or some, MAX_RANKED))
            self._choose()
        return list(filter(self._is_there, self._best))

    def consider(self, record: ChannelRecord) -> None:
        self._new[record] = None  # also on a small node, which may become large
        if len(self._new) >= MAX_RANKED:
            self._choose()

    def forget(self, record: ChannelRecord) -> None:
        self._new.pop(record, None)
        self._best = [each for each in self._best if each is not record]

    async def on_tick(self) -> None:
        if not self._is_small:
            records = self._channels.by_id.values()
            async for record in one_by_one(self._rounds.next(records), MAX_RANKED):
                self.consider(record)

    def _is_there(self, record: ChannelRecord) -> bool:
        return self._channels.availability(record) is not Availability.GONE

    def _choose(self) -> None:
        """Of both kinds, since hints name only private channels while a public one exists."""
        ranking = [each.record for each in self._rank(dict.fromkeys(self._best) | self._new)]
        kinds = ([r for r in ranking if r.channel.announce is is_public] for is_public in (True, False))
        self._best, self._new = [record for kind in kinds for record in kind[:SHORTLISTED]], {}
