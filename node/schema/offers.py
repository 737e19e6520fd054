"""API schema: BOLT 12 offers and refunds."""

from typing import TypedDict

from node.schema.call import Permission, call
from node.schema.payments import PaymentOutcome

MAX_OFFERS = 1_000  # or refunds, in one answer
MAX_FETCH_S = 30.0  # the part of `payoffer`'s timeout that may go to fetching the invoice


class OfferInfo(TypedDict):
    """An offer of this node: `bolt12` is what payers need. `state` is active, disabled or expired."""

    offer_id: str
    bolt12: str
    uri: str
    state: str
    amount_msat: int | None
    description: str
    issuer: str
    quantity_max: int | None
    expires_at_s: int | None
    blinded: bool
    payments: int
    received_msat: int
    number: int
    created_s: float
    problem: str


class QrImage(TypedDict):
    """`image` is a `data:` URI of an SVG image."""

    image: str


class Bolt12Info(TypedDict):
    """`type` is offer, refund, invoice_request or invoice; fields that it lacks are null. `paths` is their count."""

    type: str
    bolt12: str
    offer_id: str | None
    networks: list[str]
    amount_msat: int | None
    currency: str | None
    currency_amount: int | None
    description: str
    issuer: str
    node_id: str | None
    paths: int
    introduction_nodes: list[str]
    quantity_max: int | None
    expires_at_s: int | None
    quantity: int | None
    payer_id: str | None
    payer_note: str
    payment_hash: str | None


class OfferPaymentOutcome(PaymentOutcome):
    """How the payment of an offer ended. `bolt12` is the invoice, which with the preimage proves the payment."""

    offer_id: str
    amount_msat: int
    bolt12: str


class RefundInfo(TypedDict):
    """A refund of this node: whoever has `bolt12` can claim it. `state` is open, paying, paid, disabled or expired."""

    refund_id: str
    bolt12: str
    state: str
    amount_msat: int
    max_fee_msat: int
    description: str
    issuer: str
    expires_at_s: int
    blinded: bool
    payment_hash: str | None
    number: int
    created_s: float


class ClaimedRefund(TypedDict):
    """The invoice that was sent for somebody else's refund, and whether it was paid in time."""

    payment_hash: str
    bolt12: str
    amount_msat: int
    paid: bool


class OfferCalls:
    """Offers and refunds."""

    @call(Permission.ADMIN)
    def createoffer(
        self,
        amount_msat: int | None = None,
        description: str = "",
        *,
        issuer: str = "",
        expiry_s: int | None = None,
        quantity_max: int | None = None,
        blinded: bool | None = None,
    ) -> OfferInfo:
        """Create a BOLT 12 offer, which can be paid any number of times. Without `amount_msat`, the payer chooses.

        With `quantity_max`, the amount is per item and one payment buys up to so many; 0 is no limit. A `blinded`
        offer has blinded paths through channel peers in place of the node id. By default, only a node without
        announced channels makes those.
        """

    @call(Permission.READ)
    def offers(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_OFFERS
    ) -> list[OfferInfo]:
        """List this node's offers with what they have received. `state` is `active`, `disabled` or `expired`.

        `problem` says why an active offer may fail to be paid now, and is empty otherwise.
        """

    @call(Permission.READ)
    def offer(self, offer_id: str) -> OfferInfo:
        """Look up one of this node's offers."""

    @call(Permission.READ)
    def offerqr(self, offer_id: str) -> QrImage:
        """Return the QR code of one of this node's offers, as a `data:` URI of an SVG image."""

    @call(Permission.ADMIN)
    def disableoffer(self, offer_id: str) -> OfferInfo:
        """Disable an offer for good: invoice requests are refused, and so are payments of its unpaid invoices."""

    @call(Permission.READ)
    def decodebolt12(self, bolt12: str) -> Bolt12Info:
        """Decode a BOLT 12 string. `type` is `offer`, `refund`, `invoice_request` or `invoice`.

        An offer in another `currency` has a `currency_amount` in that currency's smallest unit, and no `amount_msat`.
        `introduction_nodes` has where each blinded path begins: a node id, or a short channel id and its direction.
        """

    @call(Permission.SPEND)
    def fetchinvoice(
        self,
        offer: str,
        *,
        amount_msat: int | None = None,
        quantity: int | None = None,
        payer_note: str = "",
        timeout_s: float = MAX_FETCH_S,
    ) -> Bolt12Info:
        """Request an invoice for an offer, and check it; `pay` pays its `bolt12`.

        For an offer in another currency and without `amount_msat`, the issuer chooses the amount: check it first.
        """

    @call(Permission.SPEND)
    def payoffer(
        self,
        offer: str,
        *,
        amount_msat: int | None = None,
        quantity: int | None = None,
        payer_note: str = "",
        max_fee_msat: int | None = None,
        max_parts: int = 8,
        timeout_s: float = 60.0,
        key: str = "",
        attempt_id: str = "",
    ) -> OfferPaymentOutcome:
        """Request an invoice for an offer, and pay it only if it is for exactly the amount asked.

        Each call is a new payment, so retry only with the same idempotency `key`; that also holds across a crash.
        `amount_msat` is the total. It is required if the offer has no amount, or one in another currency.
        `attempt_id` is as for `pay`.
        """

    @call(Permission.ADMIN)
    def createrefund(
        self,
        amount_msat: int,
        description: str,
        *,
        issuer: str = "",
        expiry_s: int = 3_600,
        max_fee_msat: int | None = None,
        blinded: bool | None = None,
        signed: bool = False,
        key: str = "",
    ) -> RefundInfo:
        """Create a BOLT 12 refund. This node pays it once, to whoever first sends an invoice: keep `bolt12` secret.

        `blinded` is as for `createoffer`. Core Lightning claims only a `signed` refund, and LDK only an unsigned one.
        `key` is an idempotency key.
        """

    @call(Permission.ADMIN)
    def refunds(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_OFFERS
    ) -> list[RefundInfo]:
        """List this node's refunds. `state` is `open`, `paying`, `paid`, `disabled` or `expired`."""

    @call(Permission.ADMIN)
    def disablerefund(self, refund_id: str) -> RefundInfo:
        """Disable a refund for good. A payment that has begun goes on: see `state`."""

    @call(Permission.ADMIN)
    def claimrefund(self, refund: str, *, timeout_s: float = 60.0) -> ClaimedRefund:
        """Send an invoice for somebody else's refund, and wait to be paid.

        If `paid` is false at the timeout, the invoice stays payable, and `received` finds it once it is paid.
        """
