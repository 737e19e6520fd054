"""Benchmark: the time until peers are back and payments settle, after a frontend or the leading backend is killed."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from statistics import mean, median

from msgspec import Struct

from lnsim.commands.bench.busy import lacks_postgres
from lnsim.commands.bench.forwards import SEED, cluster_of, perform
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.checks.afterwards import pay
from lnsim.run.context import RunContext
from lnsim.scenario.model import MAX_DURATION_S, ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import ANY_FRONTEND, BACKEND, HUB
from lnsim.stages.cluster.stage import ClusterStage
from node.backend.store.lease_deadline import RENEW_SHARE
from node.errors import Refused

PAYERS, PAYEES = "payers", "payees"
PAIRS = 4
CAPACITY_SAT = 16_000_000  # half of it pays for the most rounds that `--rounds` allows
ROUND_LIMIT_S = 60.0  # beyond the lease; a round that takes longer has failed
POLL_S = 0.02
RETRY_S = 0.05  # after a payment has failed
MAX_HEAD_START_S = 0.05  # of the payments that a kill interrupts: about the time that they take
REDIAL_TICK_S = 0.5  # a node looks for offline peers this often


class FailoverRound(Struct, frozen=True):
    """Times are from the kill, and None for what did not happen within the limit."""

    peers_back_s: float | None = None  # both ends of every channel call it usable
    paid_s: float | None = None  # every payer has settled a payment that it began after the kill
    peers_served: int = 0  # by the killed process
    payments_failed: int = 0


def run(plan: BenchmarkPlan) -> Figures:
    """Rounds of SIGKILL on a cluster with two frontends, and a leader and a standby on PostgreSQL. Raises Refused.

    A killed process is started again after 1.5 s, as a service manager would do, and the next round waits for it.
    """
    if lacks := lacks_postgres():
        raise Refused(f"failover: needs {lacks}")
    peers = PeersSpec(count=PAIRS, channels=ChannelsSpec(capacity_sat=CAPACITY_SAT))
    cluster = ClusterSpec(standby=True, backend={"lease_s": plan.lease_s})
    topology = Topology(cluster=cluster, peers={PAYERS: peers, PAYEES: peers})
    scenario = Scenario(duration_s=MAX_DURATION_S, topology=topology)

    async def stage_of(recorder: MetricsRecorder) -> Stage:
        return ClusterStage(scenario, SEED, recorder, QuietDisplay().say, directory=plan.scratch("failover"))

    async def measure(context: RunContext) -> Figures:
        runner = FailoverRunner(context, plan.lease_s)
        await runner.warm_up()
        figures: Figures = {"lease_s": plan.lease_s}
        for process in (ANY_FRONTEND, BACKEND):
            rounds = [await runner.play_round(process) for _ in range(plan.failover_rounds)]
            figures[process] = summarize(rounds, runner.limit_s)
        await runner.wait_until_healthy()
        return figures

    return asyncio.run(perform(stage_of, measure))  # uvloop cannot start the server as another user


def summarize(rounds: Sequence[FailoverRound], limit_s: float) -> Figures:
    """A time that was not reached counts as the limit, so a failed round cannot improve a figure."""

    def spread(times_s: Sequence[float | None]) -> Figures:
        capped_s = [limit_s if time_s is None else time_s for time_s in times_s]
        return {"median_s": median(capped_s), "worst_s": max(capped_s)}

    return {
        "rounds": len(rounds),
        "failed_rounds": sum(None in (result.peers_back_s, result.paid_s) for result in rounds),
        "peers_served": mean(result.peers_served for result in rounds),
        "peers_back": spread([result.peers_back_s for result in rounds]),
        "paid": spread([result.paid_s for result in rounds]),
        "payments_failed": sum(result.payments_failed for result in rounds),
    }


class FailoverRunner:
    """Plays one round at a time. Its methods raise CallFailed if the cluster does not recover at all."""

    def __init__(self, context: RunContext, lease_s: float) -> None:
        self.limit_s = lease_s + ROUND_LIMIT_S
        self._context = context
        self._stage = context.stage
        self._renewal_s = lease_s * RENEW_SHARE
        self._pairs = list(zip(context.names([PAYERS]), context.names([PAYEES]), strict=True))
        self._random = context.stage.random("failover")
        self._payments_failed = 0

    async def warm_up(self) -> None:
        if await self._time_until_paid(self._context.clock.now_s()) is None:
            raise CallFailed("payments do not settle, before anything was killed")

    async def wait_until_healthy(self) -> None:
        async def is_healthy() -> bool:
            processes = cluster_of(self._context).supervisor.children.values()
            if not all(process.is_up for process in processes) or not await self._channels_are_usable():
                return False
            info = await calls(self._context.node(HUB)).getinfo()
            return len(info["frontends"]) == len(self._stage.frontends)

        await wait_until(is_healthy, self.limit_s, "all processes and peers back")

    async def play_round(self, kind: str) -> FailoverRound:
        """Kill the leading backend, or the frontend with the most peers, while each payer has a payment under way."""
        context = self._context
        await self.wait_until_healthy()
        # Otherwise every kill would come at the same point of the timer that the recovery waits for.
        await asyncio.sleep(self._random.uniform(0, self._renewal_s if kind == BACKEND else REDIAL_TICK_S))
        peers = Counter(peer["frontend"] or "" for peer in await calls(context.node(HUB)).peers())
        process, peers_served = (BACKEND, peers.total()) if kind == BACKEND else peers.most_common(1)[0]
        self._payments_failed = 0
        for payer, payee in self._pairs:
            context.background.begin(self._pay(payer, payee), "interrupted payment")
        await asyncio.sleep(self._random.uniform(0, MAX_HEAD_START_S))
        killed_s = context.clock.now_s()
        await self._stage.kill(process)
        peers_back_s, paid_s = await all_of(self._time_until_back(killed_s), self._time_until_paid(killed_s))
        await context.background.wait(self.limit_s)
        return FailoverRound(peers_back_s, paid_s, peers_served, self._payments_failed)

    async def _time_until_back(self, killed_s: float) -> float | None:
        try:
            async with asyncio.timeout(self.limit_s):
                while True:
                    await asyncio.sleep(POLL_S)  # first, so that the peers have seen their sockets close
                    if await self._channels_are_usable():
                        return self._context.clock.now_s() - killed_s
        except TimeoutError:
            return None

    async def _channels_are_usable(self) -> bool:
        """Both ends are asked: peers do not notice a dead backend, and a backend may not yet miss a frontend."""
        if not self._stage.is_up(BACKEND):
            return False
        try:
            for name in self._context.names([HUB, PAYERS, PAYEES]):
                if not all(channel["usable"] for channel in await calls(self._context.node(name)).channels()):
                    return False
        except CallFailed:
            return False
        return True

    async def _time_until_paid(self, killed_s: float) -> float | None:
        clock = self._context.clock

        async def pay_until_settled(payer: str, payee: str) -> bool:
            while clock.now_s() < killed_s + self.limit_s:
                if await self._pay(payer, payee):
                    return True
                await asyncio.sleep(RETRY_S)
            return False

        # They are not cancelled at the limit: the final balances need every payment's outcome.
        tasks = [self._context.background.begin(pay_until_settled(*pair), "payment") for pair in self._pairs]
        done, pending = await asyncio.wait(tasks, timeout=self.limit_s)
        return None if pending or not all(task.result() for task in done) else clock.now_s() - killed_s

    async def _pay(self, payer: str, payee: str) -> bool:
        failure = await pay(self._context.ledger, payer, payee)
        self._payments_failed += bool(failure)
        return not failure
