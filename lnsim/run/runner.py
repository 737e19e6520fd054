"""One run of a scenario in any mode: start, build, run the workloads, settle, check and stop."""

import asyncio
import os
import platform
from collections.abc import Awaitable, Callable, Mapping
from importlib.metadata import PackageNotFoundError, version
from typing import Any

from msgspec import Struct

from lnsim.metrics.recorder import OnSample
from lnsim.peers.gauges import generator_bottleneck
from lnsim.process.api_client import CallableNode, CallFailed
from lnsim.process.process import ProcessFailed
from lnsim.report.live import LiveMetrics, WatchedRun
from lnsim.report.result import Check, RunResult
from lnsim.run.builder import NetworkBuilder, Say
from lnsim.run.caveats import caveats
from lnsim.run.checks import balances, on_chain
from lnsim.run.checks.afterwards import leaks, pay_all, within_policies
from lnsim.run.checks.channel_payments import dead_channels
from lnsim.run.checks.claim_reorgs import ClaimReorger
from lnsim.run.checks.close_resolution import (
    BURIED_BLOCKS,
    RELAYED_PER_KW,
    LiveChannelsView,
    mine_until_resolved,
    wait_for_others,
)
from lnsim.run.checks.invariants import check, claim_cost_msat
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.liveness import LIVENESS, PATIENCE_S, simulated_peers, unfinished
from lnsim.run.checks.load import BUILT, NO_LOAD, OFFERED, missing_peers, offered
from lnsim.run.checks.needs import (
    ALL_PAY,
    ENDED_EARLY,
    LEFT_OUT,
    NO_LEAK,
    TOTALS,
    TRUE_OUTCOMES,
    Found,
    Need,
    not_checked,
    unmet_needs,
)
from lnsim.run.checks.offers import OFFERS, reconcile_offers
from lnsim.run.checks.reports import attribute_fees, false_reports, false_totals, read_totals
from lnsim.run.context import RunContext, WorkloadTasks
from lnsim.run.derived_metrics import SAMPLE_S, PaymentRateSampler, count_forwards
from lnsim.run.expectations import EndedEarly, ExpectationChecker
from lnsim.run.host import StageWithHost, host_of
from lnsim.run.payment_log import PaymentLog
from lnsim.run.script import ScriptFailed
from lnsim.run.timing import ScenarioClock
from lnsim.run.workloads.blocks import mine_every
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import needs
from lnsim.scenario.clusters import TAKEOVERS
from lnsim.scenario.metrics import uncounted
from lnsim.scenario.model import Scenario
from lnsim.scenario.network import edges
from lnsim.scenario.policies import ChannelEnd
from lnsim.scenario.registry import runners
from lnsim.scenario.scopes import scopes
from lnsim.scenario.stage import Stage, chain_of
from lnsim.scenario.workloads import HUB

DRAIN_TIMEOUT_S = 90.0  # for payments in flight: above any patience of a payer that is not held up
STOPPED = "stopped by hand"
BURY_BLOCKS = 7  # so that what was opened or closed last is deep enough
REBROADCAST_S = 1.0  # after a block, for what a full mempool had evicted
GOSSIP_S = 3.0  # for a splice's announcement to arrive, or its nodes are pruned with the old channel
PACKAGES = ("lnsim", "msgspec", "coincurve", "wallycore", "cryptography", "uvloop")

Timeline = Callable[[RunContext], Awaitable[None]]


class RunInvocation(Struct, frozen=True):
    """The mode, command and start time of a run, for its report."""

    mode: str
    command: str
    started: str
    payment_log: PaymentLog | None = None
    live: LiveMetrics | None = None
    on_sample: OnSample | None = None


