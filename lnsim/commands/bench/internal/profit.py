"""Benchmark: the report of `lnnode profit` over a long forwarding history, on SQLite and on PostgreSQL."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from statistics import median

from lnsim.commands.bench.busy import lacks_postgres
from lnsim.commands.bench.fixtures.busy_cluster import busy_cluster
from lnsim.commands.bench.fixtures.history import write_segments
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.process.api_client import calls
from lnsim.stages.cluster.postgres import PostgresServer
from node.backend.books.sequence_numbers import PER_S
from node.backend.books.totals import DAY_S
from node.backend.store.store import Store
from node.backend.store.tables import LIVE_CHANNELS
from node.channel.model import decode
from node.errors import Refused

DATABASES = ("sqlite", "postgresql")
MAX_CHANNELS = 100
DAYS = 90
FEE_MSAT = 1_200
REPEATS = 3
ROWS_AT_ONCE = 20_000
LNNODE = (sys.executable, "-c", "import node.cli; node.cli.main()")


def run(plan: BenchmarkPlan) -> Figures:
    """A cluster with 100 channels, and a million forwards between them that are spread evenly over 90 days.

    Each figure is a median of three, by the clock. `all_ms` is the API call for the whole time, `days_ms` for 30 whole
    days, and `odd_ms` for 80 days that begin and end within a day. `command_ms` is a process of `lnnode profit` for those
    80 days. Every answer is checked against the planted forwards. PostgreSQL is left out if it is not installed.
    """
    names = [name for name in DATABASES if name == "sqlite" or not lacks_postgres()]
    figures = {name: asyncio.run(_measure(plan, name)) for name in names}  # uvloop cannot start the server
    return {**figures, "slowest_command_ms": max(of["command_ms"] for of in figures.values())}


async def _measure(plan: BenchmarkPlan, name: str) -> Figures:
    today_s = int(time.time()) // DAY_S * DAY_S
    first_us, step_us = (today_s - DAYS * DAY_S) * PER_S, DAYS * DAY_S * PER_S // plan.past_forwards
    numbers = range(first_us, first_us + plan.past_forwards * step_us, step_us)
    odd = today_s - 85 * DAY_S + 37_020, today_s - 5 * DAY_S + 61_980
    periods = {"all": (0, today_s), "days": (today_s - 30 * DAY_S, today_s), "odd": odd}
    directory, postgres = plan.scratch(f"profit-{name[0]}"), None
    if name == "postgresql":
        postgres = PostgresServer("postgres")
    channels = min(MAX_CHANNELS, plan.active_channels)
    async with busy_cluster(directory, channels, postgres, add_history=partial(_plant, numbers)) as busy:

        async def call(since_s: int, until_s: int) -> None:
            report = await calls(busy.hub.api).profit(since_s=since_s, until_s=until_s)
            first, end = (max(0, -((numbers.start - s * PER_S) // step_us)) for s in (since_s, until_s))
            earned_msat = sum(channel["earned_msat"] for channel in report["channels"])
            if earned_msat != len(numbers[first:end]) * FEE_MSAT:
                raise Refused(
                    f"profit: {earned_msat} msat is not the sum of {len(numbers[first:end])} forwards"
                )

        figures = {f"{key}_ms": await _median_ms(partial(call, *period)) for key, period in periods.items()}
        return {**figures, "command_ms": await _median_ms(partial(_command, directory, *odd))}


def _plant(numbers: range, store: Store) -> None:
    """The database makes the rows itself, which is ten times as fast. Each channel pairs with every other."""
    short_ids = [decode(row.data).short_channel_id for row in LIVE_CHANNELS.read(store)]
    values, count = ", ".join(f"({n}, {short_id})" for n, short_id in enumerate(short_ids)), len(short_ids)
    for start in range(0, len(numbers), ROWS_AT_ONCE):
        last, number = min(start + ROWS_AT_ONCE, len(numbers)) - 1, f"{numbers.start} + n * {numbers.step}"
        sql = (
            f"WITH RECURSIVE counter(n) AS (SELECT CAST({start} AS BIGINT) UNION ALL SELECT n + 1 FROM counter "  # noqa: S608 - numbers
            f"WHERE n < {last}), ids(place, id) AS (VALUES {values}) "
            "INSERT INTO forwarded (number, in_channel, out_channel, in_msat, out_msat, took_ms, failure, ended_us) "
            f"SELECT {number}, a.id, b.id, n + {FEE_MSAT}, n, 20, '', {number} FROM counter "
            f"CROSS JOIN ids AS a CROSS JOIN ids AS b WHERE a.place = n % {count} "
            f"AND b.place = (n + n / {count}) % {count}"
        )
        store.commit([(sql, [()])])
    write_segments(store)


async def _command(directory: Path, since_s: int, until_s: int) -> None:
    since, until = (time.strftime("%Y-%m-%dT%H:%M", time.gmtime(time_s)) for time_s in (since_s, until_s))
    options = ("--since", since, "--until", until, "--config", str(directory / "backend.yaml"))
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*LNNODE, "profit", *options, stdout=pipe, stderr=pipe)
    _, error = await process.communicate()
    if process.returncode:
        raise Refused(f"lnnode profit: {error.decode()}")


async def _median_ms(work: Callable[[], Awaitable[None]]) -> float:
    took_s = []
    for _ in range(REPEATS):
        began_s = time.monotonic()
        await work()
        took_s.append(time.monotonic() - began_s)
    return median(took_s) * 1_000
