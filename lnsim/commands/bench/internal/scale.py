"""Benchmarks of a backend that is restarted on a large database: many channels, or a long history."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from itertools import islice
from pathlib import Path
from statistics import median

from lnsim.commands.bench import forwards
from lnsim.commands.bench.fixtures import watched_backend
from lnsim.commands.bench.fixtures.channels import add_stored
from lnsim.commands.bench.fixtures.history import write_segments
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.hub import HUB, NodeUnderTest
from lnsim.process.api_client import calls
from lnsim.process.process import ChildProcess
from lnsim.process.waiting import wait_until
from lnsim.run.context import RunContext
from lnsim.run.expectations import EndedEarly
from lnsim.scenario.workloads import BACKEND
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.tables import FORWARDED, REVOCATION_LOG, EndedForwardRow, Parameters, RevocationLogRow
from node.channel.model import RevokedHtlc
from node.channel.onchain.revoked import RevocationLogEntry, encode
from node.wire.ids import ChannelId

START_TIMEOUT_S = 900.0
IN_FLIGHT = 50


async def unchecked(
    plan: BenchmarkPlan, name: str, measure: Callable[[RunContext, Figures], Awaitable[None]]
) -> Figures:
    """The figures that `measure` fills in, on a cluster as `forwards` has it. Raises Refused."""
    found = Figures()

    async def timeline(context: RunContext) -> Figures:
        await measure(context, found)
        raise EndedEarly("no books explain what was put into the database")

    await forwards.on_a_cluster(plan, name, timeline)
    return found


async def start_watched(cluster: NodeUnderTest) -> ChildProcess:
    """Start the stopped backend with a stall monitor, and wait until it is ready."""
    child = ChildProcess(
        BACKEND, [*watched_backend.ARGV, str(cluster.directory / "backend.yaml")], cluster.directory
    )
    child.ready_timeout_s = START_TIMEOUT_S
    await cluster.supervisor.supervise(child)
    return child


async def _restart(context: RunContext) -> tuple[ChildProcess, Figures]:
    """Time a start, then wait for payer, payee and a new block, which follows the start's chain queries."""
    cluster, began_s = forwards.cluster_of(context), time.monotonic()
    child = await start_watched(cluster)
    figures = {"start_s": time.monotonic() - began_s, "start_cpu_s": child.usage().cpu_s}
    height = await cluster.mine(1)

    async def is_there() -> bool:
        peers = [node for group in context.stage.groups.values() for node in group.nodes]
        views = [view for peer in peers for view in await calls(peer).channels()]
        known = (await calls(cluster.api).getinfo())["block_height"]
        return known >= height and all(view["usable"] for view in views)

    await wait_until(is_there, START_TIMEOUT_S, "payer and payee back, and a block heard of")
    return child, figures


async def _forward_cpu_ms(context: RunContext, seconds: float) -> float:
    return float((await forwards.load(context, IN_FLIGHT, seconds))["backend_cpu_ms"])


# Scaling with channels: the same work with ten channels, and with tens of thousands.

BLOCKS = 3


async def channels(plan: BenchmarkPlan) -> Figures:
    """One cluster whose backend gets more and more channels between two starts; `lnsim.commands.bench.fixtures.channels` makes them.

    All their peers are away, and nothing is in flight but between a payer and a payee. `start_s` and `start_cpu_s` run
    from the start of the process to its ready line; `rss_mb` is what it has once it has come to rest. `idle_ms` is the
    CPU time of a second in which nothing happens, `block_cpu_ms` what a block costs beyond that, and `turn_cpu_ms` what
    the loop's thread computed, blocks and all, while others waited for their turn, at most; `blocked_ms` by the clock.
    `forward_cpu_ms` is the backend's part of a forward, 50 in flight.
    """

    async def grow(context: RunContext, found: Figures) -> None:
        cluster, there = forwards.cluster_of(context), 0
        for count in plan.stored_channels:
            await cluster.supervisor.stop([BACKEND])
            await add_stored(cluster, there, count - there)
            there = count
            await start_watched(cluster)  # what it writes of channels that are new to it
            await cluster.supervisor.stop([BACKEND])
            found[str(count)] = await _with_channels(context, plan.seconds)

    return await unchecked(plan, "channels", grow)


