"""API schema: BOLT 11 invoices and incoming payments."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any, NotRequired, TypedDict

from msgspec import Meta, Struct

from node.schema.call import Empty, Permission, call

MAX_INVOICES = 10_000  # in one answer: about three megabytes

U32 = Annotated[int, Meta(ge=0, lt=1 << 32)]


class RouteHintHop(Struct, frozen=True, forbid_unknown_fields=True):
    """A channel from `node_id` towards the payee."""

    node_id: str
    short_channel_id: str
    base_msat: U32
    ppm: U32
    cltv_delta: Annotated[int, Meta(ge=0, lt=1 << 16)]


if TYPE_CHECKING:  # programs also pass it as a dict, and msgspec decodes no union of the two
    HintHopArgument = RouteHintHop | dict[str, Any]
else:
    HintHopArgument = RouteHintHop


class CreatedInvoice(TypedDict):
    """A new invoice. It has `preimage` only if it is a hold invoice whose preimage the node knows.

    It has `warning` if the channels that a payer can find cannot receive the amount now.
    """

    payment_hash: str
    bolt11: str
    number: int
    preimage: NotRequired[str]
    warning: NotRequired[str]


class InvoiceHtlcInfo(TypedDict):
    """One HTLC that pays an invoice. `state` is accepted, settled or failed."""

    short_channel_id: str | None
    id: int
    amount_msat: int
    total_msat: int
    cltv_expiry: int
    accepted_height: int
    accepted_s: float
    resolved_s: float | None
    state: str
    custom_records: dict[str, str]
    accountable: int | None


class InvoiceOrigin(TypedDict):
    """The offer that a payment was for. A refund that this node claimed has only a `payer_id`."""

    offer_id: str | None
    payer_id: str | None
    payer_note: str
    quantity: int | None


class InvoiceInfo(InvoiceOrigin):
    """An invoice or a received keysend."""

    payment_hash: str
    bolt11: str
    description: str
    amount_msat: int | None
    received_msat: int
    state: str
    paid: bool
    hold: bool
    held_msat: int
    stranded_msat: int
    parts: int
    release_height: int | None
    keysend: bool
    number: int
    paid_number: int
    created_s: float
    received_s: float
    preimage: str | None
    expires_at_s: int | None
    expired: bool
    lost_msat: int
    custom_records: dict[str, str]
    htlcs: list[InvoiceHtlcInfo]


class Bolt11Info(TypedDict):
    """The fields of a BOLT 11 invoice. `route_hints` and `blinded_paths` are their counts."""

    network: str
    amount_msat: int | None
    payment_hash: str
    payment_secret: str
    node_id: str
    description: str | None
    expires_at_s: int
    min_final_cltv_expiry_delta: int
    route_hints: int
    blinded_paths: int


class InvoiceCalls:
    """Invoices."""

    @call(Permission.SPEND)
    def invoice(
        self,
        amount_msat: int | None,
        description: str = "",
        *,
        expiry_s: int = 3_600,
        preimage: str | None = None,
        hold: bool = False,
        payment_hash: str | None = None,
        description_hash: str | None = None,
        min_final_cltv_expiry_delta: int | None = None,
        private: bool = False,
        route_hints: Sequence[Sequence[HintHopArgument]] | None = None,
        fallback_address: str | None = None,
    ) -> CreatedInvoice:
        """Create a BOLT 11 invoice. A null `amount_msat` lets the payer choose the amount.

        With `hold`, it is a hold invoice: its HTLCs stay accepted until `settle` or `cancel`, and
        `payment_hash` may be that of a preimage which this node does not know. `min_final_cltv_expiry_delta`
        decides how long they can stay: they are failed back at `release_height`, shortly before they expire.

        `private` adds route hints for unannounced channels to the given `route_hints`. A node without announced
        channels adds them anyway, unless hints are given. Payments to `fallback_address` do not settle the invoice.
        """

    @call(Permission.READ, is_large=True)
    def invoices(
        self,
        *,
        state: str | None = None,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_INVOICES,
    ) -> list[InvoiceInfo]:
        """List invoices in order of creation; with `state: settled`, in order of settlement.

        `state` may also be `open`, `held`, `stranded` (it waits for an on-chain claim), `pending` for these three,
        `cancelled` or `expired`.
        """

    @call(Permission.READ)
    def received(self, payment_hash: str | None = None, *, payment_secret: str | None = None) -> InvoiceInfo:
        """Look up an invoice or a received keysend payment by its hash, or an invoice by its payment secret."""

    @call(Permission.ADMIN)
    def preimages(self, *, payment_hashes: Sequence[str]) -> list[str | None]:
        """Return the preimages of invoices, also unpaid ones; null for a hold invoice or an unknown hash.

        Keep them secret: a node on the payer's route that knows one can take the payment.
        """

    @call(Permission.ADMIN)
    def settle(self, preimage: str) -> InvoiceInfo:
        """Settle the hold invoice of this preimage. The result is durable on return."""

    @call(Permission.ADMIN)
    def cancel(self, payment_hash: str) -> InvoiceInfo:
        """Cancel an unpaid invoice and fail back its accepted HTLCs."""

    @call(Permission.ADMIN)
    def deleteinvoice(self, *, payment_hash: str) -> Empty:
        """Delete a BOLT 11 invoice that was cancelled or has expired. Its hash can then be used again."""

    @call(Permission.READ)
    def decode(self, bolt11: str) -> Bolt11Info:
        """Decode a BOLT 11 invoice; `decodebolt12` decodes offers."""
