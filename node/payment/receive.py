"""The state machine of an incoming payment: collects its HTLCs (MPP), then settles, holds or fails them.

There is one value per payment hash. It need not be stored until it is claimed or held, since its HTLCs are
replayed after a restart. A held set is stored, because its invoice may have expired by then.
"""

from collections.abc import Callable
from enum import Enum
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from node.channel.deadlines import LAST_CLAIM_BLOCKS, MAX_EXPIRY_BLOCKS, MIN_FINAL_BLOCKS, MIN_KEYSEND_BLOCKS
from node.crypto.hashes import sha256
from node.errors import ErrorCode, Refused
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc, fail_htlc
from node.payment.invoice import Bolt11Invoice
from node.payment.relay import IncomingHtlc
from node.wire.bolt4 import (
    FailureMessage,
    HopPayload,
    IncorrectOrUnknownPaymentDetails,
    MppTimeout,
    TemporaryNodeFailure,
)

MPP_TIMEOUT_S = 60  # BOLT 4, basic multi-part payments: wait at least so long
MAX_PARTS = 100  # of one payment: each takes one of a peer's slots while it waits
MAX_PADDING_BLOCKS = 432  # that a payer may add to the longest min_final_cltv_expiry_delta, for privacy


class IncomingPhase(Enum):
    """The phase of a payment that is not claimed."""

    OPEN = "open"
    HELD = "held"  # complete; waits to be settled or cancelled
    CANCELLED = "cancelled"  # for ever


class InvoiceParams(Struct, frozen=True, kw_only=True):
    """The conditions of an invoice of ours, and its preimage. A hold invoice may lack the preimage."""

    preimage: bytes | None
    payment_secret: bytes
    amount_msat: int | None
    expires_at_s: int
    min_final_cltv_expiry_delta: int
    payment_metadata: bytes | None = None
    hold: bool = False  # a hold invoice: a complete set waits for SettleHoldInvoice


class IncomingPart(Struct, frozen=True):
    """An HTLC of the set."""

    key: HtlcKey
    amount_msat: int  # as it arrived
    declared_msat: int  # what its payload says, never more
    shared_secret: bytes
    is_stranded: bool = False  # its channel is closed, so it can only be claimed on chain


class IncomingPayment(Struct, frozen=True, kw_only=True):
    """The state of one payment hash. `preimage` is set, permanently, once it is claimed."""

    payment_hash: bytes
    promise: InvoiceParams | None = None
    parts: tuple[IncomingPart, ...] = ()
    total_msat: int = 0
    deadline_s: float | None = None  # when an incomplete set is failed (MPP timeout)
    release_height: int | None = None  # when a held or incomplete set is failed
    preimage: bytes | None = None
    phase: IncomingPhase = IncomingPhase.OPEN
    awaits_chain: bool = False  # claimed, and some stranded parts are not resolved on chain yet
    lost_msat: int = 0  # of stranded parts that we did not get

    @property
    def is_blank(self) -> bool:
        """Whether it has neither an invoice nor HTLCs."""
        return self.promise is None and not self.parts

    @property
    def status(self) -> str:
        """open, held, settled, cancelled, or stranded: the preimage is released, and on-chain claims are pending."""
        if self.preimage is None:
            return self.phase.value
        # release 0.2.0 did not follow the claims: what it left with nothing certain stays undecided
        if self.awaits_chain or (self.stranded_msat and not self.amount_msat):
            return "stranded"
        return IncomingPhase.CANCELLED.value if self.lost_msat and not self.parts else "settled"

    @property
    def amount_msat(self) -> int:
        """The sum of its HTLCs in open channels."""
        return sum(part.amount_msat for part in self.parts if not part.is_stranded)

    @property
    def stranded_msat(self) -> int:
        """The sum of its HTLCs in closed channels."""
        return sum(part.amount_msat for part in self.parts if part.is_stranded)


class PartArrived(Struct, frozen=True, kw_only=True):
    """An HTLC that is irrevocably committed and whose onion ends here; repeated after a restart."""

    htlc: IncomingHtlc
    payload: HopPayload
    shared_secret: bytes
    height: int
    now_s: float


class PartsWentOnChain(Struct, frozen=True):
    """The channels of these HTLCs, and of no others, are closed, or about to be."""

    keys: frozenset[HtlcKey]


