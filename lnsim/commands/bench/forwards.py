"""Benchmark: forwarding from a payer through our cluster to a payee, with fsync on at all three nodes.

All benchmarks that make payments run their scenarios through `perform`, and make them with `pay`.
"""

import datetime as dt
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from statistics import median

from msgspec import Struct
from msgspec.structs import replace

from lnsim.commands.bench.measure import percentile
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.hub import NodeUnderTest
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of
from lnsim.run.context import RunContext
from lnsim.run.payment_log import PaymentLogLine
from lnsim.run.runner import RunInvocation, ScenarioRun
from lnsim.run.timing import ScenarioClock
from lnsim.run.workloads.payments import PaymentsWorkloadRunner
from lnsim.scenario.model import MAX_DURATION_S, BetweenSpec, ClusterSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.network import whole
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import BACKEND, HUB, Payments
from lnsim.stages.cluster.stage import ClusterStage
from node.errors import Refused

SEED = 0
CLUSTER = ClusterSpec(channels={"max_accepted_htlcs": 483})  # BOLT 2: most HTLCs that one side may offer
CAPACITY_SAT = 16_000_000  # LND takes no larger one as it comes
OUR_CAPACITY_SAT = 10 * CAPACITY_SAT  # it would drain channels of the size that others accept
AMOUNT_MSAT = 1_000_000  # above every dust limit, so each HTLC has an output, a script and a signature
PAYMENT_TIMEOUT_S = 120.0
WARM_UP_S = 1.0
TLS_IN_FLIGHT = 50
TURNS = 4  # of each kind of link

# A benchmark sets the start and concurrency of these payments, and ends the scenario.
PAYMENTS = Payments(payers=("payer",), payees=("payee",), amount_msat=(AMOUNT_MSAT, AMOUNT_MSAT), keysend=1.0)
SCENARIO = Scenario(
    duration_s=MAX_DURATION_S,
    topology=whole(
        Topology(
            cluster=CLUSTER,
            peers={"payer": PeersSpec(count=1), "payee": PeersSpec(count=1)},
            channels=(BetweenSpec(of=("payer", HUB, "payee"), capacity_sat=OUR_CAPACITY_SAT, balance=0.0),),
        )
    ),
    workloads=(PAYMENTS,),
)

Measure = Callable[[RunContext], Awaitable[Figures]]


class LoadResult(Struct, frozen=True):
    """The latencies and failures of one payment load."""

    latencies_s: list[float]  # of those that settled
    failures: Counter[str]  # by reason
    duration_s: float

    @property
    def settled(self) -> int:
        return len(self.latencies_s)

    def latency_ms(self, share: float) -> float:
        return percentile(self.latencies_s, share) * 1_000


async def perform(stage_of: Callable[[MetricsRecorder], Awaitable[Stage]], measure: Measure) -> Figures:
    """A run as `lnsim run` has it, with `measure` as its timeline. Raises Refused where it fails or breaks an invariant."""
    clock, figures = ScenarioClock(), Figures()

    async def timeline(context: RunContext) -> None:
        context.logs_routes = False
        figures.update(await measure(context))

    origin = RunInvocation("cluster", "lnsim bench", dt.datetime.now(dt.UTC).isoformat(timespec="seconds"))
    result = await ScenarioRun(
        await stage_of(MetricsRecorder(clock.now_s)), clock, origin, QuietDisplay().say
    ).run(timeline)
    if result.complaints:
        raise Refused(result.complaints[0])
    return figures


async def pay(
    context: RunContext,
    users: Sequence[int],
    seconds: float,
    invoices: dict[str, str] | None = None,
    *,
    most: int | None = None,
) -> LoadResult:
    """Keep `users[i]` payments of workload i in flight for `seconds`. Raises CallFailed if none settles."""
    lines = list[PaymentLogLine]()
    context.payment_log, began_s = lines.append, context.clock.now_s()
    workloads = []
    for number, count in enumerate(users):
        if not count:
            continue
        spec = context.stage.scenario.workloads[number]
        assert isinstance(spec, Payments), "a benchmark has no other"
        spec = replace(spec, users=count, start_s=began_s, duration_s=seconds, count=most)
        workloads.append(PaymentsWorkloadRunner(context, spec, number).run(invoices))
    await all_of(*workloads)
    if await context.background.drain(PAYMENT_TIMEOUT_S):
        raise CallFailed("some payments have no end")
    latencies_s = [line.latency_s or 0.0 for line in lines if line.outcome == "settled"]
    failures = Counter(line.reason for line in lines if line.outcome != "settled")
    if not latencies_s:
        raise CallFailed(f"no payment settled: {dict(failures)}")
    return LoadResult(latencies_s, failures, context.clock.now_s() - began_s)


