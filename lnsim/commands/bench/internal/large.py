"""Benchmark: the pauses of a node with many channels, a long history and the public graph, while it forwards."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from statistics import median

from lnsim.commands.bench.busy import lacks_postgres
from lnsim.commands.bench.fixtures import history, watched_backend
from lnsim.commands.bench.fixtures.busy_cluster import BusyCluster, busy_cluster
from lnsim.commands.bench.internal.scale import START_TIMEOUT_S, start_watched
from lnsim.commands.bench.measure import percentile
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.hub import HUB, NodeUnderTest
from lnsim.process.api_client import calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.scenario.background_graph import deltas, preload_graph
from lnsim.scenario.model import GraphSpec
from lnsim.scenario.workloads import BACKEND
from lnsim.stages.cluster.postgres import PostgresServer
from node.backend.store.store import Store
from node.backend.store.tables import LIVE_CHANNELS
from node.channel.model import decode
from node.errors import Refused
from node.schema.api import CALLS, calls_with
from node.schema.call import Call, Permission

ONLINE = 20  # channels; the small node has no others
SETTINGS = {"wallet": {"kind": "builtin"}, "assume_channels_valid": True}
FORWARDS_PER_CLOSE, FORWARDS_PER_WALLET_TX = 100, 10  # in the history
FORWARD_PAUSE_S = 0.1
NEED_AN_ARGUMENT = {"received", "graphchannel"}  # one of several


async def run(plan: BenchmarkPlan, *, on_postgres: bool = False) -> Figures:
    """A node with 20 channels, and then a large one, whose other peers are offline.

    `cpu_ms` is the backend's median for a call, and `ratio` that of the large node over that of the small one. The
    large one forwards one payment at a time, while every read call without arguments, a global fee change and a reorg
    follow each other. `turns_cpu_ms` has the loop's longest stall during each of them, and `turn_cpu_ms` the longest.
    """
    async with _cluster(plan, Figures(), is_large=False, on_postgres=on_postgres) as busy:
        small_ms = await _call_costs_ms(busy, plan.seconds)
    found = Figures()
    async with _cluster(plan, found, is_large=True, on_postgres=on_postgres) as busy:
        large_ms = await _call_costs_ms(busy, plan.seconds)
        found["rss_mb"] = busy.hub.supervisor.children[BACKEND].usage().rss_mb
        turns_ms = Figures()
        quiet_ms = await _p99_ms(busy, {"timers": partial(asyncio.sleep, 6 * plan.seconds)}, turns_ms)
        busy_ms = await _p99_ms(busy, _disturbances(busy.hub), turns_ms)
    return found | {
        "cpu_ms": large_ms,
        "ratio": {name: cpu_ms / small_ms[name] for name, cpu_ms in large_ms.items()},
        "p99_ms": busy_ms,
        "p99_ratio": busy_ms / quiet_ms,
        "turn_cpu_ms": max(turns_ms.values()),
        "turns_cpu_ms": turns_ms,
    }


def run_on_postgres(plan: BenchmarkPlan) -> Figures:
    if lacks := lacks_postgres():
        raise Refused(f"large_postgres: needs {lacks}")
    return asyncio.run(run(plan, on_postgres=True))  # uvloop cannot start the server as another user


@asynccontextmanager
async def _cluster(
    plan: BenchmarkPlan, found: Figures, *, is_large: bool, on_postgres: bool
) -> AsyncIterator[BusyCluster]:
    directory = plan.scratch(("large" if is_large else "small") + "-pg" * on_postgres)
    online = min(ONLINE, plan.open_channels)

    def add_history(store: Store) -> None:
        rows, forwards = LIVE_CHANNELS.read(store), plan.past_forwards
        history.add_peer_policies(store, (row.channel_id for row in rows))
        if is_large:
            history.add_closed_channels(store, decode(rows[0].data), forwards // FORWARDS_PER_CLOSE)
            history.add_forwards(
                store, range(1, min(len(rows), plan.active_channels) + 1), forwards, time.time_ns() // 1_000
            )
            history.add_wallet_history(store, directory / HUB, forwards // FORWARDS_PER_WALLET_TX)
            preload_graph(store, deltas(GraphSpec(channels=plan.channels, nodes=plan.nodes), 1, time.time()))

    async def start(hub: NodeUnderTest) -> None:
        began_s = time.monotonic()
        child = await start_watched(hub)
        found.update(start_s=time.monotonic() - began_s, start_cpu_s=child.usage().cpu_s)
        await wait_until(partial(_is_at, hub, await hub.mine(1)), START_TIMEOUT_S, "a new block", 1.0)
        await _deposit(hub)

    async with busy_cluster(
        directory,
        online,
        PostgresServer("postgres") if on_postgres else None,
        add_history=add_history,
        offline=(plan.open_channels - online) * is_large,
        settings=SETTINGS,
        start_backend=start,
    ) as busy:
        yield busy


async def _is_at(hub: NodeUnderTest, height: int) -> bool:
    return (await calls(hub.api).getinfo())["block_height"] >= height


async def _deposit(hub: NodeUnderTest) -> None:
    await hub.give([((await calls(hub.api).newaddress())["address"], "0.5")])
    await calls(hub.api).wallet()


async def _call_costs_ms(busy: BusyCluster, seconds: float) -> dict[str, float]:
    api, peer = calls(busy.hub.api), busy.peers[0]
    (channel,) = await api.channels(node_id=peer.node_id.hex())
    measured: dict[str, Callable[[int], Awaitable[object]]] = {
        "pay": lambda _: busy.keysend(peer),
        "invoice": lambda _: api.invoice(amount_msat=1_000),
        "setfees": lambda number: api.setfees(channel_id=channel["channel_id"], ppm=number % 2),
        "getinfo": lambda _: api.getinfo(),  # all that LND's GetInfo asks
    }
    costs_s: dict[str, list[float]] = {name: [] for name in measured}
    for number in range(max(3, round(8 * seconds))):
        for name, call in measured.items():
            await asyncio.sleep(FORWARD_PAUSE_S)
            before_s = _backend_cpu_s(busy.hub)
            await call(number)
            costs_s[name].append(_backend_cpu_s(busy.hub) - before_s)
    return {name: median(each) * 1_000 for name, each in costs_s.items()}


def _backend_cpu_s(hub: NodeUnderTest) -> float:
    child = hub.supervisor.children[BACKEND]
    assert child.pid is not None, "it runs"
    # Linux reports usage in ticks of 10 ms. This is the clock that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~child.pid << 3 | 2) if sys.platform == "linux" else child.usage().cpu_s


def _disturbances(hub: NodeUnderTest) -> dict[str, Callable[[], Awaitable[object]]]:
    """The dashboard's calls are among them."""
    api = calls(hub.api)

    async def reorg() -> None:
        await _deposit(hub)
        await hub.chain.call("invalidateblock", await hub.chain.call("getbestblockhash"))
        await wait_until(partial(_is_at, hub, await hub.mine(2)), START_TIMEOUT_S, "the reorg", 1.0)
        await api.wallet()

    reads = (CALLS[name] for name in sorted(calls_with(Permission.READ) - NEED_AN_ARGUMENT))
    return {
        **{
            call.name: getattr(api, call.name)
            for call in reads
            if isinstance(call, Call) and len(call.defaults) == len(call.signature.parameters)
        },
        "filtered_forwards": partial(api.forwards, in_channels=["0x0x1"], out_channels=["0x0x1"]),
        "reorg": reorg,
        "setfees": partial(api.setfees, ppm=9),
    }


async def _p99_ms(
    busy: BusyCluster, steps: dict[str, Callable[[], Awaitable[object]]], turns_ms: Figures
) -> float:
    """Of the forwards while the steps run."""
    latencies_s, is_over = list[float](), asyncio.Event()

    async def forward() -> None:
        while not is_over.is_set():
            await busy.load(busy.peers, 1, 0.0)
            latencies_s.extend(busy.latencies_s)
            await asyncio.sleep(FORWARD_PAUSE_S)

    async def disturb() -> None:
        for name, step in steps.items():
            since_s = time.monotonic()
            await step()
            turns_ms[name] = (
                await watched_backend.longest_until_now(busy.hub.directory / HUB, since_s)
            ).cpu_s * 1_000
        is_over.set()

    await all_of(forward(), disturb())
    return percentile(latencies_s, 0.99) * 1_000
