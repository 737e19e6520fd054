"""Events about single HTLCs, for monitoring. They are built only while somebody subscribes to them."""

from collections.abc import Sequence
from typing import Literal

from msgspec import Struct

from node.payment import receive, relay
from node.payment.forward import ForwardCircuit
from node.payment.htlc import HtlcKey
from node.wire.bolt4 import FailureMessage, HopPayload, TemporaryChannelFailure
from node.wire.ids import ChannelId

# offered: to the next peer. failed: by a node beyond us. refused: by us. removed: an incoming HTLC is gone for good.
Change = Literal["offered", "settled", "failed", "refused", "removed"]


class HtlcEvent(Struct, frozen=True, kw_only=True):
    change: Change
    role: Literal["send", "receive", "forward"] | None = None  # None for `removed`
    incoming: HtlcKey | None = None
    out_channel: ChannelId | None = None
    out_htlc_id: int | None = None
    asked_channel: int | None = None  # the short_channel_id in the onion, where it is none of ours
    attempt_number: int | None = None  # of a payment of ours
    in_msat: int = 0
    in_expiry: int = 0
    out_msat: int = 0
    out_expiry: int = 0
    preimage: bytes | None = None
    failure: str = ""  # BOLT 4's name
    detail: str = ""  # what the failure does not tell the payer
    is_settled: bool = False
    is_on_chain: bool = False


def of_forward(change: Change, circuit: ForwardCircuit, channel_id: ChannelId | None = None) -> HtlcEvent:
    """`channel_id`: where it was to go, if it has no downstream HTLC."""
    downstream, is_refused = circuit.downstream, change == "refused"
    return HtlcEvent(
        change=change,
        role="forward",
        incoming=circuit.upstream,
        out_channel=channel_id if downstream is None else downstream.channel_id,
        out_htlc_id=None if downstream is None else downstream.htlc_id,
        in_msat=circuit.amount_in_msat,
        in_expiry=circuit.cltv_expiry_in,
        out_msat=circuit.amount_out_msat,
        out_expiry=circuit.cltv_expiry_out,
        preimage=circuit.preimage,
        failure=TemporaryChannelFailure.name if is_refused else "",
        detail="not_added" if is_refused else "",
        is_settled=change == "settled",
    )


def of_removed(key: HtlcKey, is_settled: bool, is_on_chain: bool) -> HtlcEvent:
    return HtlcEvent(change="removed", incoming=key, is_settled=is_settled, is_on_chain=is_on_chain)


def of_refused_forward(
    htlc: relay.IncomingHtlc,
    payload: HopPayload,
    failure: FailureMessage,
    named: Sequence[relay.OutgoingChannel],
) -> HtlcEvent:
    """`named`: the channel that the payer asked for, first, if we have it."""
    amount_msat = payload.amt_to_forward or 0
    is_temporary = bool(named) and isinstance(failure, TemporaryChannelFailure)
    return HtlcEvent(
        change="refused",
        role="forward",
        incoming=htlc.key,
        out_channel=named[0].channel_id if named else None,
        asked_channel=None if named else payload.short_channel_id,
        in_msat=htlc.amount_msat,
        in_expiry=htlc.cltv_expiry,
        out_msat=amount_msat,
        out_expiry=payload.outgoing_cltv_value or 0,
        failure=failure.name,
        detail=_why_not_forwarded(named[0], amount_msat) if is_temporary else "",
    )


def _why_not_forwarded(channel: relay.OutgoingChannel, amount_msat: int) -> str:
    if not channel.usable:
        return "channel_unavailable"
    if amount_msat > channel.htlc_maximum_msat:
        return "above_htlc_maximum"
    return "insufficient_balance" if amount_msat > channel.spendable_msat else "not_added"


def why_not_received(payment: receive.IncomingPayment, event: receive.ReceiveEvent) -> str:
    """The detail for an HTLC that `event` has failed; `payment` is as it was before."""
    if isinstance(event, receive.CancelInvoice) or (
        isinstance(event, receive.CheckTimeouts) and payment.phase is receive.IncomingPhase.HELD
    ):
        return "cancelled"
    if not isinstance(event, receive.PartArrived):
        return "mpp_timeout"
    promise, data = payment.promise, event.payload.payment_data
    if promise is None:
        return "unknown_invoice" if event.payload.keysend_preimage is None else "invalid_keysend"
    if payment.status != receive.IncomingPhase.OPEN.value or event.now_s > promise.expires_at_s:
        return "invoice_not_open"
    if data is None or data.payment_secret != promise.payment_secret:
        return "wrong_secret"
    reasons = {
        "total_too_low": data.total_msat < (promise.amount_msat or 1),
        "total_too_high": data.total_msat > 2 * (promise.amount_msat or data.total_msat),
        "total_mismatch": bool(payment.parts) and data.total_msat != payment.total_msat,
        "expiry_too_soon": event.htlc.cltv_expiry < event.height + promise.min_final_cltv_expiry_delta,
    }
    return next((reason for reason, holds in reasons.items() if holds), "")
