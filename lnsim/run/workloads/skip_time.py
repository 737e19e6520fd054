"""The workload that skips time in a simulation: clocks jump ahead, and that time's blocks are mined."""

import asyncio
from math import ceil

from lnsim.process.waiting import wait_until
from lnsim.run.context import RepeatingRunner
from lnsim.run.host import host_of
from lnsim.scenario import registry
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import chain_of
from lnsim.scenario.workloads import SkipTime
from node.chain.sync_health import BLOCK_INTERVAL_S

MAX_SKIPPED_DAYS = 730  # a world begins in 2023, and the chain takes no block from the real future
TIMEOUT_S = 120.0
POLL_S = 0.5
REST_S = 1.0  # a payment is over for its payer before both ends of each channel are


@registry.workload
class SkipTimeRunner(RepeatingRunner[SkipTime]):
    """Runs one `skip_time` entry."""

    capability = Capability.HOST_STATE
    ends_sessions = True

    @staticmethod
    def errors(workload: SkipTime, scenario: Scenario) -> FieldErrors:
        skips = ceil((scenario.duration_s - workload.start_s) / (workload.every_s or scenario.duration_s))
        if (days := skips * workload.by_s / 86_400) > MAX_SKIPPED_DAYS:
            yield "by_s", f"skips {days:,.0f} days in all; skip at most {MAX_SKIPPED_DAYS}"

    async def _act(self) -> None:
        context, by_s = self._context, self._spec.by_s
        async with context.exclusive:
            context.is_paused = True  # an HTLC would expire, and close its channel
            await wait_until(self._is_quiet, TIMEOUT_S, "no payment in flight", POLL_S)
            await asyncio.sleep(REST_S)
            host_of(self._stage).skip(by_s)
            self._ledger.skipped_s += by_s
            blocks = int(by_s // BLOCK_INTERVAL_S)
            height = await chain_of(self._stage).mine(blocks)
            await wait_until(lambda: self._have_reached(height), TIMEOUT_S, f"all at block {height}", POLL_S)
            context.is_paused = False
        self._recorder.count("skipped.days", by_s / 86_400)
        self._recorder.count("skipped.blocks", blocks)

    async def _is_quiet(self) -> bool:
        return not self._context.rates.in_flight

    async def _have_reached(self, height: int) -> bool:
        infos = await asyncio.gather(*(node.call("getinfo") for node in self._ledger.nodes.values()))
        return all(info["block_height"] >= height for info in infos)
