"""`lnsim demo`: a cluster, peers and payments on this machine, watched, disturbed, and proven whole at the end."""

import asyncio
import contextlib
import shlex
import signal
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from lnsim.chain.chain_control import rpc_calls
from lnsim.chain.model import COIN
from lnsim.commands.demo.monitor import Monitor
from lnsim.commands.demo.network import Network, dialled_by_hub
from lnsim.commands.demo.options import NAMES, TOR, BadArgument, Options
from lnsim.commands.demo.state import HUB, RUNNING, Scene, Theft
from lnsim.commands.demo.theft import Thieves
from lnsim.commands.demo.traffic import PAYMENT_TIMEOUT_S, Traffic
from lnsim.peers.foreign.bitcoind import Bitcoind, version
from lnsim.peers.foreign.neighbourhood import Neighbourhood
from lnsim.peers.foreign.programs import require
from lnsim.peers.peer_load import percentile
from lnsim.process.api_client import CallFailed, Node
from lnsim.process.place import Command, listen, make_place, remove_place
from lnsim.run.checks.accounts import Accounts, Verdict
from lnsim.scenario.foreign import leaves
from lnsim.scenario.model import ChannelsSpec, PeersSpec, Topology
from lnsim.stages.cluster.cluster import Cluster
from lnsim.stages.onion.needed import require_tor

if TYPE_CHECKING:
    from lnsim.commands.demo.onion import DemoOnion

BLOCK_S = 10.0
REFILL_S = 3.0  # long enough to see that a frontend that is back is empty
CALM_S = 3.0  # most that a thief waits for payments to end
KILLABLE = "use frontend, f1, f2 ..., backend, or tor (with --tor)"


class Show(Protocol):
    """What a person sees while it runs."""

    async def run(self, scene: Callable[[], Scene], press: Callable[[str], None]) -> None: ...


class Stopped(Exception):  # noqa: N818 - somebody wanted it so
    """Told to stop before there was anything to sum up."""


