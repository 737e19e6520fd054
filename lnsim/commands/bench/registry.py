"""The list of all benchmarks, each with its performance goals."""

from collections.abc import Callable, Coroutine
from typing import Any

from msgspec import Struct
from rich.console import RenderableType

from lnsim.commands.bench import busy, crowd, failover, forwards, relay, store
from lnsim.commands.bench.hosts import scaling, sizing
from lnsim.commands.bench.internal import (
    attribution,
    closes,
    fee_market,
    frontend,
    large,
    link,
    lists,
    onion_flood,
    onion_replay,
    planner,
    primitives,
    profit,
    route,
    scale,
    tower,
    wallet,
)
from lnsim.commands.bench.payments import comparison
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.bench.relay import relays
from lnsim.process.loop import run as run_loop


class BenchmarkGoal(Struct, frozen=True):
    """A lower or upper bound (on two cores) for the result at this path."""

    path: tuple[str, ...]
    at_least: float | None = None
    at_most: float | None = None

    def met(self, value: float) -> bool:
        return (self.at_least is None or value >= self.at_least) and (
            self.at_most is None or value <= self.at_most
        )


class Benchmark(Struct, frozen=True):
    name: str
    about: str  # what is measured, in a few words
    measure: Callable[[BenchmarkPlan], Figures | Coroutine[Any, Any, Figures]]
    goals: tuple[BenchmarkGoal, ...] = ()
    graph: bool = False  # whether it runs on a graph of the plan's size
    show: Callable[[Figures], RenderableType] | None = None  # None: a line for each figure
    lacks: Callable[[], str] = lambda: ""  # what this machine would need for it

    def run(self, plan: BenchmarkPlan) -> Figures:
        """Raises Refused."""
        found = self.measure(plan)
        return found if isinstance(found, dict) else run_loop(found)


