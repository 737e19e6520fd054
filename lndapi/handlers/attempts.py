"""Payments, their HTLC attempts and routes, as LND shows them.

For each hop, LND shows what its node forwards, and our API what it receives. So amounts and expiries are one
hop apart.
"""

from itertools import pairwise

from lndapi.handlers.request_fields import shown_records
from lndapi.node import NS, SAT, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.errors import ErrorCode, MalformedMessage
from node.payment.attempts import UNREADABLE
from node.schema.payments import AttemptInfo, PaymentDetails
from node.schema.routes import HopInfo, RouteInfo
from node.wire import bolt2, bolt4, bolt7
from node.wire.codec import decode

NO_PREIMAGE = "0" * 64
UPDATE_TYPE = bolt7.ChannelUpdate.number.to_bytes(2, "big")
UPDATE_SIZE = 138  # with its type, and without extensions

STATUS = {"running": ln.Payment.IN_FLIGHT, "settled": ln.Payment.SUCCEEDED, "failed": ln.Payment.FAILED}
ATTEMPT_STATUS = {
    "running": ln.HTLCAttempt.IN_FLIGHT,
    "settled": ln.HTLCAttempt.SUCCEEDED,
    "failed": ln.HTLCAttempt.FAILED,
}
REASONS: dict[str | None, ln.PaymentFailureReason.ValueType] = {
    None: ln.FAILURE_REASON_NONE,
    ErrorCode.TIMEOUT: ln.FAILURE_REASON_TIMEOUT,
    ErrorCode.INCORRECT_PAYMENT_DETAILS: ln.FAILURE_REASON_INCORRECT_PAYMENT_DETAILS,
    ErrorCode.INSUFFICIENT_BALANCE: ln.FAILURE_REASON_INSUFFICIENT_BALANCE,
    ErrorCode.NO_ROUTE: ln.FAILURE_REASON_NO_ROUTE,
    ErrorCode.CANCELLED: ln.FAILURE_REASON_CANCELED,
}
FAILURE_CODES = {name.lower(): code for name, code in ln.Failure.FailureCode.items()} | {
    UNREADABLE: ln.Failure.UNREADABLE_FAILURE
}


def status(view: PaymentDetails) -> str:
    """To LND a payment is in flight until its last HTLC is resolved, also after the first preimage."""
    return "running" if view["pending_parts"] else view["status"]


def shown_payment(view: PaymentDetails, *, is_live: bool = True) -> ln.Payment:
    """Like LND, history lacks the failed attempts of an ended payment, unless the client chose its routes."""
    amount_msat, fee_msat, begun_s = view["total_msat"], view["settled_fee_msat"], view["begun_s"]
    has_failures = is_live or view["given_routes"] or status(view) == "running"
    attempts = [each for each in view["attempts"] if has_failures or each["status"] != "failed"]
    unrecorded = [] if attempts else _unrecorded(view)
    signal = {bolt2.ACCOUNTABLE_TYPE: bolt2.UNACCOUNTABLE}  # LND omits it where the client gave the routes
    return ln.Payment(
        payment_hash=view["payment_hash"],
        value=amount_msat // SAT,
        value_sat=amount_msat // SAT,
        value_msat=amount_msat,
        creation_date=int(begun_s),
        creation_time_ns=int(begun_s * NS),
        fee=fee_msat // SAT,
        fee_sat=fee_msat // SAT,
        fee_msat=fee_msat,
        payment_preimage=view["preimage"] or NO_PREIMAGE,
        payment_request=view["bolt11"],
        status=STATUS[status(view)],
        payment_index=view["index"],
        htlcs=[shown_attempt(each, view) for each in attempts or unrecorded],
        failure_reason=REASONS.get(view["failure_code"], ln.FAILURE_REASON_ERROR),
        first_hop_custom_records=None if unrecorded or view["given_routes"] else signal,
    )


def _unrecorded(view: PaymentDetails) -> list[AttemptInfo]:
    """Releases before 0.3.0 stored no routes. Clients look here for the payee, so what arrived is shown as one HTLC."""
    if view["status"] != "settled":
        return []
    payee = HopInfo(
        node_id=view["destination"],
        short_channel_id=None,
        amount_msat=view["amount_msat"],
        cltv_expiry=0,
        fee_msat=0,
    )
    attempt = AttemptInfo(
        number=view["index"],
        status="settled",
        begun_s=view["begun_s"],
        ended_s=view["begun_s"],
        amount_msat=view["amount_msat"],
        fee_msat=view["fee_msat"],
        hops=[payee],
        onion_failure=None,
        failed_hop=None,
        failure_message=None,
        hold_times_ms=[],
    )
    return [attempt]


