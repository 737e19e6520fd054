"""Analyzes a failed payment part: which node failed it, what to avoid, and liquidity observations.

A return packet is untrusted. Only the failing hop's index, which the HMACs prove, and the code's flags are
used.
"""

from collections.abc import Iterable
from itertools import pairwise

from msgspec import Struct
from msgspec.structs import replace

from node.crypto.failures import unwrap_failure
from node.errors import ErrorCode, MalformedMessage
from node.pathfinding.observations import (
    ChannelDirection as ChannelDirection,  # noqa: PLC0414 - released under this module's name
)
from node.pathfinding.observations import ChannelOutage, Lesson, NodeFailure, SettledAmount
from node.pathfinding.observations import LiquidityObservation as LiquidityObservation  # noqa: PLC0414 - likewise
from node.payment.route import Route, direction
from node.wire.bolt4 import (
    BADONION,
    FAILURES,
    NODE,
    PERM,
    UPDATE,
    AmountBelowMinimum,
    ChannelDisabled,
    ExpiryTooSoon,
    FailureMessage,
    FeeInsufficient,
    FinalIncorrectCltvExpiry,
    FinalIncorrectHtlcAmount,
    IncorrectCltvExpiry,
    IncorrectOrUnknownPaymentDetails,
    TemporaryChannelFailure,
    TemporaryNodeFailure,
    UnknownNextPeer,
    decode_failure,
)
from node.wire.codec import Unknown

_CODE_SIZE = 2


class OnionFailure(Struct, frozen=True):
    """A decrypted failure: BOLT 4's name for it, and the position of its sender in the route, from 1."""

    name: str
    hop: int


class FailureAnalysis(Struct, frozen=True, kw_only=True):
    """The conclusions from one failed part."""

    reason: str
    is_final: bool = False  # the payee rejected it permanently
    node: bytes | None = None  # to be avoided
    channels: tuple[ChannelDirection, ...] = ()  # to be avoided
    suspect: ChannelDirection | None = None  # to be avoided when it fails once more
    observations: tuple[Lesson, ...] = ()
    channel_update: bytes = b""  # as the failing node claims it, unchecked
    claimed_by: bytes = b""  # that node
    failure_code: ErrorCode = ErrorCode.ROUTE_FAILED
    onion_failure: OnionFailure | None = None
    message: bytes = b""  # the failure as its sender wrote it
    may_pass: bool = False  # what is to be avoided may work again in a moment


def channels_of(route: Route, source: bytes) -> tuple[ChannelDirection, ...]:
    senders = (source, *(hop.node_id for hop in route[:-1]))
    return tuple(
        ChannelDirection(hop.short_channel_id, direction(sender, hop.node_id))
        for sender, hop in zip(senders, route, strict=True)
    )


def success_observations(route: Route, source: bytes) -> tuple[Lesson, ...]:
    return tuple(
        SettledAmount(channel, hop.amount_msat)
        for channel, hop in zip(channels_of(route, source), route, strict=True)
    )


def analyze_local_failure(route: Route, source: bytes, reason: str) -> FailureAnalysis:
    """Our own channel could not take the HTLC."""
    return FailureAnalysis(reason=reason, channels=channels_of(route, source)[:1])


def analyze_malformed(route: Route, source: bytes, failure_code: int) -> FailureAnalysis:
    """Our own peer could not read the onion."""
    return FailureAnalysis(
        reason=f"malformed onion: {failure_code:#06x}", channels=channels_of(route, source)[:1]
    )


def analyze_return_packet(
    route: Route, source: bytes, shared_secrets: tuple[bytes, ...], packet: bytes
) -> FailureAnalysis:
    """Read a return packet."""
    channels = channels_of(route, source)
    found = unwrap_failure(shared_secrets, packet)
    if found is None or len(found[1]) < _CODE_SIZE:
        return FailureAnalysis(reason="unreadable failure", channels=channels[1:] or channels)
    index, message = found
    code = int.from_bytes(message[:_CODE_SIZE], "big")
    if index == len(route) - 1:
        return _analyze_payee_failure(route, channels, code, message)
    return _analyze_hop_failure(route, channels, index, message)