class Demo:
    """One run. `run` returns the summary; everything that was started is gone by then."""

    def __init__(self, options: Options, place: Path, show: Show) -> None:
        self._options = options
        self._show = show
        self._place = place
        bitcoind = require("bitcoind", "--bitcoind") if options.bitcoind else None
        self._cluster = Cluster(place, options.frontends, list(NAMES[: options.peers]), self._say)
        if bitcoind is not None:
            self._cluster.chain_program = Bitcoind(bitcoind, txindex=bool(options.neighbours))
        self._chain_version = ""
        self._page = self._cluster.serve_page() if options.web else None
        beside = _beside(options.neighbours)
        self._leaves = leaves(beside)
        self._neighbours = self._cluster.neighbours = Neighbourhood(beside)
        self._onion = self._entrance() if options.tor else None
        self._network = Network(self._cluster, self._say, self._leaves)
        self._monitor = Monitor(self._cluster, options.seed, self._onion)
        self._monitor.has_leaves = bool(self._leaves)
        self._thieves: Thieves | None = None  # as soon as there is something to steal
        self._monitor.theft = lambda: self._thieves.theft if self._thieves else None
        self._stop = asyncio.Event()
        self._traffic: Traffic | None = None
        self._thefts: set[asyncio.Task[None]] = set()
        self._paid_s = 0.0
        self._kills_missing = dict.fromkeys(range(len(options.faults)), "the demo ended before")  # and why

    def stop(self) -> None:
        """End early, in order."""
        self._stop.set()

    async def run(self) -> dict[str, Any]:
        """Raises Stopped, ProcessFailed or CallFailed where it never came to payments."""
        server = await listen(self._place, self._obey)
        background = [
            asyncio.create_task(self._monitor.run(), name="monitor"),
            asyncio.create_task(self._show.run(self._monitor.scene, self.press), name="show"),
        ]
        if self._onion is not None:
            background.append(asyncio.create_task(self._onion.watch(), name="watch tor"))
        try:
            await self._until_stopped(self._build(), background)
            if self._stop.is_set():
                raise Stopped
            nodes: dict[str, Node] = {HUB: self._cluster.api, **{p.name: p for p in self._cluster.everyone}}
            endpoint = self._cluster.endpoint
            calls = rpc_calls(endpoint["rpc_url"], endpoint["user"], endpoint["password"])
            chain = self._neighbours.chain(calls)
            accounts = await Accounts.open(nodes, self._node_ids(), chain)
            if self._stop.is_set():
                raise Stopped
            await self._pay(accounts, background)
            checked = await self._check(accounts)
            await self._monitor.look()
        finally:
            self._monitor.phase = "stopping"
            server.close()
            await _cancel(background[:1])
            if self._onion is not None:
                await self._onion.close()
            await self._cluster.stop()
            await _cancel(background[1:])
        return self._summary(checked)

    def _entrance(self) -> "DemoOnion":
        """Peers that dial come by an onion address. Raises Refused where there is no tor."""
        require_tor("--tor")
        from lnsim.commands.demo.onion import DemoOnion  # noqa: PLC0415 - what it imports is of an extra

        onion = DemoOnion(self._cluster, self._say)
        self._cluster.entrance = onion
        by_hub = dialled_by_hub(self._cluster)
        self._cluster.by_entrance = [peer for peer in self._cluster.peers if peer not in by_hub]
        return onion

    async def _build(self) -> None:
        await self._cluster.start()
        self._chain_version = await version(self._cluster.chain)
        if self._options.bitcoind:
            self._monitor.say("info", f"on {self._chain_version}")
        if self._page is not None:
            self._monitor.say("info", f"watch it at {self._page.url}")
        self._monitor.phase = "opening channels"
        await self._network.build()

    async def _pay(self, accounts: Accounts, background: list[asyncio.Task[None]]) -> None:
        ledger, options = accounts.ledger, self._options
        traffic = Traffic(ledger, options.seed, options.rate_per_s, self._monitor.paid, self._leaves)
        thieves = Thieves(self._cluster, ledger, self._monitor.now_s, self._say)
        self._traffic = self._monitor.traffic = traffic
        self._thieves = thieves
        self._monitor.phase = RUNNING
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        faults = [asyncio.create_task(self._later(n)) for n in range(len(self._options.faults))]
        work = [
            asyncio.create_task(each)
            for each in (traffic.run(), self._mine(), self._refill(), thieves.remember())
        ]
        try:
            await self._until_stopped(_sleep(self._options.for_s), [*background, *work])
        finally:
            await _cancel([*work, *faults])
            self._paid_s = loop.time() - began_s
        self._monitor.phase = "settling"
        await thieves.finish()
        await traffic.drain(PAYMENT_TIMEOUT_S)

    def _node_ids(self) -> dict[str, str]:
        return {HUB: self._cluster.node_id, **{p.name: p.node_id for p in self._cluster.everyone}}

    async def _mine(self) -> None:
        """A block now and then, so that the channels of guests are confirmed too."""
        while True:
            await asyncio.sleep(BLOCK_S)
            self._say("info", f"block {await self._cluster.mine(1)}")

    async def _refill(self) -> None:
        """A frontend that is back gets a peer again: in a real network others would come, here nobody else does."""
        while True:
            await asyncio.sleep(REFILL_S)
            if self._onion is None and all(
                self._cluster.supervisor.children[n].is_up for n in self._cluster.frontends
            ):
                with contextlib.suppress(CallFailed):  # somebody was killed meanwhile
                    await self._network.spread()

    async def _check(self, accounts: Accounts) -> Verdict:
        self._monitor.phase = "reconciling balances"
        checked = await accounts.close(had_guests=bool(self._monitor.guests))
        for complaint in checked.complaints:
            self._say("bad", complaint)
        return checked

    async def _until_stopped(self, work: Awaitable[None], background: list[asyncio.Task[None]]) -> None:
        """Do the work, unless told to stop; what breaks in the background breaks this too."""
        working = asyncio.ensure_future(work)
        stopping = asyncio.create_task(self._stop.wait())
        try:
            await asyncio.wait((working, stopping, *background), return_when=asyncio.FIRST_COMPLETED)
            for task in (working, *background):
                if task.done():
                    task.result()
        finally:
            stopping.cancel()
            await _cancel([working])

    # disturbances

    def press(self, key: str) -> None:
        """A key of the view."""
        if key == "q":
            self.stop()
        elif key == "k" and self._traffic is not None:
            with contextlib.suppress(BadArgument):
                self.kill("frontend")
        elif key == "c" and self._traffic is not None:
            self._thefts.add(theft := asyncio.create_task(self._tempt(), name="cheat"))
            theft.add_done_callback(self._thefts.discard)
        elif key == "t" and self._onion is not None:
            self._onion.restart()
        elif key == "p" and self._traffic is not None:
            going = self._traffic.going
            going.clear() if going.is_set() else going.set()

    async def cheat(self) -> Theft:
        """A peer tries to steal; payments wait until nothing is on its way. Raises BadArgument."""
        if self._traffic is None or self._thieves is None or self._monitor.phase != RUNNING:
            raise BadArgument("no payments are running")
        was_going = self._traffic.going.is_set()
        self._traffic.going.clear()
        try:
            await self._traffic.drain(CALM_S)
            return await self._thieves.begin()
        except CallFailed as error:
            raise BadArgument(str(error)) from error
        finally:
            if was_going:
                self._traffic.going.set()

    async def _tempt(self) -> None:
        try:
            await self.cheat()
        except BadArgument as error:
            self._say("info", str(error))

    def kill(self, what: str) -> str:
        """End a process as a crash would; returns its name. Raises BadArgument."""
        if what == TOR and self._onion is not None:
            if not self._onion.kill():
                raise BadArgument("tor is down")
            return what
        children = self._cluster.supervisor.children
        states = self._monitor.frontends
        if what == "frontend":  # the one whose loss is felt most
            up = [name for name in self._cluster.frontends if name in children and children[name].is_up]
            if not up:
                raise BadArgument("no frontend is up")
            what = max(up, key=lambda name: states[name].sessions)
        if what not in (*self._cluster.frontends, "backend") or what not in children:
            raise BadArgument(f'"{what}" cannot be killed: {KILLABLE}')
        if not children[what].is_up:  # or on its way back
            raise BadArgument(f"{what} is down already")
        children[what].kill()
        sessions = states[what].sessions if what in states else 0
        lost = f", {sessions} sessions cut" if what in states else ""
        self._say("bad", f"{what} killed{lost}")
        if what in states:
            self._monitor.cut(what)
        return what

    async def _later(self, number: int) -> None:
        each = self._options.faults[number]
        await asyncio.sleep(each.at_s)
        try:
            self.kill(each.what)
        except BadArgument as error:
            self._kills_missing[number] = str(error)
            self._say("bad", str(error))
        else:
            del self._kills_missing[number]

    def _missing(self) -> list[str]:
        """Kills that were asked for and not carried out: what they were to show was not shown."""
        faults = self._options.faults
        return [f"{faults[number]} not carried out: {why}" for number, why in self._kills_missing.items()]

    async def _obey(self, command: Command) -> Command:
        if "kill" in command:
            try:
                return {"killed": self.kill(str(command["kill"]))}
            except BadArgument as error:
                return {"error": str(error)}
        if "cheat" in command:
            try:
                theft = await self.cheat()
            except BadArgument as error:
                return {"error": str(error)}
            return {"thief": theft.thief, "claimed_sat": theft.claimed_sat, "stake_sat": theft.stake_sat}
        if not self._cluster.node_id:
            return {"error": "the demo is still starting"}
        if "fund" in command:
            return await self._fund(str(command["fund"]), int(command["amount_sat"]))
        endpoint = self._cluster.endpoint
        api = self._place / "hub" / "api.sock"
        return {
            "peer": f"{self._cluster.node_id}@{self._cluster.address}",
            "api": str(api),
            **({"page": self._page.url} if self._page is not None else {}),
            **({"onion": self._onion.address} if self._onion is not None else {}),
            "curl": f"curl --unix-socket {shlex.quote(str(api))} -X POST http://node/getinfo",
            "chain": endpoint.get("rpc_url"),
            "user": endpoint.get("user"),
            "password": endpoint.get("password"),
            "zmq": endpoint.get("zmq"),
        }

    async def _fund(self, address: str, amount_sat: int) -> Command:
        """A guest's wallet gets coins of the miner's."""
        try:
            txid = await self._cluster.miner.call("sendtoaddress", address, f"{amount_sat / COIN:.8f}")
            return {"txid": txid, "height": await self._cluster.mine(1)}
        except CallFailed as error:
            return {"error": str(error)}

    def _say(self, kind: str, text: str) -> None:
        self._monitor.say(kind, text)
        if self._page is not None and kind != "info" and self._monitor.phase == RUNNING:
            self._page.note(text)

    def _summary(self, checked: Verdict) -> dict[str, Any]:
        assert self._traffic is not None
        children = self._cluster.supervisor.children
        latencies_ms = sorted(self._traffic.latencies_ms)
        payments = self._monitor.payments()
        frontends = [
            {
                "id": name,
                "sessions": state.sessions,
                "messages_in": state.messages_in,
                "messages_out": state.messages_out,
                "payments": self._monitor.carried[name],
                "restarts": children[name].restarts,
                **_usage(children[name].usage()),
            }
            for name, state in self._monitor.frontends.items()
        ]
        of_tor = {} if self._onion is None else {"tor": self._onion.summary()}
        return {
            "seed": self._options.seed,
            "chain": self._chain_version,
            "duration_s": round(self._paid_s, 3),
            "frontends": frontends,
            "backend": {
                **_usage(children["backend"].usage()),
                "commits": self._monitor.store_commits,
                "restarts": children["backend"].restarts,
            },
            "payments": {
                "attempted": payments.attempted,
                "settled": payments.settled,
                "failed": payments.failed,
                "pending": payments.pending,
                "p50_ms": round(percentile(latencies_ms, 0.5), 2),
                "p99_ms": round(percentile(latencies_ms, 0.99), 2),
                "failures": dict(self._traffic.reasons.most_common(10)),
            },
            "invariants": {
                "msat_conserved": checked.msat_conserved,
                "htlcs_lost": checked.htlcs_lost,
                "channels_closed": checked.channels_closed,
                "processes_left": self._cluster.supervisor.left_over(),
            },
            **of_tor,
            "complaints": [*checked.complaints, *self._missing()],
        }


def holds(summary: dict[str, Any]) -> bool:
    """Whether every invariant of a summary holds, and nothing else was found wanting."""
    whole = {"msat_conserved": True, "htlcs_lost": 0, "channels_closed": 0, "processes_left": 0}
    return summary["invariants"] == whole and not summary["complaints"]


def _beside(implementations: Sequence[str]) -> Topology:
    """A node of each."""
    return Topology(
        peers={
            name: PeersSpec(count=1, implementation=name, channels=ChannelsSpec()) for name in implementations
        }
    )


async def run(options: Options, show: Show) -> dict[str, Any]:
    """A demo from start to end, in a directory of its own; SIGINT and SIGTERM end it in order."""
    place = make_place()
    try:
        demo = Demo(options, place, show)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, demo.stop)
        return await demo.run()
    finally:
        remove_place(place)


async def _sleep(for_s: float | None) -> None:
    if for_s is None:
        await asyncio.Event().wait()
    else:
        await asyncio.sleep(for_s)


async def _cancel(tasks: list[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _usage(usage: Any) -> dict[str, float]:
    return {"cpu_s": round(usage.cpu_s, 3), "rss_mb": round(usage.rss_mb, 1)}
