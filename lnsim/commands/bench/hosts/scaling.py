"""Benchmark: the gossip and the reconnections that a node carries on small hosts, by its number of frontends."""

import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from lnsim.commands.bench.hosts import eclair
from lnsim.commands.bench.hosts.load import Load, LoadedCluster, Measured, on_cluster
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.bench.rivals import RivalConfig
from lnsim.process.cgroups import CpuCgroup, ParentCgroup
from lnsim.run.caveats import MAX_STARVED_SHARE
from lnsim.scenario.model import MIN_QUOTA_S, ClusterSpec, HostsSpec
from lnsim.scenario.workloads import BACKEND
from node.errors import Refused

STANDALONE = "standalone"
GRAPH_CHANNELS = 1_000  # small, so that a step has many downloads
LINK_DELAY_S = 0.001
PAYMENTS_PER_S = 2.0
NETWORK_NEW_PER_S = 10.0  # twice the public network's rate
FLOOD_NEW_SHARE = 0.1  # of the updates that peers send
MAX_P99_S = 1.0
MAX_BACKLOG_S = 1.0  # after a step, until the node has finished its load
FIRST_PER_CORE_S = 70_000  # messages, where a search starts
MAX_STEPS = 6
MAX_FACTOR = 2.0  # from one step to the next
PRECISION = 1.1
RECONNECT_PAYMENTS_S = 30.0
GOAL = 3.2  # four frontends over one


def peer_load(per_s: float) -> Load:
    """What more peers bring: duplicates and downloads. The network makes no more new updates for them."""
    return Load(
        payments_per_s=PAYMENTS_PER_S,
        new_per_s=NETWORK_NEW_PER_S,
        duplicates_per_s=per_s / 2,
        served_per_s=per_s / 2,
    )


def flood(per_s: float) -> Load:
    """The same, but new updates grow with the rest."""
    new_per_s = FLOOD_NEW_SHARE * per_s / 2
    return Load(
        payments_per_s=PAYMENTS_PER_S,
        new_per_s=new_per_s,
        duplicates_per_s=per_s / 2 - new_per_s,
        served_per_s=per_s / 2,
    )


LOADS = {"peers": peer_load, "flood": flood}


def lacks_cgroups() -> str:
    try:
        group = CpuCgroup(ParentCgroup.find(), "trial", 1.0, 0.1)
        group.create()
    except Refused as error:
        return f"cgroups ({error})"
    group.remove()
    return ""


async def run(plan: BenchmarkPlan) -> Figures:
    """For each number of frontends, with every process limited to `plan.host_cores`. Raises Refused."""
    figures = await _rows(plan, partial(_our_row, plan))
    if rival := plan.rivals.get(eclair.NAME):
        rows = await _rows(plan, partial(_eclair_row, plan, rival))
        figures |= {f"{eclair.NAME} {name}": row for name, row in rows.items()}
    return figures


async def _rows(plan: BenchmarkPlan, row_of: Callable[[ClusterSpec], Awaitable[Figures]]) -> Figures:
    period_s = max(HostsSpec().period_s, MIN_QUOTA_S / plan.host_cores)
    figures: Figures = {}
    for frontends in plan.frontends:
        hosts = HostsSpec(
            backend_cores=plan.host_cores,
            frontend_cores=plan.host_cores,
            period_s=period_s,
            link_delay_s=LINK_DELAY_S if frontends else 0.0,
        )
        figures[str(frontends or STANDALONE)] = await row_of(ClusterSpec(frontends=frontends, hosts=hosts))
    for row in figures.values():
        for load in TITLES.keys() & row.keys() & figures.get("1", {}).keys():
            if one := figures["1"][load]["per_s"]:
                row[load]["ratio"] = row[load]["per_s"] / one
    return figures


async def _our_row(plan: BenchmarkPlan, cluster: ClusterSpec) -> Figures:
    return await on_cluster(cluster, 1, GRAPH_CHANNELS, partial(_row, plan, cluster.frontends))


async def _eclair_row(plan: BenchmarkPlan, rival: RivalConfig, cluster: ClusterSpec) -> Figures:
    """A run that fails gives a row with only an `error`, so that the other rows are not lost."""
    try:
        row = await eclair.on_eclair(rival, cluster, GRAPH_CHANNELS, partial(_row, plan, cluster.frontends))
    except Refused as error:
        return {"error": str(error)}
    for load in TITLES:
        del row[load]["starved_share"]  # it is that of the main thread, which sleeps in a JVM
    return row


async def _row(plan: BenchmarkPlan, frontends: int, cluster: LoadedCluster) -> Figures:
    row: Figures = {}
    first_per_s = FIRST_PER_CORE_S * plan.host_cores * cluster.first_share
    for name, load_of in LOADS.items():

        async def step(per_s: float, load_of: Callable[[float], Load] = load_of) -> Measured:
            return await cluster.measure(load_of(per_s), plan.seconds)

        scale = max(1, frontends) if load_of is peer_load else 1  # only the search's start
        row[name] = await highest(step, first_per_s * scale, plan.seconds)
    await cluster.connect(plan.reconnecting_peers)
    storm = await cluster.reconnect_all(plan.reconnecting_peers, PAYMENTS_PER_S, RECONNECT_PAYMENTS_S)
    row["reconnects"] = {
        "per_s": storm.done.reconnects_per_s,
        "missing": storm.missing,
        **_figures(storm),
        **_doubts([storm]),
    }
    return row


