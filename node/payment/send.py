"""The state machine of an outgoing payment: sends its parts (MPP) and retries until it settles or fails.

A payment fails only once no part of it is pending: until then any part may still bring the preimage. The value is
stored in the transaction that adds its parts' HTLCs, so after a restart it knows every part that may be out there.
"""

from collections.abc import Mapping
from enum import Enum
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from node.channel.deadlines import MAX_EXPIRY_BLOCKS
from node.crypto.hashes import sha256
from node.errors import AlreadyDone, ErrorCode, Refused
from node.pathfinding.observations import Lesson
from node.payment import attribution_analysis, blinded, blinded_failures, failure_analysis, retries, route
from node.payment.attempts import (
    MAX_FAILURE_BYTES,
    UNREADABLE,
    AttemptFailure,
    PaymentAttempt,
    offline_node,
    with_attempt,
)
from node.payment.custom_records import CustomRecords
from node.payment.failure_analysis import (
    ChannelDirection,
    FailureAnalysis,
    LiquidityObservation,
    OnionFailure,
)
from node.payment.htlc import HtlcKey
from node.payment.invoice import Bolt11RouteHintHop
from node.payment.payment_path import BlindedPaymentPath
from node.payment.route import FinalPayload, Route
from node.wire.bolt4 import (
    FAILURES,
    InvalidOnionBlinding,
    MppTimeout,
    TemporaryChannelFailure,
    UnknownNextPeer,
)

MAX_SHORTFALLS = 12  # liquidity failures of one channel, at falling amounts, before it is avoided
MAX_SENT_PARTS = 60  # per payment in all: bounds retries whatever failures say


class OutgoingPhase(Enum):
    RUNNING = "running"
    SETTLED = "settled"
    FAILED = "failed"


