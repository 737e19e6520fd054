"""The demo: an interactive run of a scenario, in which keys and commands inject faults."""

import asyncio
import contextlib
import shlex
import signal
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any, TypeVar

from msgspec.structs import replace

from lnsim.chain.model import COIN, in_coins
from lnsim.commands.demo.breach import BreachDemo
from lnsim.commands.demo.options import TOR, DemoOptions, scenario_of
from lnsim.commands.demo.splice import SpliceDemo
from lnsim.commands.demo.watch import DemoMonitor, DemoTor
from lnsim.commands.view.scene import BreachState, ViewSnapshot, scene_of
from lnsim.metrics.recorder import MetricsRecorder, failures
from lnsim.peers.foreign.bitcoind import version
from lnsim.peers.foreign.driver import require
from lnsim.process.api_client import CallFailed
from lnsim.process.run_directory import Command, listen, make_run_directory, remove_run_directory
from lnsim.report.result import CONSERVED, RunResult
from lnsim.run.builder import NetworkBuilder
from lnsim.run.checks.balances import BalanceSnapshot, htlcs_left, lost_channels
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.needs import ENDS_AGREE, Found
from lnsim.run.context import RunContext, WorkloadTasks
from lnsim.run.runner import RunInvocation, ScenarioRun
from lnsim.run.timing import ScenarioClock
from lnsim.scenario.policies import ChannelEnd
from lnsim.scenario.workloads import ANY_FRONTEND, BACKEND, HUB
from lnsim.stages.cluster.stage import ClusterStage
from lnsim.stages.onion.needed import require_tor
from node.errors import Refused

LOOK_S = 0.5
REFILL_S = 3.0  # long enough to see that a frontend that is back is empty
CALM_S = 3.0  # most that is waited for payments to end, before a theft and after it
MAX_REASONS = 10
STARTING = ("starting", "building")
PHASES = {"building": "opening channels", "checking": "reconciling balances"}
KILLABLE = "use frontend, f1, f2 ..., backend, or tor (with --tor)"

T = TypeVar("T")
Show = Callable[[Callable[[], ViewSnapshot], Callable[[str], None]], Coroutine[Any, Any, None]]


class DemoStopped(Exception):  # noqa: N818 - somebody wanted it so
    """The demo was stopped before it had anything to summarize."""


