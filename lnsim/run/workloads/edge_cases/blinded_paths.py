"""Edge cases of blinded paths: HTLCs for an invoice whose path begins at the hub, and ends at a peer."""

from collections.abc import Sequence

from msgspec.structs import replace

from lnsim.peers.worker.raw_htlc import RawHtlc, RawHtlcHop
from lnsim.run.checks import deadlines
from lnsim.run.workloads.edge_cases.suite import Case, EdgeCaseSuite, View, expect, settled
from lnsim.scenario.workloads import HUB
from node.payment.blinded_path import make_path
from node.payment.bolt12 import pasted
from node.payment.bolt12.invoice import Bolt12Invoice
from node.wire.blinding import EncryptedData, PaymentConstraints, PaymentRelay

AMOUNTS_MSAT = (1_000_000, 9_000_000)
INVALID_ONION_BLINDING = 0xC018  # BOLT 4
FAR_BLOCKS = 1_500  # beyond a path's max_cltv_expiry, and within what channels take
ROUNDINGS = 3  # amounts that are tried: a fee's rounding shows with some only


class BlindedPathCases(EdgeCaseSuite):
    _offer = ""  # of the payee, once it is made

    def cases(self) -> Sequence[Case]:
        return (
            self._exact_payinfo,
            self._low_fee,
            self._early_expiry,
            self._far_expiry,
            self._underpayment,
            self._path_of_another_invoice,
            self._relay_below_policy,
            self._fee_limit,
            self._from_the_introduction_node,
        )

    async def _invoice(self) -> Bolt12Invoice:
        if not self._offer:
            made = await self._payee.call("createoffer", description="blinded", blinded=True)
            self._ledger.offers[made["offer_id"]], self._offer = self._payee.name, made["bolt12"]
        amount_msat = self._draw.randint(*AMOUNTS_MSAT)
        fetched = await self._payer.call("fetchinvoice", offer=self._offer, amount_msat=amount_msat)
        invoice, node_id = pasted.parse(fetched["bolt12"], "invoice"), bytes.fromhex(self._payee.node_id)
        assert isinstance(invoice, Bolt12Invoice)
        expect(node_id not in invoice.raw, "the invoice of a blinded offer has its issuer's node id")
        return invoice

    async def _exact(self, invoice: Bolt12Invoice, less_msat: int = 0) -> RawHtlc:
        """An HTLC with what the payinfo asks for, by BOLT 4's formula, and nothing to spare."""
        info, amount_msat, height = invoice.paths[0][1], invoice.amount_msat - less_msat, await self._height()
        fee_msat = info.fee_base_msat + amount_msat * info.fee_proportional_millionths // 1_000_000
        offer = await self._htlc(
            HUB, invoice.payment_hash.hex(), amount_msat + fee_msat, height + info.cltv_expiry_delta
        )
        last = RawHtlcHop(self._payee.node_id, offer.hops[0].short_channel_id, amount_msat, height)
        return replace(offer, hops=(*offer.hops, last), blinded_path=invoice.paths[0][0])

    async def _send_for(self, invoice: Bolt12Invoice, offer: RawHtlc) -> View:
        result = await self._send(self._payee.name, offer)
        if result["status"] == "settled" and invoice.offer_id is not None:
            self._ledger.offer_payments[offer.payment_hash] = (
                invoice.offer_id.hex(),
                offer.hops[-1].amount_msat,
            )
        return result

    async def _fails(self, invoice: Bolt12Invoice, offer: RawHtlc, what: str) -> None:
        result = await self._send_for(invoice, offer)
        expect(result["status"] != "settled", f"{what} was paid")
        failure = result["failed_at"], result["failure_code"]
        expect(failure in {(0, INVALID_ONION_BLINDING), (None, None)}, f"{what} failed as {result['reason']}")

    async def _exact_payinfo(self) -> None:
        for _ in range(ROUNDINGS):
            invoice = await self._invoice()
            least = (await self._policy())["cltv_delta"] + deadlines.MIN_FINAL_BLOCKS
            delta = invoice.paths[0][1].cltv_expiry_delta
            expect(delta >= least, f"a payinfo has a CLTV delta of {delta}, and its hops need {least}")
            settled(await self._send_for(invoice, await self._exact(invoice)))
            got = await self._payee.call("received", payment_hash=invoice.payment_hash.hex())
            wanted_msat = invoice.amount_msat
            expect(
                got["received_msat"] == wanted_msat, f"forwarded {got['received_msat']} of {wanted_msat} msat"
            )
        await self._fails(invoice, await self._exact(invoice), "a paid invoice")

    async def _low_fee(self) -> None:
        offer = await self._exact(invoice := await self._invoice())
        await self._fails(invoice, replace(offer, amount_msat=offer.amount_msat - 2), "an HTLC 2 msat short")

    async def _early_expiry(self) -> None:
        offer = await self._exact(invoice := await self._invoice())
        least = await self._height() + (await self._policy())["cltv_delta"] + deadlines.MIN_FINAL_BLOCKS
        await self._fails(invoice, replace(offer, cltv_expiry=least - 1), "an HTLC one block short")

    async def _far_expiry(self) -> None:
        offer = await self._exact(invoice := await self._invoice())
        far = replace(offer, cltv_expiry=offer.cltv_expiry + FAR_BLOCKS)
        await self._fails(invoice, far, "an HTLC beyond the path's max_cltv_expiry")

    async def _underpayment(self) -> None:
        invoice = await self._invoice()
        await self._fails(
            invoice, await self._exact(invoice, less_msat=1), "1 msat less than an invoice's amount"
        )

    async def _path_of_another_invoice(self) -> None:
        one, other = await self._invoice(), await self._invoice()
        small, large = sorted((one, other), key=lambda each: each.amount_msat)
        offer = replace(await self._exact(small), payment_hash=large.payment_hash.hex())
        await self._fails(large, offer, "an invoice over the path of a smaller one")

    async def _relay_below_policy(self) -> None:
        """Paths that grant the hub too little. They pay nobody: the conformance checker would see the forward."""
        invoice, policy = await self._invoice(), await self._policy()
        hub_id, payee_id = bytes.fromhex(self._stage.hub_id), bytes.fromhex(self._payee.node_id)
        for relay in (
            PaymentRelay(policy["cltv_delta"], policy["ppm"] // 2, policy["base_msat"]),
            PaymentRelay(policy["cltv_delta"] - 1, policy["ppm"], policy["base_msat"]),
        ):
            offer = await self._exact(invoice)
            limits = PaymentConstraints(offer.cltv_expiry, 1)
            first = EncryptedData(next_node_id=payee_id, payment_relay=relay, payment_constraints=limits)
            path = make_path(
                self._draw.randbytes(32), [(hub_id, first), (payee_id, EncryptedData(path_id=b"none"))]
            )
            offer = replace(offer, blinded_path=path, payment_hash=self._draw.randbytes(32).hex())
            await self._fails(invoice, offer, "a path with a payment_relay below the hub's policy")

    async def _fee_limit(self) -> None:
        invoice, payer, payee = await self._invoice(), self._payer.name, self._payee.name
        fee_msat = (await self._exact(invoice)).amount_msat - invoice.amount_msat
        paying = self._pay(payer, payee, invoice.amount_msat, invoice.text, max_fee_msat=fee_msat - 1)
        await self._unpaid(paying, "a blinded path whose fee is above max_fee_msat")
        settled(await self._pay(payer, payee, invoice.amount_msat, invoice.text, max_fee_msat=fee_msat + 1))

    async def _from_the_introduction_node(self) -> None:
        """The hub pays itself no fee."""
        invoice = await self._invoice()
        result = settled(await self._pay(HUB, self._payee.name, invoice.amount_msat, invoice.text))
        expect(result["fee_msat"] <= 2, f"paid a fee of {result['fee_msat']} msat for its own hop of a path")
