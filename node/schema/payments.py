"""API schema: sending payments and listing them."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from node.schema.call import Permission, call
from node.schema.routes import RouteConstraints, RouteHop, RouteInfo

MAX_PAYMENTS = 10_000  # in one answer: about three megabytes
MAX_DETAILED_PAYMENTS = 1_000  # in one answer, each with its routes


class PaymentFailure(TypedDict):
    """Why a payment failed; all null unless it has. `failure_code` is an error code."""

    failure_code: str | None
    onion_failure: str | None
    failed_hop: int | None


class PaymentOutcome(TypedDict):
    """How a payment ended: `status` is settled or failed.

    The last three fields are absent from a result that an earlier release stored under its idempotency key.
    """

    status: str
    payment_hash: str
    preimage: str | None
    fee_msat: int
    parts: int
    duration_ms: float
    reason: str
    failure_code: NotRequired[str | None]
    onion_failure: NotRequired[str | None]
    failed_hop: NotRequired[int | None]


class PaymentInfo(PaymentFailure):
    """An outgoing payment: `status` is running, settled or failed."""

    number: int
    begun_s: float
    payment_hash: str
    status: str
    destination: str
    to_ourselves: bool
    amount_msat: int
    fee_msat: int
    parts: int
    pending_parts: int
    preimage: str | None
    reason: str
    attempt_id: str
    index: int
    ended_s: float | None
    bolt11: str
    description: str
    custom_records: dict[str, str]
    offer_id: str | None
    bolt12: str


class AttemptInfo(RouteInfo):
    """One HTLC of a payment, with its route and outcome."""

    number: int
    status: str
    begun_s: float
    ended_s: float | None
    onion_failure: str | None
    failed_hop: int | None
    failure_message: str | None
    hold_times_ms: list[int]


class PaymentDetails(PaymentInfo):
    """An outgoing payment with its HTLC attempts."""

    total_msat: int
    settled_fee_msat: int
    payment_secret: str | None
    payment_metadata: str | None
    keysend: bool
    given_routes: bool
    attempts: list[AttemptInfo]


class StartedPart(TypedDict):
    """An HTLC that was sent, and the `index` of its payment."""

    index: int
    attempt_number: int


class PaymentCount(TypedDict):
    """The count of stored payments."""

    payments: int


class DeletedPayments(TypedDict):
    """The count of payments that were deleted."""

    deleted: int


class PaymentCalls:
    """Payments."""

    @call(Permission.SPEND)
    def pay(
        self,
        bolt11: str,
        *,
        amount_msat: int | None = None,
        max_fee_msat: int | None = None,
        max_parts: int = 8,
        timeout_s: float = 60.0,
        out_channel: str | None = None,
        in_channel: str | None = None,
        key: str = "",
        attempt_id: str = "",
        custom_records: dict[str, str] | None = None,
    ) -> PaymentOutcome:
        """Pay an invoice, split into at most `max_parts` MPP parts. An invoice is never paid twice.

        `key` is an idempotency key. `out_channel` fixes the first hop. Paying one of this node's own invoices
        requires `in_channel`, the last hop. `attempt_id` is returned by `payment` and in events, to tell this
        attempt from earlier ones for the same invoice. `custom_records` are as for `keysend`.

        `bolt11` may also be a BOLT 12 invoice from `fetchinvoice`, or one for an open refund of this node's, which it
        then counts for. An offer is paid with `payoffer`.
        """

    @call(Permission.SPEND)
    def keysend(
        self,
        node_id: str,
        amount_msat: int,
        *,
        max_fee_msat: int | None = None,
        timeout_s: float = 60.0,
        preimage: str | None = None,
        key: str = "",
        attempt_id: str = "",
        custom_records: dict[str, str] | None = None,
    ) -> PaymentOutcome:
        """Pay a node without an invoice (keysend).

        `key` is an idempotency key. A `preimage` that was already paid is not paid again. `attempt_id` is as for `pay`.
        `custom_records` go to the payee: hex values by their decimal TLV types, from 65536 on.
        """

    @call(Permission.ADMIN)
    def rebalance(
        self,
        *,
        out_channel: str,
        in_channel: str,
        amount_msat: int,
        max_fee_msat: int | None = None,
        timeout_s: float = 60.0,
        key: str = "",
    ) -> PaymentOutcome:
        """Move balance between two channels, named by `channel_id`, with a circular payment.

        `key` is an idempotency key.
        """

    @call(Permission.ADMIN)
    def sendtoroute(
        self,
        *,
        payment_hash: str,
        hops: Sequence[RouteHop],
        payment_secret: str | None = None,
        total_msat: int | None = None,
        timeout_s: float = 60.0,
    ) -> PaymentOutcome:
        """Make one payment attempt over this route. With `total_msat`, it is one MPP part of that total."""

    @call(Permission.SPEND)
    def startpayment(
        self,
        *,
        bolt11: str | None = None,
        node_id: str | None = None,
        payment_hash: str | None = None,
        payment_secret: str | None = None,
        preimage: str | None = None,
        final_expiry_delta: int | None = None,
        amount_msat: int | None = None,
        max_fee_msat: int | None = None,
        max_parts: int = 1,
        max_part_msat: int | None = None,
        timeout_s: float = 60.0,
        custom_records: dict[str, str] | None = None,
        constraints: RouteConstraints | None = None,
        circular: bool = False,
    ) -> PaymentDetails:
        """Start a payment and return it as `paymentdetails` does, once it is stored. `attempt` events tell the rest.

        Pay `bolt11`, or else `node_id` and `payment_hash`: with `payment_secret` as for an invoice, with `preimage`
        as a keysend, and with a random hash as a probe. With `circular`, the payee may be this node.
        `constraints` are as for `routes`. Unlike `pay`, this adds no random blocks to the CLTV expiry.
        """

    @call(Permission.ADMIN)
    def startpart(
        self,
        *,
        payment_hash: str,
        hops: Sequence[RouteHop],
        payment_secret: str | None = None,
        total_msat: int | None = None,
        payment_metadata: str | None = None,
        preimage: str | None = None,
        custom_records: dict[str, str] | None = None,
        replaceable: bool = False,
        probe: bool = False,
    ) -> StartedPart:
        """Send one HTLC over this route, and return its `attempt_number` once it is stored. `attempt` events tell the rest.

        Calls with the same hash, `payment_secret` and `total_msat` are the MPP parts of one payment, and never
        add up to more than that total. After a part has failed, no other is accepted while any is pending,
        unless the last call set `replaceable`. With `preimage`, it is a keysend. With `probe`, that preimage need not
        match the hash: the payee then fails the HTLC, which shows that the route works.
        """

    @call(Permission.ADMIN)
    def cancelpayment(self, *, payment_hash: str, index: int | None = None) -> PaymentDetails:
        """Make no further attempts for a payment. Its pending HTLCs cannot be recalled, and may still settle it.

        With `index`, a later payment of the same hash is left alone. Returns the payment as `paymentdetails` does.
        """

    @call(Permission.READ)
    def payment(self, payment_hash: str) -> PaymentInfo:
        """Look up an outgoing payment. If the hash was used several times, return the latest attempt."""

    @call(Permission.READ, is_large=True)
    def payments(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_PAYMENTS
    ) -> list[PaymentInfo]:
        """List outgoing payments, including failed ones, in order of their last change."""

    @call(Permission.READ)
    def paymentdetails(
        self,
        *,
        payment_hash: str | None = None,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_DETAILED_PAYMENTS,
        running: bool = False,
        settled: bool = False,
    ) -> list[PaymentDetails]:
        """List payments with the route and outcome of each HTLC attempt; or only that of `payment_hash`, or all `running` ones.

        `after` and `before` refer to `index`, which a payment gets when it begins, and keeps. Of failed attempts,
        the last 20 are stored. `settled` lists only the payments that have settled.
        """

    @call(Permission.READ)
    def countpayments(self) -> PaymentCount:
        """Count the payments that `paymentdetails` lists."""

    @call(Permission.ADMIN)
    def deletepayments(
        self,
        *,
        payment_hash: str | None = None,
        settled: bool = False,
        failed: bool = False,
        failed_attempts_only: bool = False,
    ) -> DeletedPayments:
        """Delete the payment of `payment_hash`, or all `settled` ones, all `failed` ones, or both; none that is in flight.

        A settled payment loses its routes, invoice and custom records, and leaves `paymentdetails`. It stays in
        `payments` for the accounts, and is still never paid twice. With `failed_attempts_only`, only those go.
        """
