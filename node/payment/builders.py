"""Validates a user's request to pay (invoice, keysend, rebalance, route) and builds the payment."""

from collections.abc import Sequence

from msgspec import Struct

from node.channel.deadlines import MAX_EXPIRY_BLOCKS, MIN_FINAL_BLOCKS
from node.crypto.hashes import sha256
from node.errors import ErrorCode, Invalid, Refused
from node.payment.invoice import Bolt11Invoice, Bolt11RouteHintHop
from node.payment.payment_path import BlindedPaymentPath
from node.payment.route import Route
from node.payment.send import MAX_SENT_PARTS, OutgoingPayment
from node.wire.features import Feature
from node.wire.ids import ChannelId

BLOCK_MARGIN = 3  # blocks that may come while an HTLC is under way, or that the payee may be ahead of us
# The allowed min_final_cltv_expiry_delta of our invoices. We pay no invoice with a larger one either.
FINAL_BLOCKS = range(MIN_FINAL_BLOCKS, MAX_EXPIRY_BLOCKS - BLOCK_MARGIN + 1)
KEYSEND_EXPIRY_DELTA = 40  # the payee's is unknown, so more than the defaults in use
BLINDED_MARGIN = 1  # a blinded path has a latest expiry, and its payee includes a margin
MAX_OVERPAYMENT = 2  # BOLT 4, failure messages: a payee refuses more than twice its amount


class ReturnChannel(Struct, frozen=True):
    """The channel by which a circular payment returns to us."""

    channel_id: ChannelId
    hop: Bolt11RouteHintHop


def pay_invoice(
    invoice: Bolt11Invoice,
    *,
    source: bytes,
    network: str,
    amount_msat: int | None,
    max_fee_msat: int,
    max_parts: int,
    extra_expiry_delta: int,
    now_s: float,
    deadline_s: float,
    first_channels: tuple[int, ...] = (),
    last: ReturnChannel | None = None,
    may_be_ours: bool = False,
) -> OutgoingPayment:
    """The payment of an invoice; `extra_expiry_delta` hides the payee. Raises Refused where it must not be paid.

    `first_channels` limits our outgoing channels. `last` is the return channel, for an invoice of our own.
    With `may_be_ours`, the caller adds the return channels itself.
    """
    if invoice.network != network:  # bolt11.amount.other_network
        raise Invalid(
            f"bolt11: the invoice is for {invoice.network}, and this node is on {network}; ask for a {network} invoice"
        )
    if now_s > invoice.expires_at_s:  # bolt11.payment.expired
        raise Refused(
            f"bolt11: the invoice expired {now_s - invoice.expires_at_s:.0f} s ago; ask the payee for a new one",
            error_code=ErrorCode.INVOICE_EXPIRED,
        )
    if invoice.node_id == source and last is None and not may_be_ours:
        raise Invalid(
            "bolt11: this is the node's own invoice; set in_channel to pay it over a circular route"
        )
    if invoice.node_id != source and last is not None:
        raise Invalid("in_channel: applies only to the node's own invoices; leave it out")
    if not invoice.features.supports(Feature.BASIC_MPP):
        # bolt4.parts.single, bolt11.reading.single
        max_parts = 1  # BOLT 11, feature bits
    paths = invoice.blinded_paths
    return OutgoingPayment(
        payment_hash=invoice.payment_hash,
        source=source,
        destination=invoice.node_id,
        amount_msat=_amount(invoice, amount_msat),
        max_fee_msat=max_fee_msat,
        max_parts=max_parts,
        deadline_s=deadline_s,
        # bLIP 39: the paths include the final delta, and LND's may leave no room for a block more
        final_expiry_delta=0
        if paths
        else _expiry_delta(invoice.min_final_cltv_expiry_delta, extra_expiry_delta),
        blinded_paths=paths,
        payment_secret=invoice.payment_secret or None,  # bolt4.payload.recipient, bolt11.reading.secret
        payment_metadata=invoice.payment_metadata,  # bolt11.reading.metadata
        begun_s=now_s,
        route_hints=((last.hop,),) if last else invoice.route_hints,
        last_channel=last.channel_id if last else b"",
        first_channels=first_channels,
        description=invoice.description or "",
    )


def pay_blinded(
    paths: Sequence[BlindedPaymentPath],
    *,
    source: bytes,
    destination: bytes,
    payment_hash: bytes,
    amount_msat: int,
    max_fee_msat: int,
    max_parts: int,
    now_s: float,
    deadline_s: float,
    description: str = "",
) -> OutgoingPayment:
    """A payment over blinded paths; `destination` is only shown. Raises Refused.

    The usable paths are selected when it starts (`usable_paths`).
    """
    _check_positive(amount_msat)
    if not paths:
        raise Invalid("invoice: has no blinded path; ask the payee for a new one")
    return OutgoingPayment(
        payment_hash=payment_hash,
        source=source,
        destination=destination,
        amount_msat=amount_msat,
        max_fee_msat=max_fee_msat,
        max_parts=max_parts,
        deadline_s=deadline_s,
        final_expiry_delta=BLINDED_MARGIN,
        begun_s=now_s,
        description=description,
        blinded_paths=tuple(paths),
    )


