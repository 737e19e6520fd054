"""Benchmark: fees paid and HTLC value lost in three fee markets, against an oracle that knows the future."""

from pathlib import Path

from msgspec.structs import replace

from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.scenario.library import find
from lnsim.scenario.load import load
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import Scenario
from lnsim.scenario.workloads import FeeMarket
from node.errors import Refused

SCENARIO = "fee-market"
CALM = ((0, 1_250), (19, 1_250))  # until just before the first force close
TRACES = {
    "spike": (*CALM, (22, 30_000), (32, 30_000), (56, 2_500)),
    "climb": (*CALM, (56, 50_000)),
    "plateau": (*CALM, (21, 75_000), (58, 75_000)),  # more than the wallet can pay for all HTLCs
}


def run(plan: BenchmarkPlan) -> Figures:
    """Means over some seeds, which draw the HTLCs' values and the estimates' errors. Raises Refused."""
    scenario = load(find(Path(SCENARIO)))
    return {name: measure(scenario, name, plan.market_seeds) for name in TRACES}


def measure(scenario: Scenario, trace: str, seeds: int) -> Figures:
    """Raises Refused if a run breaks an invariant."""
    workloads = (
        replace(w, trace=TRACES[trace]) if isinstance(w, FeeMarket) else w for w in scenario.workloads
    )
    scenario = replace(scenario, workloads=tuple(workloads), expect=())
    results = [
        run_world(scenario, seed, RunInvocation("world", "", ""), QuietDisplay()) for seed in range(seeds)
    ]
    for result in results:
        if result.complaints:
            raise Refused(f"fee_market, trace {trace}, seed {result.seed}: {result.complaints[0]}")
    return {
        name: sum(each.metrics[f"claims.{name}"] for each in results) / seeds for name in COUNTS["claims"]
    }
