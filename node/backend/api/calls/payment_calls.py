"""Calls that pay, and that have us paid."""

from functools import partial

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.api import given, given_routes, views
from node.backend.api.calls.calls import Calls
from node.backend.api.given_routes import MAX_HINTS, GivenHintHop, RouteHints
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.backend.payments.receiving import Received
from node.backend.store.tables import INVOICES_OF_TAG, secret_tag
from node.channel.limits import receivable_msat
from node.crypto.hashes import sha256
from node.errors import Invalid, Missing
from node.payment import order
from node.payment.bolt12 import invoice as bolt12
from node.payment.bolt12 import pasted, text
from node.payment.fallback import fallback_of
from node.payment.invoice import Invoice
from node.payment.request import invoice_text

MAX_EXTRA_EXPIRY_DELTA = 144  # BOLT 7, recommendations for routing: hides how far away the payee is
MAX_PREIMAGES = 1_000  # asked for at once


class PaymentCalls(Calls):
    async def invoice(
        self,
        *,
        amount_msat: int | None,
        description: str = "",
        expiry_s: int = 3_600,
        preimage: str | None = None,
        hold: bool = False,
        payment_hash: str | None = None,
        description_hash: str | None = None,
        min_final_cltv_expiry_delta: int | None = None,
        private: bool = False,
        route_hints: list[list[GivenHintHop]] | None = None,
        fallback_address: str | None = None,
    ) -> View:
        """Create a BOLT 11 invoice. A null `amount_msat` lets the payer choose the amount.

        With `hold`, it is a hold invoice: its HTLCs stay accepted until `settle` or `cancel`, and
        `payment_hash` may be that of a preimage which this node does not know. `min_final_cltv_expiry_delta`
        decides how long they can stay: they are failed back at `release_height`, shortly before they expire.

        `private` adds route hints for unannounced channels to the given `route_hints`. A node without announced
        channels adds them anyway, unless hints are given. Payments to `fallback_address` do not settle the invoice.
        """
        sale = given.sale(preimage, payment_hash, hold=hold)
        about = description if description_hash is None else given.hexed(description_hash, "description_hash")
        hints, network = given_routes.route_hints(route_hints or ()), self._node.invoice_network
        row = await self._node.receiving.invoice(
            amount_msat,
            about,
            expiry_s,
            sale,
            min_final_cltv_expiry_delta,
            description=description,
            route_hints=self._with_private_channels(hints, amount_msat) if private else hints,
            fallbacks=() if fallback_address is None else (fallback_of(fallback_address, network),),
        )
        made: View = {"payment_hash": row.payment_hash.hex(), "bolt11": row.bolt11, "number": row.made}
        known = row.state.promise.preimage if row.state.promise else None
        if hold and known is not None:
            made["preimage"] = known.hex()
        return made

    def _with_private_channels(self, hints: RouteHints, amount_msat: int | None) -> RouteHints:
        """Each hint reveals a channel, so there are only enough for twice the amount, and only to peers that payers find."""
        node, named, room_msat = self._node, {hint[-1].short_channel_id for hint in hints}, 0
        for record, hop in self._ways_in():
            if len(hints) >= MAX_HINTS or (amount_msat and room_msat >= 2 * amount_msat):
                break
            if (
                not record.channel.announce
                and record.node_id in node.graph.nodes
                and hop.short_channel_id not in named
            ):
                hints, room_msat = (*hints, (hop,)), room_msat + receivable_msat(record.channel)
        return hints

    async def preimages(self, *, payment_hashes: list[str]) -> list[str | None]:
        """Return the preimages of invoices, also unpaid ones; null for a hold invoice or an unknown hash.

        Keep them secret: a node on the payer's route that knows one can take the payment.
        """
        if len(payment_hashes) > MAX_PREIMAGES:
            raise Invalid(f"payment_hashes: {len(payment_hashes)} entries given; use at most {MAX_PREIMAGES}")
        found = await self._node.receiving.preimages(
            [given.hexed(each, "payment_hashes") for each in payment_hashes]
        )
        return [None if preimage is None else preimage.hex() for preimage in found]

    async def settle(self, *, preimage: str) -> View:
        """Settle the hold invoice of this preimage. The result is durable on return."""
        return views.received(await self._node.receiving.settle(given.hexed(preimage, "preimage")))

    async def cancel(self, *, payment_hash: str) -> View:
        """Cancel an unpaid invoice and fail back its accepted HTLCs."""
        return views.received(await self._node.receiving.cancel(given.hexed(payment_hash, "payment_hash")))

    async def pay(
        self,
        *,
        bolt11: str,
        amount_msat: int | None = None,
        max_fee_msat: int | None = None,
        max_parts: int = 8,
        timeout_s: float = 60.0,
        out_channel: str | None = None,
        in_channel: str | None = None,
        key: str = "",
        attempt_id: str = "",
        custom_records: dict[str, str] | None = None,
    ) -> View:
        """Pay an invoice, split into at most `max_parts` MPP parts. An invoice is never paid twice.

        `key` is an idempotency key. `out_channel` fixes the first hop. Paying one of this node's own invoices
        requires `in_channel`, the last hop. `attempt_id` is returned by `payment` and in events, to tell this
        attempt from earlier ones for the same invoice. `custom_records` are as for `keysend`.

        `bolt11` may also be a BOLT 12 invoice from `fetchinvoice`, or one for an open refund of this node's, which it
        then counts for. An offer is paid with `payoffer`.
        """
        if pasted.prefix_of(bolt11, "bolt11") == text.INVOICE:
            if in_channel is not None or custom_records:
                raise Invalid("in_channel, custom_records: do not apply to a BOLT 12 invoice; leave them out")
            found, limits = pasted.parse_invoice(bolt11, "bolt11"), (max_fee_msat, max_parts, timeout_s)
            work = partial(self._pay_bolt12, found, amount_msat, *limits, out_channel, attempt_id)
            async with self._paying(found.payment_hash):
                return await self._node.once.run(key, "pay", (bolt11, amount_msat), work)
        invoice, ends = given.invoice(bolt11), (out_channel, in_channel)
        limits, notes = (
            (max_fee_msat, max_parts, timeout_s),
            (attempt_id, custom_records, invoice_text(bolt11)),
        )
        work = partial(self._pay, invoice, amount_msat, *limits, ends, *notes)
        async with self._paying(invoice.payment_hash):
            return await self._node.once.run(key, "pay", (bolt11, amount_msat), work)

    async def _pay_bolt12(
        self,
        invoice: bolt12.Invoice,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        out_channel: str | None,
        attempt_id: str,
    ) -> View:
        if amount_msat not in (None, invoice.amount_msat):
            raise Invalid(
                f"amount_msat: {amount_msat} is not the invoice's {invoice.amount_msat} msat; leave it out"
            )
        payment = self._bolt12_payment(invoice, max_fee_msat, max_parts, self._node.runtime.now() + timeout_s)
        payment = replace(
            payment, attempt_id=given.attempt_id(attempt_id), first_channels=self._first(out_channel)
        )
        async with self._node.offers.refunding.paying(invoice) as begun:
            return await self._run(payment, begun=begun)

    async def _pay(
        self,
        invoice: Invoice,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        ends: tuple[str | None, str | None],
        attempt_id: str,
        custom_records: dict[str, str] | None,
        bolt11: str,
    ) -> View:
        node, now_s = self._node, self._node.runtime.now()
        asked_msat = amount_msat or invoice.amount_msat or 0
        payment = order.pay_invoice(
            invoice,
            source=node.node_id,
            network=node.invoice_network,
            amount_msat=amount_msat,
            max_fee_msat=given.fee_limit(asked_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            extra_expiry_delta=node.runtime.random.randrange(MAX_EXTRA_EXPIRY_DELTA),
            now_s=now_s,
            deadline_s=now_s + timeout_s,
            first_channels=self._first(ends[0]),
            last=None if ends[1] is None else self._way_in(ends[1]),
        )
        records = given_routes.custom_records(custom_records)
        return await self._run(
            replace(payment, attempt_id=given.attempt_id(attempt_id), custom_records=records, bolt11=bolt11)
        )

    async def keysend(
        self,
        *,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None = None,
        timeout_s: float = 60.0,
        preimage: str | None = None,
        key: str = "",
        attempt_id: str = "",
        custom_records: dict[str, str] | None = None,
    ) -> View:
        """Pay a node without an invoice (keysend).

        `key` is an idempotency key. A `preimage` that was already paid is not paid again. `attempt_id` is as for `pay`.
        `custom_records` go to the payee: hex values by their decimal TLV types, from 65536 on.
        """
        secret = None if preimage is None else given.hexed(preimage, "preimage")
        notes = (attempt_id, custom_records)
        work = partial(self._keysend, node_id, amount_msat, max_fee_msat, timeout_s, secret, *notes)
        async with self._paying(None if secret is None else sha256(secret)):
            return await self._node.once.run(key, "keysend", (node_id, amount_msat, preimage), work)

    async def _keysend(
        self,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None,
        timeout_s: float,
        preimage: bytes | None,
        attempt_id: str,
        custom_records: dict[str, str] | None,
    ) -> View:
        node, destination = self._node, self._payee(node_id)
        payment = order.pay_keysend(
            destination,
            source=node.node_id,
            amount_msat=amount_msat,
            preimage=preimage or node.runtime.entropy(32),
            max_fee_msat=given.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            extra_expiry_delta=node.runtime.random.randrange(MAX_EXTRA_EXPIRY_DELTA),
            now_s=(now_s := node.runtime.now()),
            deadline_s=now_s + timeout_s,
        )
        records = given_routes.custom_records(custom_records)
        payment = replace(payment, attempt_id=given.attempt_id(attempt_id), custom_records=records)
        return await self._run(payment, hash_is_given=preimage is not None)

    async def received(self, *, payment_hash: str | None = None, payment_secret: str | None = None) -> View:
        """Look up an invoice or a received keysend payment by its hash, or an invoice by its payment secret."""
        if (payment_hash is None) == (payment_secret is None):
            raise Invalid("payment_hash: is required, or else payment_secret; give one of them")
        now_s = self._node.runtime.now()
        if payment_secret is not None:
            payment_hash = await self._hash_of(given.hexed(payment_secret, "payment_secret"))
        row = await self._node.receiving.find(given.hexed(payment_hash or "", "payment_hash"))
        if row is None:
            raise Missing(f"payment_hash: no such payment or invoice: {payment_hash}")
        await self._node.journal.stored()  # a crash must not take back what was reported
        return views.received(row, now_s)

    async def _hash_of(self, payment_secret: bytes) -> str:
        for stored in await self._read(lambda store: INVOICES_OF_TAG.read(store, secret_tag(payment_secret))):
            promise = msgpack.decode(stored.data, type=Received).state.promise
            if promise is not None and promise.payment_secret == payment_secret:
                return stored.payment_hash.hex()
        raise Missing("payment_secret: no invoice has it")

    async def decode(self, *, bolt11: str) -> View:
        """Decode a BOLT 11 invoice; `decodebolt12` decodes offers."""
        invoice = given.invoice(bolt11)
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

    async def graph(self) -> View:
        """Return the whole public graph. On mainnet this is several megabytes."""
        graph = self._node.graph
        return {
            "channels": await listed(map(views.known_channel, tuple(graph.channels.values()))),
            "nodes": await listed(map(views.known_node, tuple(graph.nodes.values()))),
        }