async def highest(step: Callable[[float], Awaitable[Measured]], per_s: float, seconds: float) -> Figures:
    """Search for the highest load that holds. Its rate is the work done over the time until all was done."""
    held: dict[float, Measured] = {}
    failed: dict[float, Measured] = {}
    for _ in range(MAX_STEPS):
        found = await step(per_s)
        holds = not found.skipped and found.p99_s < MAX_P99_S and found.duration_s < seconds + MAX_BACKLOG_S
        (held if holds else failed)[per_s] = found
        low, high = max(held, default=0.0), min(failed, default=math.inf)
        if high <= low * PRECISION:
            break
        if held and failed:
            per_s = math.sqrt(low * high)
        elif holds:  # aim just above the load that would use up a quota
            busiest = max(use.quota_share for use in found.quotas.values())
            per_s *= min(MAX_FACTOR, PRECISION / min(1.0, busiest))
        else:
            per_s /= math.sqrt(MAX_FACTOR)
    # the best one that held, or else the least that failed
    shown = max(held.values(), key=_messages_per_s) if held else failed[min(failed)]
    return {
        "per_s": _messages_per_s(shown) if held else 0.0,
        "most_per_s": max(map(_messages_per_s, (held | failed).values())),  # however late or slow
        "new_per_s": shown.done.new_per_s,
        "fails_at_per_s": min(failed, default=0.0),
        **_figures(shown),
        **_doubts([shown, *([failed[min(failed)]] if failed else [])]),
    }


def _messages_per_s(found: Measured) -> float:
    return found.done.new_per_s + found.done.duplicates_per_s + found.done.served_per_s


def _figures(found: Measured) -> Figures:
    frontends = [use.quota_share for name, use in found.quotas.items() if name != BACKEND]
    return {
        "p99_s": found.p99_s,
        "skipped": found.skipped,
        "backend_quota_share": found.quotas[BACKEND].quota_share,
        "backend_throttled_share": found.quotas[BACKEND].throttled_share,
        "frontend_quota_share": max(frontends, default=0.0),
    }


def _doubts(steps: list[Measured]) -> Figures:
    """Whether the machine, and not a quota, held back the steps that decide a figure."""
    return {
        "starved_share": max(use.starved_share for step in steps for use in step.quotas.values()),
        "generator_late_s": max(step.late_s for step in steps),
    }


TITLES = {
    "peers": f"Gossip and sync messages a second, with {NETWORK_NEW_PER_S:g} new updates a second",
    "flood": f"The same, with {FLOOD_NEW_SHARE:.0%} of the received updates new",
    "reconnects": "Peers that reconnect in a minute",
}


def show(figures: Mapping[str, Mapping[str, Any]]) -> RenderableType:
    """A table for each load, and a warning for each figure that the machine or the search limited."""
    parts: list[RenderableType] = []
    for load, title in TITLES.items():
        table = Table("frontends", title=title, title_justify="left", pad_edge=False)
        for column in ("carried", "over one", "payment p99", "backend CPU", "busiest frontend"):
            table.add_column(column, justify="right")
        parts.append(table)
        for name, row in figures.items():
            if (found := row.get(load)) is None:
                continue
            table.add_row(
                name,
                f"{found['per_s'] * (60 if load == 'reconnects' else 1):,.0f}",
                f"{found['ratio']:.2f}" if "ratio" in found else "",
                f"{found['p99_s']:.2f} s",
                f"{found['backend_quota_share']:.0%}",
                "" if name.endswith(STANDALONE) else f"{found['frontend_quota_share']:.0%}",
            )
            parts += [Text(f"{name}: {warning}", "yellow") for warning in _warnings(found)]
    parts += [
        Text(f"{name} failed: {row['error']}", "red") for name, row in figures.items() if "error" in row
    ]
    parts += map(
        Text, {f"{row['version']}: {row['settings']}" for row in figures.values() if "version" in row}
    )
    note = f"CPU is the share of a process's quota. The goal for four frontends is {GOAL:g} times the gossip of one."
    return Group(*parts, Text(note, "dim"))


def _warnings(found: Mapping[str, float]) -> list[str]:
    starved_share, missing = found.get("starved_share", 0), found.get("missing", 0)
    doubts = {
        f"a process lost up to {starved_share:.0%} of its quota to the busy machine; lower --cores": (
            starved_share > MAX_STARVED_SHARE
        ),
        f"the load generator was up to {found['generator_late_s']:.1f} s late; lower --cores": (
            found["generator_late_s"] > MAX_BACKLOG_S / 2
        ),
        f"no load held; ignoring delays, it did up to {found.get('most_per_s', 0):,.0f} a second": (
            "most_per_s" in found and not found["per_s"]
        ),
        f"{missing:.0f} peers were not back in time; the rate is that of the others": missing > 0,
        "every load held, so the limit is higher": found.get("fails_at_per_s") == 0,
        f"{found['skipped']:.0f} payments or downloads failed": found["skipped"] > 0,
    }
    return [text for text, applies in doubts.items() if applies]
