"""API handlers: BOLT 11 invoices and incoming payments."""

from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from itertools import chain

from msgspec import msgpack

from node.backend.api import arguments, route_arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import format_records, format_scid
from node.backend.api.handlers.base import Handlers
from node.backend.api.route_arguments import MAX_HINTS, RouteHints
from node.backend.channels.inbound_channels import SPARE
from node.backend.channels.summary import Trait
from node.backend.payments.receiving import OPEN_STATES, InvoiceRecord
from node.backend.store.tables import (
    CANCELLED_INVOICES,
    EXPIRED_INVOICES,
    INVOICES_AS_MADE,
    INVOICES_AS_PAID,
    INVOICES_OF_TAG,
    PageRange,
    secret_tag,
)
from node.channel.limits import receivable_msat
from node.channel.model import SAT
from node.errors import DoesNotExist, Invalid
from node.payment.bolt12 import origin
from node.payment.fallback import fallback_of
from node.payment.invoice_htlcs import InvoiceHtlcRecord
from node.payment.receive import IncomingPhase
from node.runtime.batched_iteration import CHUNK_SIZE, one_by_one
from node.schema.call import Empty
from node.schema.invoices import (
    MAX_INVOICES,
    Bolt11Info,
    CreatedInvoice,
    InvoiceHtlcInfo,
    InvoiceInfo,
    InvoiceOrigin,
    RouteHintHop,
)
from node.wire.ids import NodeId

SETTLED, PENDING = "settled", "pending"
STORED_INVOICES = {
    None: INVOICES_AS_MADE,
    SETTLED: INVOICES_AS_PAID,
    "cancelled": CANCELLED_INVOICES,
    "expired": EXPIRED_INVOICES,
}
LIVE_STATES = (*OPEN_STATES, "stranded", PENDING)
MAX_PREIMAGES = 1_000  # asked for at once


