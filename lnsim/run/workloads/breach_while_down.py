"""A breach while every backend of the hub is down for longer than its `to_self_delay`. Only its tower can punish it."""

import asyncio
from collections.abc import Sequence

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.checks.balances import PHASE_FORCED
from lnsim.run.context import WorkloadRunner
from lnsim.run.host import host_of
from lnsim.run.workloads.force_closes import ForceCloseRunner
from lnsim.scenario import registry
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import PeerNode, chain_of
from node.config.model import ChannelConfig

PUNISHED = "the tower punishes a breach while every backend is down"
CHEAT_TIMEOUT_S = 30.0  # for a payment that makes an old state worth more than the newest
REMEMBER_S, POLL_S = 0.25, 0.02
BLOCK_S = 0.5  # for the tower and the peers to act on a block
SPARE_BLOCKS = 3  # after the delay, in which the peer would sweep its balance
TOWER_DOWN_BLOCKS = 2


@registry.workload
class BreachWhileDownRunner(WorkloadRunner[wl.BreachWhileDown]):
    counters = ("closes.cheated", "closes.nothing_to_steal", "closes.punished_by_tower")
    capability = Capability.SIMULATION

    @staticmethod
    def errors(workload: wl.BreachWhileDown, scenario: Scenario) -> FieldErrors:
        yield from ForceCloseRunner.errors(workload, scenario)
        if not scenario.topology.cluster.tower:
            yield "run", "nobody would punish the breach; set topology.cluster.tower: true"
        if workload.every_s is not None:
            yield "every_s", "breach_while_down happens once; leave it out"

    async def run(self) -> None:
        host, peers = host_of(self._stage), self._context.whole(self._spec.group)
        remembering = asyncio.create_task(_remember(peers))
        try:
            await self._context.clock.until(self._spec.start_s)
            cheater = await self._cheater(peers)
        finally:
            remembering.cancel()
        if cheater is None:
            self._recorder.count("closes.nothing_to_steal")
            return
        with host.backends_down():
            self._mark("every backend is down")
            try:
                breach = await cheater.call("cheat")
            except CallFailed:
                self._recorder.count("closes.nothing_to_steal")
                return
            self._ledger.cheated(
                cheater.name, breach["channel_id"], breach["stake_msat"], breach["txid"], breach["unsettled"]
            )
            self._mark(f"{cheater.name} publishes a revoked commitment")
            self._recorder.count("closes.cheated")
            before_sat = host.wallet_sat()
            await self._outlast_the_delay()
            violations = self._ledger.violations.setdefault(PUNISHED, [])
            if host.wallet_sat() > before_sat:
                self._recorder.count("closes.punished_by_tower")
            else:
                violations.append(f"{wl.HUB}: nothing of {breach['txid']} has reached its wallet")
            await self._note_closes_for_htlcs([peer for peer in peers if peer is not cheater])

    async def _note_closes_for_htlcs(self, peers: Sequence[PeerNode]) -> None:
        """An honest peer must force close if the outage outlasts the deadline of a pending HTLC."""
        for peer in peers:
            for channel in await calls(peer).channels():
                if channel["phase"] == PHASE_FORCED and (channel["offered"] or channel["received"]):
                    self._ledger.force_closed(peer.name, channel["channel_id"])

    async def _cheater(self, peers: Sequence[PeerNode]) -> PeerNode | None:
        """A peer that gains from a revoked state, at an instant when the tower has every one."""
        clock, host = self._context.clock, host_of(self._stage)
        end_s = clock.now_s() + CHEAT_TIMEOUT_S
        while clock.now_s() < end_s:
            for peer in self._draw.sample(peers, len(peers)) if host.is_backed_up else ():
                if await peer.call("may_cheat") and host.is_backed_up:
                    return peer
            await asyncio.sleep(POLL_S)
        return None

    async def _outlast_the_delay(self) -> None:
        spec, chain, host = self._spec, chain_of(self._stage), host_of(self._stage)
        delay = self._stage.scenario.topology.cluster.channels.get(
            "to_self_delay", ChannelConfig().to_self_delay
        )
        end_height = await chain.height() + 1 + delay + SPARE_BLOCKS
        if spec.tower_down:
            host.kill_tower(TOWER_DOWN_BLOCKS * BLOCK_S)
        for _ in range(2):  # the breach, and the penalty
            await chain.mine(1)
            await asyncio.sleep(BLOCK_S)
        if spec.reorg_depth:
            self._mark(f"reorg of {spec.reorg_depth}")
            await chain.reorg(spec.reorg_depth, empty=True)
        while await chain.height() < end_height:
            await asyncio.sleep(BLOCK_S)
            await chain.mine(1)


async def _remember(peers: Sequence[PeerNode]) -> None:
    while True:
        await asyncio.gather(*(peer.call("remember") for peer in peers))
        await asyncio.sleep(REMEMBER_S)