class OnChainPartResolved(Struct, frozen=True):
    """A stranded part of a claimed payment has paid us, or never will."""

    key: HtlcKey
    is_claimed: bool


class CheckTimeouts(Struct, frozen=True):
    """The set's deadline may have passed."""

    now_s: float
    height: int


class SettleHoldInvoice(Struct, frozen=True):
    """Settle the held HTLCs. Repeating it does nothing."""

    preimage: bytes
    height: int
    is_owed: bool = False  # we have already given what it pays for


class CancelInvoice(Struct, frozen=True):
    """Fail back all HTLCs, and accept no more."""

    height: int


class StoreIncomingPayment(Struct, frozen=True):
    """Store the payment, in one transaction with the effects that follow."""


class StorePaymentReceived(Struct, frozen=True):
    """Store the payment as received, before any HTLC is settled."""

    payment_hash: bytes
    preimage: bytes
    amount_msat: int
    keysend: bool


ReceiveEvent = (
    PartArrived | PartsWentOnChain | OnChainPartResolved | CheckTimeouts | SettleHoldInvoice | CancelInvoice
)
Effect = StoreIncomingPayment | StorePaymentReceived | SettleHtlc | FailHtlc
Effects = tuple[Effect, ...]
Step = tuple[IncomingPayment, Effects]


def invoice_params(invoice: Bolt11Invoice, preimage: bytes | None, *, hold: bool = False) -> InvoiceParams:
    """The terms of an invoice of ours. Without a preimage it must be a hold invoice."""
    assert preimage is not None or hold, "only what is held can do without"
    # bolt11.fields.hash
    assert preimage is None or sha256(preimage) == invoice.payment_hash, "the invoice sells this preimage"
    return InvoiceParams(
        preimage=preimage,
        payment_secret=invoice.payment_secret,
        amount_msat=invoice.amount_msat,
        expires_at_s=invoice.expires_at_s,
        min_final_cltv_expiry_delta=invoice.min_final_cltv_expiry_delta,
        payment_metadata=invoice.payment_metadata,
        hold=hold,
    )


def step(payment: IncomingPayment, event: ReceiveEvent) -> Step:
    """Advance by one event. An HTLC gets its answer now, or with the rest of its set.

    Raises Refused if settling or cancelling comes too late, or there is nothing to settle.
    """
    match event:
        case PartArrived():
            return _receive(payment, event)
        case PartsWentOnChain(keys):
            return _strand(payment, keys)
        case OnChainPartResolved():
            return _resolve(payment, event)
        case CheckTimeouts():
            return _check_timeouts(payment, event)
        case SettleHoldInvoice():
            return _settle(payment, event)
        case CancelInvoice(height=height):
            return _cancel(payment, height)
        case _:
            assert_never(event)


def _receive(payment: IncomingPayment, event: PartArrived) -> Step:
    assert event.htlc.payment_hash == payment.payment_hash, "one value per payment hash"
    known = any(part.key == event.htlc.key for part in payment.parts)
    if payment.preimage is not None:
        # An HTLC of the claimed set is settled again. Any other fails as unknown, which BOLT 4 allows.
        return payment, (SettleHtlc(event.htlc.key, payment.preimage) if known else _fail_as_unknown(event),)
    if known:
        return payment, ()
    if payment.phase is not IncomingPhase.OPEN:
        return payment, (_fail_as_unknown(event),)
    if payment.promise is None:
        return _receive_keysend(payment, event)
    if not _matches_invoice(payment.promise, event):
        return payment, (_fail_as_unknown(event),)
    return _join(payment, payment.promise, event)


def _matches_invoice(promise: InvoiceParams, event: PartArrived) -> bool:
    """Whether an HTLC matches the invoice. Every mismatch gets the same failure (BOLT 4, final node)."""
    data = event.payload.payment_data
    if data is None or data.payment_secret != promise.payment_secret:  # bolt4.final.secret, bolt4.set.secret
        return False
    least_msat = promise.amount_msat or 1
    most_msat = data.total_msat if promise.amount_msat is None else 2 * promise.amount_msat
    most_blocks = max(MAX_EXPIRY_BLOCKS, promise.min_final_cltv_expiry_delta + MAX_PADDING_BLOCKS)
    return (
        least_msat <= data.total_msat <= most_msat  # bolt4.final.too_little
        and event.now_s <= promise.expires_at_s  # bolt11.payment.late
        # bolt4.final.too_soon, bolt2.deadlines.received_too_late
        and event.htlc.cltv_expiry >= event.height + promise.min_final_cltv_expiry_delta
        and event.htlc.cltv_expiry <= event.height + most_blocks
        and event.payload.payment_metadata == promise.payment_metadata
    )


