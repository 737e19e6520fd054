"""API schema: pathfinding, and what it has learned from past payments."""

from collections.abc import Sequence
from typing import Annotated, TypedDict

from msgspec import Meta, Struct

from node.schema.call import Empty, Permission, call
from node.schema.invoices import RouteHintHop
from node.schema.limits import (
    BLOCK_MARGIN,
    KEYSEND_EXPIRY_DELTA,
    MAX_CLTV_EXPIRY,
    MAX_EXPIRY_BLOCKS,
    MAX_MSAT,
)

MAX_EXCLUDED = 10_000  # of each kind; they are stored with the payment

Amount = Annotated[int, Meta(ge=0, le=MAX_MSAT)]
Time = Annotated[float, Meta(ge=0)]


class RouteConstraints(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Limits on the routes of a payment."""

    # Short channel ids; empty allows all.
    out_channels: Annotated[list[str], Meta(max_length=MAX_EXCLUDED)] = []
    last_hop: str | None = None
    excluded_nodes: Annotated[list[str], Meta(max_length=MAX_EXCLUDED)] = []
    excluded_pairs: Annotated[list[tuple[str, str]], Meta(max_length=MAX_EXCLUDED)] = []
    max_expiry_delta: Annotated[int, Meta(ge=1, le=MAX_EXPIRY_BLOCKS)] = MAX_EXPIRY_BLOCKS
    time_preference: Annotated[float, Meta(ge=-1, le=1)] = 0.0
    route_hints: list[list[RouteHintHop]] = []


class RouteHop(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The HTLC over one channel, as `routes` shows it. `node_id` is its far end, and `fee_msat` is not used."""

    node_id: str
    short_channel_id: str
    amount_msat: Annotated[int, Meta(ge=1, le=MAX_MSAT)]
    cltv_expiry: Annotated[int, Meta(ge=0, lt=MAX_CLTV_EXPIRY)]
    fee_msat: int = 0


class ImportedPair(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A result between two nodes, as `pairs` shows it."""

    source: str
    target: str
    success_msat: Amount = 0
    success_s: Time = 0.0
    failure_msat: Amount = 0
    failure_s: Time = 0.0


class HopInfo(TypedDict):
    """The HTLC over one channel of a route. A blinded path is one hop to the payee, without a channel."""

    node_id: str
    short_channel_id: str | None
    amount_msat: int
    cltv_expiry: int
    fee_msat: int


class RouteInfo(TypedDict):
    """A route. `amount_msat` is what reaches the payee."""

    amount_msat: int
    fee_msat: int
    hops: list[HopInfo]


class FoundRoute(RouteInfo):
    """A route with its estimated chance of success."""

    probability: float


class EstimatorInfo(TypedDict):
    """How fast the pathfinder forgets what payments have shown, and of how many channel directions it keeps that."""

    half_life_s: float
    max_channel_directions: int


class PairInfo(TypedDict):
    """The last success and failure of our HTLCs between two nodes."""

    source: str
    target: str
    success_msat: int
    success_s: float
    failure_msat: int
    failure_s: float


class PairProbability(PairInfo):
    """The chance that one node can forward an amount to another."""

    probability: float


class RouteCalls:
    """Routes and mission control."""

    @call(Permission.READ)
    def routes(
        self,
        *,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None = None,
        max_parts: int = 1,
        final_expiry_delta: int = KEYSEND_EXPIRY_DELTA,
        out_channel: str | None = None,
        in_channel: str | None = None,
        constraints: RouteConstraints | None = None,
        source: str | None = None,
        padding: int = BLOCK_MARGIN,
        by_fee_alone: bool = False,
        avoid_failed: bool = False,
    ) -> list[FoundRoute]:
        """Find routes for a payment of at most `max_parts` parts, without sending it. `sendtoroute` accepts each.

        A route to this node itself requires `in_channel`, the last hop, or `constraints`. Of these, `out_channels`
        are the short channel ids allowed as first hop, `last_hop` is the node before the payee, `excluded_pairs`
        are `[from, to]` node ids, `max_expiry_delta` limits the CLTV blocks, and `time_preference` runs from -1
        (cheap) to 1 (likely to succeed).

        `source` starts at another node. `padding` is added to `final_expiry_delta`, for blocks that arrive
        meanwhile. `by_fee_alone` disregards balances, and `avoid_failed` leaves out `pairs` that failed for the
        amount in the last five minutes.
        """

    @call(Permission.READ)
    def buildroute(
        self,
        *,
        node_ids: Sequence[str],
        amount_msat: int | None,
        final_expiry_delta: int = KEYSEND_EXPIRY_DELTA,
        out_channel: str | None = None,
        padding: int = BLOCK_MARGIN,
    ) -> RouteInfo:
        """Build a route through these nodes, the last being the payee, without sending a payment.

        With a null `amount_msat`, the route is for the least amount that they all forward. `padding` is as for `routes`.
        """

    @call(Permission.READ)
    def pairs(self) -> list[PairInfo]:
        """List the last success and failure of this node's HTLCs between two nodes (mission control).

        A time of 0 means never, and a failure of 0 msat holds for any amount.
        """

    @call(Permission.ADMIN)
    def importpairs(self, *, pairs: Sequence[ImportedPair], force: bool = False) -> Empty:
        """Add results to `pairs`, and weigh routes by them. Without `force`, only those newer than the node's own count."""

    @call(Permission.READ)
    def estimator(self) -> EstimatorInfo:
        """Return the fixed parameters of the pathfinder's probability estimator."""

    @call(Permission.ADMIN)
    def resetpairs(self) -> Empty:
        """Forget all that past payments and `importpairs` showed about other nodes' channels."""

    @call(Permission.READ)
    def probability(self, *, source: str, target: str, amount_msat: int) -> PairProbability:
        """Estimate the chance that one node can forward an amount to another: 0 if they have no public channel."""