class SendConstraints(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The payer's limits on every route, besides the fee limit."""

    max_expiry_delta: int = MAX_EXPIRY_BLOCKS  # of the first HTLC
    max_part_msat: int | None = None
    last_hop: bytes | None = None  # the node before the payee
    excluded_pairs: tuple[tuple[bytes, bytes], ...] = ()  # from, to
    time_preference: float = 0.0  # -1: cheap, 1: likely to succeed at once


class OutgoingPart(Struct, frozen=True):
    """A pending HTLC, with the data needed to decode its failure."""

    part_id: int
    route: Route
    shared_secrets: tuple[bytes, ...]
    height: int = 0  # that its expiries count from
    begun_s: float = 0.0
    # its short_channel_id: the alias in the route means nothing once the channel is closed
    first_channel: int = 0

    def attempt(
        self, ended_s: float, failure: AttemptFailure | None = None, hold_times_ms: tuple[int, ...] = ()
    ) -> PaymentAttempt:
        first = replace(self.route[0], short_channel_id=self.first_channel or self.route[0].short_channel_id)
        return PaymentAttempt(
            self.part_id, (first, *self.route[1:]), self.height, self.begun_s, ended_s, failure, hold_times_ms
        )

    @property
    def amount_msat(self) -> int:
        return route.amount_msat(self.route)

    @property
    def fee_msat(self) -> int:
        return route.fee_msat(self.route)


class ForceClosedPart(Struct, frozen=True):
    """A part written off with its force-closed channel. The peer may have forwarded it, and reveal the preimage yet."""

    key: HtlcKey
    amount_msat: int
    fee_msat: int
    attempt: PaymentAttempt | None = None


class NoRouteFound(Struct, frozen=True):
    """The answer to FindRoutes when there is no route."""

    reason: str
    failure_code: ErrorCode = ErrorCode.NO_ROUTE
    may_pass: bool = False  # a later search may find one
    awaited_peers: tuple[
        bytes, ...
    ] = ()  # there is a route once our channels with these are back, or have room


class OutgoingPayment(Struct, frozen=True, kw_only=True):
    """The whole state of one outgoing payment, stored as msgpack."""

    payment_hash: bytes
    source: bytes  # our node id
    destination: bytes
    amount_msat: int
    max_fee_msat: int
    max_parts: int
    deadline_s: float  # no new part after it
    final_expiry_delta: int  # the payee's own, plus what hides it (BOLT 7, recommendations for routing)
    payment_secret: bytes | None = None
    payment_metadata: bytes | None = None
    keysend_preimage: bytes | None = None
    route_hints: tuple[tuple[Bolt11RouteHintHop, ...], ...] = ()  # in a circular payment: the return channel
    last_channel: bytes = b""  # in a circular payment: its channel_id
    first_channels: tuple[int, ...] = ()  # aliases of our channels that may be used; empty: all
    route: Route = ()  # the only route to try, unless the caller adds parts
    whole_msat: int = 0  # the total that the payee expects, if others pay the rest

    phase: OutgoingPhase = OutgoingPhase.RUNNING
    searching: bool = False  # a FindRoutes is pending
    parts: tuple[OutgoingPart, ...] = ()  # pending
    sent_parts: int = 0  # ever: also the next part's id
    settled_msat: int = 0
    settled_fee_msat: int = 0
    preimage: bytes | None = None
    last_reason: str = ""
    giving_up: bool = False  # no part will be added
    excluded_channels: tuple[ChannelDirection, ...] = ()
    excluded_nodes: tuple[bytes, ...] = ()
    suspects: tuple[ChannelDirection, ...] = ()
    shortfalls: tuple[LiquidityObservation, ...] = ()  # amounts that a channel lacked the liquidity for
    begun_s: float = 0.0
    failure_code: ErrorCode | None = None  # of `last_reason`
    onion_failure: OnionFailure | None = None  # the last part's
    attempt_id: str = ""  # the caller's, to tell this attempt from others with the same hash
    closed_parts: tuple[ForceClosedPart, ...] = ()  # of earlier attempts too
    # an older database lacks parts that may have been sent: only a preimage ends it
    is_in_doubt: bool = False
    is_restored: bool = False  # it was running in an older database, which lacks any later retry

    constraints: SendConstraints = SendConstraints()
    custom_records: CustomRecords = ()  # for the payee
    bolt11: str = ""
    description: str = ""
    index: int = 0  # its number in the payment history
    attempts: tuple[PaymentAttempt, ...] = ()  # resolved parts
    # with `route`: after a part has failed, the caller may still add another
    takes_replacements: bool = False
    is_deleted: bool = False  # from the lists; what remains is for the accounts, and against paying twice
    offer_id: bytes = b""  # of the BOLT 12 offer that it pays
    bolt12: str = ""  # that offer's invoice
    blinded_paths: tuple[BlindedPaymentPath, ...] = ()  # the only routes to the payee
    stuck: NoRouteFound | None = (
        None  # why the last search found nothing, while parts were pending or it pauses
    )
    retry_s: float | None = None  # while it pauses: when it searches again
    pauses: int = 0  # for lack of a route, that ran their full time
    last_pause: NoRouteFound | None = None  # its cause
    # of the excluded ones, those that are tried again after a pause
    passing_channels: tuple[ChannelDirection, ...] = ()
    passing_nodes: tuple[bytes, ...] = ()

    @property
    def ended_s(self) -> float | None:
        """When its last HTLC was resolved; None while it runs, and where no HTLC is recorded."""
        return None if self.is_running else max((each.ended_s for each in self.attempts), default=None)

    def attempt_number(self, part_id: int) -> int:
        """Unique among the parts of all payments."""
        return self.index * MAX_SENT_PARTS + part_id

    @property
    def missing_msat(self) -> int:
        """The amount that is neither settled nor in flight."""
        return self.amount_msat - self.settled_msat - sum(part.amount_msat for part in self.parts)

    @property
    def is_probe(self) -> bool:
        """Whether it has nothing by which a payee would accept it. Its sender asks how the network is now."""
        return self.payment_secret is None and self.keysend_preimage is None and not self.blinded_paths

    @property
    def is_running(self) -> bool:
        """Whether anything can still happen to it."""
        return self.phase is OutgoingPhase.RUNNING or bool(self.parts)

    @property
    def fee_msat(self) -> int:
        """The fees of settled and pending parts."""
        return self.settled_fee_msat + sum(part.fee_msat for part in self.parts)


class StartPayment(Struct, frozen=True):
    """Start, or resume after a restart. Parts whose HTLC was never added must be failed first."""

    now_s: float


class RoutesFound(Struct, frozen=True, kw_only=True):
    """The answer to FindRoutes. `entropy` is 32 fresh random bytes."""

    routes: tuple[Route, ...]
    height: int
    entropy: bytes
    now_s: float
    short_channel_ids: Mapping[int, int] = {}  # of the first hops, by their aliases


class AddPart(Struct, frozen=True, kw_only=True):
    """Add a part over a route that the caller gives. `other` describes it as a payment of its own."""

    other: OutgoingPayment
    height: int
    entropy: bytes
    now_s: float
    short_channel_ids: Mapping[int, int] = {}


class CancelPayment(Struct, frozen=True):
    """Add no more parts. Pending ones may still settle."""


class PartFulfilled(Struct, frozen=True):
    part_id: int
    preimage: bytes
    now_s: float = 0.0
    attribution: bytes | None = None
    fulfillment_payload: bytes | None = None  # not decrypted: the BOLT defines no content but padding


class ForceClosedPartFulfilled(Struct, frozen=True):
    """A preimage for an HTLC that is not a pending part. It counts if that is in `closed_parts`."""

    key: HtlcKey
    preimage: bytes
    now_s: float = 0.0


class ReturnPacket(Struct, frozen=True):
    """The untrusted contents of an update_fail_htlc."""

    reason: bytes
    attribution: bytes | None = None


class MalformedOnion(Struct, frozen=True):
    """An update_fail_malformed_htlc from our own peer."""

    failure_code: int


class LocalRefusal(Struct, frozen=True):
    """Our own channel did not take the HTLC, or dropped it uncommitted."""

    reason: str
    closed_htlc: HtlcKey | None = None  # or it was force-closed with this HTLC in it
    is_unknown_channel: bool = False
    may_pass: bool = False  # the channel may take the same HTLC later


class PartFailed(Struct, frozen=True):
    """The part's HTLC is irrevocably gone."""

    part_id: int
    failure: ReturnPacket | MalformedOnion | LocalRefusal
    now_s: float


class CheckDeadline(Struct, frozen=True):
    """The deadline may have passed."""

    now_s: float


class PauseSearch(Struct, frozen=True):
    """The answer to FindRoutes when there is no route now, and `cause.may_pass`."""

    cause: NoRouteFound
    now_s: float


class RetrySearch(Struct, frozen=True):
    """End a pause: at `retry_s`, or earlier because the awaited channel has room."""

    now_s: float


class FindRoutes(Struct, frozen=True, kw_only=True):
    """Answer with RoutesFound, whose amounts add up to `amount_msat` or less, or with NoRouteFound or PauseSearch."""

    destination: bytes
    amount_msat: int
    max_fee_msat: int
    max_parts: int
    final_expiry_delta: int
    route_hints: tuple[tuple[Bolt11RouteHintHop, ...], ...]
    excluded_channels: tuple[ChannelDirection, ...]
    excluded_nodes: tuple[bytes, ...]
    shortfalls: tuple[LiquidityObservation, ...] = ()
    first_channels: tuple[int, ...] = ()
    route: Route = ()
    constraints: SendConstraints = SendConstraints()
    pending: tuple[Route, ...] = ()  # of the parts in flight
    htlc_ranges_msat: Mapping[int, tuple[int, int]] = {}  # of the channels that stand for blinded paths
    can_retry: bool = False  # some of the failures so far may pass, and there is time to wait for that
    pauses: int = 0
    takes_discounts: bool = True  # not after a policy was refused: no failure tells that a discount has ended


class SendPart(Struct, frozen=True, kw_only=True):
    """Offer this HTLC; answer, at once or later, with PartFulfilled or PartFailed."""

    part_id: int
    short_channel_id: int
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int
    onion: bytes


class RecordObservations(Struct, frozen=True):
    """Record what the attempt showed about the channels and nodes on its route."""

    observations: tuple[Lesson, ...]


class ApplyChannelUpdate(Struct, frozen=True):
    """A channel_update from a failure: unchecked, for our own routes only, never to be passed on."""

    channel_update: bytes
    node_id: bytes  # who sent the failure, and must have signed this


class SettledResult(Struct, frozen=True):
    preimage: bytes
    fee_msat: int


class FailedResult(Struct, frozen=True):
    reason: str


class ReportResult(Struct, frozen=True):
    """Report the result, once. Only ForceClosedPartFulfilled can follow a failure with a success."""

    result: SettledResult | FailedResult


SendEvent = (
    StartPayment
    | RoutesFound
    | AddPart
    | CancelPayment
    | NoRouteFound
    | PauseSearch
    | RetrySearch
    | PartFulfilled
    | ForceClosedPartFulfilled
    | PartFailed
    | CheckDeadline
)
Effect = FindRoutes | SendPart | RecordObservations | ApplyChannelUpdate | ReportResult
Effects = tuple[Effect, ...]
Step = tuple[OutgoingPayment, Effects]


def step(payment: OutgoingPayment, event: SendEvent) -> Step:
    """Advance by one event. Raises Refused for an AddPart that does not fit."""
    if isinstance(event, AddPart):
        return _add_given_part(payment, event)
    if payment.is_in_doubt and not isinstance(event, PartFulfilled | ForceClosedPartFulfilled):
        return payment, ()
    match event:
        case StartPayment(now_s=now_s):
            return _continue(replace(payment, searching=False), now_s)
        case RoutesFound():
            return _send(replace(payment, searching=False, stuck=None), event)
        case NoRouteFound():
            return _no_route(replace(payment, searching=False), event)
        case PauseSearch(cause=cause, now_s=now_s):
            return _pause(replace(payment, searching=False), cause, now_s)
        case RetrySearch(now_s=now_s):
            return _retry(payment, now_s)
        case CancelPayment():
            return _end(_give_up(payment, "cancelled", ErrorCode.CANCELLED))
        case PartFulfilled():
            return _on_part_fulfilled(payment, event)
        case ForceClosedPartFulfilled():
            return _closed_part_fulfilled(payment, event)
        case PartFailed():
            return _on_part_failed(payment, event)
        case CheckDeadline(now_s=now_s):
            return _end(_time_out(payment)) if now_s >= payment.deadline_s else (payment, ())
        case _:
            assert_never(event)


def erased(payment: OutgoingPayment) -> OutgoingPayment:
    """A deleted payment. Its amount, fee, payee and description are still needed for the accounts."""
    return replace(
        payment,
        attempts=(),
        route=(),
        route_hints=(),
        blinded_paths=(),
        bolt11="",
        bolt12="",
        custom_records=(),
        excluded_channels=(),
        excluded_nodes=(),
        suspects=(),
        shortfalls=(),
        passing_channels=(),
        passing_nodes=(),
        is_deleted=True,
    )


def _no_route(payment: OutgoingPayment, cause: NoRouteFound) -> Step:
    if payment.parts:  # a part that fails frees its slot, its fee budget and its liquidity
        return replace(payment, stuck=cause), ()
    return _end(_give_up(payment, cause.reason, cause.failure_code))


def _pause(payment: OutgoingPayment, cause: NoRouteFound, now_s: float) -> Step:
    if payment.giving_up or not retries.has_time(now_s, payment.deadline_s):
        return _no_route(payment, cause)
    is_blinded = payment.onion_failure is not None and payment.onion_failure.name == InvalidOnionBlinding.name
    retry_s = retries.retry_at_s(
        now_s, payment.deadline_s, payment.pauses, payment.payment_hash, is_blinded=is_blinded
    )
    paused = replace(payment, stuck=cause, last_pause=cause, retry_s=retry_s)
    # the failure took a round trip, which is often all that a slot or a restarted relay needs
    is_first = payment.last_pause is None or bool(payment.last_pause.awaited_peers)
    if is_first and not (payment.parts or cause.awaited_peers or is_blinded):
        return _retry(paused, now_s)
    return paused, ()


def _retry(payment: OutgoingPayment, now_s: float) -> Step:
    """Search again. If there was no route, without the failures that may have passed meanwhile."""
    if payment.retry_s is None:
        return payment, ()
    if payment.stuck is not None:
        payment = replace(
            payment,
            pauses=payment.pauses + (now_s >= payment.retry_s),
            shortfalls=(),
            suspects=(),
            excluded_channels=tuple(
                c for c in payment.excluded_channels if c not in payment.passing_channels
            ),
            excluded_nodes=tuple(n for n in payment.excluded_nodes if n not in payment.passing_nodes),
            passing_channels=(),
            passing_nodes=(),
        )
    return _continue(replace(payment, retry_s=None), now_s)


def _continue(payment: OutgoingPayment, now_s: float) -> Step:
    """Look for routes for what is missing, unless the payment is at its end."""
    if payment.phase is not OutgoingPhase.RUNNING or payment.searching or payment.missing_msat <= 0:
        return payment, ()
    if now_s >= payment.deadline_s:
        payment = _time_out(payment)
    if payment.takes_replacements and payment.parts:
        return payment, ()
    free_parts = min(payment.max_parts - len(payment.parts), MAX_SENT_PARTS - payment.sent_parts)
    if free_parts <= 0:
        cause = payment.last_pause or NoRouteFound("too many parts", ErrorCode.PAYMENT_ERROR)
        payment = _give_up(payment, cause.reason, cause.failure_code)
    if payment.route and payment.sent_parts:
        payment = _give_up(payment, payment.last_reason, payment.failure_code or ErrorCode.ROUTE_FAILED)
    if payment.giving_up:
        return _end(payment)
    return replace(payment, searching=True, retry_s=None), (_find_routes(payment, free_parts, now_s),)


def _find_routes(payment: OutgoingPayment, max_parts: int, now_s: float) -> FindRoutes:
    """Request routes. With `max_part_msat`, for one part at a time, reserving slots for the later ones."""
    amount_msat = min(payment.missing_msat, payment.constraints.max_part_msat or payment.missing_msat)
    later_parts = (payment.missing_msat - 1) // amount_msat
    may_pass = bool(payment.shortfalls or payment.passing_channels or payment.passing_nodes)
    return FindRoutes(
        destination=blinded.PAYEE if payment.blinded_paths else payment.destination,
        amount_msat=amount_msat,  # bolt4.parts.enough
        max_fee_msat=payment.max_fee_msat - payment.fee_msat,
        max_parts=max(1, max_parts - later_parts),
        final_expiry_delta=payment.final_expiry_delta,
        route_hints=(*payment.route_hints, *map(_as_hint, payment.blinded_paths)),
        excluded_channels=payment.excluded_channels,
        excluded_nodes=payment.excluded_nodes,
        shortfalls=payment.shortfalls,
        first_channels=payment.first_channels,
        route=payment.route,
        constraints=payment.constraints,
        pending=tuple(part.route for part in payment.parts),
        htlc_ranges_msat={
            each.short_channel_id: (each.info.htlc_minimum_msat, each.info.htlc_maximum_msat)
            for each in payment.blinded_paths
        },
        takes_discounts=not payment.suspects,
        can_retry=may_pass and not payment.is_probe and retries.has_time(now_s, payment.deadline_s),
        pauses=payment.pauses,
    )


def _as_hint(found: BlindedPaymentPath) -> tuple[Bolt11RouteHintHop]:
    info = found.info
    fees = info.fee_base_msat, info.fee_proportional_millionths
    return (
        Bolt11RouteHintHop(found.path.first_node_id, found.short_channel_id, *fees, info.cltv_expiry_delta),
    )


def _send(payment: OutgoingPayment, event: RoutesFound) -> Step:
    if payment.phase is not OutgoingPhase.RUNNING or payment.giving_up or event.now_s >= payment.deadline_s:
        return _continue(payment, event.now_s)
    unfit = _rejection_reason(payment, event.routes)
    if unfit is not None:
        return _end(_give_up(payment, unfit, ErrorCode.NO_ROUTE))
    if len(event.routes) > 1 and event.now_s < (arrival_s := _arrival_s(payment)):
        # Parts that arrive keep their places. If its siblings fail too, all are better divided anew together.
        return replace(payment, retry_s=arrival_s), ()
    sent: list[SendPart] = []
    for found in event.routes:  # bolt4.parts.at_once
        try:
            payment, part = _add_part(payment, found, event)
        except Refused as why:
            # the payee's metadata leaves no room: no other route would be shorter by as much
            payment = _give_up(payment, str(why))
            break
        sent.append(part)
    after, effects = _continue(payment, event.now_s)
    return after, (*sent, *effects)


def _arrival_s(payment: OutgoingPayment) -> float:
    """After a lack of liquidity: until when the pending parts may still come back likewise. Else 0."""
    if not (payment.parts and payment.shortfalls and payment.attempts):
        return 0.0
    failed = payment.attempts[-1]
    arrival_s = retries.arrival_s(payment.parts[-1].begun_s, failed.ended_s - failed.begun_s)
    return arrival_s if retries.has_time(arrival_s, payment.deadline_s) else 0.0


def _rejection_reason(payment: OutgoingPayment, routes: tuple[Route, ...]) -> str | None:
    """Why these routes must not be used, or None. The limits hold whatever found the routes."""
    if not routes:
        return "no route"
    amount_msat = sum(map(route.amount_msat, routes))
    if amount_msat > payment.missing_msat:  # bolt4.parts.no_more
        return "routes for more than is missing"
    if payment.fee_msat + sum(map(route.fee_msat, routes)) > payment.max_fee_msat:
        return "routes above the fee limit"  # bolt11.payment.limits
    if len(payment.parts) + len(routes) > payment.max_parts:
        return "more routes than parts"
    if len(payment.parts) + len(routes) == payment.max_parts and amount_msat < payment.missing_msat:
        return "routes for less than is missing"
    return next(filter(None, (_violation(payment, found) for found in routes)), None)


def _violation(payment: OutgoingPayment, found: Route) -> str | None:
    wanted = payment.constraints
    if found[0].expiry_delta > min(wanted.max_expiry_delta, MAX_EXPIRY_BLOCKS):
        return "routes above the expiry limit"  # bolt11.payment.limits
    if wanted.max_part_msat is not None and route.amount_msat(found) > wanted.max_part_msat:
        return "routes above the part size limit"
    if wanted.last_hop not in (None, found[-2].node_id if len(found) > 1 else payment.source):
        return "routes by another last hop"
    return None


def _add_given_part(payment: OutgoingPayment, event: AddPart) -> Step:
    """Add the caller's part. Settled and pending parts never add up to more than the total."""
    other = event.other
    sent_msat = payment.amount_msat - payment.missing_msat
    refusals = {
        "takes no more parts": (
            payment.phase is not OutgoingPhase.RUNNING
            or payment.giving_up
            or payment.is_restored
            or not (payment.whole_msat and 0 < payment.sent_parts < MAX_SENT_PARTS)
        ),
        "has another payee, total, secret or records": (
            payment.destination != other.destination or _final_payload(payment) != _final_payload(other)
        ),
        f"has {sent_msat} of its {payment.whole_msat} msat in flight": (
            sent_msat + other.amount_msat > payment.whole_msat
        ),
        "cannot use a route above the expiry limit": _violation(payment, other.route) is not None,
    }
    for refusal, holds in refusals.items():
        if holds:
            raise AlreadyDone(
                f"payment {payment.payment_hash.hex()} is in flight and {refusal}; follow it with `payment`",
                error_code=ErrorCode.PAYMENT_IN_FLIGHT,
            )
    grown = replace(
        payment,
        amount_msat=sent_msat + other.amount_msat,
        max_fee_msat=payment.fee_msat + other.max_fee_msat,
        max_parts=MAX_SENT_PARTS,
        deadline_s=max(payment.deadline_s, other.deadline_s),
        takes_replacements=other.takes_replacements,
    )
    after, part = _add_part(grown, other.route, event)
    return after, (part,)


def _final_payload(payment: OutgoingPayment) -> FinalPayload:
    return FinalPayload(
        total_msat=payment.whole_msat or payment.amount_msat,
        payment_secret=payment.payment_secret,
        payment_metadata=payment.payment_metadata,
        keysend_preimage=payment.keysend_preimage,
        custom_records=payment.custom_records,
    )


def _add_part(
    payment: OutgoingPayment, found: Route, event: RoutesFound | AddPart
) -> tuple[OutgoingPayment, SendPart]:
    part_id = payment.sent_parts
    final = _final_payload(payment)
    session_key = route.session_key(event.entropy, part_id)
    if paths := payment.blinded_paths:
        onion = blinded.build_onion(
            found, paths, event.height, payment.payment_hash, final.total_msat, session_key
        )
    else:
        onion = route.build_onion(found, event.height, payment.payment_hash, final, session_key)
    first_channel = event.short_channel_ids.get(found[0].short_channel_id, 0)
    part = OutgoingPart(part_id, found, onion.shared_secrets, event.height, event.now_s, first_channel)
    send = SendPart(
        part_id=part_id,
        short_channel_id=found[0].short_channel_id,
        amount_msat=found[0].amount_msat,
        payment_hash=payment.payment_hash,  # bolt4.parts.hash
        cltv_expiry=event.height + found[0].expiry_delta,
        onion=onion.packet,
    )
    return replace(payment, parts=(*payment.parts, part), sent_parts=part_id + 1), send


def _on_part_fulfilled(payment: OutgoingPayment, event: PartFulfilled) -> Step:
    assert sha256(event.preimage) == payment.payment_hash, "the channel lets no other through"
    payment, part = _take(payment, event.part_id)
    if part is None:
        return payment, ()
    found = attribution_analysis.read(
        part.route, part.shared_secrets, event.attribution, event.fulfillment_payload or b"", is_fulfill=True
    )
    payment = _record(payment, part.attempt(event.now_s, None, found.hold_times_ms))
    learn = RecordObservations(
        (
            *failure_analysis.success_observations(part.route, payment.source),
            *attribution_analysis.hold_times(part.route, found),
        )
    )
    settled, reports = _settle(payment, part, event.preimage)
    return settled, (learn, *reports)


def _closed_part_fulfilled(payment: OutgoingPayment, event: ForceClosedPartFulfilled) -> Step:
    part = next((part for part in payment.closed_parts if part.key == event.key), None)
    unpaid_msat = payment.missing_msat + max(0, payment.whole_msat - payment.amount_msat)
    if part is None or (payment.preimage is not None and part.amount_msat > unpaid_msat):
        return payment, ()  # a retry has paid its share
    if part.attempt is not None:
        kept = tuple(each for each in payment.attempts if each != part.attempt)
        settled = replace(part.attempt, ended_s=event.now_s, failure=None)
        payment = _record(replace(payment, attempts=kept), settled)
    others = tuple(each for each in payment.closed_parts if each is not part)
    return _settle(replace(payment, closed_parts=others), part, event.preimage)


def _settle(payment: OutgoingPayment, part: OutgoingPart | ForceClosedPart, preimage: bytes) -> Step:
    settled = replace(
        payment,
        preimage=preimage,
        settled_msat=payment.settled_msat + part.amount_msat,
        settled_fee_msat=payment.settled_fee_msat + part.fee_msat,
        is_deleted=False,
    )
    if payment.whole_msat:  # its amount is what its parts carry, and a failed one may not have been replaced
        settled = replace(settled, amount_msat=settled.amount_msat - settled.missing_msat)
    if payment.preimage is not None:
        return settled, ()
    # The first preimage proves the payment; the other parts are the payee's to claim.
    return replace(settled, phase=OutgoingPhase.SETTLED, retry_s=None), (
        ReportResult(SettledResult(preimage, settled.fee_msat)),
    )


def _on_part_failed(payment: OutgoingPayment, event: PartFailed) -> Step:
    payment, part = _take(payment, event.part_id)
    if part is None:
        return payment, ()
    analysis = _with_held(_analyze(payment, part, event), payment, part)
    hold_times_ms: tuple[int, ...] = ()
    if isinstance(packet := event.failure, ReturnPacket):
        found = attribution_analysis.read(part.route, part.shared_secrets, packet.attribution, packet.reason)
        analysis, hold_times_ms = (
            attribution_analysis.refine_analysis(analysis, part.route, payment.source, found),
            found.hold_times_ms,
        )
    attempt = part.attempt(event.now_s, _attempt_failure(event, analysis), hold_times_ms)
    payment = _record(payment, attempt)
    if isinstance(event.failure, LocalRefusal) and event.failure.closed_htlc is not None:
        closed = ForceClosedPart(event.failure.closed_htlc, part.amount_msat, part.fee_msat, attempt)
        payment = replace(payment, closed_parts=(*payment.closed_parts, closed)[-MAX_SENT_PARTS:])
    learnt: list[Effect] = []
    if analysis.observations:
        learnt.append(RecordObservations(analysis.observations))
    if analysis.channel_update:
        learnt.append(ApplyChannelUpdate(analysis.channel_update, analysis.claimed_by))
    payment = _apply_analysis(payment, analysis)
    # bolt4.parts.retry, bolt4.blame.retry
    after, effects = _end(payment) if payment.giving_up else _continue(payment, event.now_s)
    return after, (*learnt, *effects)


def _attempt_failure(event: PartFailed, analysis: FailureAnalysis) -> AttemptFailure:
    if (read := analysis.onion_failure) is not None:
        return AttemptFailure(read.name, read.hop, analysis.message[:MAX_FAILURE_BYTES])
    if isinstance(event.failure, MalformedOnion):
        known = FAILURES.get(event.failure.failure_code)
        return AttemptFailure("unknown" if known is None else known.name, 0)
    if isinstance(event.failure, LocalRefusal):
        return AttemptFailure(
            (UnknownNextPeer if event.failure.is_unknown_channel else TemporaryChannelFailure).name, 0
        )
    return AttemptFailure(UNREADABLE, 0)


def _record(payment: OutgoingPayment, attempt: PaymentAttempt) -> OutgoingPayment:
    return replace(payment, attempts=with_attempt(payment.attempts, attempt))


def _analyze(payment: OutgoingPayment, part: OutgoingPart, event: PartFailed) -> FailureAnalysis:
    match event.failure:
        case ReturnPacket(reason=packet) if blinded.is_blinded(part.route):
            return blinded_failures.analyze_return_packet(
                part.route, payment.source, part.shared_secrets, packet
            )
        case ReturnPacket(reason=packet):
            return failure_analysis.analyze_return_packet(
                part.route, payment.source, part.shared_secrets, packet
            )
        case MalformedOnion(failure_code=code):
            return failure_analysis.analyze_malformed(part.route, payment.source, code)
        case LocalRefusal(reason=reason, may_pass=may_pass):
            analysis = failure_analysis.analyze_local_failure(part.route, payment.source, reason)
            return replace(analysis, may_pass=may_pass)
        case _:
            assert_never(event.failure)


def _with_held(analysis: FailureAnalysis, payment: OutgoingPayment, part: OutgoingPart) -> FailureAnalysis:
    """Add our earlier parts' amounts to a liquidity failure: they may have held the channel's balance."""
    ahead = [each.route for each in payment.parts if each.part_id < part.part_id]
    ahead += (
        each.route[: each.failure.hop]
        for each in payment.attempts
        if each.failure is not None and each.part_id < part.part_id and each.ended_s > part.begun_s
    )
    lessons = (
        failure_analysis.with_concurrent_htlcs(seen, part.route, ahead)
        if isinstance(seen, LiquidityObservation) and not seen.succeeded
        else seen
        for seen in analysis.observations
    )
    return replace(analysis, observations=tuple(lessons)) if ahead else analysis


def _apply_analysis(payment: OutgoingPayment, analysis: FailureAnalysis) -> OutgoingPayment:
    """Exclude what failed. A channel that may have failed only for its policy gets a second try."""
    channels, suspects = analysis.channels, payment.suspects
    if analysis.suspect is not None:
        if analysis.suspect in suspects:
            channels = (*channels, analysis.suspect)
        else:
            suspects = (*suspects, analysis.suspect)
    short = tuple(
        seen
        for seen in analysis.observations
        if isinstance(seen, LiquidityObservation) and not seen.succeeded
    )
    shortfalls = (*payment.shortfalls, *short)
    failed = [seen.channel for seen in shortfalls]
    channels = (*channels, *(seen.channel for seen in short if failed.count(seen.channel) >= MAX_SHORTFALLS))
    offline = offline_node(payment.attempts)
    heeded = replace(
        payment,
        shortfalls=shortfalls,
        last_reason=payment.last_reason if payment.giving_up else analysis.reason,  # bolt4.errors.kept
        failure_code=payment.failure_code if payment.giving_up else analysis.failure_code,
        onion_failure=analysis.onion_failure,
        suspects=suspects,
        excluded_channels=(*payment.excluded_channels, *channels),
        excluded_nodes=(*payment.excluded_nodes, *filter(None, (analysis.node, offline))),
    )
    if analysis.may_pass:
        heeded = replace(
            heeded,
            passing_channels=(*payment.passing_channels, *channels),
            passing_nodes=(*payment.passing_nodes, *filter(None, (analysis.node,))),
        )
    if analysis.is_final:
        return _give_up(heeded, analysis.reason, analysis.failure_code)
    if offline == payment.destination:
        return _give_up(heeded, "the payee seems to be offline", ErrorCode.NO_ROUTE)
    is_given_back = analysis.onion_failure is not None and analysis.onion_failure.name == MppTimeout.name
    is_hopeless = payment.stuck is not None and not payment.stuck.may_pass
    return _time_out(heeded) if is_given_back and is_hopeless else heeded


def _take(payment: OutgoingPayment, part_id: int) -> tuple[OutgoingPayment, OutgoingPart | None]:
    """Remove a pending part and return it; None if it is gone already, as after a repeated event."""
    part = next((part for part in payment.parts if part.part_id == part_id), None)
    return replace(payment, parts=tuple(p for p in payment.parts if p.part_id != part_id)), part


def _time_out(payment: OutgoingPayment) -> OutgoingPayment:
    if (cause := payment.stuck or payment.last_pause) is not None:
        return _give_up(payment, cause.reason, cause.failure_code)
    return _give_up(payment, "timed out", ErrorCode.TIMEOUT)


def _give_up(
    payment: OutgoingPayment, reason: str, code: ErrorCode = ErrorCode.PAYMENT_ERROR
) -> OutgoingPayment:
    if payment.giving_up:
        return payment
    last = f" (last: {payment.last_reason})" if payment.last_reason not in ("", reason) else ""
    return replace(payment, giving_up=True, retry_s=None, last_reason=reason + last, failure_code=code)


def _end(payment: OutgoingPayment) -> Step:
    """Fail the payment, unless a pending part could still succeed."""
    if payment.phase is not OutgoingPhase.RUNNING or payment.parts:
        return payment, ()
    return replace(payment, phase=OutgoingPhase.FAILED), (ReportResult(FailedResult(payment.last_reason)),)
