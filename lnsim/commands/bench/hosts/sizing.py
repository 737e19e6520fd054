"""Benchmark: the CPU cost of each kind of load, and a test of their sum on another cluster under all at once."""

from collections.abc import Mapping
from functools import partial
from statistics import median
from typing import Any

from msgspec.structs import asdict
from rich.console import Group, RenderableType
from rich.table import Table

from lnsim.commands.bench.hosts.load import GOSSIPS_PER_FRONTEND, Load, LoadedCluster, Measured, on_cluster
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.scenario.model import ClusterSpec
from lnsim.scenario.workloads import BACKEND

FRONTENDS = "frontends"  # all together
SIDES = (BACKEND, FRONTENDS)
SETTINGS = {"flush_interval_s": 60.0}  # the node's default, which runs otherwise shorten

# Each cost is fitted to one kind of load alone.
FIT_FRONTENDS, FIT_PAIRS, FIT_GRAPH_CHANNELS = 1, 1, 1_000
FIT_LOADS = {
    "payments_per_s": 20.0,
    "new_per_s": 100.0,
    "duplicates_per_s": 5_000.0,
    "served_per_s": 20_000.0,
    "reconnects_per_s": 40.0,
}
ROUNDS = 3

# The test differs from the fit in every dimension.
TEST_FRONTENDS, TEST_PAIRS, TEST_GRAPH_CHANNELS = 3, 4, 2_000
TEST_LOAD = Load(
    payments_per_s=30.0,
    new_per_s=50.0,
    duplicates_per_s=3_000.0,
    served_per_s=30_000.0,
    reconnects_per_s=15.0,
)
TEST_PEER_SHARE = 0.6  # of the fit's
MAX_ERROR = 0.2


def predict(
    costs: Mapping[str, Mapping[str, float]], frontends: int, peers: int, load: Load
) -> dict[str, float]:
    """The cores that the backend needs, and those of all frontends together."""
    amounts = {"peer": peers, **asdict(load)}
    cores = {side: sum(costs[kind][side] * amount for kind, amount in amounts.items()) for side in SIDES}
    return {
        BACKEND: cores[BACKEND] + costs["idle"][BACKEND],
        FRONTENDS: cores[FRONTENDS] + frontends * costs["idle"][FRONTENDS],
    }


async def run(plan: BenchmarkPlan) -> Figures:
    """Costs are CPU seconds: of a second for `idle` and for a `peer`, and else of one event. Raises Refused."""
    fitted = ClusterSpec(frontends=FIT_FRONTENDS, backend=SETTINGS)
    costs = await on_cluster(fitted, FIT_PAIRS, FIT_GRAPH_CHANNELS, partial(_fit, plan))
    tested = ClusterSpec(frontends=TEST_FRONTENDS, backend=SETTINGS)
    test = await on_cluster(tested, TEST_PAIRS, TEST_GRAPH_CHANNELS, partial(_test, plan, costs))
    return {"costs": costs, "test": test}


async def _fit(plan: BenchmarkPlan, cluster: LoadedCluster) -> Figures:
    seconds, peers = plan.seconds / 2, plan.reconnecting_peers

    async def at_rest() -> dict[str, float]:
        return _cores(await cluster.measure(Load(), 2 * seconds))

    idle = await at_rest()
    await cluster.connect(peers)
    crowded = await at_rest()
    samples: dict[str, list[dict[str, float]]] = {kind: [] for kind in FIT_LOADS}
    for _ in range(ROUNDS):
        for kind, per_s in FIT_LOADS.items():
            found = await cluster.measure(Load(**{kind: per_s}), seconds)
            samples[kind].append(_each(_cores(found), crowded, getattr(found.done, kind)))
    costs = {kind: {side: median(each[side] for each in samples[kind]) for side in SIDES} for kind in samples}
    return {"idle": idle, "peer": _each(crowded, idle, peers), **costs}


async def _test(plan: BenchmarkPlan, costs: Figures, cluster: LoadedCluster) -> Figures:
    crowd = round(TEST_PEER_SHARE * plan.reconnecting_peers)
    await cluster.connect(crowd)
    found = await cluster.measure(TEST_LOAD, 3 * plan.seconds)
    peers = crowd + TEST_FRONTENDS * GOSSIPS_PER_FRONTEND + 2 * TEST_PAIRS
    predicted, measured = predict(costs, TEST_FRONTENDS, peers, found.done), _cores(found)
    sides = {
        side: {
            "predicted": predicted[side],
            "measured": measured[side],
            "error": predicted[side] / measured[side] - 1,
        }
        for side in SIDES
    }
    return {**sides, "peers": peers, "load": asdict(found.done), "skipped": found.skipped}


def _cores(found: Measured) -> dict[str, float]:
    return {BACKEND: found.cores[BACKEND], FRONTENDS: sum(found.cores.values()) - found.cores[BACKEND]}


def _each(loaded: Mapping[str, float], base: Mapping[str, float], amount: float) -> dict[str, float]:
    return {side: max(0.0, loaded[side] - base[side]) / amount if amount else 0.0 for side in SIDES}


NAMES = {
    "idle": "a second of an idle process",
    "peer": "a second of a connected peer",
    "payments_per_s": "a forward",
    "new_per_s": "a new channel_update",
    "duplicates_per_s": "a duplicate",
    "served_per_s": "a message of a graph download",
    "reconnects_per_s": "a reconnection",
}


def show(figures: Mapping[str, Any]) -> RenderableType:
    costs = _table("CPU time of", *SIDES)
    for kind, name in NAMES.items():
        costs.add_row(name, *(f"{figures['costs'][kind][side] * 1e6:,.1f} µs" for side in SIDES))
    test = _table(f"cores with {TEST_FRONTENDS} frontends and all loads", "predicted", "measured", "error")
    for side in SIDES:
        found = figures["test"][side]
        error = f"[{'green' if abs(found['error']) <= MAX_ERROR else 'red'}]{found['error']:+.0%}"
        test.add_row(side, f"{found['predicted']:.3f}", f"{found['measured']:.3f}", error)
    if skipped := figures["test"]["skipped"]:
        test.caption = f"{skipped:.0f} payments or downloads failed"
    return Group(costs, test)


def _table(first: str, *numbers: str) -> Table:
    table = Table(first, pad_edge=False)
    for column in numbers:
        table.add_column(column, justify="right")
    return table
