"""API schema: the event stream."""

from collections.abc import Sequence
from typing import Literal, TypedDict

from node.schema.call import Empty, Permission, call, stream
from node.schema.channels import ChannelInfo
from node.schema.forwards import ForwardInfo
from node.schema.graph import GraphChange
from node.schema.invoices import InvoiceInfo
from node.schema.lsp import LspOrderInfo
from node.schema.payments import PaymentDetails, PaymentInfo
from node.schema.peers import PeerInfo


class HtlcEventInfo(TypedDict):
    """A change of one HTLC that was sent, received or forwarded."""

    change: str
    role: str | None
    in_channel: str | None
    in_htlc_id: int | None
    out_channel: str | None
    out_htlc_id: int | None
    attempt_number: int | None
    in_msat: int
    in_expiry: int
    out_msat: int
    out_expiry: int
    preimage: str | None
    failure: str
    detail: str
    settled: bool
    on_chain: bool


class ForwardLine(ForwardInfo):
    """A forward settled or failed."""

    event: int
    kind: Literal["forward"]


class PaymentLine(PaymentInfo):
    """An outgoing payment began or ended."""

    event: int
    kind: Literal["payment"]


class AttemptLine(PaymentDetails):
    """An outgoing payment or one of its HTLCs began or ended."""

    event: int
    kind: Literal["attempt"]


class HtlcLine(HtlcEventInfo):
    """An HTLC changed."""

    event: int
    kind: Literal["htlc"]


class InvoiceLine(InvoiceInfo):
    """An invoice was created or changed, or a keysend arrived."""

    event: int
    kind: Literal["invoice"]


class ChannelLine(ChannelInfo):
    """A channel changed its state."""

    event: int
    kind: Literal["channel"]


class PeerLine(PeerInfo):
    """A peer connected or disconnected; or, in `lsp_hold`, a forward is held for it while it is offline."""

    event: int
    kind: Literal["peer", "lsp_hold"]


class LspOrderLine(LspOrderInfo):
    """An LSP order is new or has a new state."""

    event: int
    kind: Literal["lsp_order"]


class GraphLine(GraphChange):
    """The public graph changed."""

    event: int
    kind: Literal["graph"]


class BlockLine(TypedDict):
    """The node has processed a block."""

    event: int
    kind: Literal["block"]
    height: int


class NoteLine(TypedDict):
    """An annotation that was published with `note`."""

    event: int
    kind: Literal["note"]
    text: str


class MissedLine(TypedDict):
    """The count of events that were dropped for a slow reader; 0 in a keepalive."""

    kind: Literal["missed"]
    events: int


EventLine = (
    ForwardLine
    | PaymentLine
    | AttemptLine
    | HtlcLine
    | InvoiceLine
    | ChannelLine
    | PeerLine
    | LspOrderLine
    | GraphLine
    | BlockLine
    | NoteLine
    | MissedLine
)


class EventCalls:
    """Events."""

    @stream(Permission.READ)
    def events(self, *, kinds: Sequence[str] | None = None) -> EventLine:
        """Stream forward, payment, invoice, channel, peer, block and note events once they are durable.

        Each line is a JSON object with `event`, `kind` and the fields that the matching list call returns. An
        entry of kind `missed` counts events dropped for a slow reader; it is also sent, with 0, as a
        keepalive.

        Two more kinds come only if named in `kinds`. `attempt` is a payment as in `paymentdetails`, whenever it or one
        of its HTLCs begins or ends. `htlc` is one HTLC that was sent, received or forwarded (`role`); its `change` is
        `offered`, `settled`, `failed` (beyond this node), `refused` (by this node, with `failure` and `detail`) or
        `removed` (an incoming HTLC is finally resolved). So do `lsp_order`, an order as in `lsp_orders` that is new or
        has a new state, `lsp_hold`, an offline peer for which a forward is held, and `graph`, a change of the public graph.
        """

    @call(Permission.ADMIN)
    def note(self, *, text: str) -> Empty:
        """Publish an annotation, such as the start of an upgrade, on the `events` stream."""
