"""Edge cases of expiries: HTLCs one block before and at each deadline of the manual."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from lnsim.process.api_client import CallFailed
from lnsim.run.checks import deadlines
from lnsim.run.workloads.edge_cases.suite import (
    FINAL_BLOCKS,
    Case,
    EdgeCaseSuite,
    View,
    expect,
    hashed,
    is_calm,
    refused,
    settled,
)
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import HUB

AMOUNT_MSAT, DUST_MSAT, LARGE_MSAT = 2_345_678, 100_000, 90_000_000
HELD_BLOCKS = 40  # of an HTLC that its payee holds
ACT_S = 1.5  # in which a node does what a block calls for
MPP_TIMEOUT_S = 60.0  # BOLT 4: at least
MAX_CLAIM_BLOCKS = 4  # from a commitment's block to that of its HTLC-timeout, while blocks take everything


class HeldHtlcCases(EdgeCaseSuite):
    async def _held(
        self, payee: str, amount_msat: int, expiry: int, payer: PeerNode | None = None
    ) -> tuple[asyncio.Task[View], str]:
        """A payment that has arrived for a hold invoice, and its preimage. Raises CallFailed."""
        node, preimage = self._context.node(payee), self._draw.randbytes(32).hex()
        made = await node.call(
            "invoice",
            amount_msat=amount_msat,
            hold=True,
            payment_hash=hashed(preimage),
            min_final_cltv_expiry_delta=deadlines.MIN_FINAL_BLOCKS,
        )
        offer = await self._for_invoice(payee, made["bolt11"], amount_msat, expiry, payer=payer)
        payment = self._begin(self._send(payee, offer, payer))
        while not payment.done():
            await asyncio.wait([payment], timeout=ACT_S / 5)
            try:
                if (await node.call("received", payment_hash=hashed(preimage)))["held_msat"]:
                    return payment, preimage
            except CallFailed:
                continue
        raise CallFailed(f"a valid HTLC was not held: {payment.result()['reason']}")

    async def _mine_to(self, height: int) -> None:
        """And let the nodes act."""
        await self._chain.mine(height - await self._chain.height())
        await self._height()
        await asyncio.sleep(ACT_S)


class DeadlineCases(HeldHtlcCases):
    def cases(self) -> Sequence[Case]:
        return (
            self._forward_near_expiry,
            self._final_expiry,
            self._keysend_expiry,
            self._small_cltv_delta,
            self._expired_invoice,
            self._overpayment,
            self._incomplete_mpp,
            self._hold_invoice_near_expiry,
            self._stuck_dust_forward,
        )

    async def _forward_near_expiry(self) -> None:
        payee, least = self._payee.name, deadlines.MIN_OFFERED_BLOCKS
        for blocks in (least - 1, least):
            payment_hash = self._draw.randbytes(32).hex()
            offer = await self._htlc(payee, payment_hash, AMOUNT_MSAT, await self._height() + blocks)
            result = await self._send(payee, offer)
            if blocks < least:
                expect(not result["failed_at"], f"forwarded an HTLC that expires in {blocks} blocks")
            elif not result["failed_at"]:
                raise CallFailed(
                    f"an HTLC that expires in {blocks} blocks was not forwarded: {result['reason']}"
                )

    async def _final_expiry(self) -> None:
        made = await self._hub.call("invoice", amount_msat=AMOUNT_MSAT)
        blocks = (await self._payer.call("decode", bolt11=made["bolt11"]))["min_final_cltv_expiry_delta"]
        expect(blocks >= deadlines.MIN_FINAL_BLOCKS, f"its invoice asks for {blocks} blocks")
        expiry = await self._height() + blocks
        early = await self._for_invoice(HUB, made["bolt11"], AMOUNT_MSAT, expiry - 1)
        await self._unpaid(self._send(HUB, early), "an HTLC one block short of min_final_cltv_expiry_delta")
        settled(await self._send(HUB, await self._for_invoice(HUB, made["bolt11"], AMOUNT_MSAT, expiry)))

    async def _keysend_expiry(self) -> None:
        async def keysend(blocks: int) -> View:
            preimage = self._draw.randbytes(32).hex()
            offer = await self._htlc(HUB, hashed(preimage), AMOUNT_MSAT, await self._height() + blocks)
            return await self._send(HUB, replace(offer, keysend_preimage=preimage))

        least = deadlines.MIN_KEYSEND_BLOCKS
        await self._unpaid(keysend(least - 1), f"a keysend that expires in {least - 1} blocks")
        settled(await keysend(least))

    async def _small_cltv_delta(self) -> None:
        blocks = deadlines.MIN_DELTA_BLOCKS - 1
        await refused(self._hub.call("setfees", cltv_delta=blocks), f"a cltv_delta of {blocks}")

    async def _expired_invoice(self) -> None:
        made = await self._hub.call("invoice", amount_msat=AMOUNT_MSAT, expiry_s=1)
        offer = await self._for_invoice(HUB, made["bolt11"], AMOUNT_MSAT, await self._height() + FINAL_BLOCKS)
        await asyncio.sleep(2.0)
        await self._unpaid(self._send(HUB, offer), "an expired invoice")

    async def _overpayment(self) -> None:
        made, expiry = (
            await self._hub.call("invoice", amount_msat=AMOUNT_MSAT),
            await self._height() + FINAL_BLOCKS,
        )
        offer = await self._for_invoice(HUB, made["bolt11"], 2 * AMOUNT_MSAT + 1, expiry)
        await self._unpaid(self._send(HUB, offer), "more than twice an invoice's amount")

    async def _incomplete_mpp(self) -> None:
        """One msat is missing, until the part goes back: by the clock, or by the blocks."""
        made, expiry = (
            await self._hub.call("invoice", amount_msat=AMOUNT_MSAT),
            await self._height() + HELD_BLOCKS,
        )
        offer = await self._for_invoice(HUB, made["bolt11"], AMOUNT_MSAT - 1, expiry)
        payment = self._begin(self._send(HUB, replace(offer, total_msat=AMOUNT_MSAT)))
        await asyncio.sleep(ACT_S)
        by_blocks = not is_calm(self._context)  # else the faults would pass while it waits
        if by_blocks:
            await self._mine_to(expiry - deadlines.LAST_CLAIM_BLOCKS)
        after_s = 0.0 if by_blocks else MPP_TIMEOUT_S
        result = await self._ended(payment, "keeps an incomplete MPP payment beyond its deadline", after_s)
        expect(result["status"] != "settled", "settled an MPP payment that lacks 1 msat")

    async def _hold_invoice_near_expiry(self) -> None:
        expiry, blocks = await self._height() + HELD_BLOCKS, deadlines.LAST_CLAIM_BLOCKS
        payment, preimage = await self._held(HUB, AMOUNT_MSAT, expiry)
        try:
            await self._mine_to(expiry - blocks - 1)
            expect(not payment.done(), f"failed a held HTLC back {blocks + 1} blocks before its expiry")
        finally:
            await self._mine_to(expiry - blocks)
        await refused(
            self._hub.call("settle", preimage=preimage), f"`settle` {blocks} blocks before the expiry"
        )
        await self._ended(payment, f"still holds an HTLC {blocks} blocks before its expiry")

    async def _stuck_dust_forward(self) -> None:
        """No close would decide it, so it is failed upstream before that channel would be closed for it."""
        expiry, blocks = await self._height() + HELD_BLOCKS, deadlines.LAST_FAILURE_BLOCKS
        upstream = expiry + (await self._policy())["cltv_delta"]
        payment, _ = await self._held(self._payee.name, DUST_MSAT, expiry)
        await self._payee.call("fall_silent")
        try:
            await self._mine_to(upstream - blocks - 1)
            expect(not payment.done(), f"failed a pending forward {blocks + 1} blocks before its expiry")
            if not is_calm(self._context):
                return  # after a start the hub waits some blocks for the peer, who may have the preimage
            await self._mine_to(upstream - blocks)
            await self._ended(
                payment, f"has not failed a stuck dust forward {blocks} blocks before its expiry"
            )
        finally:
            await self._reconnect(self._payee)


class ForceCloseCases(HeldHtlcCases):
    """It costs the payee its channel."""

    def cases(self) -> Sequence[Case]:
        return (self._forward_times_out,)

    async def _forward_times_out(self) -> None:
        expiry, grace = await self._height() + HELD_BLOCKS, deadlines.CLOSE_FOR_OFFERED_BLOCKS
        payment, _ = await self._held(self._payee.name, LARGE_MSAT, expiry)
        channel_id = (await self._payee.call("channels"))[0]["channel_id"]
        self._ledger.force_closed(self._payee.name, channel_id)
        await self._payee.call("fall_silent")
        try:
            await self._mine_to(expiry + grace - 1)
            expect(not await self._close(), f"force-closed {grace - 1} block after an HTLC's expiry")
            await self._mine_to(expiry + grace)
            expect(await self._close(), f"has not force-closed {grace} blocks after an HTLC's expiry")
            await self._confirm_and_reorg(channel_id)
            await self._time_out(payment)
        finally:
            await self._reconnect(self._payee)

    async def _close(self) -> View | None:
        return next(iter((await self._hub.call("closes"))["closes"]), None)

    async def _confirm_and_reorg(self, channel_id: str) -> None:
        feerate_per_kw = 2 * (await self._hub.call("feerate"))["feerate_per_kw"]
        with suppress(CallFailed):  # a commitment without anchors cannot be bumped
            await self._hub.call("bump", channel_id=channel_id, feerate_per_kw=feerate_per_kw)
        await asyncio.sleep(ACT_S)
        await self._mine_to(await self._chain.height() + 1)
        await self._chain.reorg(1, empty=True)
        await self._height()
        await asyncio.sleep(ACT_S)
        close = await self._close()
        expect(close and not close["depth"], "takes a commitment for confirmed that a reorg has undone")

    async def _time_out(self, payment: asyncio.Task[View]) -> None:
        (channel,) = await self._hub.call("channels", node_id=self._payee.node_id)
        # only without anchors can the HTLC-timeout be in the commitment's block
        least = deadlines.SETTLED_BLOCKS + (channel["type"] == "anchors")
        for blocks in range(1, 1 + deadlines.SETTLED_BLOCKS + MAX_CLAIM_BLOCKS):
            await self._mine_to(await self._chain.height() + 1)
            if payment.done():
                expect(blocks >= least, f"failed a forward upstream {blocks} blocks after its force close")
                return
        expect(payment.done(), f"has not failed a forward upstream {blocks} blocks after its force close")
