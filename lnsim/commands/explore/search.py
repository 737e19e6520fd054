"""Runs seeds on all cores until the time is up or one fails, and then shrinks the failing scenario."""

import math
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import chain, islice, takewhile
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from lnsim.commands.explore import short_runs
from lnsim.commands.explore.generate import has_calm_areas, scenario_of, with_faults, with_wallet
from lnsim.commands.explore.pairs import Pair, pairs_of
from lnsim.commands.explore.seed_runs import run_each
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.model import Scenario, Topology
from lnsim.scenario.rules import rules_of
from lnsim.scenario.shrinker import MAX_SHRINK_S, Shrinker
from node.errors import Refused

if TYPE_CHECKING:
    from lnsim.commands.explore.transitions import Transition

MAX_RUNS = 60  # of one shrinking: each is a whole run

Runs = Callable[[Scenario, int], tuple[str, ...]]  # one simulation: its violations, if any


class SeedResult(Struct, frozen=True):
    """One seed's scenario, and the invariants that it violated."""

    seed: int
    scenario: Scenario
    complaints: tuple[str, ...] = ()
    wall_s: float = 0.0
    transitions: "frozenset[Transition]" = frozenset()


class ShrunkFailure(Struct, frozen=True):
    """The smallest scenario found that still fails."""

    seed: int
    scenario: Scenario
    complaints: tuple[str, ...]
    runs: int


class SeedRun(NamedTuple):
    seed: int
    is_short: bool


def try_seed(base: Scenario | None, seed: int, run: Runs, wallet: str | None = None) -> SeedResult:
    """Faults of this seed on top of the scenario; or its short run and its network."""
    (result,) = search(base, iter((seed,)), 1, None, run, wallet)
    return result


def search(
    base: Scenario | None,
    seeds: Iterator[int],
    jobs: int,
    until_s: float | None,
    run: Runs,
    wallet: str | None = None,
    reached: "set[Transition] | None" = None,
    pairs: set[Pair] | None = None,
) -> Generator[SeedResult, None, None]:
    """Yield each seed's result as it ends, and add its transitions to `reached` and its pairs of workloads to `pairs`.

    Closing the generator stops the seeds that still run.
    """
    broken = set[int]()
    passed_once: dict[int, SeedResult] = {}  # of seeds with two runs, which may end in either order
    due = (
        each
        for each in _in_order(seeds, jobs, until_s, has_short_runs=base is None)
        if each.seed not in broken
    )
    try_one = partial(_try, base, run, wallet, records_transitions=reached is not None)

    def failed(which: SeedRun, violations: tuple[str, ...]) -> SeedResult:
        return SeedResult(which.seed, _drawn(base, wallet, which), violations)

    with closing(run_each(try_one, failed, due, jobs)) as results:
        for (seed, is_short), result in results:
            if reached is not None:
                reached |= result.transitions
            if pairs is not None:
                pairs |= pairs_of(result.scenario)
            if seed in broken:
                continue
            if result.complaints:
                broken.add(seed)
                yield result
            elif base is not None:
                yield result
            elif earlier := passed_once.pop(seed, None):
                yield earlier if is_short else result
            else:
                passed_once[seed] = result


def _in_order(
    seeds: Iterator[int], jobs: int, until_s: float | None, *, has_short_runs: bool
) -> Iterator[SeedRun]:
    """Of every ten seeds the short runs come first, since they find the most for their time."""
    end_s = time.perf_counter() + (math.inf if until_s is None else until_s)
    first = list(islice(seeds, jobs))  # however little time there is
    seeds = chain(first, takewhile(lambda _: time.perf_counter() <= end_s, seeds))
    while batch := list(islice(seeds, short_runs.EVERY)):
        short = [SeedRun(seed, is_short=True) for seed in short_runs.among(batch) if has_short_runs]
        for each in (*short, *(SeedRun(seed, is_short=False) for seed in batch)):
            if each.seed in first or time.perf_counter() <= end_s:
                yield each


def _try(
    base: Scenario | None, run: Runs, wallet: str | None, which: SeedRun, *, records_transitions: bool
) -> SeedResult:
    scenario, began_s, reached = _drawn(base, wallet, which), time.perf_counter(), set["Transition"]()
    with ExitStack() as stack:
        if records_transitions:
            from lnsim.commands.explore.transitions import recording  # noqa: PLC0415 - a whole node

            stack.enter_context(recording(reached))
        violations = run(scenario, which.seed)
    return SeedResult(which.seed, scenario, violations, time.perf_counter() - began_s, frozenset(reached))


def _drawn(base: Scenario | None, wallet: str | None, which: SeedRun) -> Scenario:
    if which.is_short:
        scenario = short_runs.short_run(which.seed)
        return scenario if wallet is None else with_wallet(scenario, wallet)
    return with_faults(scenario_of(which.seed) if base is None else base, which.seed, wallet)


