"""The input and output types of pathfinding."""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from msgspec import Struct

from node.pathfinding.search import (
    Channel,
)

MAX_EXPIRY_DELTA = 2016  # blocks: two weeks, which other implementations accept too


class PathHop(Struct, frozen=True):
    """An HTLC over one channel, to the node at its far end."""

    node_id: bytes
    short_channel_id: int
    amount_msat: int
    expiry_delta: int  # blocks from the height at which the route is used; the payee's own at the last hop


Route = tuple[PathHop, ...]


class LocalChannel(Struct, frozen=True):
    """A channel of ours that could take an HTLC now."""

    node_id: bytes  # of the peer
    short_channel_id: int  # the id to use in a route's first hop
    spendable_msat: int
    htlc_minimum_msat: int = 0
    other_ids: tuple[int | None, ...] = ()  # other ids that a route hint may use for it


class RouteHintChannel(Protocol):
    """A channel of an invoice's route hint, from `node_id` towards the payee."""

    @property
    def node_id(self) -> bytes: ...
    @property
    def short_channel_id(self) -> int: ...
    @property
    def fee_base_msat(self) -> int: ...
    @property
    def fee_proportional_millionths(self) -> int: ...
    @property
    def cltv_expiry_delta(self) -> int: ...


class RouteRequest(Struct, frozen=True, kw_only=True):
    """The payment to find routes for, and its limits."""

    source: bytes  # our node id
    destination: bytes
    amount_msat: int
    max_fee_msat: int
    final_expiry_delta: int
    channels: tuple[LocalChannel, ...]
    max_parts: int = 1
    max_expiry_delta: int = MAX_EXPIRY_DELTA
    route_hints: Sequence[Sequence[RouteHintChannel]] = ()
    excluded_channels: Collection[tuple[int, int]] = frozenset()  # (short_channel_id, direction)
    excluded_nodes: Collection[bytes] = frozenset()
    limits_msat: Mapping[Channel, int] = {}  # upper bounds learned from attempts, `pending` included
    excluded_pairs: Collection[tuple[bytes, bytes]] = frozenset()  # (from, to)
    last_hop: bytes | None = None  # the node before the payee
    time_preference: float = 0.0
    by_fee_alone: bool = False  # however unlikely the route is to succeed
    pending: Sequence[Route] = ()  # the payment's parts in flight
    busy_msat: dict[Channel, int] = {}  # in flight for all our payments
    htlc_ranges_msat: Mapping[int, tuple[int, int]] = {}  # of hinted channels, where known
    takes_discounts: bool = True  # negative inbound fees


def fee_msat(route: Route) -> int:
    return route[0].amount_msat - route[-1].amount_msat