def shown_attempt(attempt: AttemptInfo, payment: PaymentDetails) -> ln.HTLCAttempt:
    route = shown_route(attempt)
    route.first_hop_amount_msat = route.total_amt_msat
    last = route.hops[-1]
    if payment["payment_secret"]:
        last.mpp_record.payment_addr = bytes.fromhex(payment["payment_secret"])
        last.mpp_record.total_amt_msat = payment["total_msat"]
    if len(route.hops) > 1 and not last.chan_id:  # a blinded path
        last.total_amt_msat = payment["total_msat"]
    last.metadata = bytes.fromhex(payment["payment_metadata"] or "")
    last.custom_records.update(
        shown_records(payment["custom_records"], payment["preimage"] if payment["keysend"] else None)
    )
    return ln.HTLCAttempt(
        attempt_id=attempt["number"],
        status=ATTEMPT_STATUS[attempt["status"]],
        route=route,
        attempt_time_ns=int(attempt["begun_s"] * NS),
        resolve_time_ns=int((attempt["ended_s"] or 0) * NS),
        failure=_failure(attempt) if attempt["status"] == "failed" else None,
        preimage=bytes.fromhex(payment["preimage"] or "") if attempt["status"] == "settled" else b"",
    )


def shown_route(view: RouteInfo) -> ln.Route:
    hops, total_msat = view["hops"], view["amount_msat"] + view["fee_msat"]
    return ln.Route(
        total_time_lock=hops[0]["cltv_expiry"],
        total_amt=total_msat // SAT,
        total_amt_msat=total_msat,
        total_fees=view["fee_msat"] // SAT,
        total_fees_msat=view["fee_msat"],
        hops=[_hop(here, after) for here, after in pairwise([*hops, hops[-1]])],
    )


def _hop(here: HopInfo, after: HopInfo) -> ln.Hop:
    """`after` is the next hop, which has what this node forwards; for the last hop, that hop itself."""
    fee_msat = here["amount_msat"] - after["amount_msat"]
    return ln.Hop(
        chan_id=short_channel_id(here["short_channel_id"]),
        chan_capacity=here["amount_msat"] // SAT,  # deprecated: LND too gives only this lower bound
        pub_key=here["node_id"],
        amt_to_forward=after["amount_msat"] // SAT,
        amt_to_forward_msat=after["amount_msat"],
        expiry=after["cltv_expiry"],
        fee=fee_msat // SAT,
        fee_msat=fee_msat,
        tlv_payload=True,
    )


def _failure(attempt: AttemptInfo) -> ln.Failure:
    """Convert an attempt's failure. The message is untrusted, so what cannot be decoded is left out."""
    code = FAILURE_CODES.get(attempt["onion_failure"] or "", ln.Failure.UNKNOWN_FAILURE)
    try:
        said: object = bolt4.decode_failure(bytes.fromhex(attempt["failure_message"] or ""))
    except MalformedMessage:
        said = None
    is_unknown_payment = isinstance(said, bolt4.IncorrectOrUnknownPaymentDetails)
    return ln.Failure(
        code=code,
        failure_source_index=attempt["failed_hop"] or 0,
        channel_update=_channel_update(getattr(said, "channel_update", b"")),
        htlc_msat=0
        if is_unknown_payment
        else getattr(said, "htlc_msat", getattr(said, "incoming_htlc_amt", 0)),
        onion_sha_256=getattr(said, "sha256_of_onion", b""),
        cltv_expiry=getattr(said, "cltv_expiry", 0),
        flags=getattr(said, "disabled_flags", 0),
        height=getattr(said, "height", 0),
    )


def _channel_update(raw: bytes) -> ln.ChannelUpdate | None:
    """BOLT 4: nodes send it with or without its type."""
    raw = raw if raw.startswith(UPDATE_TYPE) and len(raw) >= UPDATE_SIZE else UPDATE_TYPE + raw
    try:
        update = decode(raw[:UPDATE_SIZE])
    except MalformedMessage:
        return None
    assert isinstance(update, bolt7.ChannelUpdate)
    return ln.ChannelUpdate(
        signature=update.signature,
        chain_hash=update.chain_hash,
        chan_id=update.short_channel_id,
        timestamp=update.timestamp,
        message_flags=update.message_flags,
        channel_flags=update.channel_flags,
        time_lock_delta=update.cltv_expiry_delta,
        htlc_minimum_msat=update.htlc_minimum_msat,
        base_fee=update.fee_base_msat,
        fee_rate=update.fee_proportional_millionths,
        htlc_maximum_msat=update.htlc_maximum_msat,
        extra_opaque_data=raw[UPDATE_SIZE:],
    )
