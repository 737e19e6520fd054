"""Every HTLC that is sent, received or forwarded, as it happens."""

from collections.abc import AsyncIterator

from lndapi.calls import serve
from lndapi.handlers.attempts import FAILURE_CODES
from lndapi.handlers.paging import US
from lndapi.node import NS, HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.schema.events import HtlcLine

TYPES = {
    None: router_pb2.HtlcEvent.UNKNOWN,
    "send": router_pb2.HtlcEvent.SEND,
    "receive": router_pb2.HtlcEvent.RECEIVE,
    "forward": router_pb2.HtlcEvent.FORWARD,
}
# By the node's detail: LND's, and its text
DETAILS = {
    "channel_unavailable": (router_pb2.LINK_NOT_ELIGIBLE, "link not eligible"),
    "above_htlc_maximum": (router_pb2.HTLC_EXCEEDS_MAX, "htlc exceeds maximum policy amount"),
    "insufficient_balance": (router_pb2.INSUFFICIENT_BALANCE, "insufficient bandwidth to route htlc"),
    "not_added": (router_pb2.HTLC_ADD_FAILED, "could not add downstream htlc"),
    "cancelled": (router_pb2.INVOICE_CANCELED, "canceled"),
    "mpp_timeout": (router_pb2.MPP_INVOICE_TIMEOUT, "mpp timeout"),
    "unknown_invoice": (router_pb2.UNKNOWN_INVOICE, "invoice not found"),
    "invalid_keysend": (router_pb2.INVALID_KEYSEND, "invalid keysend parameters"),
    "invoice_not_open": (router_pb2.INVOICE_NOT_OPEN, "invoice no longer open"),
    "wrong_secret": (router_pb2.ADDRESS_MISMATCH, "payment address mismatch"),
    "total_too_low": (router_pb2.SET_TOTAL_TOO_LOW, "set total too low for invoice"),
    "total_too_high": (router_pb2.SET_OVERPAID, "mpp is overpaying set total"),
    "total_mismatch": (router_pb2.SET_TOTAL_MISMATCH, "htlc total amt doesn't match set total"),
    "expiry_too_soon": (router_pb2.INVOICE_EXPIRY_TOO_SOON, "expiry too soon"),
}


@serve("routerrpc.Router.SubscribeHtlcEvents")
async def subscribe_htlc_events(
    node: HandlerContext, _: router_pb2.SubscribeHtlcEventsRequest
) -> AsyncIterator[router_pb2.HtlcEvent]:
    async with node.news.listen("htlc") as events:
        yield router_pb2.HtlcEvent(subscribed_event=router_pb2.SubscribedEvent())
        async for view in events:
            yield _shown(view)


def _shown(view: HtlcLine) -> router_pb2.HtlcEvent:
    event = router_pb2.HtlcEvent(
        incoming_channel_id=short_channel_id(view["in_channel"]),
        outgoing_channel_id=short_channel_id(view["out_channel"]),
        incoming_htlc_id=view["attempt_number"]
        or view["in_htlc_id"]
        or 0,  # LND's way to name an attempt of its own
        outgoing_htlc_id=view["out_htlc_id"] or 0,
        timestamp_ns=view["event"] * (NS // US),
        event_type=TYPES[view["role"]],
    )
    info = router_pb2.HtlcInfo(
        incoming_timelock=view["in_expiry"],
        outgoing_timelock=view["out_expiry"],
        incoming_amt_msat=view["in_msat"],
        outgoing_amt_msat=view["out_msat"],
    )
    match view["change"]:
        case "offered":
            event.forward_event.info.CopyFrom(info)
        case "settled":
            event.settle_event.preimage = bytes.fromhex(view["preimage"] or "")
        case "failed":
            event.forward_fail_event.SetInParent()
        case "refused":
            event.link_fail_event.CopyFrom(_refusal(view, info))
        case _:
            final = router_pb2.FinalHtlcEvent(settled=view["settled"], offchain=not view["on_chain"])
            event.final_htlc_event.CopyFrom(final)
    return event


def _refusal(view: HtlcLine, info: router_pb2.HtlcInfo) -> router_pb2.LinkFailEvent:
    plain = router_pb2.NO_DETAIL, view["failure"].title().replace("_", "")
    detail, text = DETAILS.get(view["detail"], plain)
    code = FAILURE_CODES.get(view["failure"], ln.Failure.UNKNOWN_FAILURE)
    return router_pb2.LinkFailEvent(info=info, wire_failure=code, failure_detail=detail, failure_string=text)
