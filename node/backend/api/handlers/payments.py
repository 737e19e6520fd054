"""API handlers: sending payments and listing them."""

from functools import partial

from msgspec.structs import replace

from node.backend.api import arguments, route_arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import format_records
from node.backend.api.handlers.base import Handlers
from node.backend.api.payer import payment_failure
from node.backend.store.tables import PageRange
from node.channel.limits import receivable_msat, spendable_msat
from node.crypto.hashes import sha256
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.payment import builders, send
from node.payment.bolt12 import invoice as bolt12
from node.payment.bolt12 import pasted, text
from node.payment.invoice import Bolt11Invoice
from node.payment.request import invoice_text
from node.schema.payments import MAX_PAYMENTS, PaymentInfo, PaymentOutcome

MAX_EXTRA_EXPIRY_DELTA = 144  # BOLT 7, recommendations for routing: hides how far away the payee is


class PaymentHandlers(Handlers):
    async def payments(self, *, after: int | None, before: int | None, count: int) -> list[PaymentInfo]:
        async def read(page: PageRange) -> list[PaymentInfo]:
            found = await self._node.sending.payments(page)
            return await collect(payment_info(payment, number) for number, payment in found)

        return await self._read_span(
            read, arguments.page(after, before, count, MAX_PAYMENTS), "number", "begun_s"
        )

    async def payment(self, *, payment_hash: str) -> PaymentInfo:
        found = await self._node.sending.find(arguments.hex_bytes(payment_hash, "payment_hash"))
        if found is None:
            raise DoesNotExist(
                f"payment_hash: no such payment was sent: {payment_hash}; `received` finds incoming ones"
            )
        number, payment = found
        return payment_info(payment, number)

    async def pay(
        self,
        *,
        bolt11: str,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        out_channel: str | None,
        in_channel: str | None,
        key: str,
        attempt_id: str,
        custom_records: dict[str, str] | None,
    ) -> PaymentOutcome:
        if pasted.prefix_of(bolt11, "bolt11") == text.INVOICE:
            if in_channel is not None or custom_records:
                raise Invalid("in_channel, custom_records: do not apply to a BOLT 12 invoice; leave them out")
            found, limits = pasted.parse_invoice(bolt11, "bolt11"), (max_fee_msat, max_parts, timeout_s)
            work = partial(self._pay_bolt12, found, amount_msat, *limits, out_channel, attempt_id)
            async with self._payer.reporting_duplicates(found.payment_hash):
                return await self._node.idempotency.run(key, "pay", (bolt11, amount_msat), work)
        invoice, ends = arguments.invoice(bolt11), (out_channel, in_channel)
        limits, notes = (
            (max_fee_msat, max_parts, timeout_s),
            (attempt_id, custom_records, invoice_text(bolt11)),
        )
        work = partial(self._pay, invoice, amount_msat, *limits, ends, *notes)
        async with self._payer.reporting_duplicates(invoice.payment_hash):
            return await self._node.idempotency.run(key, "pay", (bolt11, amount_msat), work)

    async def _pay_bolt12(
        self,
        invoice: bolt12.Bolt12Invoice,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        out_channel: str | None,
        attempt_id: str,
    ) -> PaymentOutcome:
        if amount_msat not in (None, invoice.amount_msat):
            raise Invalid(
                f"amount_msat: {amount_msat} is not the invoice's {invoice.amount_msat} msat; leave it out"
            )
        payment = self._bolt12_payment(invoice, max_fee_msat, max_parts, self._node.runtime.now() + timeout_s)
        payment = replace(
            payment,
            attempt_id=arguments.attempt_id(attempt_id),
            first_channels=self._first_channels(out_channel),
        )
        async with self._node.offers.refunding.paying(invoice) as begun:
            return await self._payer.run(payment, begun=begun)

    async def _pay(
        self,
        invoice: Bolt11Invoice,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        ends: tuple[str | None, str | None],
        attempt_id: str,
        custom_records: dict[str, str] | None,
        bolt11: str,
    ) -> PaymentOutcome:
        node, now_s = self._node, self._node.runtime.now()
        asked_msat = amount_msat or invoice.amount_msat or 0
        payment = builders.pay_invoice(
            invoice,
            source=node.node_id,
            network=node.invoice_network,
            amount_msat=amount_msat,
            max_fee_msat=arguments.fee_limit(asked_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            extra_expiry_delta=node.runtime.random.randrange(MAX_EXTRA_EXPIRY_DELTA),
            now_s=now_s,
            deadline_s=now_s + timeout_s,
            first_channels=self._first_channels(ends[0]),
            last=None if ends[1] is None else self._last_hop(ends[1]),
        )
        records = route_arguments.custom_records(custom_records)
        return await self._payer.run(
            replace(
                payment, attempt_id=arguments.attempt_id(attempt_id), custom_records=records, bolt11=bolt11
            )
        )

    async def keysend(
        self,
        *,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None,
        timeout_s: float,
        preimage: str | None,
        key: str,
        attempt_id: str,
        custom_records: dict[str, str] | None,
    ) -> PaymentOutcome:
        secret = None if preimage is None else arguments.hex_bytes(preimage, "preimage")
        notes = (attempt_id, custom_records)
        work = partial(self._keysend, node_id, amount_msat, max_fee_msat, timeout_s, secret, *notes)
        async with self._payer.reporting_duplicates(None if secret is None else sha256(secret)):
            return await self._node.idempotency.run(key, "keysend", (node_id, amount_msat, preimage), work)

    async def _keysend(
        self,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None,
        timeout_s: float,
        preimage: bytes | None,
        attempt_id: str,
        custom_records: dict[str, str] | None,
    ) -> PaymentOutcome:
        node, destination = self._node, self._payee(node_id)
        payment = builders.pay_keysend(
            destination,
            source=node.node_id,
            amount_msat=amount_msat,
            preimage=preimage or node.runtime.entropy(32),
            max_fee_msat=arguments.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            extra_expiry_delta=node.runtime.random.randrange(MAX_EXTRA_EXPIRY_DELTA),
            now_s=(now_s := node.runtime.now()),
            deadline_s=now_s + timeout_s,
        )
        records = route_arguments.custom_records(custom_records)
        payment = replace(payment, attempt_id=arguments.attempt_id(attempt_id), custom_records=records)
        return await self._payer.run(payment, hash_is_given=preimage is not None)

    async def rebalance(
        self,
        *,
        out_channel: str,
        in_channel: str,
        amount_msat: int,
        max_fee_msat: int | None,
        timeout_s: float,
        key: str,
    ) -> PaymentOutcome:
        work = partial(self._rebalance, out_channel, in_channel, amount_msat, max_fee_msat, timeout_s)
        return await self._node.idempotency.run(
            key, "rebalance", (out_channel, in_channel, amount_msat), work
        )

    async def _rebalance(
        self, out_channel: str, in_channel: str, amount_msat: int, max_fee_msat: int | None, timeout_s: float
    ) -> PaymentOutcome:
        node, now_s = self._node, self._node.runtime.now()
        leaving, coming = self._record(out_channel, "out_channel"), self._record(in_channel, "in_channel")
        if leaving is coming:
            raise Invalid("in_channel: is the same as out_channel; name two different channels")
        for name, record in (("out_channel", leaving), ("in_channel", coming)):
            if not record.channel.is_usable:
                raise Refused(
                    f"{name}: the channel is {record.channel.phase.value} and its peer {record.channel.link.value}; "
                    "use an open channel with a connected peer",
                    error_code=ErrorCode.CHANNEL_UNAVAILABLE,
                )
        room_msat = {
            "out_channel: can send": spendable_msat(leaving.channel, node.channels.policy),
            "in_channel: can receive": receivable_msat(coming.channel),
        }
        for what, most_msat in room_msat.items():
            if amount_msat > most_msat:
                raise Refused(
                    f"{what} {most_msat} msat now, and amount_msat is {amount_msat}; lower the amount",
                    error_code=ErrorCode.INSUFFICIENT_BALANCE,
                )
        payment = builders.rebalance(
            leaving.channel.alias,
            self._last_hop(in_channel),
            source=node.node_id,
            amount_msat=amount_msat,
            preimage=node.runtime.entropy(32),
            max_fee_msat=arguments.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            now_s=now_s,
            deadline_s=now_s + timeout_s,
        )
        result = await self._payer.run(payment)
        if result["failure_code"] == ErrorCode.INCORRECT_PAYMENT_DETAILS:  # the payee is us
            result["reason"] = "the peer brought it by another of its channels with us, so it went back"
        return result


def payment_info(value: send.OutgoingPayment, number: int) -> PaymentInfo:
    return {
        "number": number,
        "begun_s": value.begun_s,
        "payment_hash": value.payment_hash.hex(),
        "status": value.phase.value,
        "destination": value.destination.hex(),
        "to_ourselves": value.destination == value.source,
        "amount_msat": value.amount_msat,
        "fee_msat": value.fee_msat,
        "parts": value.sent_parts,
        "pending_parts": len(value.parts),
        "preimage": value.preimage.hex() if value.preimage else None,
        "reason": value.last_reason if value.phase is send.OutgoingPhase.FAILED else "",
        **payment_failure(value),
        "attempt_id": value.attempt_id,
        "index": value.index,
        "ended_s": value.ended_s,
        "bolt11": value.bolt11,
        "description": value.description,
        "custom_records": format_records(value.custom_records),
        "offer_id": value.offer_id.hex() or None,
        "bolt12": value.bolt12,
    }
