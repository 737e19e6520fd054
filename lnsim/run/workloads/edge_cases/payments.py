"""Edge cases of BOLT 11 payments: what the payee accepts, sets of parts, and the payer's limits."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from lnsim.peers.worker.raw_htlc import RawHtlc
from lnsim.run.workloads.edge_cases.deadlines import ACT_S, AMOUNT_MSAT, MPP_TIMEOUT_S, HeldHtlcCases
from lnsim.run.workloads.edge_cases.suite import FINAL_BLOCKS, Case, View, expect, hashed, refused, settled
from lnsim.scenario.workloads import HUB

GOSSIP_S = 2.5  # for the payer to have the hub's latest policy


class PaymentCases(HeldHtlcCases):
    def cases(self) -> Sequence[Case]:
        return (
            self._invoice_terms,
            self._wrong_keysend,
            self._parts,
            self._mpp_timeout,
            self._hold_invoice,
            self._fee_limit,
            self._paid_once,
            self._hold_times,
        )

    async def _part(self, invoice: View, amount_msat: int, total_msat: int | None = None) -> RawHtlc:
        expiry = await self._chain.height() + FINAL_BLOCKS
        offer = await self._for_invoice(HUB, invoice["bolt11"], amount_msat, expiry)
        return replace(offer, total_msat=total_msat)

    async def _fails(self, offer: RawHtlc, what: str) -> None:
        offer = replace(offer, session_key=self._draw.randbytes(32).hex())  # or it would fail as a replay
        await self._unpaid(self._ended(self._begin(self._send(HUB, offer)), f"holds {what}"), what)

    async def _invoice_terms(self) -> None:
        invoice = await self._hub.call("invoice", amount_msat=AMOUNT_MSAT)
        valid = await self._part(invoice, AMOUNT_MSAT)
        await self._fails(replace(valid, payment_secret=bytes(32).hex()), "a wrong payment_secret")
        await self._fails(replace(valid, payment_secret=None), "an HTLC without a payment_secret")
        await self._fails(replace(valid, amount_msat=AMOUNT_MSAT - 1), "less than the onion's amount")
        await self._fails(replace(valid, cltv_expiry=valid.cltv_expiry - 1), "less than the onion's expiry")
        await self._fails(await self._part(invoice, AMOUNT_MSAT - 1), "less than the invoice's amount")
        await self._fails(await self._part(invoice, 2 * AMOUNT_MSAT + 1), "more than twice the amount")
        settled(await self._send(HUB, await self._part(invoice, 2 * AMOUNT_MSAT)))
        await self._fails(valid, "a paid invoice")
        await refused(self._hub.call("cancel", payment_hash=valid.payment_hash), "`cancel` of a paid invoice")

    async def _wrong_keysend(self) -> None:
        preimage = self._draw.randbytes(32).hex()
        offer = await self._htlc(HUB, hashed(preimage), AMOUNT_MSAT, await self._height() + FINAL_BLOCKS)
        await self._fails(replace(offer, keysend_preimage=bytes(32).hex()), "a keysend with a wrong preimage")

    async def _parts(self) -> None:
        invoice, total_msat = await self._hub.call("invoice", amount_msat=2 * AMOUNT_MSAT), 2 * AMOUNT_MSAT
        for more_msat, status in ((1, "failed"), (0, "settled")):
            parts = []
            for declared_msat in (total_msat + more_msat, total_msat):
                parts.append(
                    self._begin(self._send(HUB, await self._part(invoice, AMOUNT_MSAT, declared_msat)))
                )
                await asyncio.sleep(ACT_S / 3)
            what = f"a set whose totals differ by {more_msat} msat"
            for part in parts:
                result = await self._ended(part, f"holds {what}")
                expect(result["status"] == status, f"{what} has {result['status']}")

    async def _mpp_timeout(self) -> None:
        """It runs from the first part."""
        invoice, parts = await self._hub.call("invoice", amount_msat=2 * AMOUNT_MSAT + 1), []
        for share in (0.7, 0.3):
            part = await self._part(invoice, AMOUNT_MSAT, 2 * AMOUNT_MSAT + 1)
            parts.append(self._begin(self._send(HUB, part)))
            await asyncio.sleep(ACT_S)
            expect(not parts[0].done(), "has ended an incomplete set before its timeout")
            await self._skip(share * MPP_TIMEOUT_S)
        for payment in parts:
            await self._unpaid(self._ended(payment, "holds a set beyond its timeout"), "an incomplete set")

    async def _hold_invoice(self) -> None:
        expiry = await self._height() + FINAL_BLOCKS
        payment, preimage = await self._held(HUB, AMOUNT_MSAT, expiry)
        invoice = await self._hub.call("received", payment_hash=hashed(preimage))
        await self._fails(await self._part(invoice, AMOUNT_MSAT), "a second payment of a held invoice")
        cancelled = await self._hub.call("invoice", amount_msat=AMOUNT_MSAT)
        await self._hub.call("cancel", payment_hash=cancelled["payment_hash"])
        await self._kill()
        await self._skip(MPP_TIMEOUT_S)
        await self._hub.call("settle", preimage=preimage)
        settled(await self._ended(payment, "has not settled a hold invoice after a restart"))
        await self._fails(await self._part(cancelled, AMOUNT_MSAT), "a cancelled invoice")

    async def _fee_limit(self) -> None:
        await asyncio.sleep(GOSSIP_S)
        policy, invoice = await self._policy(), await self._payee.call("invoice", amount_msat=AMOUNT_MSAT)
        fee_msat = policy["base_msat"] + AMOUNT_MSAT * policy["ppm"] // 1_000_000
        order = self._payer.name, self._payee.name, AMOUNT_MSAT, invoice["bolt11"]
        await self._unpaid(self._pay(*order, max_fee_msat=fee_msat - 1), "a fee above max_fee_msat")
        settled(await self._pay(*order, max_fee_msat=fee_msat))

    async def _paid_once(self) -> None:
        """A keysend has no invoice by which its payee would refuse the second."""
        order = {"node_id": self._payee.node_id, "amount_msat": 10 * AMOUNT_MSAT, "key": "edge case"}
        first = await self._book(HUB, self._payee.name, 10 * AMOUNT_MSAT, self._hub.call("keysend", **order))
        again = await self._hub.call("keysend", **order)
        expect(settled(first)["payment_hash"] == again["payment_hash"], "paid twice for one idempotency key")

    async def _hold_times(self) -> None:
        """The payee's failure is final, and its attribution data has passed through the hub."""
        await asyncio.sleep(GOSSIP_S)
        invoice = await self._payee.call("invoice", amount_msat=AMOUNT_MSAT, hold=True)
        payment = self._begin(self._pay(self._payer.name, self._payee.name, AMOUNT_MSAT, invoice["bolt11"]))
        await asyncio.sleep(ACT_S)
        await self._payee.call("cancel", payment_hash=invoice["payment_hash"])
        await self._unpaid(
            self._ended(payment, "a payment goes on after a final failure"), "a cancelled invoice"
        )
        (details,) = await self._payer.call("paymentdetails", payment_hash=invoice["payment_hash"])
        times_s = [ms / 1_000 for attempt in details["attempts"] for ms in attempt["hold_times_ms"]]
        is_right = len(times_s) == 2 and all(ACT_S / 2 < time_s < 2 * ACT_S for time_s in times_s)
        expect(is_right, f"two hops held an HTLC for {ACT_S} s, and their hold times are {times_s}")
