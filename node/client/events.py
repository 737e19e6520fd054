"""The entries of the `events` stream. Each has the fields of what it is about, and `event`, a number that only grows."""

from typing import Any

from msgspec import Struct

from node.client.results import Channel, Forward, Invoice, Payment, Peer


class InvoiceEvent(Invoice, frozen=True):
    """An invoice was created or changed, or a keysend arrived."""

    event: int


class PaymentEvent(Payment, frozen=True):
    """An outgoing payment began or ended."""

    event: int


class ForwardEvent(Forward, frozen=True):
    """A forward settled or failed."""

    event: int


class ChannelEvent(Channel, frozen=True):
    """A channel changed its state."""

    event: int


class PeerEvent(Peer, frozen=True):
    """A peer connected or disconnected."""

    event: int


class BlockEvent(Struct, frozen=True):
    """The node has processed a block."""

    height: int
    event: int


class NoteEvent(Struct, frozen=True):
    """An annotation, published with the `note` call."""

    text: str
    event: int


class MissedEvents(Struct, frozen=True):
    """So many events were dropped here, because the reader was too slow. Catch up with the list calls."""

    events: int


class OtherEvent(Struct, frozen=True):
    """A kind without a class: `attempt`, `htlc`, or one of a later release. `fields` is the whole entry."""

    kind: str
    fields: dict[str, Any]


Event = (
    InvoiceEvent
    | PaymentEvent
    | ForwardEvent
    | ChannelEvent
    | PeerEvent
    | BlockEvent
    | NoteEvent
    | MissedEvents
    | OtherEvent
)

BY_KIND: dict[str, type[Event]] = {
    "invoice": InvoiceEvent,
    "payment": PaymentEvent,
    "forward": ForwardEvent,
    "channel": ChannelEvent,
    "peer": PeerEvent,
    "block": BlockEvent,
    "note": NoteEvent,
    "missed": MissedEvents,
}
