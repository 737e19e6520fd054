"""Workloads of light peers (connections and gossip), which are run by commanding the swarms."""

import contextlib
import random
from collections.abc import Iterator
from typing import Any, assert_never

import msgspec
from msgspec.structs import replace

from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import WorkloadRunner
from lnsim.run.timing import repeat
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import RUDE

MIN_SYNC_S = 30.0  # that a sync may take, however late in the run it begins

AtARate = wl.ConnectionChurn | wl.GossipStorm | wl.OnionFlood | wl.Rude
Light = AtARate | wl.ReconnectStorm | wl.SyncStorm


@registry.workload
class LightPeerRunner(WorkloadRunner[Light]):
    """Runs one entry that is about connections and gossip."""

    chance = "who"
    capability = Capability.PEERS

    @staticmethod
    def errors(workload: Light, scenario: Scenario) -> FieldErrors:
        if isinstance(workload, wl.Rude):
            yield from rules.ways(workload.ways, wl.Rude().ways)
            return
        is_for_any = isinstance(workload, wl.ReconnectStorm)  # connections of whole nodes can be cut as well
        yield from rules.group(workload.group, scenario, light=None if is_for_any else True)
        if isinstance(workload, wl.OnionFlood):
            yield from rules.ways(workload.ways, wl.OnionFlood(group="").ways)
        if isinstance(workload, wl.GossipStorm):
            if scenario.topology.graph is None:
                yield "group", "a storm needs topology.graph: its updates are of that graph's channels"
            if workload.duplicate + workload.invalid > 1:
                yield "invalid", "duplicate and invalid together are at most 1"

    @classmethod
    def may_end_sessions(cls, workload: Light, scenario: Scenario) -> bool:
        return not (
            isinstance(workload, wl.ReconnectStorm) and scenario.topology.peers[workload.group].channels
        )

    @staticmethod
    def drawn(draw: random.Random, scenario: Scenario, for_s: float) -> Iterator[Light]:
        if groups := list(scenario.topology.peers):
            yield wl.ReconnectStorm(group=draw.choice(groups))

    @staticmethod
    def milder(workload: Light) -> Iterator[Light]:
        if isinstance(workload, wl.OnionFlood) and (half := len(workload.ways) // 2):
            yield replace(workload, ways=workload.ways[:half])
            yield replace(workload, ways=workload.ways[half:])

    async def run(self) -> None:
        spec, clock = self._spec, self._context.clock
        if isinstance(spec, wl.ReconnectStorm | wl.SyncStorm):
            end_s = self._stage.scenario.duration_s
            await repeat(clock, spec.start_s, spec.every_s, end_s, self._act)
        else:
            await clock.until(spec.start_s)
            await self._act()

    async def _act(self) -> None:
        spec, scenario = self._spec, self._stage.scenario
        match spec:
            case wl.ConnectionChurn():
                text = f"{spec.group}: churn of {spec.rate_per_s:g}/s"
                await self._at_a_rate(spec, text, spec.group, "churn", ramp_s=spec.ramp_s)
            case wl.ReconnectStorm():
                self._mark(f"{spec.group}: {spec.share:.0%} cut off", kind="info")
                await self._cut(spec)
            case wl.SyncStorm():
                self._mark(f"{spec.group}: all ask for the whole graph", kind="info")
                timeout_s = max(scenario.duration_s - self._context.clock.now_s(), MIN_SYNC_S)
                await self._context.swarm(spec.group).call("sync", queries=spec.queries, timeout_s=timeout_s)
            case wl.GossipStorm():
                await self._at_a_rate(
                    spec,
                    f"{spec.group}: {spec.rate_per_s:g} updates/s",
                    spec.group,
                    "storm",
                    ramp_s=spec.ramp_s,
                    duplicate=spec.duplicate,
                    invalid=spec.invalid,
                    graph=msgspec.to_builtins(scenario.topology.graph),
                    seed=self._stage.seed,
                )
            case wl.OnionFlood():
                text = f"{spec.group}: {spec.rate_per_s:g} onion messages/s"
                await self._at_a_rate(
                    spec, text, spec.group, "flood", ramp_s=spec.ramp_s, ways=list(spec.ways)
                )
            case wl.Rude():
                text = f"rude peers, {spec.rate_per_s:g}/s"
                await self._at_a_rate(spec, text, RUDE, "rude", ways=list(spec.ways), max_open=spec.max_open)
            case _:
                assert_never(spec)

    async def _at_a_rate(self, spec: AtARate, text: str, group: str, name: str, **arguments: Any) -> None:
        lasts_s = self._context.end_s(spec) - self._context.clock.now_s()
        self._mark(text, lasts_s, "info")
        await self._context.swarm(group).call(name, per_s=spec.rate_per_s, duration_s=lasts_s, **arguments)

    async def _cut(self, spec: wl.ReconnectStorm) -> None:
        group = self._stage.groups[spec.group]
        if group.swarm is not None:
            await group.swarm.call("drop", share=spec.share)
            return
        count = round(spec.share * len(group.nodes))
        for node in self._draw.sample(list(group.nodes), count):
            with contextlib.suppress(CallFailed):  # one that is not connected just now has nothing to be cut
                await calls(node).disconnect(node_id=self._stage.hub_id)
