"""Creates and pays our BOLT 12 refunds. Each pays one invoice, or another only after a certain failure."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from node.backend.offers.context import Bolt12Context
from node.backend.offers.inbound_gate import OF_REFUND
from node.backend.offers.offer_table import OfferRequirements, OfferTable, StoredOffer, row_of
from node.backend.store.store import Statements
from node.backend.store.tables import REFUNDS
from node.crypto.keys import public_key
from node.errors import AlreadyDone, DoesNotExist, ErrorCode, MalformedMessage, Refused
from node.payment import send
from node.payment.bolt12 import invoice, paying, records, request
from node.payment.bolt12.invoice import Bolt12Invoice
from node.payment.bolt12.keyring import METADATA_SIZE
from node.payment.onion_messages import ReceivedOnionMessage
from node.runtime import logs
from node.wire.bolt12 import InvoiceRequestFields
from node.wire.codec import decode_tlvs

MAX_TRIES = 10  # payments for one refund: each leaves a row, and any holder of the refund can make them fail
MAX_PARTS, PAYMENT_TIMEOUT_S = 8, 60.0
CANNOT_PAY = "the payer cannot pay this invoice"  # reveals nothing of our channels and limits

log = logs.get("offers")


class OwnRefund(StoredOffer, frozen=True, kw_only=True):
    max_fee_msat: int
    payment_hash: bytes | None = None  # of the last payment begun; stored in one transaction with it
    tries: int = 0

    @property
    def request(self) -> request.InvoiceRequest:
        return request.InvoiceRequest(self.raw, decode_tlvs(InvoiceRequestFields, self.raw))

    def read_needs(self) -> OfferRequirements:
        fields = self.request.fields
        return OfferRequirements.of(fields.invreq_paths or (), None, fields.invreq_amount or 0)


class RefundInProgress(NamedTuple):
    """An invoice for a refund that is being checked or paid."""

    payment_hash: bytes
    decided: asyncio.Event  # its payment has begun, or will not


class RefundNotOpen(Refused):
    """The refund pays no invoice now. The claimant may read the message."""

    error_code = ErrorCode.REFUND_NOT_OPEN


class RefundPayer:
    def __init__(self, parts: Bolt12Context) -> None:
        self._parts = parts
        self.table = OfferTable(
            parts.runtime, parts.journal, parts.store, REFUNDS, OwnRefund, OwnRefund.read_needs
        )
        self._busy: dict[bytes, RefundInProgress] = {}  # by refund

    def restored(self) -> Statements:
        """After loading an older database: disable all refunds, since any may have been paid."""
        ended = self._all_disabled()
        self.table.kept.update((each.id, each) for each in ended)
        return [(REFUNDS.put, [row_of(each) for each in ended])]

    def mark_database_stale(self) -> None:
        """The same, where the database turns out to be stale while the node runs."""
        for each in self._all_disabled():
            self.table.write(each)

    def _all_disabled(self) -> list[OwnRefund]:
        kept, now_s = self.table.kept.values(), self._parts.runtime.now()
        return [replace(each, disabled_s=now_s) for each in kept if each.disabled_s is None]

    async def create(
        self,
        *,
        amount_msat: int,
        description: str,
        issuer: str,
        expiry_s: int,
        max_fee_msat: int,
        blinded: bool | None,
        signed: bool,
    ) -> OwnRefund:
        """Create a refund, durably. Raises Refused."""
        parts, metadata = self._parts, self._parts.runtime.entropy(METADATA_SIZE)
        expires_at_s, paths = parts.gate.expires_at_s(expiry_s), parts.gate.paths(metadata, blinded)
        secret = parts.keyring.secret(metadata, is_hidden=bool(paths))
        made = request.refund(
            chain_hash=parts.chain_hash,
            metadata=metadata,
            payer_id=public_key(secret),
            amount_msat=amount_msat,
            description=description,
            expires_at_s=expires_at_s,
            issuer=issuer,
            paths=paths,
        )
        own = OwnRefund(
            id=made.request_id,
            raw=records.signed(request.NAME, made.raw, secret) if signed else made.raw,
            number=parts.books.numbers.draw(),
            created_s=parts.runtime.now(),
            expires_at_s=expires_at_s,
            max_fee_msat=max_fee_msat,
            needs=OfferRequirements.of(paths, None, amount_msat),
        )
        await self.table.add(own)
        return own

    async def disable(self, refund_id: bytes) -> OwnRefund:
        """No payment begins after this; one that has begun goes on. Durable on return. Raises Refused."""
        while (claimed := self._busy.get(refund_id)) is not None and not claimed.decided.is_set():
            await claimed.decided.wait()
        own = await self.table.find(refund_id)
        if own is None:
            raise DoesNotExist(f"refund_id: no such refund: {refund_id.hex()}; `refunds` lists them")
        if own.disabled_s is None:
            own = replace(own, disabled_s=self._parts.runtime.now())
            self.table.write(own)
        await self._parts.journal.stored()
        return own

    async def state(self, own: OwnRefund) -> str:
        """open, paying, paid, disabled or expired. Raises Refused if the database does not answer."""
        found = None if own.payment_hash is None else await self._parts.sending.find(own.payment_hash)
        if found is not None and found[1].phase is send.OutgoingPhase.SETTLED:
            return "paid"
        # a part that was written off with its channel may still bring the preimage
        if found is not None and (found[1].is_running or found[1].closed_parts):
            return "paying"
        if own.disabled_s is not None or own.tries >= MAX_TRIES:
            return "disabled"
        return "expired" if own.is_expired(self._parts.runtime.now()) else "open"

    def take(self, message: ReceivedOnionMessage) -> None:
        """An invoice that no request of ours waits for. Raises Refused or MalformedMessage for one that is ignored."""
        parts = self._parts
        parts.gate.admit(message, OF_REFUND)
        try:
            own = self.table.kept.get(request.id_of(message.content))  # bolt12.invoice_reader.copy
            if own is None:
                raise Refused("the refund is unknown")  # noqa: TRY301 - answered as all other refusals
            found = invoice.read(message.content)
            invoice.check_payable(found, parts.chain_hash, parts.runtime.now())
        except (Refused, MalformedMessage) as error:
            parts.gate.refuse(message, error)
            return
        parts.runtime.spawn(self._serve(own.id, found, message), "refund")

    async def _serve(self, refund_id: bytes, found: Bolt12Invoice, message: ReceivedOnionMessage) -> None:
        gate = self._parts.gate
        try:
            await self._pay(refund_id, found)
        except RefundNotOpen as error:
            gate.refuse(message, error)
        except Refused as error:
            is_copy = error.error_code in {ErrorCode.ALREADY_PAID, ErrorCode.PAYMENT_IN_FLIGHT}
            if not is_copy:
                log.warning("refund_not_paid", refund_id=refund_id.hex(), error=str(error))
                gate.refuse(message, Refused(CANNOT_PAY))

    async def _pay(self, refund_id: bytes, found: Bolt12Invoice) -> None:
        """Raises Refused."""
        parts = self._parts
        async with self._one_payment(refund_id, found.payment_hash) as own:
            if own.payment_hash == found.payment_hash:  # else the copies of one claim could use up all tries
                raise RefundNotOpen(CANNOT_PAY)
            parts.check_chain()
            now_s = parts.runtime.now()
            payment = paying.payment(
                found,
                source=parts.keyring.node_id,
                max_fee_msat=own.max_fee_msat,
                max_parts=MAX_PARTS,
                now_s=now_s,
                deadline_s=now_s + PAYMENT_TIMEOUT_S,
            )
            try:
                _, result = await parts.sending.pay(payment, begun=partial(self._on_payment_begun, refund_id))
            except AlreadyDone as error:  # of a payment that is not this refund's
                raise Refused(str(error)) from error
        if result.preimage is None:
            raise Refused(result.reason)

    @asynccontextmanager
    async def paying(
        self, found: Bolt12Invoice
    ) -> AsyncIterator[Callable[[send.OutgoingPayment], None] | None]:
        """Around the payment of any invoice that came by another way. Yields `begun` for `PaymentSender.pay`. Raises Refused."""
        if found.offer_id is not None or not self._names_us(found):
            yield None
            return
        refund_id = request.id_of(found.raw)
        try:
            async with self._one_payment(refund_id, found.payment_hash):
                yield partial(self._on_payment_begun, refund_id)
        except RefundNotOpen as error:
            raise RefundNotOpen(
                f"the invoice is for refund {refund_id.hex()}, and was not paid: {error}; "
                "`refunds` shows its payment, and `createrefund` makes a new one"
            ) from error

    def _names_us(self, found: Bolt12Invoice) -> bool:
        """As the payer. That also holds of a refund that was altered, or that a stale database lacks."""
        keyring, fields = self._parts.keyring, found.fields
        hidden = public_key(keyring.secret(fields.invreq_metadata or b"", is_hidden=True))
        return fields.invreq_payer_id in (keyring.node_id, hidden)

    @asynccontextmanager
    async def _one_payment(self, refund_id: bytes, payment_hash: bytes) -> AsyncIterator[OwnRefund]:
        """The only way to a refund's payment. Raises AlreadyDone if this invoice is paid or being paid, else RefundNotOpen."""
        if (other := self._busy.get(refund_id)) is not None:
            if other.payment_hash == payment_hash:
                raise _already("paying", payment_hash)
            raise RefundNotOpen("the refund is being paid to another invoice")
        self._busy[refund_id] = RefundInProgress(payment_hash, asyncio.Event())
        try:
            own = await self.table.find(refund_id)
            if own is None:
                raise RefundNotOpen("the refund is unknown")
            state = await self.state(own)
            if own.payment_hash == payment_hash and state in ("paying", "paid"):
                raise _already(state, payment_hash)
            if state != "open":
                raise RefundNotOpen(f"the refund is {'being paid' if state == 'paying' else state}")
            yield own
        finally:
            self._busy.pop(refund_id).decided.set()

    def _on_payment_begun(self, refund_id: bytes, payment: send.OutgoingPayment) -> None:
        """In the turn, and so in the transaction, in which the payment begins."""
        own = self.table.kept[refund_id]
        self.table.write(replace(own, payment_hash=payment.payment_hash, tries=own.tries + 1))
        self._busy[refund_id].decided.set()


def _already(state: str, payment_hash: bytes) -> AlreadyDone:
    if state == "paid":
        return AlreadyDone(
            f"payment {payment_hash.hex()} is paid already; `payment` returns its preimage",
            error_code=ErrorCode.ALREADY_PAID,
        )
    return AlreadyDone(
        f"payment {payment_hash.hex()} is in flight; follow it with `payment`",
        error_code=ErrorCode.PAYMENT_IN_FLIGHT,
    )