LARGE_GOALS = (
    BenchmarkGoal(("turn_cpu_ms",), at_most=50.0),
    BenchmarkGoal(("p99_ratio",), at_most=3.0),
    *(BenchmarkGoal(("ratio", call), at_most=2.0) for call in ("pay", "invoice", "setfees", "getinfo")),
)
BENCHMARKS = {
    benchmark.name: benchmark
    for benchmark in (
        Benchmark(
            "handshakes",
            "BOLT 8, responder",
            primitives.handshakes,
            (BenchmarkGoal(("ratio",), at_least=0.7),),
        ),
        Benchmark(
            "transport",
            "138-byte messages encrypted",
            primitives.transport,
            (BenchmarkGoal(("messages_per_s",), at_least=250_000),),
        ),
        Benchmark(
            "gossip_verify",
            "announcements checked by a frontend",
            primitives.gossip_verify,
            (BenchmarkGoal(("ratio",), at_least=0.85),),
        ),
        Benchmark(
            "graph_load",
            "a frontend loads the graph",
            frontend.graph_load,
            (BenchmarkGoal(("s",), at_most=3.0), BenchmarkGoal(("rss_mb",), at_most=250.0)),
            graph=True,
        ),
        Benchmark(
            "graph_dump",
            "a frontend sends the graph to a peer",
            frontend.graph_dump,
            (BenchmarkGoal(("messages_per_s",), at_least=150_000),),
            graph=True,
        ),
        Benchmark("link", "200-byte messages between processes", link.run),
        Benchmark(
            "idle_peer",
            "memory of a frontend for each idle peer",
            frontend.idle_peer,
            (BenchmarkGoal(("kib",), at_most=20.0),),
        ),
        Benchmark("store", "database commits of 1 and of 100 updates", store.run),
        Benchmark("route", "routes found on the graph", route.run, graph=True),
        Benchmark(
            "payments",
            "our payments on a graph with hidden balances, beside two reference senders",
            comparison.run,
            show=comparison.show,
        ),
        Benchmark(
            "forwards",
            "payments through the cluster, by number in flight",
            forwards.run,
            (
                BenchmarkGoal(("1", "p50_ms"), at_most=15.0),
                BenchmarkGoal(("100", "backend_cpu_ms"), at_most=1.5),
            ),
        ),
        Benchmark(
            "onion_flood",
            "forwards during a flood of onion messages, against none",
            onion_flood.run,
            (BenchmarkGoal(("slowdown",), at_most=0.1),),
        ),
        Benchmark(
            "onion_replay",
            "a forward with onion replay protection, over one without",
            onion_replay.run,
            (BenchmarkGoal(("1", "ratio"), at_most=1.03), BenchmarkGoal(("100", "ratio"), at_most=1.03)),
        ),
        Benchmark(
            "attribution",
            "what route blinding and attribution data add to a forward that is not blinded",
            attribution.run,
            (BenchmarkGoal(("plain",), at_most=1.03),),
        ),
        Benchmark(
            "relay",
            "payments through this node, and through others by --against or --target",
            relay.run,
            (BenchmarkGoal(("lnsim", "settled_per_s"), at_least=300.0),),
            show=relays,
        ),
        Benchmark(
            "active",
            "throughput with 1,000 channels at work, against four",
            busy.channels,
            (
                BenchmarkGoal(("many", "ratio"), at_least=0.5),
                BenchmarkGoal(("many_deep", "ratio"), at_least=0.5),
            ),
        ),
        Benchmark(
            "postgres",
            "throughput on PostgreSQL over TLS links, against SQLite over Unix sockets",
            busy.databases,
            (BenchmarkGoal(("ratio",), at_least=0.8),),
            lacks=busy.lacks_postgres,
        ),
        Benchmark(
            "large",
            "pauses of a node with many channels and a long history",
            large.run,
            LARGE_GOALS,
            graph=True,
        ),
        Benchmark(
            "large_postgres",
            "the same on PostgreSQL",
            large.run_on_postgres,
            LARGE_GOALS,
            graph=True,
            lacks=busy.lacks_postgres,
        ),
        Benchmark(
            "failover",
            "peers back and payments settled, after a frontend or the leading backend is lost",
            failover.run,
            (
                BenchmarkGoal(("frontend", "failed_rounds"), at_most=0.0),
                BenchmarkGoal(("backend", "failed_rounds"), at_most=0.0),
                BenchmarkGoal(("frozen", "failed_rounds"), at_most=0.0),
            ),
            lacks=busy.lacks_postgres,
        ),
        Benchmark(
            "tls",
            "a forward over TLS between frontends and backend",
            forwards.run_tls,
            (BenchmarkGoal(("ratio",), at_most=1.34),),
        ),
        Benchmark(
            "tower",
            "a forward with a watchtower, over one without",
            tower.client,
            (
                BenchmarkGoal(("serial", "ratio"), at_most=1.15),
                BenchmarkGoal(("parallel", "ratio"), at_most=1.15),
            ),
        ),
        Benchmark(
            "tower_block",
            "a tower with ten million states checks a full block",
            tower.block,
            (BenchmarkGoal(("wall_s",), at_most=1.0),),
        ),
        Benchmark(
            "closes",
            "1,000 channels closed in one block",
            closes.run,
            (BenchmarkGoal(("urgent_s",), at_most=600.0), BenchmarkGoal(("blocked_ms",), at_most=50.0)),
        ),
        Benchmark(
            "planner",
            "fees planned for 200 force closes with 2,000 HTLCs",
            planner.run,
            (BenchmarkGoal(("cpu_ms",), at_most=50.0),),
        ),
        Benchmark(
            "fee_market", "fees paid and HTLCs lost in three fee markets, beside an oracle's", fee_market.run
        ),
        Benchmark(
            "channels",
            "a backend with a growing number of channels",
            scale.channels,
            (
                BenchmarkGoal(("50000", "start_s"), at_most=30.0),
                BenchmarkGoal(("50000", "rss_mb"), at_most=2_000.0),
                BenchmarkGoal(("50000", "blocked_ms"), at_most=50.0),
            ),
        ),
        Benchmark(
            "wallet",
            "a full block and coin selection with 10,000 UTXOs",
            wallet.run,
            (
                BenchmarkGoal(("block_cpu_ms",), at_most=50.0),
                BenchmarkGoal(("blocked_ms",), at_most=20.0),
                BenchmarkGoal(("selection_ms",), at_most=100.0),
            ),
        ),
        Benchmark(
            "crowd",
            "20,000 idle peers at four frontends",
            crowd.run,
            (BenchmarkGoal(("late",), at_most=0.0),),
        ),
        Benchmark(
            "hosts",
            "gossip and reconnections on small hosts, by the number of frontends",
            scaling.run,
            (BenchmarkGoal(("4", "peers", "ratio"), at_least=scaling.GOAL),),
            show=scaling.show,
            lacks=scaling.lacks_cgroups,
        ),
        Benchmark("sizing", "the CPU cost of each kind of load", sizing.run, show=sizing.show),
        Benchmark(
            "history",
            "a backend after ten million HTLCs and a million forwards",
            scale.history,
            (BenchmarkGoal(("full", "day_ms"), at_most=100.0),),
        ),
        Benchmark(
            "lists",
            "filtered pages of 100 among a million invoices, payments and forwards",
            lists.run,
            (BenchmarkGoal(("slowest_ms",), at_most=100.0),),
        ),
        Benchmark(
            "profit",
            "`lnnode profit` over a million forwards, on each database",
            profit.run,
            (BenchmarkGoal(("slowest_command_ms",), at_most=1_000.0),),
        ),
    )
}
