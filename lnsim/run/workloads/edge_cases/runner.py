"""Runs the edge cases of a workload's areas one after the other."""

from contextlib import suppress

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
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.workloads import HUB, EdgeCases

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


class EdgeCaseRunner(WorkloadRunner[EdgeCases]):
    """Runs one `edge_cases` entry. It lasts until all cases have run, or one has failed, also beyond the scenario."""

    chance = "cases"
    counters = tuple(f"edge_cases.{figure}" for figure in COUNTS["edge_cases"])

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