def _join(payment: IncomingPayment, promise: InvoiceParams, event: PartArrived) -> Step:
    data = event.payload.payment_data
    assert data is not None
    if len(payment.parts) >= MAX_PARTS:
        return payment, (fail_htlc(event.htlc.key, event.shared_secret, TemporaryNodeFailure()),)
    if payment.parts and data.total_msat != payment.total_msat:  # bolt4.set.totals
        # BOLT 4, basic multi-part payments: one total for all, or the whole set fails
        after, failed = _drop_set(payment, lambda part: _details(part.amount_msat, event.height))
        return after, (*failed, _fail_as_unknown(event))
    release_height = event.htlc.cltv_expiry - LAST_CLAIM_BLOCKS
    joined = replace(
        payment,
        parts=(*payment.parts, _part(event)),  # bolt4.set.join
        total_msat=data.total_msat,
        deadline_s=payment.deadline_s or event.now_s + MPP_TIMEOUT_S,
        release_height=min(payment.release_height or release_height, release_height),
    )
    if sum(part.declared_msat for part in joined.parts) < joined.total_msat:  # bolt4.set.incomplete
        return joined, ()
    if _is_too_late(joined, event.height):  # for the parts that came first
        return _drop_set(joined, lambda part: _details(part.amount_msat, event.height))
    if promise.hold:
        return replace(joined, phase=IncomingPhase.HELD, deadline_s=None), (StoreIncomingPayment(),)
    assert promise.preimage is not None
    return _claim(joined, promise.preimage, keysend=False)


def _receive_keysend(payment: IncomingPayment, event: PartArrived) -> Step:
    """Receive a keysend (bLIP 3). It must be one part: nothing proves that two have the same payer."""
    preimage, data = event.payload.keysend_preimage, event.payload.payment_data
    amount_msat = event.payload.amt_to_forward
    if (
        preimage is None
        or sha256(preimage) != payment.payment_hash
        or (data is not None and data.total_msat != amount_msat)  # bolt4.final.total
        or event.htlc.cltv_expiry < event.height + MIN_KEYSEND_BLOCKS
    ):
        return payment, (_fail_as_unknown(event),)  # bolt4.final.unknown
    is_short = event.htlc.cltv_expiry < event.height + MIN_FINAL_BLOCKS
    return _claim(replace(payment, parts=(_part(event),)), preimage, keysend=True, is_short=is_short)


def _part(event: PartArrived) -> IncomingPart:
    declared_msat = event.payload.amt_to_forward
    assert declared_msat is not None, "relay.decide lets no other payload through"
    return IncomingPart(event.htlc.key, event.htlc.amount_msat, declared_msat, event.shared_secret)


def _claim(payment: IncomingPayment, preimage: bytes, *, keysend: bool, is_short: bool = False) -> Step:
    claimed = replace(payment, preimage=preimage, deadline_s=None, release_height=None)
    settled = tuple(SettleHtlc(part.key, preimage, is_short) for part in payment.parts)  # bolt4.set.complete
    if payment.stranded_msat:
        return replace(claimed, awaits_chain=True), (StoreIncomingPayment(), *settled)
    stored = StorePaymentReceived(payment.payment_hash, preimage, payment.amount_msat, keysend)
    return claimed, (stored, *settled)


def _strand(payment: IncomingPayment, keys: frozenset[HtlcKey]) -> Step:
    """Drop these parts from an incomplete set, or mark them as stranded in a held one."""
    if payment.preimage is not None:
        return payment, ()
    if payment.phase is IncomingPhase.HELD:
        parts = tuple(replace(part, is_stranded=part.key in keys) for part in payment.parts)
        return replace(payment, parts=parts), (StoreIncomingPayment(),)
    lost = replace(payment, parts=tuple(part for part in payment.parts if part.key in keys))
    left = tuple(part for part in payment.parts if part.key not in keys)
    # record them as failed, so that they are not claimed if the set completes later
    empty, failed = _drop_set(lost, lambda _: MppTimeout())
    return replace(payment, parts=left) if left else empty, failed


