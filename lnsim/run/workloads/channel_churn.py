"""The workload that opens and closes channels while the others are in use."""

import asyncio
import contextlib

from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.context import WorkloadRunner
from lnsim.run.timing import ramped, ramped_arrivals
from lnsim.scenario import registry, rules
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import ChannelChurn
from node.errors import ErrorCode

USABLE_TIMEOUT_S = 120.0  # from the funding transaction to the channel: some blocks
CLOSE_TIMEOUT_S = 60.0
PUSH_SHARE = 4  # a part of the capacity that the node under test gets
POLL_S = 0.5
MAX_EXCHANGE_S = 0.1  # in which the few messages of a close go to and fro


@registry.workload
class ChannelChurnRunner(WorkloadRunner[ChannelChurn]):
    """Runs one `channel_churn` entry: open, wait until usable, leave it open for a while, close."""

    chance = "who opens"
    counters = tuple(f"channels.{figure}" for figure in COUNTS["channels"])
    capability = Capability.CHAIN

    @staticmethod
    def errors(workload: ChannelChurn, scenario: Scenario) -> FieldErrors:
        yield from rules.group(workload.group, scenario, light=False)
        yield from rules.one_of("arrivals", workload.arrivals, ("poisson", "fixed"))

    async def run(self) -> None:
        context, spec = self._context, self._spec
        await context.clock.until(spec.start_s)
        nodes = list(context.whole(spec.group))
        slopes = ramped(spec.rate_per_s, 0.0, max(0.0, context.end_s(spec) - context.clock.now_s()))
        async for _ in ramped_arrivals(
            context.clock, slopes, self._draw if spec.arrivals == "poisson" else None
        ):
            context.background.begin(self._one(self._draw.choice(nodes)), "channel churn")

    async def _one(self, node: PeerNode) -> None:
        ledger, spec = self._ledger, self._spec
        capacity_sat = spec.capacity_sat
        push_msat = capacity_sat // PUSH_SHARE * 1_000  # whole satoshis: Electrum pushes nothing finer
        try:
            made = await calls(node).open(
                node_id=self._stage.hub_id,
                funding_sat=capacity_sat,
                push_msat=push_msat,
                announce=spec.announce,
            )
        except CallFailed as error:
            self._recorder.count("channels.not_opened")
            self._recorder.fail(f"open: {error}")
            return
        channel_id = made["channel_id"]
        ledger.opened.add(channel_id)
        ledger.pushed(node.name, push_msat)
        self._recorder.count("channels.opened")
        try:
            await wait_until(lambda: self._usable(node, channel_id), USABLE_TIMEOUT_S, "usable", POLL_S)
        except CallFailed:
            self._recorder.count("channels.never_usable")
            return
        await self._interrupt(node)
        await asyncio.sleep(spec.open_for_s)
        await asyncio.gather(self._close(node, channel_id), self._interrupt(node))

    async def _interrupt(self, node: PeerNode) -> None:
        """Disconnect during the open or the close, which an independently timed fault would rarely hit."""
        if self._spec.interrupted and self._draw.random() < self._spec.interrupted:
            await asyncio.sleep(self._draw.uniform(0.0, MAX_EXCHANGE_S))
            with contextlib.suppress(CallFailed):  # it is offline already
                await calls(node).disconnect(node_id=self._stage.hub_id)

    async def _close(self, node: PeerNode, channel_id: str) -> None:
        """Close with retries, since the peer may be disconnected just then."""

        async def asked() -> bool:
            try:
                await calls(node).close(channel_id=channel_id)
            except CallFailed as error:
                return error.error_code == ErrorCode.CHANNEL_NOT_FOUND
            return True

        self._ledger.closed.add(channel_id)
        try:
            await wait_until(asked, CLOSE_TIMEOUT_S, "closed", POLL_S)
        except CallFailed as error:
            self._recorder.fail(f"close: {error}")
        else:
            self._recorder.count("channels.closed")

    async def _usable(self, node: PeerNode, channel_id: str) -> bool:
        return any(
            each["channel_id"] == channel_id and each["usable"] for each in await calls(node).channels()
        )
