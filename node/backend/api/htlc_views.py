"""What the API shows of the single HTLCs of payments, invoices and forwards."""

from msgspec.structs import replace

from node.backend.api import views
from node.backend.api.views import View
from node.backend.books.htlc_events import HtlcEvent
from node.backend.channels.channels import Channels
from node.payment import send
from node.payment.attempts import Attempt
from node.payment.blinded import is_blinded
from node.payment.route import Route, fee_msat
from node.wire.ids import ChannelId


def route(value: Route, height: int) -> View:
    after_msat = [*(hop.amount_msat for hop in value[1:]), value[-1].amount_msat]
    return {
        "amount_msat": value[-1].amount_msat,
        "fee_msat": fee_msat(value),
        "hops": [
            {
                "node_id": hop.node_id.hex(),
                "short_channel_id": views.short_channel_id(hop.short_channel_id or None),
                "amount_msat": hop.amount_msat,
                "cltv_expiry": height + hop.expiry_delta,
                "fee_msat": hop.amount_msat - next_msat,
            }
            for hop, next_msat in zip(value, after_msat, strict=True)
        ],
    }


def payment_details(value: send.Payment, number: int) -> View:
    pending = [_attempt(value, part.attempt(0.0), "running") for part in value.parts]
    resolved = [_attempt(value, each, "failed" if each.failure else "settled") for each in value.attempts]
    return {
        **views.payment(value, number),
        "total_msat": value.whole_msat or value.amount_msat,
        "settled_fee_msat": value.settled_fee_msat,
        "payment_secret": _hex(value.payment_secret),
        "payment_metadata": _hex(value.payment_metadata),
        "keysend": value.keysend_preimage is not None,
        "given_routes": bool(value.route),
        "attempts": sorted([*resolved, *pending], key=lambda view: view["number"]),
    }


def _attempt(payment: send.Payment, attempt: Attempt, status: str) -> View:
    failure = attempt.failure
    return {
        "number": payment.attempt_number(attempt.part_id),
        "status": status,
        "begun_s": attempt.begun_s,
        "ended_s": None if status == "running" else attempt.ended_s,
        **route(_shown(payment, attempt.route), attempt.height),
        "onion_failure": None if failure is None else failure.name,
        "failed_hop": None if failure is None else failure.hop,
        "failure_message": None if failure is None else failure.message.hex(),
        "hold_times_ms": list(attempt.hold_times_ms),
    }


def _shown(payment: send.Payment, value: Route) -> Route:
    """A blinded path is one hop to the payee, without a channel."""
    if not is_blinded(value):
        return value
    return (*value[:-1], replace(value[-1], node_id=payment.destination, short_channel_id=0))


def htlc_event(event: HtlcEvent, channels: Channels) -> View:
    incoming = event.incoming
    return {
        "change": event.change,
        "role": event.role,
        "in_channel": _named(None if incoming is None else incoming.channel_id, channels),
        "in_htlc_id": None if incoming is None else incoming.htlc_id,
        "out_channel": _named(event.out_channel, channels) or views.short_channel_id(event.asked_channel),
        "out_htlc_id": event.out_htlc_id,
        "attempt_number": event.attempt_number,
        "in_msat": event.in_msat,
        "in_expiry": event.in_expiry,
        "out_msat": event.out_msat,
        "out_expiry": event.out_expiry,
        "preimage": _hex(event.preimage),
        "failure": event.failure,
        "detail": event.detail,
        "settled": event.is_settled,
        "on_chain": event.is_on_chain,
    }


def _named(channel_id: ChannelId | None, channels: Channels) -> str | None:
    record = None if channel_id is None else channels.by_id.get(channel_id)
    return (
        None
        if record is None
        else views.short_channel_id(record.channel.short_channel_id or record.channel.alias)
    )


def _hex(data: bytes | None) -> str | None:
    return None if data is None else data.hex()