class InvoiceHandlers(Handlers):
    async def invoices(
        self, *, state: str | None, after: int | None, before: int | None, count: int
    ) -> list[InvoiceInfo]:
        page, receiving = arguments.page(after, before, count, MAX_INVOICES), self._node.receiving
        now_s = self._node.runtime.now()
        shown = partial(invoice_info, now_s=now_s)
        if state in LIVE_STATES:
            live = (row for row in receiving.unsettled() if not row.has_expired(now_s))
            open_ones = [row for row in live if state in (row.state.status, PENDING)]
            await self._node.journal.stored()  # a payment is not reported as held before that is durable
            return await collect(map(shown, arguments.paged(open_ones, page, lambda row: row.made)))
        if state not in STORED_INVOICES:
            known = ", ".join((*LIVE_STATES, *filter(None, STORED_INVOICES)))
            raise Invalid(f"state: {state!r:.40} is unknown; use one of {known}")

        async def read(page: PageRange) -> list[InvoiceInfo]:
            rows = await self._read(partial(STORED_INVOICES[state].read, page=page))
            return await collect(shown(msgpack.decode(row.data, type=InvoiceRecord)) for row in rows)

        fields = ("paid_number", "received_s") if state == SETTLED else ("number", "created_s")
        return await self._read_span(read, page, *fields)

    async def invoice(
        self,
        *,
        amount_msat: int | None,
        description: str,
        expiry_s: int,
        preimage: str | None,
        hold: bool,
        payment_hash: str | None,
        description_hash: str | None,
        min_final_cltv_expiry_delta: int | None,
        private: bool,
        route_hints: Sequence[Sequence[RouteHintHop]] | None,
        fallback_address: str | None,
    ) -> CreatedInvoice:
        sale = arguments.sale(preimage, payment_hash, hold=hold)
        about = (
            description
            if description_hash is None
            else arguments.hex_bytes(description_hash, "description_hash")
        )
        hints, network = route_arguments.route_hints(route_hints or ()), self._node.invoice_network
        hints = self._with_private_channels(hints, amount_msat) if private else hints
        row = await self._node.receiving.invoice(
            amount_msat,
            about,
            expiry_s,
            sale,
            min_final_cltv_expiry_delta,
            description=description,
            route_hints=hints,
            fallbacks=() if fallback_address is None else (fallback_of(fallback_address, network),),
        )
        made: CreatedInvoice = {
            "payment_hash": row.payment_hash.hex(),
            "bolt11": row.bolt11,
            "number": row.made,
        }
        known = row.state.promise.preimage if row.state.promise else None
        if hold and known is not None:
            made["preimage"] = known.hex()
        # the caller's hints may name a channel that an LSP has yet to open
        inbound = "" if route_hints else await self._inbound_warning(hints, amount_msat or 1)
        exposure = self._node.chain.htlc_limit.invoice_warning(amount_msat or 1)
        if warning := "; ".join(filter(None, (inbound, exposure))):
            made["warning"] = warning
        return made

    async def _inbound_warning(self, hints: RouteHints, amount_msat: int) -> str:
        """Empty if the announced channels, and those of hinted peers, can receive the amount."""
        hinted = {hint[-1].node_id for hint in hints or self._node.announcer.route_hints(amount_msat)}
        channels, known_msat = self._node.channels, 0
        of_hinted = (record for peer in sorted(hinted) for record in channels.of_peer(NodeId(peer)))
        private = [record for record in of_hinted if record not in channels.summary[Trait.ANNOUNCED]]
        async with aclosing(
            one_by_one(chain(private, channels.summary[Trait.ANNOUNCED]), CHUNK_SIZE)
        ) as records:
            async for record in records:
                known_msat += receivable_msat(record.channel) if record.channel.is_usable else 0
                if known_msat >= amount_msat:
                    return ""
        usable = one_by_one(channels.summary[Trait.USABLE], CHUNK_SIZE)
        remedy = "reconnect to your peers, or get inbound liquidity"
        if sum([receivable_msat(record.channel) async for record in usable]) >= amount_msat:
            remedy = "make the invoice with `private`, or wait until your public channels are announced"
        return f"the channels that a payer can find can receive only {known_msat // SAT:,} sat now; {remedy}"

    def _with_private_channels(self, hints: RouteHints, amount_msat: int | None) -> RouteHints:
        """Each hint reveals a channel, so there are only enough for twice the amount, and only to peers that payers find."""
        node, named, room_msat = self._node, {hint[-1].short_channel_id for hint in hints}, 0
        private = (record for record in node.announcer.shortlist.records() if not record.channel.announce)
        for channel in node.announcer.inbound(private):
            if len(hints) >= MAX_HINTS or (amount_msat and room_msat >= SPARE * amount_msat):
                break
            if not channel.is_dead_end and channel.hop.short_channel_id not in named:
                hints, room_msat = (*hints, (channel.hop,)), room_msat + channel.certain_msat
        return hints

    async def preimages(self, *, payment_hashes: Sequence[str]) -> list[str | None]:
        if len(payment_hashes) > MAX_PREIMAGES:
            raise Invalid(f"payment_hashes: {len(payment_hashes)} entries given; use at most {MAX_PREIMAGES}")
        found = await self._node.receiving.preimages(
            [arguments.hex_bytes(each, "payment_hashes") for each in payment_hashes]
        )
        return [None if preimage is None else preimage.hex() for preimage in found]

    async def settle(self, *, preimage: str) -> InvoiceInfo:
        secret = arguments.hex_bytes(preimage, "preimage")
        return invoice_info(await self._node.receiving.settle(secret, is_owed=await self._is_owed(secret)))

    async def cancel(self, *, payment_hash: str) -> InvoiceInfo:
        return invoice_info(
            await self._node.receiving.cancel(arguments.hex_bytes(payment_hash, "payment_hash"))
        )

    async def deleteinvoice(self, *, payment_hash: str) -> Empty:
        await self._node.receiving.delete_cancelled(arguments.hex_bytes(payment_hash, "payment_hash"))
        return {}

    async def received(self, *, payment_hash: str | None, payment_secret: str | None) -> InvoiceInfo:
        if (payment_hash is None) == (payment_secret is None):
            raise Invalid("payment_hash: is required, or else payment_secret; give one of them")
        now_s = self._node.runtime.now()
        if payment_secret is not None:
            payment_hash = await self._hash_of(arguments.hex_bytes(payment_secret, "payment_secret"))
        row = await self._node.receiving.find(arguments.hex_bytes(payment_hash or "", "payment_hash"))
        if row is None:
            raise DoesNotExist(f"payment_hash: no such payment or invoice: {payment_hash}")
        await self._node.journal.stored()  # a crash must not take back what was reported
        return invoice_info(row, now_s)

    async def _hash_of(self, payment_secret: bytes) -> str:
        for stored in await self._read(lambda store: INVOICES_OF_TAG.read(store, secret_tag(payment_secret))):
            promise = msgpack.decode(stored.data, type=InvoiceRecord).state.promise
            if promise is not None and promise.payment_secret == payment_secret:
                return stored.payment_hash.hex()
        raise DoesNotExist("payment_secret: no invoice has it")

    async def decode(self, *, bolt11: str) -> Bolt11Info:
        invoice = arguments.invoice(bolt11)
        return {
            "network": invoice.network,
            "amount_msat": invoice.amount_msat,
            "payment_hash": invoice.payment_hash.hex(),
            "payment_secret": invoice.payment_secret.hex(),
            "node_id": invoice.node_id.hex(),
            "description": invoice.description,
            "expires_at_s": invoice.expires_at_s,
            "min_final_cltv_expiry_delta": invoice.min_final_cltv_expiry_delta,
            "route_hints": len(invoice.route_hints),
            "blinded_paths": len(invoice.blinded_paths),
        }


