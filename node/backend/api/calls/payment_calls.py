"""Calls that pay, and that have us paid."""

from functools import partial

from msgspec.structs import replace

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.crypto.hashes import sha256
from node.errors import Invalid, Missing, Refused
from node.gossip.raw import node_features
from node.gossip.topology import needs_unknown
from node.payment import order
from node.payment.invoice import Invoice

MAX_EXTRA_EXPIRY_DELTA = 144  # BOLT 7, recommendations for routing: hides how far away the payee is
MAX_ATTEMPT_ID = 64  # characters, stored with the payment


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
    ) -> View:
        """Create a BOLT 11 invoice. A null `amount_msat` lets the payer choose the amount.

        With `hold`, it is a hold invoice: its HTLCs stay accepted until `settle` or `cancel`, and
        `payment_hash` may be that of a preimage which this node does not know. `min_final_cltv_expiry_delta`
        decides how long they can stay: they are failed back at `release_height`, shortly before they expire.
        """
        sale = given.sale(preimage, payment_hash, hold=hold)
        about = description if description_hash is None else given.hexed(description_hash, "description_hash")
        row = await self._node.receiving.invoice(
            amount_msat, about, expiry_s, sale, min_final_cltv_expiry_delta
        )
        made: View = {"payment_hash": row.payment_hash.hex(), "bolt11": row.bolt11, "number": row.made}
        known = row.state.promise.preimage if row.state.promise else None
        if hold and known is not None:
            made["preimage"] = known.hex()
        return made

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
    ) -> View:
        """Pay an invoice, split into at most `max_parts` MPP parts. An invoice is never paid twice.

        `key` is an idempotency key. `out_channel` fixes the first hop. Paying one of this node's own invoices
        requires `in_channel`, the last hop. `attempt_id` is returned by `payment` and in events, to tell this
        attempt from earlier ones for the same invoice.
        """
        invoice, ends = given.invoice(bolt11), (out_channel, in_channel)
        work = partial(self._pay, invoice, amount_msat, max_fee_msat, max_parts, timeout_s, ends, attempt_id)
        async with self._paying(invoice.payment_hash):
            return await self._node.once.run(key, "pay", (bolt11, amount_msat), work)

    async def _pay(
        self,
        invoice: Invoice,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        ends: tuple[str | None, str | None],
        attempt_id: str,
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
        return await self._run(replace(payment, attempt_id=_attempt_id(attempt_id)))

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
    ) -> View:
        """Pay a node without an invoice (keysend).

        `key` is an idempotency key. A `preimage` that was already paid is not paid again. `attempt_id` is as for `pay`.
        """
        secret = None if preimage is None else given.hexed(preimage, "preimage")
        work = partial(self._keysend, node_id, amount_msat, max_fee_msat, timeout_s, secret, attempt_id)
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
    ) -> View:
        node, destination = self._node, given.node_id(node_id)
        known = node.graph.nodes.get(destination)
        # bolt7.node_announcement.pay
        if known is not None and known.announcement and needs_unknown(node_features(known.announcement)):
            raise Refused(
                f"node_id: {node_id} requires features that this node lacks; ask it for an invoice instead"
            )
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
        payment = replace(payment, attempt_id=_attempt_id(attempt_id))
        return await self._run(payment, hash_is_given=preimage is not None)

    async def received(self, *, payment_hash: str) -> View:
        """Look up an invoice or a received keysend payment."""
        now_s = self._node.runtime.now()
        row = await self._node.receiving.find(given.hexed(payment_hash, "payment_hash"))
        if row is None:
            raise Missing(f"payment_hash: no such payment or invoice: {payment_hash}")
        await self._node.journal.stored()  # a crash must not take back what was reported
        return views.received(row, now_s)

    async def decode(self, *, bolt11: str) -> View:
        """Decode a BOLT 11 invoice."""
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
        }

    async def graph(self) -> View:
        """Return the whole public graph. On mainnet this is several megabytes."""
        graph = self._node.graph
        return {
            "channels": await listed(map(views.known_channel, tuple(graph.channels.values()))),
            "nodes": await listed(map(views.known_node, tuple(graph.nodes.values()))),
        }


def _attempt_id(text: str) -> str:
    if len(text) > MAX_ATTEMPT_ID:
        raise Invalid(f"attempt_id: has {len(text)} characters; use at most {MAX_ATTEMPT_ID}")
    return text