class ScenarioRun:
    """`result` is set once it has run. `phase` is for the display."""

    def __init__(self, stage: Stage, clock: ScenarioClock, origin: RunInvocation, say: Say) -> None:
        """`clock` is that of the stage's recorder, and starts again when the scenario does."""
        self.stage = stage
        self.phase = "starting"
        self.context: RunContext | None = None  # once the workloads begin
        self._first_block: int | None = None  # of the balance checks; None: as far back as a reorg may go
        self._origin = origin
        self._say = say
        self._violations: list[str] = []
        self._checks: list[Check] = []
        self._built: Check | None = None
        self._unmet: set[Need] | None = None  # once the final checks have run
        self._warnings: list[str] = []
        self._clock = clock
        self._sampled_s = 0.0
        self._lasted_s = stage.scenario.duration_s
        self.judge = ExpectationChecker(stage.scenario, stage.recorder)
        stage.recorder.on_sample = origin.on_sample
        if origin.live is not None:
            origin.live.watch(WatchedRun(stage.scenario, origin.mode, stage.seed, stage.recorder))

    @property
    def now_s(self) -> float:
        """Seconds of the scenario; 0 until it begins and once it is over."""
        return self._clock.now_s() if self.phase in ("running", "settling", "checking") else 0.0

    @property
    def violations_so_far(self) -> list[str]:
        """What the stage and the workloads have found, ahead of the final checks."""
        found = {} if self.context is None else self.context.ledger.violations
        return [*self.stage.complaints, *(violation for some in found.values() for violation in some)]

    async def run(self, timeline: Timeline | None = None) -> RunResult:
        """Failures of the run raise nothing: they are in the result.

        A `timeline` runs in place of the scenario's workloads, with no blocks and no samples beside it.
        """
        began_s = asyncio.get_running_loop().time()
        try:
            await self.stage.start()
            self.phase = "building"
            builder = await self._build()
            await self._middle(builder.opened, timeline)
        except (CallFailed, ProcessFailed, ScriptFailed, TimeoutError) as failure:
            self._violations.append(f"{self.phase}: {str(failure) or type(failure).__name__}")
            self._say("bad", self._violations[-1])
            if self.phase == "running":
                self._lasted_s = self._clock.now_s()
        except EndedEarly as early:
            self._lasted_s = self._clock.now_s()
            self._warnings.append(f"ended after {self._lasted_s:.1f} s, invariants unchecked: {early}")
        finally:
            self.phase = "stopping"
            if self.context is not None:
                self.context.ledger.give_up_unanswered()
            await self.stage.stop()
        self._violations[:0] = self.stage.complaints  # what was noticed as it happened is nearest the cause
        left = self.stage.left_over()
        self._checks.append(Check("no process left behind", left == 0))
        if left:
            self._violations.append(f"{left} processes left behind")
        self.phase = "done"
        return self._result(asyncio.get_running_loop().time() - began_s)

    def aborted_result(self, why: str) -> RunResult:
        """The result of a run that was cut short. Its final balances are unknown."""
        self.phase = "done"
        self._violations += [*self.stage.complaints, why]
        self._lasted_s = min(self._lasted_s, self._clock.now_s())
        return self._result(self._clock.now_s())

    async def _build(self) -> NetworkBuilder:
        builder = NetworkBuilder(self.stage, self._say)
        try:
            await builder.build()
        except (CallFailed, ProcessFailed, TimeoutError):
            self._built = Check(BUILT, holds=False)
            raise
        missing = list(missing_peers(self.stage.scenario, builder.connected))
        self._built = Check(BUILT, not missing)
        self._violations += missing
        return builder

    async def _middle(self, opened: Mapping[tuple[str, str], ChannelEnd], timeline: Timeline | None) -> None:
        stage = self.stage
        whole: dict[str, Any] = {n.name: n for group in stage.groups.values() for n in group.nodes}
        nodes: dict[str, CallableNode] = whole if stage.hub is None else {HUB: stage.hub, **whole}
        node_ids = {HUB: stage.hub_id, **{name: node.node_id for name, node in whole.items()}}
        ledger = ExpectedBalances(nodes, node_ids, hub_alone=_forwards_alone(stage.scenario))
        ledger.first_block = self._first_block
        before = await balances.read(nodes, stage.chain, ledger)
        totals_before = await read_totals(nodes)
        self._clock.restart()
        self.judge.begin()
        if stage.scenario.topology.cluster.standby:
            stage.recorder.count(TAKEOVERS, 0)  # reported even if it stays 0
        rates = PaymentRateSampler(stage.recorder, self._clock)
        self.context = RunContext(
            stage, ledger, self._clock, rates, WorkloadTasks(), self._origin.payment_log
        )
        self.phase = "running"
        stage.limit_cpu(is_limited=True)
        given_up = await self._workloads(self.context, timeline)
        stage.limit_cpu(is_limited=False)
        await self._confirm_all(ledger)
        after = await balances.read(nodes, stage.chain, ledger)
        if ledger.negotiators and not after.complaints:
            # BOLT 7 keeps a spent funding for 72 blocks, in just those graphs that had it before its splice
            await asyncio.sleep(GOSSIP_S)
            await chain_of(stage).mine(BURIED_BLOCKS)
        after, probed = await self._afterwards(ledger, opened, before, after)
        if stage.hub is not None and not ledger.violations.get(LIVENESS):
            # if the balances are not settled, they have been waited for already
            ledger.violations[LIVENESS] = await unfinished(
                stage, ledger, 0.0 if after.complaints else PATIENCE_S
            )
        if learnt := await ledger.learn_unknown():
            stage.recorder.count("payments.settled_unseen", learnt)
        await ledger.learn_withdrawals()
        if isinstance(stage, StageWithHost):
            on_chain.learn_deposits(ledger, stage.host)
            await on_chain.find_frozen_utxos(ledger)
            if needs(stage.scenario, wl.FeeMarket):
                on_chain.ask_oracle(ledger, stage.host, stage.recorder)
        if ledger.offers:
            ledger.violations[OFFERS] = await reconcile_offers(ledger)
        await self._count_losses(ledger, before, after)
        self.phase = "checking"
        totals_after = await read_totals(nodes)
        attribute_fees(totals_before, totals_after, ledger)
        odd = list(false_totals(totals_before, totals_after, ledger))
        is_whole = ledger.recoverable_msat is None  # a lost database loses its totals too
        counted = [(TOTALS, odd)] if is_whole else []
        more = (*probed, *counted, *ledger.violations.items(), *await self._seen_inside(ledger, after))
        await self._check(ledger, before, after, given_up, *more)

    async def _confirm_all(self, ledger: ExpectedBalances) -> None:
        """Confirm pending transactions, since the balance checks count only the fees in blocks."""
        stage, chain = self.stage, self.stage.chain
        if chain is None:
            return
        if needs(stage.scenario, wl.FeeMarket):
            await chain.follow_fees(())
            await chain.mine(1)
            await asyncio.sleep(REBROADCAST_S)
        if not ledger.touched_the_chain:
            return
        if stage.scenario.topology.chain.min_feerate_per_kw is not None:
            await chain.fill_blocks(RELAYED_PER_KW)
        await chain.mine(BURY_BLOCKS)
        await self._learn_dead_fundings(ledger)
        if ledger.unfunded and not ledger.forced:  # a reorg could still bring them back
            await chain.mine(BURIED_BLOCKS)
        if ledger.has_migrated:
            await on_chain.finish_migration(ledger, host_of(stage), chain)

    async def _learn_dead_fundings(self, ledger: ExpectedBalances) -> None:
        if ledger.has_funded:
            await on_chain.learn_dead_fundings(ledger, host_of(self.stage), self.stage.recorder)

    async def _afterwards(
        self,
        ledger: ExpectedBalances,
        opened: Mapping[tuple[str, str], ChannelEnd],
        before: balances.BalanceSnapshot,
        after: balances.BalanceSnapshot,
    ) -> tuple[balances.BalanceSnapshot, list[Found]]:
        """Count the forwards, and make the final test payments. Returns the new balances and the findings."""
        stage, stuck, left = self.stage, list[str](), list[str]()
        # a lost database takes its history along
        if ledger.recoverable_msat is None and not after.complaints:
            await count_forwards(
                stage.scenario.topology, ledger.nodes, opened, before.channels, stage.recorder
            )
        if stage.hub is not None and not after.complaints:
            usable = within_policies(after.channels, opened)
            stuck = await pay_all(ledger, usable, stage.random("afterwards"))
            left = await leaks(stage, ledger, usable)
            peers = frozenset(simulated_peers(stage))
            if dead := await dead_channels(ledger, opened, peers, stage.random("channel payments")):
                ledger.violations.setdefault(LIVENESS, []).extend(dead)
            if stage.chain is not None and ledger.touched_the_chain:
                await stage.chain.mine(1)  # for what was swept since: by LDK, or as fees have fallen
            after = await balances.read(ledger.nodes, stage.chain, ledger)
        return after, [(ALL_PAY, stuck), (NO_LEAK, left)]

    async def _check(
        self,
        ledger: ExpectedBalances,
        before: balances.BalanceSnapshot,
        after: balances.BalanceSnapshot,
        given_up: int,
        *more: Found,
    ) -> None:
        self._checks, violations = await check(self.stage, ledger, before, after, given_up, *more)
        self._unmet = unmet_needs(self.stage, ledger, before, after)
        self._violations += violations

    async def _seen_inside(self, ledger: ExpectedBalances, after: balances.BalanceSnapshot) -> list[Found]:
        """The invariants that only a world can check."""
        if not isinstance(self.stage, StageWithHost):
            return []
        host, dust_msat = self.stage.host, claim_cost_msat(self.stage.scenario)
        if ledger.recoverable_msat is not None:
            ledger.recoverable_msat -= host.forfeited_msat()
        untrue = await false_reports(ledger, host.reports, after.remains.taken, dust_msat)
        return [(TRUE_OUTCOMES, untrue), *host.findings()]

    async def _count_losses(
        self, ledger: ExpectedBalances, before: balances.BalanceSnapshot, after: balances.BalanceSnapshot
    ) -> None:
        """Record what force closes cost, so that the balance checks allow for it."""
        if not ledger.forced:
            return
        ledger.drop_unconfirmed_breaches(after.remains.commitments)
        await ledger.learn_unclaimed(after.remains.taken)
        count = self.stage.recorder.count
        count("closes.fees_sat", after.fees_sat - before.fees_sat)
        count("closes.left_sat", after.left_sat)
        count("closes.unclaimed_msat", sum(msat for _, msat in ledger.unclaimed))

    async def _workloads(self, context: RunContext, timeline: Timeline | None) -> int:
        """Run all workloads and their tasks, while mining and sampling.

        Returns how many tasks never ended.
        """
        beside = []
        if timeline is None:
            beside = [asyncio.create_task(context.rates.run()), asyncio.create_task(self._sample())]
            if (interval_s := self.stage.scenario.topology.chain.block_interval_s) is not None:
                beside.append(asyncio.create_task(mine_every(context, interval_s)))
        try:
            await (timeline or self._play)(context)
            self.phase = "settling"
            if isinstance(self.stage, StageWithHost):
                # the balance checks read it, whether or not the hub has needed it since
                self.stage.host.load_wallet()
            if context.ledger.forced:
                await self._bury(context)
            given_up = await context.background.drain(DRAIN_TIMEOUT_S)
            if timeline is None and self._clock.now_s() - self._sampled_s >= SAMPLE_S / 2:
                beside.append(asyncio.create_task(self._sample_once()))  # the last second
                await asyncio.wait(beside[-1:])
        except ExceptionGroup as failures:
            raise _first(failures) from failures
        else:
            return given_up
        finally:
            context.background.abandon()  # drained already, unless the run ends early
            for task in beside:
                task.cancel()
            await asyncio.gather(*beside, return_exceptions=True)

    async def _play(self, context: RunContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._judging())
            for number, workload in enumerate(self.stage.scenario.workloads):
                group.create_task(run_workload(context, workload, number), name=f"workload {number}")

    async def _bury(self, context: RunContext) -> None:
        """Mine until force closes are resolved, since payments may be waiting for them."""
        ledger, chain = context.ledger, chain_of(self.stage)
        spec = self.stage.scenario.topology.chain
        reorgs = ClaimReorger(chain, spec.claim_reorgs, self.stage.recorder) if spec.claim_reorgs else None
        # a block of the interval would confirm a claim again before its node is asked
        context.block_stalls += reorgs is not None
        await self._learn_dead_fundings(ledger)
        nodes = ledger.nodes
        if ledger.unfunded:
            nodes = {name: LiveChannelsView(node, ledger.unfunded) for name, node in nodes.items()}
        await mine_until_resolved(nodes, chain, ledger.forced, spec.min_feerate_per_kw, reorgs)
        context.block_stalls -= reorgs is not None
        if self.stage.versions and ledger.first_block is not None:
            await wait_for_others(ledger.nodes, chain, ledger.first_block, ledger.forced)

    async def _judging(self) -> None:
        """Check expectations until the scenario ends.

        With `fail_fast`, raises EndedEarly once one cannot hold.
        """
        duration_s = self.stage.scenario.duration_s
        while (now_s := self._clock.now_s()) < duration_s:
            await self._clock.until(min(now_s + SAMPLE_S, duration_s))
            for text in self.judge.newly_failed(self._clock.now_s()):
                self.stage.recorder.mark("bad", f"can't hold any more: {text}")
                if self.stage.scenario.fail_fast:
                    raise EndedEarly(text)

    async def _sample(self) -> None:
        while True:
            await asyncio.sleep(SAMPLE_S)
            if self._clock.now_s() - self._sampled_s >= SAMPLE_S / 2:
                await self._sample_once()

    async def _sample_once(self) -> None:
        self._sampled_s = self._clock.now_s()
        await self.stage.sample()

    def _result(self, wall_s: float) -> RunResult:
        scenario, recorder = self.stage.scenario, self.stage.recorder
        expectations = self.judge.checks(self._lasted_s)
        measured = recorder.metrics()
        metrics = dict(sorted((uncounted(measured) | measured | self.judge.asked()).items()))
        limited, series = generator_bottleneck(metrics), recorder.series()
        load, is_early = offered(scenario, metrics), self._unmet is None
        skipped = not_checked(self._checks, self._unmet or (), ENDED_EARLY if is_early else LEFT_OUT)
        if load is None or (is_early and load.holds):
            load, skipped[OFFERED] = None, ENDED_EARLY if is_early else NO_LOAD
        return RunResult(
            name=scenario.name,
            claim=scenario.claim,
            mode=self._origin.mode,
            seed=self.stage.seed,
            command=self._origin.command,
            started=self._origin.started,
            duration_s=self._lasted_s,
            wall_s=wall_s,
            versions={**_versions(), **self.stage.versions},
            machine=_machine(),
            metrics=metrics,
            scopes=scopes(scenario),
            series=series,
            marks=recorder.marks,
            histograms=recorder.snapshot().histograms,
            expectations=expectations,
            invariants=[*self._checks, *filter(None, (self._built, load))],
            not_checked=skipped,
            complaints=self._violations,
            warnings=[
                *self._warnings,
                *([limited] if limited else []),
                *caveats(scenario, metrics, series),
                *self.stage.warnings,
            ],
        )


def _forwards_alone(scenario: Scenario) -> bool:
    """Whether all fees are the hub's. A blinded path to the hub may begin at a peer, which then takes one."""
    payments = (each for each in scenario.workloads if isinstance(each, wl.Payments))
    is_star = all(HUB in (edge.opener, edge.acceptor) for edge in edges(scenario.topology))
    return is_star and not any(each.offers and HUB in each.payees for each in payments)


def _first(failures: BaseException) -> BaseException:
    """The first exception inside nested exception groups."""
    while isinstance(failures, BaseExceptionGroup):
        failures = failures.exceptions[0]
    return failures


async def run_workload(context: RunContext, workload: wl.Workload, number: int) -> None:
    await runners()[type(workload)](context, workload, number).run()


def _versions() -> dict[str, str]:
    found = {"python": platform.python_version()}
    for package in PACKAGES:
        try:
            found[package] = version(package)
        except PackageNotFoundError:
            continue
    return found


def _machine() -> dict[str, str]:
    return {
        "system": f"{platform.system()} {platform.release()}",
        "cpus": str(os.cpu_count()),
        "processor": platform.machine(),
    }
