"""Runs the edge cases of a workload's areas one after the other."""

from collections.abc import Iterator
from contextlib import suppress

from msgspec.structs import replace

from lnsim.process.api_client import CallFailed
from lnsim.run.context import WorkloadRunner
from lnsim.run.workloads.edge_cases.blinded_paths import BlindedPathCases
from lnsim.run.workloads.edge_cases.deadlines import DeadlineCases, ForceCloseCases
from lnsim.run.workloads.edge_cases.gossip import GossipCases
from lnsim.run.workloads.edge_cases.lsp import LspCases, LspExpiryCases
from lnsim.run.workloads.edge_cases.offers import OfferCases, RefundCases
from lnsim.run.workloads.edge_cases.payments import PaymentCases
from lnsim.run.workloads.edge_cases.relay import RelayCases
from lnsim.run.workloads.edge_cases.splices import SpliceCases
from lnsim.run.workloads.edge_cases.suite import Case, EdgeCaseSuite, EdgeCaseViolation, at_rest, is_calm
from lnsim.run.workloads.edge_cases.sweeps import SweepCases
from lnsim.run.workloads.edge_cases.tower_client import TowerClientCases
from lnsim.run.workloads.edge_cases.tower_server import TowerServerCases
from lnsim.run.workloads.edge_cases.wallet import WalletCases
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.rules import Capability
from lnsim.scenario.workloads import HUB, EdgeCases
from node.channel.deadlines import MIN_DELTA_BLOCKS

BESIDE_EDGE_CASES = (wl.Kill, wl.Restart, wl.SlowDisk, wl.ReconnectStorm)
RULES_HOLD = "every edge case has its documented outcome"
IN_ANY_ORDER: dict[str, type[EdgeCaseSuite]] = {
    "wallet": WalletCases,
    "offers": OfferCases,
    "refunds": RefundCases,
    "blinded_paths": BlindedPathCases,
    "lsp": LspCases,
    "deadlines": DeadlineCases,
    "relay": RelayCases,
    "payments": PaymentCases,
    "splices": SpliceCases,
    "gossip": GossipCases,
    "tower_client": TowerClientCases,
    "tower_server": TowerServerCases,
}
LAST: dict[str, type[EdgeCaseSuite]] = {
    "lsp_expiry": LspExpiryCases,
    "force_close": ForceCloseCases,
    "sweeps": SweepCases,
}  # once the faults are over


@registry.workload
class EdgeCaseRunner(WorkloadRunner[EdgeCases]):
    """Runs one `edge_cases` entry. It lasts until all cases have run, or one has failed, also beyond the scenario."""

    chance = "cases"
    counters = tuple(f"edge_cases.{figure}" for figure in COUNTS["edge_cases"])
    capability = Capability.SIMULATION

    @staticmethod
    def errors(workload: EdgeCases, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        topology = scenario.topology
        group = topology.peers[workload.group]
        if group.count < 2 or not (group.channels and group.channels.each == 1 and group.channels.announce):
            yield "group", f'"{workload.group}" needs two peers or more, each with one announced channel'
        if not workload.areas or not set(workload.areas) <= {*wl.AREAS, *wl.CALM_AREAS}:
            yield "areas", f"a list of {', '.join((*wl.AREAS, *wl.CALM_AREAS))}"
        yield from _calm_areas(workload, scenario)
        others = (each for each in scenario.workloads if each is not workload)
        if topology.chain.block_interval_s or not all(isinstance(each, BESIDE_EDGE_CASES) for each in others):
            tags = ", ".join(str(each.__struct_config__.tag) for each in BESIDE_EDGE_CASES)
            yield (
                "run",
                f"edge_cases counts blocks and sats; leave out block_interval_s, and all workloads but {tags}",
            )
        if {"lsp", "lsp_expiry"} & set(workload.areas):
            clients, lsp = topology.peers.get(workload.clients), topology.cluster.backend.get("lsp", {})
            if (
                clients is None
                or clients.count < wl.LSP_CLIENTS
                or not clients.channels
                or clients.channels.each
            ):
                yield "clients", f"a group of {wl.LSP_CLIENTS} peers with `channels: {{each: 0}}`"
            yield from rules.simulated("clients", (workload.clients,), scenario)
            if not (lsp.get("lsps1") and lsp.get("lsps2")):
                yield (
                    "areas",
                    "the hub has to sell channels; set lsps1 and lsps2 in topology.cluster.backend.lsp",
                )

    @staticmethod
    def milder(workload: EdgeCases) -> Iterator[EdgeCases]:
        if half := len(workload.areas) // 2:
            yield replace(workload, areas=workload.areas[:half])
            yield replace(workload, areas=workload.areas[half:])

    async def run(self) -> None:
        context, spec = self._context, self._spec
        violations = self._ledger.violations.setdefault(RULES_HOLD, [])
        await context.clock.until(spec.start_s)
        kinds = IN_ANY_ORDER | LAST
        areas = {name: kinds[name](context, spec, self._draw) for name in kinds if name in spec.areas}
        first = [(name, case) for name in areas if name not in LAST for case in areas[name].cases()]
        last = [(name, case) for name in areas if name in LAST for case in areas[name].cases()]
        for name, case in (*self._draw.sample(first, len(first)), *last):
            if name in LAST:
                await context.clock.until(self._stage.scenario.duration_s)
            if violation := await self._try(case):
                violations.append(f"{HUB}: {name}, {case.__name__.lstrip('_')}: {violation}")
                break
        await context.clock.until(self._stage.scenario.duration_s)
        for area in areas.values():
            with suppress(CallFailed):  # the books tell what is left
                await at_rest(context)
                await area.finish()

    async def _try(self, case: Case) -> str:
        """What went wrong, or nothing."""
        try:
            await at_rest(self._context)
            await case()
        except EdgeCaseViolation as violation:
            return str(violation)
        except CallFailed as failure:
            if is_calm(self._context):
                return str(failure)
            self._recorder.count("edge_cases.inconclusive")
            self._recorder.fail(f"{case.__name__.lstrip('_')}: {failure}")
        else:
            self._recorder.count("edge_cases.passed")
        return ""


def _calm_areas(workload: wl.EdgeCases, scenario: Scenario) -> FieldErrors:
    topology, calm = scenario.topology, [area for area in workload.areas if area in wl.CALM_AREAS]
    if calm and (len(scenario.workloads) > 1 or set(workload.areas) & set(wl.AREAS)):
        yield (
            "areas",
            f"{calm[0]} brings its own faults; leave out other workloads, and all areas but {', '.join(wl.CALM_AREAS)}",
        )
    if "tower_server" in calm and not topology.cluster.tower:
        yield "areas", "tower_server needs a tower; set topology.cluster.tower: true"
    if "sweeps" in calm:
        if topology.cluster.backend.get("fees", {}).get("cltv_delta") != MIN_DELTA_BLOCKS:
            yield "areas", f"sweeps needs a topology.cluster.backend.fees.cltv_delta of {MIN_DELTA_BLOCKS}"
        if topology.peers[workload.group].count < wl.SWEEP_PEERS:
            yield "group", f"sweeps needs {wl.SWEEP_PEERS} peers or more"
        if topology.cluster.channels.get("to_self_delay", wl.SWEEP_DELAY_BLOCKS) < wl.SWEEP_DELAY_BLOCKS:
            yield (
                "areas",
                f"sweeps needs a topology.cluster.channels.to_self_delay of {wl.SWEEP_DELAY_BLOCKS} or more",
            )
