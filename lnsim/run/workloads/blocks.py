"""Chain workloads: periodic blocks, reorgs, fee spikes, fee markets and block stalls."""

import asyncio
import random
from collections.abc import Iterator
from itertools import pairwise
from typing import assert_never

from msgspec.structs import replace

from lnsim.chain.fee_market import MAX_BLOCKS, EstimatorModel, schedule
from lnsim.run.context import RepeatingRunner, RunContext, WorkloadRunner
from lnsim.scenario import registry
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import needs
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import chain_of

EMPTY_BLOCKS_PER_KW = 250  # 1 sat/vB: what blocks take where nobody fills them

OnChain = wl.Mine | wl.Reorg | wl.FeeSpike | wl.BlockStall


async def mine_every(context: RunContext, interval_s: float) -> None:
    """Mine a block every `interval_s` until cancelled, except during block stalls."""
    while True:
        await asyncio.sleep(interval_s)
        if not context.block_stalls:
            await chain_of(context.stage).mine(1)


@registry.workload
class FeeMarketRunner(WorkloadRunner[wl.FeeMarket]):
    """Runs one `fee_market` entry; the chain follows it from then on."""

    chance = "estimates"

    @staticmethod
    def errors(workload: wl.FeeMarket, scenario: Scenario) -> FieldErrors:
        blocks = [block for block, _ in workload.trace]
        if blocks[:1] != [0] or blocks[-1] > MAX_BLOCKS or any(a >= b for a, b in pairwise(blocks)):
            yield (
                "trace",
                f"has the blocks {blocks}; begin with 0, and let them rise to at most {MAX_BLOCKS:,}",
            )
        if needs(scenario, wl.FeeSpike):
            yield "run", "fee_market and fee_spike both set the fees; put the spike into the trace"

    @staticmethod
    def milder(workload: wl.FeeMarket) -> Iterator[wl.FeeMarket]:
        if workload.estimate_lag_blocks or workload.estimate_error:
            yield replace(workload, estimate_lag_blocks=0, estimate_error=0.0)

    async def run(self) -> None:
        spec = self._spec
        await self._context.clock.until(spec.start_s)
        self._mark(f"fee market, up to {max(feerate for _, feerate in spec.trace):,} sat/kw")
        estimator = EstimatorModel(spec.estimate_lag_blocks, spec.estimate_error, spec.long_estimate_share)
        await chain_of(self._stage).follow_fees(
            schedule(spec.trace, spec.mempool_share, estimator, self._draw)
        )


@registry.workload
class ChainEventRunner(RepeatingRunner[OnChain]):
    """Runs one entry that mines, reorganises, raises fees or stalls."""

    capability = Capability.CHAIN

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[OnChain]:
        yield wl.Reorg(depth=draw.randint(1, 2))
        yield wl.BlockStall(for_s=for_s)
        yield wl.FeeSpike(feerate_per_kw=5_000, for_s=for_s)

    async def _act(self) -> None:
        spec, chain = self._spec, chain_of(self._stage)
        match spec:
            case wl.Mine(blocks=blocks):
                await chain.mine(blocks)
            case wl.Reorg(depth=depth):
                self._mark(f"reorg of {depth}")
                await chain.reorg(depth)
            case wl.FeeSpike():
                self._mark(f"fees at {spec.feerate_per_kw} sat/kw", spec.for_s)
                await self._spike(spec)
            case wl.BlockStall():
                self._mark("no blocks", spec.for_s)
                self._context.block_stalls += 1
                await asyncio.sleep(spec.for_s)
                self._context.block_stalls -= 1
            case _:
                assert_never(spec)

    async def _spike(self, spec: wl.FeeSpike) -> None:
        stage = self._stage
        chain = chain_of(stage)
        await chain.set_feerate(spec.feerate_per_kw)
        if spec.min_feerate_per_kw is not None:
            await chain.fill_blocks(spec.min_feerate_per_kw)
            await chain.set_feerate(spec.feerate_per_kw)  # filling blocks sets estimates of its own
        await chain.mine(1)  # nodes look at fees when a block comes
        await asyncio.sleep(spec.for_s)
        if spec.min_feerate_per_kw is not None:
            await chain.fill_blocks(stage.scenario.topology.chain.min_feerate_per_kw or EMPTY_BLOCKS_PER_KW)
        await chain.set_feerate(None)
        await chain.mine(1)