def _resolve(payment: IncomingPayment, event: OnChainPartResolved) -> Step:
    """Record an on-chain outcome. The payment is reported once, with its final amount."""
    part = next((part for part in payment.parts if part.key == event.key and part.is_stranded), None)
    if part is None or payment.preimage is None or not payment.awaits_chain:
        return payment, ()
    others = tuple(each for each in payment.parts if each is not part)
    if event.is_claimed:
        after = replace(payment, parts=(*others, replace(part, is_stranded=False)))
    else:
        after = replace(payment, parts=others, lost_msat=payment.lost_msat + part.amount_msat)
    after = replace(after, awaits_chain=after.stranded_msat > 0)
    if after.awaits_chain or not after.parts:
        return after, (StoreIncomingPayment(),)
    return after, (
        StorePaymentReceived(after.payment_hash, payment.preimage, after.amount_msat, keysend=False),
    )


def _check_timeouts(payment: IncomingPayment, tick: CheckTimeouts) -> Step:
    if payment.preimage is not None:
        return payment, ()
    if payment.phase is IncomingPhase.HELD:
        # bolt2.removal.our_expiry
        return _cancel(payment, tick.height) if _is_too_late(payment, tick.height) else (payment, ())
    is_over = payment.deadline_s is not None and tick.now_s >= payment.deadline_s  # bolt4.set.timeout
    if is_over or _is_too_late(payment, tick.height):  # bolt2.removal.our_expiry
        return _drop_set(payment, lambda _: MppTimeout())
    return payment, ()


def _settle(payment: IncomingPayment, event: SettleHoldInvoice) -> Step:
    assert sha256(event.preimage) == payment.payment_hash, "one value per payment hash"
    if payment.preimage is not None and payment.status != IncomingPhase.CANCELLED.value:
        return payment, ()
    if payment.status != IncomingPhase.HELD.value:
        raise Refused(
            f"the invoice is {payment.status}, not held; only a hold invoice with accepted HTLCs can be settled",
            error_code=ErrorCode.INVOICE_NOT_HELD,
        )
    if _is_too_late(payment, event.height):
        raise Refused(
            f"too late to settle: the HTLCs are failed back from height {payment.release_height}, and the height is "
            f"{event.height}; to hold longer, create invoices with a larger min_final_cltv_expiry_delta",
            error_code=ErrorCode.HOLD_EXPIRED,
        )
    return _claim(payment, event.preimage, keysend=False)


def _cancel(payment: IncomingPayment, height: int) -> Step:
    if payment.status == IncomingPhase.CANCELLED.value:
        return payment, ()
    if payment.preimage is not None:
        raise Refused(
            "the invoice is paid already, or its on-chain claim is pending, so it cannot be cancelled",
            error_code=ErrorCode.INVOICE_SETTLED,
        )
    after, failed = _drop_set(payment, lambda part: _details(part.amount_msat, height))
    return replace(after, phase=IncomingPhase.CANCELLED), (StoreIncomingPayment(), *failed)


def _is_too_late(payment: IncomingPayment, height: int) -> bool:
    return payment.release_height is not None and height >= payment.release_height


def _drop_set(payment: IncomingPayment, why: Callable[[IncomingPart], FailureMessage]) -> Step:
    assert payment.preimage is None, "never fail what was claimed"
    failed = tuple(fail_htlc(part.key, part.shared_secret, why(part)) for part in payment.parts)
    return replace(payment, parts=(), total_msat=0, deadline_s=None, release_height=None), failed


def _fail_as_unknown(event: PartArrived) -> FailHtlc:
    return fail_htlc(event.htlc.key, event.shared_secret, _details(event.htlc.amount_msat, event.height))


def _details(amount_msat: int, height: int) -> IncorrectOrUnknownPaymentDetails:
    return IncorrectOrUnknownPaymentDetails(amount_msat, height)