def smallest(tried: SeedResult, run: Runs, within_s: float = MAX_SHRINK_S) -> ShrunkFailure:
    """The smallest scenario found that still fails."""
    last, shrinker = tried.complaints, Shrinker(tried.scenario, _smaller, MAX_RUNS, within_s)
    for candidate in shrinker:
        with suppress(Refused):
            check(candidate)
            if violations := run(candidate, tried.seed):
                last, shrinker.smallest = violations, candidate
    return ShrunkFailure(tried.seed, replace(shrinker.smallest, seed=tried.seed), last, len(shrinker.tried))


def _smaller(scenario: Scenario) -> Iterator[Scenario]:
    """Every scenario that is one step smaller, the largest steps first."""
    workloads = scenario.workloads
    for size in _sizes(len(workloads)):
        for start in range(0, len(workloads), size):
            yield replace(scenario, workloads=workloads[:start] + workloads[start + size :])
    yield from _shorter(scenario)
    if not has_calm_areas(scenario):  # with a smaller wallet or other limits they may fail for that reason
        yield from _fewer(scenario)
    for number, workload in enumerate(workloads):
        for milder in _milder(workload):
            yield replace(scenario, workloads=(*workloads[:number], milder, *workloads[number + 1 :]))


def _sizes(count: int) -> Iterator[int]:
    size = count // 2
    while size > 1:
        yield size
        size //= 2
    if count:
        yield 1


def _shorter(scenario: Scenario) -> Iterator[Scenario]:
    """End soon after the last thing begins."""
    last_s = max((workload.start_s for workload in scenario.workloads), default=0.0)
    for duration_s in (last_s + 1.0, (last_s + scenario.duration_s) / 2):
        shorter_s = round(max(duration_s, 1.0), 2)
        if shorter_s < scenario.duration_s - 0.5:
            yield replace(scenario, duration_s=shorter_s)


def _fewer(scenario: Scenario) -> Iterator[Scenario]:
    """Nobody around, fewer frontends, fewer peers, fewer channels; whoever is named by a workload stays."""
    topology = scenario.topology
    if topology.graph is not None:
        yield _with(scenario, replace(topology, graph=None))
    if topology.cluster.standby:
        yield _with(scenario, replace(topology, cluster=replace(topology.cluster, standby=False)))
    if topology.cluster.bitcoinds > 1:
        yield _with(scenario, replace(topology, cluster=replace(topology.cluster, bitcoinds=1)))
    if topology.cluster.wallet is not None:
        yield _with(scenario, replace(topology, cluster=replace(topology.cluster, wallet=None)))
    named = {getattr(workload, "what", "") for workload in scenario.workloads}
    count = topology.cluster.frontends
    if count > 1 and f"f{count}" not in named:
        cluster = replace(topology.cluster, frontends=count - 1)
        yield _with(scenario, replace(topology, cluster=cluster))
    for name, spec in topology.peers.items():
        if spec.channels is None and name not in {getattr(each, "group", "") for each in scenario.workloads}:
            others = {other: kept for other, kept in topology.peers.items() if other != name}
            yield _with(scenario, replace(topology, peers=others))
        if spec.channel_config or spec.fees:
            alike = replace(spec, channel_config={}, fees={})
            yield _with(scenario, replace(topology, peers={**topology.peers, name: alike}))
        if spec.frontends:
            yield _with(
                scenario, replace(topology, peers={**topology.peers, name: replace(spec, frontends=0)})
            )
        if spec.count > 1:
            peers = {**topology.peers, name: replace(spec, count=spec.count - 1)}
            yield _with(scenario, replace(topology, peers=peers))
        if spec.channels is not None and spec.channels.each > 1:
            channels = replace(spec.channels, each=spec.channels.each - 1)
            yield _with(
                scenario, replace(topology, peers={**topology.peers, name: replace(spec, channels=channels)})
            )
    if topology.chain.block_interval_s is not None:
        yield _with(scenario, replace(topology, chain=replace(topology.chain, block_interval_s=None)))
    if reorgs := topology.chain.claim_reorgs:
        yield _with(scenario, replace(topology, chain=replace(topology.chain, claim_reorgs=reorgs // 2)))


def _milder(workload: wl.Workload) -> Iterator[wl.Workload]:
    yield from rules_of(workload).milder(workload)
    if isinstance(workload, wl.Fault) and workload.every_s is not None:
        yield replace(workload, every_s=None)
    if isinstance(workload, wl.Fault) and (for_s := getattr(workload, "for_s", 0.0)) > 0.5:
        yield replace(workload, for_s=round(for_s / 2, 3))


def _with(scenario: Scenario, topology: Topology) -> Scenario:
    return replace(scenario, topology=topology)
