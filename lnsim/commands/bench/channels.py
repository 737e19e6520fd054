"""How far one backend goes: the same work beside ten channels, and beside tens of thousands."""

import asyncio
import time

from lnsim.commands.bench import forwards
from lnsim.commands.bench.fixtures import restarts, stored_channels, watched_backend
from lnsim.commands.bench.plan import Figures, Plan
from lnsim.peers.hub import HUB
from lnsim.process.process import Child
from lnsim.run.context import Context
from lnsim.scenario.workloads import BACKEND

BLOCKS = 3


async def run(plan: Plan) -> Figures:
    """One cluster whose backend gets more and more channels between two starts; `lnsim.commands.bench.fixtures.stored_channels` makes them.

    All their peers are away, and nothing is in flight but between a payer and a payee. `start_s` and `start_cpu_s` run
    from the start of the process to its ready line; `rss_mb` is what it has once it has come to rest. `idle_ms` is the
    CPU time of a second in which nothing happens, `block_cpu_ms` what a block costs beyond that, and `turn_cpu_ms` what
    the loop's thread computed, blocks and all, while others waited for their turn, at most; `blocked_ms` by the clock.
    `forward_cpu_ms` is the backend's part of a forward, 50 in flight.
    """

    async def grow(context: Context, found: Figures) -> None:
        cluster, there = forwards.cluster_of(context), 0
        for count in plan.stored_channels:
            await cluster.supervisor.stop([BACKEND])
            await stored_channels.add(cluster, there, count - there)
            there = count
            await restarts.start(cluster)  # what it writes of channels that are new to it
            await cluster.supervisor.stop([BACKEND])
            found[str(count)] = await _with_channels(context, plan.seconds)

    return await restarts.unchecked(plan, "channels", grow)


async def _with_channels(context: Context, seconds: float) -> Figures:
    cluster = forwards.cluster_of(context)
    child, of_start = await restarts.restart(context)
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
        "forward_cpu_ms": await restarts.forward_cpu_ms(context, seconds),
    }


async def _share(child: Child, seconds: float) -> float:
    """What it takes of a core."""
    began_s, before_s = time.monotonic(), child.usage().cpu_s
    await asyncio.sleep(seconds)
    return (child.usage().cpu_s - before_s) / (time.monotonic() - began_s)
