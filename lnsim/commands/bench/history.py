"""A backend that has a long life behind it, beside the same one before."""

import os
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from statistics import median

from lnsim.commands.bench import forwards
from lnsim.commands.bench.fixtures import restarts
from lnsim.commands.bench.plan import Figures, Plan
from lnsim.peers.hub import HUB, Hub
from lnsim.run.context import Context
from lnsim.scenario.workloads import BACKEND
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.tables import FORWARDED, GONE_HTLCS, EndedForwardRow, GoneHtlcRow, Parameters
from node.channel.model import RevokedHtlc
from node.channel.onchain.revoked import GoneHtlc, encode
from node.wire.ids import ChannelId

CHANNELS = 1_000  # that the HTLCs went through
DAYS, DAY_US = 100, 86_400 * 1_000_000
A_TIME = 50_000  # rows in one transaction
COMMITS, QUERIES = 30, 5


async def run(plan: Plan) -> Figures:
    """A cluster as `forwards` has it, with an empty database, and with ten million HTLCs and a million forwards in it.

    Each HTLC left one commitment alone, which is the worst case: a row for each. `commit_ms` is a transaction of one HTLC
    and one forward, its sync included; `day_ms` what the API takes to list the forwards of a day.
    """

    async def age(context: Context, found: Figures) -> None:
        found["empty"] = await _with_history(context, plan.seconds, 0, 0)
        found["full"] = await _with_history(context, plan.seconds, plan.past_htlcs, plan.past_forwards)

    return await restarts.unchecked(plan, "history", age)


async def _with_history(context: Context, seconds: float, htlcs: int, ended: int) -> Figures:
    cluster = forwards.cluster_of(context)
    await cluster.supervisor.stop([BACKEND])
    path = cluster.directory / HUB / DATABASE
    commit_s = _fill(path, htlcs, ended)
    child, of_start = await restarts.restart(context)
    forward_cpu_ms = await restarts.forward_cpu_ms(context, seconds)
    return {
        "size_mb": path.stat().st_size / 1e6,
        **of_start,
        "rss_mb": child.usage().rss_mb,
        "commit_ms": commit_s * 1_000,
        "day_ms": min([await _list_a_day(cluster) for _ in range(QUERIES)]) * 1_000,
        "forward_cpu_ms": forward_cpu_ms,
    }


def _fill(path: Path, htlcs: int, ended: int) -> float:
    """What a transaction takes afterwards."""
    store = SqliteStore(path)
    try:
        for sql, rows in ((GONE_HTLCS.put, _gone(htlcs)), (FORWARDED.put, _forwarded(ended))):
            while part := list(islice(rows, A_TIME)):
                store.commit([(sql, sorted(part))])  # each channel's together: less work for the database
        took_s = list[float]()
        for gone in _gone(COMMITS):
            (forward,) = _forwarded(1, days=0)
            began_s = time.monotonic()
            store.commit([(GONE_HTLCS.put, [gone]), (FORWARDED.put, [forward])])
            took_s.append(time.monotonic() - began_s)
        return median(took_s)
    finally:
        store.close()


def _gone(count: int) -> Iterator[Parameters]:
    """All channels at work at once, as they are."""
    channel_ids = [ChannelId(os.urandom(32)) for _ in range(CHANNELS)]
    for place in range(count):
        number = place // CHANNELS
        data = encode(
            (
                GoneHtlc(
                    number, RevokedHtlc(offered=True, payment_hash160=os.urandom(20), cltv_expiry=900_000)
                ),
            )
        )
        yield GoneHtlcRow(channel_ids[place % CHANNELS], number, number, data)


def _forwarded(count: int, days: int = DAYS) -> Iterator[Parameters]:
    """Evenly over the last days."""
    now_us = time.time_ns() // 1_000
    for place in range(count, 0, -1):
        number = now_us - place * days * DAY_US // count
        yield EndedForwardRow(number, 800_000 << 40, 800_001 << 40, 1_000_000 + place, 999_000, 700)


async def _list_a_day(cluster: Hub) -> float:
    day_us = time.time_ns() // 1_000 - DAYS // 2 * DAY_US
    began_s = time.monotonic()
    await cluster.api.call("forwards", after=day_us, before=day_us + DAY_US)
    return time.monotonic() - began_s