def pay_keysend(
    destination: bytes,
    *,
    source: bytes,
    amount_msat: int,
    preimage: bytes,
    max_fee_msat: int,
    extra_expiry_delta: int,
    now_s: float,
    deadline_s: float,
) -> OutgoingPayment:
    """A payment without an invoice (bLIP 3); `preimage` is random. Raises Refused."""
    if destination == source:
        raise Invalid("node_id: is this node; use `rebalance` to move funds between its channels")
    _check_positive(amount_msat)
    return OutgoingPayment(
        payment_hash=sha256(preimage),
        source=source,
        destination=destination,
        amount_msat=amount_msat,
        max_fee_msat=max_fee_msat,
        max_parts=1,
        deadline_s=deadline_s,
        final_expiry_delta=_expiry_delta(KEYSEND_EXPIRY_DELTA, extra_expiry_delta),
        keysend_preimage=preimage,
        begun_s=now_s,
    )


def pay_hash(
    destination: bytes,
    *,
    source: bytes,
    payment_hash: bytes,
    amount_msat: int,
    max_fee_msat: int,
    final_expiry_delta: int,
    now_s: float,
    deadline_s: float,
) -> OutgoingPayment:
    """A single-part payment to a bare hash; with a random hash, a probe. Raises Refused."""
    _check_positive(amount_msat)
    if final_expiry_delta > FINAL_BLOCKS[-1]:
        raise Invalid(
            f"final_expiry_delta: {final_expiry_delta} is too large; use at most {FINAL_BLOCKS[-1]}"
        )
    return OutgoingPayment(
        payment_hash=payment_hash,
        source=source,
        destination=destination,
        amount_msat=amount_msat,
        max_fee_msat=max_fee_msat,
        max_parts=1,
        deadline_s=deadline_s,
        final_expiry_delta=_expiry_delta(final_expiry_delta, 0),
        begun_s=now_s,
    )


def check_part_size(payment: OutgoingPayment) -> None:
    """Raises Invalid where the parts that are allowed cannot add up to the amount."""
    part_msat, parts = payment.constraints.max_part_msat, min(payment.max_parts, MAX_SENT_PARTS)
    if part_msat is not None and part_msat * parts < payment.amount_msat:
        raise Invalid(
            f"max_part_msat: {parts} parts of {part_msat} msat are less than the {payment.amount_msat} msat to pay; "
            f"raise it, or max_parts (at most {MAX_SENT_PARTS}, and only for a payee that accepts MPP)"
        )


def rebalance(
    first_channel: int,
    last: ReturnChannel,
    *,
    source: bytes,
    amount_msat: int,
    preimage: bytes,
    max_fee_msat: int,
    now_s: float,
    deadline_s: float,
) -> OutgoingPayment:
    """A payment to ourselves, out by one channel and in by another; `preimage` is random. Raises Refused.

    The onion carries the preimage back to us, so nothing else has to be stored.
    """
    _check_positive(amount_msat)
    return OutgoingPayment(
        payment_hash=sha256(preimage),
        source=source,
        destination=source,
        amount_msat=amount_msat,
        max_fee_msat=max_fee_msat,
        max_parts=1,
        deadline_s=deadline_s,
        final_expiry_delta=_expiry_delta(KEYSEND_EXPIRY_DELTA, 0),  # no padding to hide the payee
        keysend_preimage=preimage,
        begun_s=now_s,
        route_hints=((last.hop,),),
        last_channel=last.channel_id,
        first_channels=(first_channel,),
    )


def pay_along_route(
    route: Route,
    *,
    source: bytes,
    payment_hash: bytes,
    payment_secret: bytes | None,
    whole_msat: int,
    now_s: float,
    deadline_s: float,
) -> OutgoingPayment:
    """A payment over a given route, tried once. `whole_msat` is the total that the payee expects."""
    return OutgoingPayment(
        payment_hash=payment_hash,
        source=source,
        destination=route[-1].node_id,
        amount_msat=route[-1].amount_msat,
        max_fee_msat=route[0].amount_msat - route[-1].amount_msat,
        max_parts=1,
        deadline_s=deadline_s,
        final_expiry_delta=route[-1].expiry_delta,
        payment_secret=payment_secret,
        begun_s=now_s,
        route=route,
        whole_msat=whole_msat,
    )


def _amount(invoice: Bolt11Invoice, amount_msat: int | None) -> int:
    if amount_msat is None:
        amount_msat = invoice.amount_msat
    if amount_msat is None:  # bolt11.amount.open
        raise Invalid("amount_msat: is required, because the invoice has no amount")
    _check_positive(amount_msat)
    asked_msat = invoice.amount_msat
    # bolt4.parts.total
    if asked_msat is not None and not asked_msat <= amount_msat <= MAX_OVERPAYMENT * asked_msat:
        raise Invalid(
            f"amount_msat: {amount_msat} does not fit an invoice for {asked_msat} msat; use {asked_msat} to {MAX_OVERPAYMENT * asked_msat}, or leave it out"
        )
    return amount_msat


def _check_positive(amount_msat: int) -> None:
    if amount_msat <= 0:
        raise Invalid(f"amount_msat: {amount_msat} is too small; use at least 1")


def _expiry_delta(least: int, extra: int) -> int:
    most = FINAL_BLOCKS[-1]
    if least > most:
        raise Invalid(
            f"bolt11: min_final_cltv_expiry_delta is {least} blocks, above the limit of {most}; "
            "ask the payee for an invoice with less"
        )
    # the random padding takes at most half of what is left for the route
    return least + BLOCK_MARGIN + min(extra, (most - least) // 2)