async def run(plan: BenchmarkPlan) -> Figures:
    """For each number of payments in flight: what a payer gets, and what a forward costs our backend.

    Payer and payee are standalone nodes in processes of their own; between them a backend and two frontends. All three
    nodes write to SQLite on disk, WAL with synchronous=FULL. One channel on either side with all 483 slots, anchor type;
    1,000 sat each way, never dust. A payer's latency runs from starting the payment (route finding included) to its being
    settled. CPU is that of the backend process alone, user and system; fsyncs are its transactions, one sync of the
    write-ahead log each.
    """

    async def loads(context: RunContext) -> Figures:
        return {str(count): await load(context, count, plan.seconds) for count in plan.in_flight}

    return await on_a_cluster(plan, "forwards", loads)


async def run_tls(plan: BenchmarkPlan) -> Figures:
    """What TLS on the link costs: the backend's CPU for a forward over TLS on loopback and over Unix sockets.

    Two clusters as `forwards` has them, at the same time, loaded in turns: what slows the machine down slows down both.
    """

    async def in_turns(unix: RunContext, tls: RunContext) -> Figures:
        loads = [await load(each, TLS_IN_FLIGHT, plan.seconds / TURNS) for each in (unix, tls) * TURNS]
        unix_ms, tls_ms = (median(each["backend_cpu_ms"] for each in loads[first::2]) for first in (0, 1))
        return {"unix_cpu_ms": unix_ms, "tls_cpu_ms": tls_ms, "ratio": tls_ms / unix_ms}

    return await on_a_cluster(
        plan, "unix", lambda unix: on_a_cluster(plan, "tls", partial(in_turns, unix), tls=True)
    )


async def on_a_cluster(plan: BenchmarkPlan, name: str, measure: Measure, *, tls: bool = False) -> Figures:
    """Run `measure` on a cluster, after a warm-up with payments. Raises Refused."""

    async def stage_of(recorder: MetricsRecorder) -> Stage:
        stage = ClusterStage(SCENARIO, SEED, recorder, QuietDisplay().say, directory=plan.scratch(name))
        stage.workers_host.is_durable = True
        if tls:
            stage.cluster.use_tls()
        return stage

    async def warm(context: RunContext) -> Figures:
        await pay(context, [1], min(WARM_UP_S, plan.seconds))
        return await measure(context)

    return await perform(stage_of, warm)


def cluster_of(context: RunContext) -> NodeUnderTest:
    assert isinstance(context.stage, ClusterStage), "`on_a_cluster` made it"
    return context.stage.cluster


async def load(context: RunContext, in_flight: int, seconds: float) -> Figures:
    """The figures of `forwards` for one number in flight. Raises CallFailed where a payment fails."""
    cluster = cluster_of(context)
    backend = cluster.supervisor.children[BACKEND]

    async def commits() -> int:
        return int((await calls(cluster.api).getinfo())["store"]["commits"])

    commits_before, before_s = await commits(), backend.usage().cpu_s
    paid = await pay(context, [in_flight], seconds)
    if paid.failures:
        raise CallFailed(f"payments failed: {dict(paid.failures)}")
    return {
        "settled_per_s": paid.settled / paid.duration_s,
        "p50_ms": paid.latency_ms(0.5),
        "p99_ms": paid.latency_ms(0.99),
        "backend_cpu_ms": (backend.usage().cpu_s - before_s) / paid.settled * 1_000,
        "fsyncs": (await commits() - commits_before) / paid.settled,
    }
