"""Edge cases of splices: fees on the chain, the depth of the lock, the reserve, and forwards meanwhile."""

import asyncio
from collections.abc import Sequence

from lnsim.run.workloads.edge_cases.deadlines import ACT_S, AMOUNT_MSAT
from lnsim.run.workloads.edge_cases.relay import ProbeCases
from lnsim.run.workloads.edge_cases.suite import FINAL_BLOCKS, Case, View, expect, refused, settled
from lnsim.scenario.workloads import HUB

LOCK_BLOCKS, ANNOUNCE_BLOCKS = 3, 6
FEERATE_PER_KW = 3_000
TOLERANCE = 1.05  # signatures may be shorter than assumed


class SpliceCases(ProbeCases):
    def cases(self) -> Sequence[Case]:
        return self._splice_in, self._splice_out

    async def _signed(self, command: str, feerate_per_kw: int, **order: int) -> View:
        """A splice of the payee's channel, once the mempool has it at this feerate."""
        self._ledger.negotiators.add(HUB)
        channel_id = (await self._channel(self._payee))["channel_id"]
        splice: View = await self._hub.call(
            command, channel_id=channel_id, feerate_per_kw=feerate_per_kw, **order
        )
        await asyncio.sleep(ACT_S / 3)
        fee_sat, weight = self._fee_and_weight(splice["txid"])
        expect(fee_sat == splice["fee_sat"], f"reports a fee of {splice['fee_sat']} sat, and pays {fee_sat}")
        paid_per_kw = 1_000 * (fee_sat + 1) // weight
        is_right = feerate_per_kw <= paid_per_kw <= TOLERANCE * feerate_per_kw
        expect(is_right, f"a splice at {feerate_per_kw} sat/kw pays {paid_per_kw}")
        return splice

    async def _splice_in(self) -> None:
        """It is replaced, confirms, is reorged out and confirms again, with a forward pending throughout."""
        amount_sat = self._draw.randint(50_000, 300_000)
        payment, preimage = await self._held(
            self._payee.name, AMOUNT_MSAT, await self._height() + FINAL_BLOCKS
        )
        before = await self._channel(self._payee)
        await self._signed("splice", FEERATE_PER_KW, amount_sat=amount_sat)
        await refused(
            self._signed("splice", FEERATE_PER_KW, amount_sat=amount_sat), "a second pending splice"
        )
        await refused(self._signed("bumpsplice", FEERATE_PER_KW * 25 // 24 - 1), "an RBF below 25/24")
        splice = await self._signed("bumpsplice", 2 * FEERATE_PER_KW)
        spendable_msat = (await self._channel(self._payee))["spendable_msat"]
        expect(spendable_msat <= before["spendable_msat"], "can spend an unconfirmed splice-in")
        await self._mine(1)
        await self._chain.reorg(1, empty=True)
        await self._lock(splice, before)
        added_msat = (await self._channel(self._payee))["local_msat"] - before["local_msat"]
        expect(added_msat == 1_000 * amount_sat, f"a splice-in of {amount_sat} sat adds {added_msat} msat")
        await self._payee.call("settle", preimage=preimage)
        settled(await self._ended(payment, "has not settled a forward from before a splice"))

    async def _splice_out(self) -> None:
        before, amount_sat = await self._channel(self._payee), self._draw.randint(50_000, 300_000)
        most_sat = before["local_msat"] // 1_000 - before["remote_msat"] // 100_000
        await refused(
            self._signed("splice", FEERATE_PER_KW, amount_sat=-most_sat), "a splice-out of the reserve"
        )
        capped = self._signed("splice", FEERATE_PER_KW, amount_sat=-amount_sat, max_fee_sat=1_000)
        await refused(capped, "a splice above max_fee_sat")
        wallet_sat = self._host.wallet_sat()
        splice = await self._signed("splice", FEERATE_PER_KW, amount_sat=-amount_sat)
        left_msat = before["local_msat"] - 1_000 * (amount_sat + splice["fee_sat"])
        expect(
            (await self._channel(self._payee))["spendable_msat"] < left_msat, "can spend what it splices out"
        )
        await self._lock(splice, before)
        expect(self._host.wallet_sat() == wallet_sat + amount_sat, "its wallet lacks a splice-out")
        expect(
            (await self._channel(self._payee))["local_msat"] == left_msat,
            "a splice-out leaves a wrong balance",
        )

    async def _lock(self, splice: View, before: View) -> None:
        """The peer is away for the deciding block, so channel_reestablish has to carry the lock."""
        depth = max(LOCK_BLOCKS, self._stage.scenario.topology.cluster.channels.get("minimum_depth", 0))
        await self._mine_to(await self._height() + depth - 1)
        funding_txid = (await self._channel(self._payee))["funding_txid"]
        expect(funding_txid == before["funding_txid"], f"locked a splice at depth {depth - 1}")
        await self._forwards(await self._probe(), "an HTLC while a splice is pending")
        await self._payee.call("fall_silent")
        await self._mine(1)
        await self._reconnect(self._payee)
        await asyncio.sleep(ACT_S)
        funding_txid = (await self._channel(self._payee))["funding_txid"]
        expect(funding_txid == splice["txid"], f"has not locked a splice at depth {depth}")
        await self._mine_to(await self._height() + ANNOUNCE_BLOCKS)
        await self._kill()
        await self._forwards(await self._probe_over(before["short_channel_id"]), "an HTLC for the former id")
        await self._forwards(await self._probe(), "an HTLC for the id after a splice")