def invoice_info(row: InvoiceRecord, now_s: float = 0.0) -> InvoiceInfo:
    """`now_s`: a time at which the row was current, or before; without it, only what is marked counts as expired."""
    state, promise = row.state, row.state.promise
    return {
        "payment_hash": row.payment_hash.hex(),
        "bolt11": row.bolt11,
        "description": row.description,
        "amount_msat": promise.amount_msat if promise else None,
        "received_msat": row.received_msat,
        "state": "expired" if row.has_expired(now_s) else state.status,
        "paid": row.is_paid,
        "hold": promise is not None and promise.hold,
        "held_msat": state.amount_msat if state.status == IncomingPhase.HELD.value else 0,
        "stranded_msat": state.stranded_msat,
        "parts": len(state.parts),
        "release_height": state.release_height,
        "keysend": row.keysend,
        "number": row.made,
        "paid_number": row.paid,
        "created_s": row.created_s,
        "received_s": row.received_s,
        "preimage": state.preimage.hex() if state.preimage else None,  # once claimed, the payer has it too
        "expires_at_s": promise.expires_at_s if promise else None,
        "expired": row.has_expired(now_s),
        "lost_msat": state.lost_msat,
        "custom_records": format_records(row.custom_records),
        "htlcs": [_invoice_htlc(each, row) for each in row.htlcs],
        **_origin(row.origin),
    }


def _origin(data: bytes) -> InvoiceOrigin:
    """The offer that a payment was for; a refund that we claimed has a `payer_id` alone."""
    found = origin.decode(data) if data else None
    of_offer = None if found is None or found.is_refund else found
    return {
        "offer_id": of_offer.id.hex() if of_offer else None,
        "payer_id": found.payer_id.hex() if found else None,
        "payer_note": of_offer.text if of_offer else "",
        "quantity": of_offer.quantity if of_offer else None,
    }


def _invoice_htlc(htlc: InvoiceHtlcRecord, row: InvoiceRecord) -> InvoiceHtlcInfo:
    state = "failed" if htlc.failed_s is not None else "settled" if row.is_paid else "accepted"
    return {
        "short_channel_id": format_scid(htlc.short_channel_id),
        "id": htlc.key.htlc_id,
        "amount_msat": htlc.amount_msat,
        "total_msat": htlc.total_msat,
        "cltv_expiry": htlc.cltv_expiry,
        "accepted_height": htlc.accepted_height,
        "accepted_s": htlc.accepted_s,
        "resolved_s": row.received_s if state == "settled" else htlc.failed_s,
        "state": state,
        "custom_records": format_records(htlc.custom_records or row.custom_records),
        "accountable": htlc.accountable,
    }
