"""The rounds of `lnsim bench failover`, for a cluster of any implementation."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from statistics import mean, median
from typing import Protocol

from msgspec import Struct

from lnsim.commands.bench.plan import Figures
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.checks.afterwards import pay
from lnsim.run.context import RunContext
from lnsim.scenario.model import (
    MAX_DURATION_S,
    ChannelsSpec,
    ClusterSpec,
    GraphSpec,
    PeersSpec,
    Scenario,
    Topology,
)
from lnsim.scenario.workloads import ANY_FRONTEND, BACKEND

PAYERS, PAYEES = "payers", "payees"
PAIRS = 4
CAPACITY_SAT = 16_000_000  # half of it pays for the most rounds that `--rounds` allows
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


class FailoverCluster(Protocol):
    """The cluster whose processes are killed. Its methods raise CallFailed while its backend is away."""

    limit_s: float  # a round that takes longer has failed
    heartbeat_s: float  # the period of the timer by which a dead backend is noticed

    async def has_all_processes(self) -> bool: ...

    async def has_usable_channels(self) -> bool: ...

    async def peer_counts(self) -> Counter[str]:
        """By frontend."""
        ...

    async def kill(self, process: str) -> None:
        """It is started again after 1.5 s, as by a service manager."""
        ...


def scenario_of(cluster: ClusterSpec, graph: GraphSpec | None = None) -> Scenario:
    peers = PeersSpec(count=PAIRS, channels=ChannelsSpec(capacity_sat=CAPACITY_SAT))
    topology = Topology(cluster=cluster, peers={PAYERS: peers, PAYEES: peers}, graph=graph)
    return Scenario(duration_s=MAX_DURATION_S, topology=topology)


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

    def __init__(self, context: RunContext, cluster: FailoverCluster) -> None:
        self.limit_s = cluster.limit_s
        self._context = context
        self._cluster = cluster
        self._pairs = list(zip(context.names([PAYERS]), context.names([PAYEES]), strict=True))
        self._random = context.stage.random("failover")
        self._payments_failed = 0

    async def play(self, rounds: int) -> Figures:
        if await self._time_until_paid(self._context.clock.now_s()) is None:
            raise CallFailed("payments do not settle, before anything was killed")
        figures = {
            kind: summarize(
                [await self._play_round(kind, self._cluster.kill) for _ in range(rounds)], self.limit_s
            )
            for kind in (ANY_FRONTEND, BACKEND)
        }
        await self._wait_until_healthy()
        return figures

    async def play_with(self, fault: Callable[[str], Awaitable[None]], rounds: int) -> Figures:
        """Rounds in which this hits the leading backend, in place of a kill."""
        played = [await self._play_round(BACKEND, fault) for _ in range(rounds)]
        await self._wait_until_healthy()
        return summarize(played, self.limit_s)

    async def _wait_until_healthy(self) -> None:
        async def is_healthy() -> bool:
            return await self._channels_are_usable() and await self._cluster.has_all_processes()

        await wait_until(is_healthy, self.limit_s, "all processes and peers back")

    async def _play_round(self, kind: str, fault: Callable[[str], Awaitable[None]]) -> FailoverRound:
        """Kill the leading backend, or the frontend with the most peers, while each payer has a payment under way."""
        context = self._context
        await self._wait_until_healthy()
        # Otherwise every kill would come at the same point of the timer that the recovery waits for.
        period_s = self._cluster.heartbeat_s if kind == BACKEND else REDIAL_TICK_S
        await asyncio.sleep(self._random.uniform(0, period_s))
        peers = await self._cluster.peer_counts()
        process, peers_served = (BACKEND, peers.total()) if kind == BACKEND else peers.most_common(1)[0]
        self._payments_failed = 0
        for payer, payee in self._pairs:
            context.background.begin(self._pay(payer, payee), "interrupted payment")
        await asyncio.sleep(self._random.uniform(0, MAX_HEAD_START_S))
        killed_s = context.clock.now_s()
        await fault(process)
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
        try:
            if not await self._cluster.has_usable_channels():
                return False
            for name in self._context.names([PAYERS, PAYEES]):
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