def with_concurrent_htlcs(
    lacked: LiquidityObservation, route: Route, others: Iterable[Route]
) -> LiquidityObservation:
    """Add to a liquidity failure the amounts that our other HTLCs held between the same two nodes."""
    short_channel_id = lacked.channel.short_channel_id
    ends = {
        (one.node_id, two.node_id) for one, two in pairwise(route) if two.short_channel_id == short_channel_id
    }
    held = [two for other in others for one, two in pairwise(other) if (one.node_id, two.node_id) in ends]
    held_msat = sum(hop.amount_msat for hop in held if hop.short_channel_id == short_channel_id)
    return replace(
        lacked, held_msat=held_msat, parallel_msat=sum(hop.amount_msat for hop in held) - held_msat
    )


def _analyze_payee_failure(
    route: Route, channels: tuple[ChannelDirection, ...], code: int, message: bytes
) -> FailureAnalysis:
    # BOLT 4, receiving failure codes: permanent from the final node ends the payment, all else may be tried again
    last = channels[-1]
    useless = bool(code & (BADONION | UPDATE))  # a payee cannot validly send these
    tampered = code in (FinalIncorrectCltvExpiry.number, FinalIncorrectHtlcAmount.number)
    is_unknown = code == IncorrectOrUnknownPaymentDetails.number
    return FailureAnalysis(
        reason=f"payee: {_describe(message)}",
        is_final=bool(code & PERM) and not code & BADONION,  # bolt4.blame.payee
        channels=(last,) if useless else (),
        suspect=last if tampered else None,
        observations=_success_observations(route, channels, len(route)),
        failure_code=ErrorCode.INCORRECT_PAYMENT_DETAILS if is_unknown else ErrorCode.PAYEE_REJECTED,
        onion_failure=_onion_failure(code, len(route)),
        message=message,
    )


def _analyze_hop_failure(
    route: Route, channels: tuple[ChannelDirection, ...], index: int, message: bytes
) -> FailureAnalysis:
    code = int.from_bytes(message[:_CODE_SIZE], "big")
    blamed = channels[index + 1]
    transient = bool(code & UPDATE) and not code & (PERM | NODE | BADONION) and code != ChannelDisabled.number
    observations: tuple[Lesson, ...] = _success_observations(route, channels, index + 1)
    if code == TemporaryChannelFailure.number:
        observations = (
            *observations,
            LiquidityObservation(blamed, route[index + 1].amount_msat, succeeded=False),
        )
    elif code & NODE:
        observations = (*observations, NodeFailure(route[index].node_id))
    elif not transient:
        unreachable = route[index + 1].node_id if code == UnknownNextPeer.number else None
        observations = (*observations, ChannelOutage(blamed, unreachable))
    return FailureAnalysis(
        reason=f"hop {index + 1}: {_describe(message)}",
        node=route[index].node_id if code & NODE else None,  # bolt4.blame.node
        channels=() if transient or code & NODE else (blamed,),
        # a channel that lacked liquidity may still carry less, so it is not a suspect
        suspect=blamed if transient and code != TemporaryChannelFailure.number else None,
        observations=observations,
        channel_update=_channel_update(message),
        claimed_by=route[index].node_id,
        onion_failure=_onion_failure(code, index + 1),
        message=message,
        may_pass=code in (TemporaryChannelFailure.number, TemporaryNodeFailure.number),
    )


def _onion_failure(code: int, hop: int) -> OnionFailure:
    return OnionFailure(FAILURES[code].name if code in FAILURES else "unknown", hop)


def _success_observations(
    route: Route, channels: tuple[ChannelDirection, ...], count: int
) -> tuple[LiquidityObservation, ...]:
    """Success observations for the first `count` channels."""
    return tuple(
        LiquidityObservation(channel, hop.amount_msat, succeeded=True)
        for channel, hop in zip(channels[:count], route, strict=False)
    )


def _describe(message: bytes) -> str:
    """The failure's name and code, never bytes that a remote node chose."""
    code = int.from_bytes(message[:_CODE_SIZE], "big")
    return f"{type(_read(message)).__name__} {code:#06x}"


def _channel_update(message: bytes) -> bytes:
    match _read(message):
        case (
            TemporaryChannelFailure(channel_update=update)
            | AmountBelowMinimum(channel_update=update)
            | FeeInsufficient(channel_update=update)
            | IncorrectCltvExpiry(channel_update=update)
            | ExpiryTooSoon(channel_update=update)
            | ChannelDisabled(channel_update=update)
        ):
            return update
        case _:
            return b""


def _read(message: bytes) -> FailureMessage | Unknown:
    try:
        return decode_failure(message)
    except MalformedMessage:
        return Unknown(0, b"")