async def _with_channels(context: RunContext, seconds: float) -> Figures:
    cluster = forwards.cluster_of(context)
    child, of_start = await _restart(context)
    await _share(child, seconds)
    rss_mb, idle_share = child.usage().rss_mb, await _share(child, 2 * seconds)
    since_s, block_share = time.monotonic(), 0.0
    for _ in range(BLOCKS):
        await cluster.mine(1)
        block_share += await _share(child, 2 * seconds) - idle_share
    turn = watched_backend.longest(cluster.directory / HUB, since_s)
    return {
        **of_start,
        "rss_mb": rss_mb,
        "idle_ms": idle_share * 1_000,
        "block_cpu_ms": max(0.0, block_share) * 2 * seconds / BLOCKS * 1_000,  # 0: lost in the noise
        "blocked_ms": turn.blocked_s * 1_000,
        "turn_cpu_ms": turn.cpu_s * 1_000,
        "forward_cpu_ms": await _forward_cpu_ms(context, seconds),
    }


async def _share(child: ChildProcess, seconds: float) -> float:
    """The process's CPU use over this time, in cores."""
    began_s, before_s = time.monotonic(), child.usage().cpu_s
    await asyncio.sleep(seconds)
    return (child.usage().cpu_s - before_s) / (time.monotonic() - began_s)


# A backend with a long history, compared with the same one without it.

USED_CHANNELS = 1_000  # that the HTLCs went through
DAYS, DAY_US = 100, 86_400 * 1_000_000
A_TIME = 50_000  # rows in one transaction
COMMITS, QUERIES = 30, 5


async def history(plan: BenchmarkPlan) -> Figures:
    """A cluster as `forwards` has it, with an empty database, and with ten million HTLCs and a million forwards in it.

    Each HTLC left one commitment alone, which is the worst case: a row for each. `commit_ms` is a transaction of one HTLC
    and one forward, its sync included; `day_ms` what the API takes to list the forwards of a day.
    """

    async def age(context: RunContext, found: Figures) -> None:
        found["empty"] = await _with_history(context, plan.seconds, 0, 0)
        found["full"] = await _with_history(context, plan.seconds, plan.past_htlcs, plan.past_forwards)

    return await unchecked(plan, "history", age)


async def _with_history(context: RunContext, seconds: float, htlcs: int, ended: int) -> Figures:
    cluster = forwards.cluster_of(context)
    await cluster.supervisor.stop([BACKEND])
    path = cluster.directory / HUB / DATABASE
    commit_s = _fill(path, htlcs, ended)
    child, of_start = await _restart(context)
    forward_cpu_ms = await _forward_cpu_ms(context, seconds)
    return {
        "size_mb": path.stat().st_size / 1e6,
        **of_start,
        "rss_mb": child.usage().rss_mb,
        "commit_ms": commit_s * 1_000,
        "day_ms": min([await _list_a_day(cluster) for _ in range(QUERIES)]) * 1_000,
        "forward_cpu_ms": forward_cpu_ms,
    }


def _fill(path: Path, htlcs: int, ended: int) -> float:
    """Fill the database, and return the median time of a commit afterwards."""
    store = SqliteStore(path)
    try:
        for sql, rows in ((REVOCATION_LOG.put, _gone(htlcs)), (FORWARDED.put, _forwarded(ended))):
            while part := list(islice(rows, A_TIME)):
                store.commit([(sql, sorted(part))])  # each channel's together: less work for the database
        write_segments(store)
        took_s = list[float]()
        for gone in _gone(COMMITS):
            (forward,) = _forwarded(1, days=0)
            began_s = time.monotonic()
            store.commit([(REVOCATION_LOG.put, [gone]), (FORWARDED.put, [forward])])
            took_s.append(time.monotonic() - began_s)
        return median(took_s)
    finally:
        store.close()


def _gone(count: int) -> Iterator[Parameters]:
    """Revocation log rows, interleaved across the channels as in real use."""
    channel_ids = [ChannelId(os.urandom(32)) for _ in range(USED_CHANNELS)]
    for place in range(count):
        number = place // USED_CHANNELS
        data = encode(
            (
                RevocationLogEntry(
                    number, RevokedHtlc(offered=True, payment_hash160=os.urandom(20), cltv_expiry=900_000)
                ),
            )
        )
        yield RevocationLogRow(channel_ids[place % USED_CHANNELS], number, number, data)


def _forwarded(count: int, days: int = DAYS) -> Iterator[Parameters]:
    """Forward rows, spread evenly over the last `days`."""
    now_us = time.time_ns() // 1_000
    for place in range(count, 0, -1):
        number = now_us - place * days * DAY_US // count
        yield EndedForwardRow(number, 800_000 << 40, 800_001 << 40, 1_000_000 + place, 999_000, 700)


async def _list_a_day(cluster: NodeUnderTest) -> float:
    day_us = time.time_ns() // 1_000 - DAYS // 2 * DAY_US
    began_s = time.monotonic()
    await calls(cluster.api).forwards(after=day_us, before=day_us + DAY_US)
    return time.monotonic() - began_s