class DemoRun(ScenarioRun):
    """`perform` returns the summary; everything that was started is gone by then."""

    stage: ClusterStage

    def __init__(self, options: DemoOptions, place: Path) -> None:
        """Raises Refused where a program is missing."""
        if options.bitcoind:
            require("bitcoind", "--bitcoind")
        if options.tor:
            require_tor("--tor")
        scenario, clock = scenario_of(options), ScenarioClock()
        recorder = MetricsRecorder(clock.now_s)
        stage = ClusterStage(scenario, options.seed, recorder, self._tell, web=options.web, directory=place)
        stage.probes_onion = False  # its connections would be drawn as guests
        super().__init__(stage, clock, RunInvocation("cluster", "", ""), self._tell)
        self._options = options
        self._watch = DemoMonitor(stage)
        self._tor = None if stage.onion is None else DemoTor(stage.onion, stage.frontends, self._tell)
        self._breaches = BreachDemo(stage, self._watch.now_s, self._tell)
        self._splices = SpliceDemo(stage, self._tell)
        self._stop = asyncio.Event()
        self._pressed = WorkloadTasks()  # what keys have begun
        self._chain_version = ""
        self._gift_fees_sat = 0  # which the miner paid, and no node
        self._lost: dict[str, int] | None = None  # set once the final balances are read
        self._missed = dict.fromkeys(range(len(options.faults)), "the demo ended before")  # kills, and why

    async def perform(self, show: Show) -> dict[str, Any]:
        """Raises DemoStopped, or CallFailed if the run was aborted."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._stop.set)
        with contextlib.closing(await listen(self.stage.cluster.directory, self._obey)):
            running = _first_of(self.run(), self._stopped_early())
            result = await _first_of(running, show(self.scene, self.press), self._look())
        if result is None or self._lost is None:
            raise CallFailed("\n".join(result.complaints if result else ()))
        return self._summary(result, self._lost)

    async def _stopped_early(self) -> None:
        await self._stop.wait()
        if self.phase in STARTING:
            raise DemoStopped
        await asyncio.Event().wait()

    # where it differs from other runs

    async def _build(self) -> NetworkBuilder:
        self._chain_version = await version(self.stage.cluster.chain)
        if self._options.bitcoind:
            self._tell("info", f"on {self._chain_version}")
        self._builder = NetworkBuilder(self.stage, self._tell)
        await self._builder.build(spread=True)
        self._first_block = await self.stage.chain.height()
        return self._builder

    async def _play(self, context: RunContext) -> None:
        context.payment_log, context.logs_routes = self._watch.paid, False
        kills = [asyncio.create_task(self._kill_later(number)) for number in self._missed]
        try:
            await _first_of(
                super()._play(context), self._stop.wait(), self._refill(), self._breaches.remember()
            )
        finally:
            for task in kills:
                task.cancel()
        self._lasted_s, self.phase = self.now_s, "settling"
        await self._pressed.drain(2 * CALM_S)
        await self._breaches.finish()
        await self._splices.finish()
        if self._tor is not None:
            await self._tor.finish()

    async def _bury(self, context: RunContext) -> None:
        """A breach was followed to its penalty, so only payments that it stranded need another hundred blocks."""
        if not await context.background.wait(CALM_S):
            await super()._bury(context)

    async def _afterwards(
        self,
        ledger: ExpectedBalances,
        opened: Mapping[tuple[str, str], ChannelEnd],
        before: BalanceSnapshot,
        after: BalanceSnapshot,
    ) -> tuple[BalanceSnapshot, list[Found]]:
        """Skip the final test payments, so that quitting is quick."""
        ledger.has_guests = bool(self._watch.guests)
        return after, []

    async def _check(
        self,
        ledger: ExpectedBalances,
        before: BalanceSnapshot,
        after: BalanceSnapshot,
        given_up: int,
        *more: Found,
    ) -> None:
        after = replace(after, fees_sat=after.fees_sat - self._gift_fees_sat)
        # guests may use the chain: without a close or a splice, check only channels
        if not (ledger.forced or ledger.negotiators):
            before, after = (replace(each, wallets_msat={}, fees_sat=0) for each in (before, after))
        await super()._check(ledger, before, after, given_up, *more)
        await self.stage.sample()
        if self._tor is not None:
            await self._tor.look()
        self._lost = {
            "htlcs_lost": sum(htlcs_left(after).values()),
            "channels_closed": len({channel_id for _, channel_id in lost_channels(before, after, ledger)}),
        }

    async def _refill(self) -> None:
        """Move a peer to a restarted frontend: unlike a real network, the demo has no new peers to fill it."""
        while True:
            await asyncio.sleep(REFILL_S)
            if self._tor is None and all(map(self.stage.is_up, self.stage.frontends)):
                with contextlib.suppress(CallFailed):  # somebody was killed meanwhile
                    await self._builder.spread()

    # what is shown

    async def _look(self) -> None:
        while self.phase != "stopping":
            if self.phase in STARTING:  # from then on the run samples
                await self.stage.sample()
            if self._tor is not None:
                await self._tor.look()
            is_breach = self._breaches.breach is not None
            if self.context is not None:  # a theft mines its own blocks, at a pace that a person can follow
                self.context.block_stalls = int(is_breach)
            await self._watch.look(LOOK_S, tells_blocks=self.phase == "running" and not is_breach)
        await asyncio.Event().wait()

    def scene(self) -> ViewSnapshot:
        stage, tor = self.stage, None if self._tor is None else self._tor.state()
        scene = self._watch.drawn_on(scene_of(self, stage.recorder.metrics(), self._watch.rows))
        if tor is not None:
            rows = (replace(row, health=tor.health) if row.name == TOR else row for row in scene.processes)
            scene = replace(scene, processes=tuple(rows), tor=tor)
        return replace(
            scene,
            phase=PHASES.get(self.phase, self.phase),
            paused=self.context is not None and self.context.is_paused,
            peer_address=f"{stage.hub_id}@{stage.hub_address}" if stage.hub_id else "",
            chain_url=stage.cluster.endpoint.get("rpc_url", ""),
            page_url="" if stage.cluster.page is None else stage.cluster.page.url,
            breach=self._breaches.breach,
        )

    def _tell(self, kind: str, text: str) -> None:
        self._watch.say(kind, text)
        if self.stage.cluster.page is not None and kind != "info" and self.phase == "running":
            self.stage.cluster.page.note(text)

    # faults

    def press(self, key: str) -> None:
        """Handle a key press in the view."""
        if key == "q":
            self._stop.set()
        elif key == "t" and self._tor is not None and self.phase == "running":
            self._tor.restart()
        elif key == "p" and self.context is not None:
            self.context.is_paused = not self.context.is_paused
        elif key in ("k", "c") and self.phase == "running":
            self._pressed.begin(self._try(self._kill(ANY_FRONTEND) if key == "k" else self._cheat()), key)
        elif key == "s" and self.phase == "running":
            self._pressed.begin(self._try(self._splice()), key)

    async def _try(self, work: Coroutine[Any, Any, object]) -> None:
        try:
            await work
        except (Refused, CallFailed) as error:
            self._tell("info", str(error))

    async def _cheat(self) -> BreachState:
        """Start a breach, pausing payments until none is in flight. Raises Refused, CallFailed."""
        if (context := self.context) is None or self.phase != "running":
            raise Refused("no payments are running")
        was_paused, context.is_paused = context.is_paused, True
        try:
            await context.background.wait(CALM_S)
            return await self._breaches.begin(context.ledger)
        finally:
            context.is_paused = was_paused and context.is_paused

    async def _splice(self) -> Command:
        """Raises Refused, CallFailed."""
        if self.context is None or self.phase != "running":
            raise Refused("no payments are running")
        name, result = await self._splices.begin(self.context.ledger)
        return {"with": name, "amount_sat": result["amount_sat"], "txid": result["txid"]}

    async def _kill(self, what: str) -> str:
        """End a process as a crash would; returns its name. Raises Refused, CallFailed."""
        stage = self.stage
        if what == TOR and self._tor is not None:
            if not self._tor.kill():
                raise Refused("tor is down")
            return what
        if what == ANY_FRONTEND:  # the one with the most peers
            if not (up := [name for name in stage.frontends if stage.is_up(name)]):
                raise Refused("no frontend is up")
            what = max(up, key=self._watch.sessions)
        if what not in (*stage.frontends, BACKEND):
            raise Refused(f'"{what}" cannot be killed: {KILLABLE}')
        if not stage.is_up(what):  # or on its way back
            raise Refused(f"{what} is down already")
        await stage.kill(what)
        cut = "" if what == BACKEND else f", {self._watch.cut(what)} sessions cut"
        self._tell("bad", f"{what} killed{cut}")
        return what

    async def _kill_later(self, number: int) -> None:
        fault = self._options.faults[number]
        await asyncio.sleep(fault.at_s)
        try:
            await self._kill(fault.what)
        except Refused as error:
            self._missed[number] = str(error)
            self._tell("bad", str(error))
        else:
            del self._missed[number]

    async def _obey(self, command: Command) -> Command:
        """Handle a command from another terminal."""
        if not self.stage.hub_id:
            return {"error": "the demo is still starting"}
        try:
            if "kill" in command:
                return {"killed": await self._kill(str(command["kill"]))}
            if "cheat" in command:
                breach = await self._cheat()
                return {
                    "thief": breach.breacher,
                    "claimed_sat": breach.claimed_sat,
                    "stake_sat": breach.stake_sat,
                }
            if "splice" in command:
                return await self._splice()
            if "fund" in command:
                return await self._fund(str(command["fund"]), int(command["amount_sat"]))
        except (Refused, CallFailed) as error:
            return {"error": str(error)}
        return self._addresses()

    async def _fund(self, address: str, amount_sat: int) -> Command:
        """Pay a guest's address from the miner's wallet."""
        miner = self.stage.cluster.miner
        txid = await miner.call("sendtoaddress", address, in_coins(amount_sat))
        if self.context is not None:
            self._gift_fees_sat -= round((await miner.call("gettransaction", txid))["fee"] * COIN)
        return {"txid": txid, "height": await self.stage.chain.mine(1)}

    def _addresses(self) -> Command:
        stage, cluster = self.stage, self.stage.cluster
        api = cluster.directory / HUB / "api.sock"
        return {
            "peer": f"{stage.hub_id}@{stage.hub_address}",
            "api": str(api),
            **({} if cluster.page is None else {"page": cluster.page.url}),
            **({} if stage.onion is None else {"onion": stage.onion.address}),
            "curl": f"curl --unix-socket {shlex.quote(str(api))} -X POST http://node/getinfo",
            "chain": cluster.endpoint["rpc_url"],
            **{name: cluster.endpoint[name] for name in ("user", "password", "zmq")},
        }

    # the summary

    def _summary(self, result: RunResult, lost: Mapping[str, int]) -> dict[str, Any]:
        metrics, totals, faults = result.metrics, self.stage.gauges.totals, self._options.faults
        payments = scene_of(self, metrics, {}).payments
        frontends = [
            {
                "id": name,
                "sessions": int(metrics.get(f"{name}.sessions.last", 0)),
                "messages_in": totals[f"{name}.messages_in"],
                "messages_out": totals[f"{name}.messages_out"],
                "payments": self._watch.carried[name],
                **self._usage(name),
            }
            for name in self.stage.frontends
        ]
        broken = {check.text for check in result.invariants if not check.holds}
        # a kill that was not carried out fails the demo, since its effect was not shown
        missed = [f"{faults[number]} not carried out: {why}" for number, why in self._missed.items()]
        return {
            "seed": result.seed,
            "chain": self._chain_version,
            "duration_s": round(result.duration_s, 3),
            "frontends": frontends,
            "backend": {**self._usage(BACKEND), "commits": totals["backend.commits"]},
            "payments": {
                "attempted": payments.attempted,
                "settled": payments.settled,
                "failed": payments.failed,
                "pending": int(metrics["payments.pending"]),
                "dropped": payments.dropped,
                "to_offers": int(metrics.get("payments.to_offers", 0)),
                "p50_ms": round(1_000 * metrics.get("payments.p50_s", 0.0), 2),
                "p99_ms": round(1_000 * metrics.get("payments.p99_s", 0.0), 2),
                "failures": dict(list(failures(metrics).items())[:MAX_REASONS]),
            },
            "invariants": {
                "msat_conserved": broken.isdisjoint((CONSERVED, ENDS_AGREE)),
                **lost,
                "processes_left": self.stage.left_over(),
            },
            **({} if self._tor is None else {"tor": self._tor.summary()}),
            "not_checked": result.not_checked,
            "complaints": [*result.complaints, *missed],
        }

    def _usage(self, name: str) -> dict[str, float]:
        child = self.stage.cluster.supervisor.children[name]
        usage = child.usage()
        return {"restarts": child.restarts, "cpu_s": round(usage.cpu_s, 3), "rss_mb": round(usage.rss_mb, 1)}


async def perform(options: DemoOptions, show: Show) -> dict[str, Any]:
    """Run a demo in a directory of its own. SIGINT and SIGTERM stop it gracefully."""
    place = make_run_directory()
    try:
        return await DemoRun(options, place).perform(show)
    finally:
        remove_run_directory(place)


async def _first_of(first: Coroutine[Any, Any, T], *others: Coroutine[Any, Any, Any]) -> T | None:
    """Run all until one ends or fails, and cancel the others.

    Returns the result of `first` if it has ended.
    """
    tasks = [asyncio.create_task(work) for work in (first, *others)]
    try:
        ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        results = {task: task.result() for task in ended}
        return results.get(tasks[0])
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
