"""API handlers: the event stream."""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import cast

from node.backend.api.channel_state import channel_info
from node.backend.api.formats import format_scid, optional_hex
from node.backend.api.handlers.attempts import payment_details
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.forwards import forward_info
from node.backend.api.handlers.graph import graph_change
from node.backend.api.handlers.invoices import invoice_info
from node.backend.api.handlers.lsp import order_info
from node.backend.api.handlers.payments import payment_info
from node.backend.api.handlers.peers import peer_info
from node.backend.books.events import DroppedEvents, EventBusSubscription, NodeEvent
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.graph.graph_events import GraphChannelEvent
from node.backend.node import Node
from node.backend.payments.receiving import InvoiceRecord
from node.backend.payments.sending import AttemptEvent
from node.backend.peers.peer import TrackedPeer
from node.backend.store.tables import EndedForwardRow
from node.errors import Invalid
from node.gossip.graph import AnnouncedNode
from node.payment.htlc_events import HtlcEvent
from node.payment.lsps.order import ChannelOrder
from node.payment.send import OutgoingPayment
from node.schema.call import Empty
from node.schema.events import EventLine, HtlcEventInfo
from node.wire.ids import ChannelId

MAX_NOTE = 200


class EventHandlers(Handlers):
    async def events(self, *, kinds: Sequence[str] | None) -> AsyncIterator[EventLine]:
        return _lines(self._node.books.events.read(kinds or ()), self._node)

    async def note(self, *, text: str) -> Empty:
        if not 0 < len(text) <= MAX_NOTE:
            raise Invalid(f"text: has {len(text)} characters; use 1 to {MAX_NOTE}")
        self._node.books.events.emit("note", text)
        return {}


async def _lines(reader: EventBusSubscription, node: Node) -> AsyncIterator[EventLine]:
    """Each event's `kind`, with the fields that the matching list call returns."""
    async for event in reader.news():
        match event:
            case DroppedEvents(count):
                yield {"kind": "missed", "events": count}
            case NodeEvent(number, kind, what):
                yield cast("EventLine", {"event": number, "kind": kind, **_fields(what, number, node)})


def _fields(what: object, number: int, node: Node) -> Mapping[str, object]:
    channels = node.channels
    match what:
        case EndedForwardRow():
            return forward_info(what)
        case OutgoingPayment():
            return payment_info(what, number)
        case AttemptEvent(payment):
            return payment_details(payment, number)
        case HtlcEvent():
            return _htlc_event(what, channels)
        case InvoiceRecord():
            return invoice_info(what)
        case ChannelRecord():
            return channel_info(what, node)
        case ChannelOrder():
            return order_info(what, channels)
        case TrackedPeer():
            return peer_info(what, node)
        case GraphChannelEvent() | AnnouncedNode():
            return graph_change(what)
        case int():
            return {"height": what}
        case str():
            return {"text": what}
        case _:
            raise AssertionError(f"no event has a {type(what).__name__}")


def _htlc_event(event: HtlcEvent, channels: ChannelRegistry) -> HtlcEventInfo:
    incoming = event.incoming
    return {
        "change": event.change,
        "role": event.role,
        "in_channel": _scid_of(None if incoming is None else incoming.channel_id, channels),
        "in_htlc_id": None if incoming is None else incoming.htlc_id,
        "out_channel": _scid_of(event.out_channel, channels) or format_scid(event.asked_channel),
        "out_htlc_id": event.out_htlc_id,
        "attempt_number": event.attempt_number,
        "in_msat": event.in_msat,
        "in_expiry": event.in_expiry,
        "out_msat": event.out_msat,
        "out_expiry": event.out_expiry,
        "preimage": optional_hex(event.preimage),
        "failure": event.failure,
        "detail": event.detail,
        "settled": event.is_settled,
        "on_chain": event.is_on_chain,
    }


def _scid_of(channel_id: ChannelId | None, channels: ChannelRegistry) -> str | None:
    record = None if channel_id is None else channels.by_id.get(channel_id)
    return None if record is None else format_scid(record.channel.short_channel_id or record.channel.alias)
