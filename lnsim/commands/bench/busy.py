"""Benchmarks: relay throughput with many active channels, and on PostgreSQL, each against the plain case."""

import asyncio
from importlib.util import find_spec
from statistics import median

from lnsim.commands.bench.fixtures.busy_cluster import busy_cluster
from lnsim.commands.bench.floor import forward_cpu_ms
from lnsim.commands.bench.forwards import WARM_UP_S
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.stages.cluster.postgres import PostgresServer, binaries
from node.errors import Refused

FEW = 4  # channels
IN_FLIGHT = 400  # over the few: more gains nothing
DEPTH = 10  # payments in flight for each payer, where the many channels have more than one
TURNS = 3  # of each database


async def channels(plan: BenchmarkPlan) -> Figures:
    """One cluster with 1,000 channels: half of their peers pay the other half, each payment to any of them.

    `few` is four of the channels with 400 payments in flight. In `many` each payer has one in flight, so that nearly every
    HTLC has commitments of its own, and in `many_deep` ten. A `ratio` is the throughput over that of `few`.
    """
    payers = plan.active_channels // 2
    async with busy_cluster(plan.scratch("active"), plan.active_channels) as busy:
        loads = {
            "few": (busy.peers[:FEW], min(IN_FLIGHT, DEPTH * payers)),
            "many": (busy.peers, payers),
            "many_deep": (busy.peers, DEPTH * payers),
        }
        await busy.load(*loads["few"], min(WARM_UP_S, plan.seconds))
        found = {name: await busy.load(*load, plan.seconds) for name, load in loads.items()}
    for name in ("many", "many_deep"):
        found[name]["ratio"] = found[name]["settled_per_s"] / found["few"]["settled_per_s"]
    return {**found, "floor_cpu_ms": forward_cpu_ms()}


def lacks_postgres() -> str:
    if binaries() is None:
        return "PostgreSQL's server (apt-get install postgresql)"
    return "the extra `postgres`" if find_spec("psycopg") is None else ""


def databases(plan: BenchmarkPlan) -> Figures:
    """Two clusters with four channels each, loaded in turns: SQLite and Unix sockets, PostgreSQL and TLS on loopback.

    The server is started for the run, on this machine and with its defaults; its CPU is not in `relay_cpu_ms`. Each
    figure is the median of the turns. Raises Refused where there is no server to start.
    """
    if lacks := lacks_postgres():
        raise Refused(f"postgres: needs {lacks}")
    return asyncio.run(_in_turns(plan))  # uvloop cannot start the server as another user


async def _in_turns(plan: BenchmarkPlan) -> Figures:
    postgres, in_flight = PostgresServer("postgres"), min(IN_FLIGHT, DEPTH * plan.active_channels)
    async with (
        busy_cluster(plan.scratch("pg"), FEW, postgres) as shared,
        busy_cluster(plan.scratch("sqlite"), FEW) as plain,
    ):
        clusters = {"sqlite_unix": plain, "postgresql_tls": shared}
        turns: dict[str, list[Figures]] = {name: [] for name in clusters}
        for seconds in (min(WARM_UP_S, plan.seconds), *[plan.seconds / 2] * TURNS):
            for name, busy in clusters.items():
                turns[name].append(await busy.load(busy.peers, in_flight, seconds))
    found = {
        name: {figure: median(turn[figure] for turn in measured) for figure in warm_up}
        for name, (warm_up, *measured) in turns.items()
    }
    ratio = found["postgresql_tls"]["settled_per_s"] / found["sqlite_unix"]["settled_per_s"]
    return {**found, "ratio": ratio}
