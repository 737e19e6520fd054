"""Each benchmark runs, in small, and yields its figures. No figure is judged here: that would test the machine."""

import asyncio
import json
import subprocess
import tempfile
from pathlib import Path

import pytest
from msgspec.structs import replace
from rich.console import Console
from typer.testing import CliRunner

from lnsim.commands.bench.command import _show, app
from lnsim.commands.bench.failover_rounds import FailoverRound, summarize
from lnsim.commands.bench.internal import fee_market, onion_replay, profit
from lnsim.commands.bench.measure import MIN_ROUNDS, TimedRound, compare, percentile
from lnsim.commands.bench.plan import BenchmarkPlan, RelayLoad
from lnsim.commands.bench.registry import BENCHMARKS, BenchmarkGoal
from lnsim.commands.bench.relay import relays
from lnsim.process.process import command
from node.errors import Refused

RATIO = {"limit_per_s", "ratio"}
KEYS = {
    "handshakes": {"per_s", *RATIO},
    "transport": {"messages_per_s", "mb_per_s", *RATIO},
    "gossip_verify": {"messages_per_s", *RATIO},
    "graph_load": {"s", "rss_mb"},
    "graph_dump": {"messages_per_s", "mb_per_s"},
    "link": {"messages_per_s"},
    "idle_peer": {"kib"},
    "route": {"p50_ms", "p99_ms"},
    "wallet": {"block_cpu_ms", "blocked_ms", "selection_ms"},
    "closes": {"urgent_s", "blocked_ms", "turn_cpu_ms"},
}
FORWARD_KEYS = {"settled_per_s", "p50_ms", "p99_ms", "backend_cpu_ms", "fsyncs"}
CHANNELS_KEYS = {
    *("start_s", "start_cpu_s", "rss_mb", "idle_ms", "block_cpu_ms", "blocked_ms", "turn_cpu_ms"),
    "forward_cpu_ms",
}
HISTORY_KEYS = {
    *("size_mb", "start_s", "start_cpu_s", "rss_mb", "commit_ms", "day_ms", "forward_cpu_ms"),
}
IN_PROCESS = ("handshakes", "transport", "gossip_verify", "route")
WITH_PROCESSES = ("graph_load", "graph_dump", "link", "idle_peer", "closes")


@pytest.fixture
def plan():
    """As little as possible, in a short path: sockets live in it."""
    with tempfile.TemporaryDirectory(prefix="t") as directory:
        yield BenchmarkPlan(
            directory=Path(directory),
            seconds=0.05,
            channels=200,
            nodes=60,
            signed_channels=20,
            idle_peers=5,
            routes=10,
            closes=5,
            in_flight=(1, 3),
            stored_channels=(2, 5),
            crowd=20,
            past_htlcs=2_000,
            past_forwards=1_000,
        )


def check(name, figures):
    assert figures.keys() == KEYS[name]
    for key, value in figures.items():
        assert value > 0 or key == "kib"  # a handful of peers fits into memory that is there already


@pytest.mark.parametrize(("names", "told"), [(("transport", "link"), False), (("link", "route"), True)])
def test_a_smaller_graph_is_told_where_it_is_used(plan, capsys, names, told):
    _show({name: dict.fromkeys(KEYS[name], 1.0) for name in names}, plan)
    assert ("A graph of 200 channels" in capsys.readouterr().out) == told


@pytest.mark.parametrize("name", IN_PROCESS)
def test_benchmark_in_this_process(plan, name):
    check(name, BENCHMARKS[name].run(plan))


def test_the_store_on_both_databases(plan, postgres):
    url = postgres.database()
    figures = BENCHMARKS["store"].run(replace(plan, database=url))
    rates = {"commits_per_s", "updates_per_s"}
    assert {name: set(found) for name, found in figures.items()} == {
        "disk": {"syncs_per_s"},
        "sqlite": rates,
        "postgresql": rates,
    }
    assert all(value > 0 for found in figures.values() for value in found.values())


def test_a_nodes_own_database_is_not_written_to(plan, postgres):
    url = postgres.database()
    BENCHMARKS["store"].run(replace(plan, database=url))
    postgres.execute("INSERT INTO meta VALUES ('node_id', '')", url)
    (plan.directory / "store").rename(plan.directory / "first")
    with pytest.raises(Refused, match="make an empty one"):
        BENCHMARKS["store"].run(replace(plan, database=url))


@pytest.mark.e2e
@pytest.mark.parametrize("name", WITH_PROCESSES)
def test_benchmark_with_processes(plan, name):
    check(name, BENCHMARKS[name].run(plan))


@pytest.mark.e2e
def test_forwards_and_what_replay_protection_adds_to_them(plan):
    figures = BENCHMARKS["forwards"].run(replace(plan, seconds=0.2))
    assert figures.keys() == {"1", "3"}
    for found in figures.values():
        assert found.keys() == FORWARD_KEYS
        assert all(value > 0 for key, value in found.items() if key != "backend_cpu_ms")
    added = asyncio.run(onion_replay.beside(plan, {"3": figures["3"] | {"fsyncs": 0.05}}))
    assert added["3"].keys() == {"forward_cpu_ms", "added_cpu_ms", "ratio"}
    assert added["3"]["forward_cpu_ms"] == figures["3"]["backend_cpu_ms"]


@pytest.mark.e2e
def test_what_attribution_adds_to_a_forward(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.internal.attribution.TURNS", 1)
    figures = BENCHMARKS["attribution"].run(replace(plan, seconds=0.6, active_channels=5))
    assert figures["attributed"] == figures["attributed_cpu_ms"] / figures["plain_cpu_ms"]
    assert figures["plain"] > 1


@pytest.mark.e2e
def test_more_and_more_channels(plan):
    figures = BENCHMARKS["channels"].run(plan)
    assert figures.keys() == {"2", "5"}
    for found in figures.values():
        assert found.keys() == CHANNELS_KEYS
        assert found["start_s"] > 0


@pytest.mark.e2e
def test_filtered_pages(plan):
    figures = BENCHMARKS["lists"].run(replace(plan, past_forwards=400))
    assert len(figures) == 9
    assert figures["slowest_ms"] == max(figures.values()) > 0


@pytest.mark.e2e
def test_the_profit_benchmark(plan, monkeypatch):
    monkeypatch.setattr(profit, "REPEATS", 1)
    monkeypatch.setattr(profit, "DATABASES", ("sqlite",))
    figures = BENCHMARKS["profit"].run(replace(plan, past_forwards=10_100, active_channels=2))
    assert figures["slowest_command_ms"] == figures["sqlite"]["command_ms"] > 0


@pytest.mark.e2e
def test_the_long_history_benchmark(plan):
    figures = BENCHMARKS["history"].run(plan)
    assert figures.keys() == {"empty", "full"}
    for found in figures.values():
        assert found.keys() == HISTORY_KEYS
        assert all(value > 0 for key, value in found.items() if key != "forward_cpu_ms")


@pytest.mark.e2e
def test_fees_and_losses_stand_beside_the_oracles(plan, monkeypatch):
    monkeypatch.setattr(fee_market, "TRACES", {"spike": fee_market.TRACES["spike"]})
    figures = BENCHMARKS["fee_market"].run(replace(plan, market_seeds=1))["spike"]
    assert figures["at_stake_sat"] > figures["fees_sat"] > figures["oracle_fees_sat"] > 0
    assert figures["lost_sat"] == figures["oracle_lost_sat"] == 0
    assert min(figures["lnd_model_fees_sat"], figures["eclair_model_fees_sat"]) > figures["oracle_fees_sat"]


def test_the_idle_peers_benchmark(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.crowd.FRONTENDS", 2)
    figures = BENCHMARKS["crowd"].run(plan)
    assert figures.pop("late") == 0
    assert figures.keys() == {"backend", "f1", "f2"}
    assert all(found["rss_mb"] > 0 for found in figures.values())


def test_more_idle_peers_than_the_file_limit_allows_are_refused(plan):
    with pytest.raises(Refused, match="and a frontend needs 250001000: `ulimit -n 250001000` first"):
        BENCHMARKS["crowd"].run(replace(plan, crowd=1_000_000_000))


@pytest.mark.e2e
def test_tls_against_unix_sockets(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.forwards.TURNS", 1)
    figures = BENCHMARKS["tls"].run(plan)
    assert figures.keys() == {"unix_cpu_ms", "tls_cpu_ms", "ratio"}
    assert all(value > 0 for value in figures.values())


@pytest.mark.e2e
def test_forwards_under_a_flood_of_onion_messages(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.internal.onion_flood.TURNS", 1)
    monkeypatch.setattr("lnsim.commands.bench.internal.onion_flood.IN_FLIGHT", 3)
    figures = BENCHMARKS["onion_flood"].run(replace(plan, seconds=1.0))
    assert figures["offered_per_s"] >= figures["relayed_per_s"] > 0
    assert figures["slowdown"] == pytest.approx(1 - figures["flooded_per_s"] / figures["quiet_per_s"])


@pytest.mark.e2e
def test_many_active_channels_against_four(plan):
    figures = BENCHMARKS["active"].run(replace(plan, active_channels=6))
    assert figures.keys() == {"few", "many", "many_deep", "floor_cpu_ms"}
    for name in ("many", "many_deep"):
        assert figures[name]["ratio"] == figures[name]["settled_per_s"] / figures["few"]["settled_per_s"]


@pytest.mark.e2e
@pytest.mark.usefixtures("postgres")
def test_postgresql_over_tls_against_sqlite(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.busy.TURNS", 1)
    figures = BENCHMARKS["postgres"].run(replace(plan, active_channels=2))
    rates = [figures[name]["settled_per_s"] for name in ("postgresql_tls", "sqlite_unix")]
    assert figures["ratio"] == rates[0] / rates[1]


@pytest.mark.e2e
@pytest.mark.usefixtures("postgres")
def test_failover_is_timed_after_each_kind_of_kill(plan):
    figures = BENCHMARKS["failover"].run(replace(plan, failover_rounds=1, lease_s=6.0))
    frontend, backend = figures["frontend"], figures["backend"]
    assert (frontend["failed_rounds"], backend["failed_rounds"], figures["frozen"]["failed_rounds"]) == (
        0,
        0,
        0,
    )
    assert 4 <= frontend["peers_served"] <= backend["peers_served"] == 8
    assert min(frontend["peers_back"]["median_s"], frontend["paid"]["median_s"]) > 0
    assert min(backend["peers_back"]["median_s"], backend["paid"]["median_s"]) > 0


def test_a_failed_round_of_failover_counts_at_its_limit():
    rounds = [FailoverRound(1.0, 2.0), FailoverRound(3.0, None, payments_failed=4), FailoverRound()]
    figures = summarize(rounds, limit_s=70.0)
    assert (figures["rounds"], figures["failed_rounds"], figures["payments_failed"]) == (3, 2, 4)
    assert figures["peers_back"] == {"median_s": 3.0, "worst_s": 70.0}
    assert figures["paid"] == {"median_s": 70.0, "worst_s": 70.0}


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["link", "--rounds", "3"], "are for `failover`"),
        (["failover", "--against", "lnd"], "`failover` compares only with eclair"),
    ],
)
def test_an_option_that_failover_would_ignore_is_refused(arguments, words):
    result = CliRunner().invoke(app, arguments)
    assert result.exit_code == 2
    assert words in result.stderr


@pytest.mark.e2e
def test_a_tower_gets_the_states_of_each_forward(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.internal.tower.TURNS", 1)
    serial = BENCHMARKS["tower"].run(replace(plan, seconds=0.4, active_channels=2))["serial"]
    assert serial["ratio"] == serial["tower_cpu_ms"] / serial["plain_cpu_ms"]
    assert serial["states_per_forward"] > 2, "a payer that never pauses shares some commitments"


def test_a_tower_checks_a_block(plan, monkeypatch):
    monkeypatch.setattr("lnsim.commands.bench.internal.tower.BLOCKS", 1)
    figures = BENCHMARKS["tower_block"].run(plan)
    assert (figures["states"], 330 < figures["bytes_per_state"] < 450) == (plan.past_htlcs, True)


@pytest.mark.e2e
def test_the_relay_benchmark_reports_its_best_load(plan):
    figures = BENCHMARKS["relay"].run(replace(plan, seconds=0.2, loads=(RelayLoad(1, 1), RelayLoad(2, 21))))
    assert figures.keys() == {"lnsim"}
    found = figures["lnsim"]
    assert found["failed"] == 0
    assert all(found[key] > 0 for key in ("settled_per_s", "p50_ms", "relay_cpu_ms", "alone_p50_ms"))
    assert found["lone_cpu_ms"] >= 0
    assert list(found["loads"]) == ["1:1", "2:21"]
    best = found["loads"][f"{found['peers']}:{found['in_flight']}"]
    assert found["settled_per_s"] == best["settled_per_s"]
    assert all(each["settled_per_s"] <= best["settled_per_s"] for each in found["loads"].values())
    assert found["floor_cpu_ms"] > 0
    assert all(each["commitments"] > 0 < each["cryptography_cpu_ms"] for each in found["loads"].values())
    console = Console(record=True, width=200)
    console.print(relays(figures))
    text = console.export_text()
    assert "The cryptography alone takes" in text
    assert "commitments of a forward at 1:1, it takes" in text
    assert "on lnsim chain: frontends=2" in text


def test_relays_stand_side_by_side():
    found = dict.fromkeys(("failed", "generator_limits"), 0.0) | dict.fromkeys(
        ("settled_per_s", "p50_ms", "p99_ms", "relay_cpu_ms", "alone_p50_ms", "generator_share"), 1.0
    )
    console = Console(record=True, width=120)
    console.print(relays({"lnsim": found, "lnd": found | {"p50_ms": 4_200.0, "generator_limits": 1.0}}))
    text = console.export_text()
    assert "4.20 s" in text
    assert "the generator limited lnd: the node may do more" in text


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--target", f"{'02' * 33}@127.0.0.1:1"], "--target and --chain go together"),
        (["--pid", "1"], "--pid needs exactly one --target"),
        (["--against", "lndd"], "--against lndd: there are lnd, cln, eclair, ldk-node"),
        (["--against", "lnd"], "LND=/nowhere/lnd is no program"),
        (["--against", "lnd", "--tune", "cln:commit-time=1"], "with a NAME that --against has"),
        (["--load", "100"], "--load 100: write PEERS:PAYMENTS"),
        (["--load", "8:4"], "--load 8:4: write PEERS:PAYMENTS"),
    ],
)
def test_a_relay_without_what_it_needs_is_refused(options, words):
    result = CliRunner().invoke(app, ["relay", *options], env={"LND": "/nowhere/lnd"})
    assert result.exit_code == 2
    assert words in result.stderr


def test_without_postgresql_its_benchmark_is_left_out_unless_it_is_asked_for(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("lnsim.stages.cluster.postgres.DEBIAN", tmp_path)
    monkeypatch.setattr("lnsim.commands.bench.command.BENCHMARKS", {"postgres": BENCHMARKS["postgres"]})
    everything, asked = CliRunner().invoke(app, ["--json"]), CliRunner().invoke(app, ["postgres"])
    assert (everything.exit_code, asked.exit_code) == (0, 2)
    assert "`postgres` is left out" in everything.stderr
    assert "apt-get install postgresql" in asked.stderr


def test_the_planner_is_measured_with_three_wallets(plan):
    figures = BENCHMARKS["planner"].run(replace(plan, planned_closes=3))
    assert (figures["htlcs"], figures["many_utxos"]["htlcs_bid_for"]) == (30, 30)
    assert figures["cpu_ms"] >= figures["one_utxo"]["replacements_ms"] > 0


def test_every_benchmark_is_tested():
    assert BENCHMARKS.keys() == {
        *KEYS,
        "active",
        "attribution",
        "channels",
        "crowd",
        "failover",
        "fee_market",
        "forwards",
        "history",
        "hosts",
        "sizing",
        "large",
        "large_postgres",  # the same code, on the cluster of `postgres`
        "lists",
        "onion_flood",
        "onion_replay",
        "planner",
        "payments",  # in test_bench_payments.py
        "postgres",
        "profit",
        "relay",
        "store",
        "tls",
        "tower",
        "tower_block",
    }


@pytest.mark.e2e
def test_large_times_each_read_call_and_compares_with_a_small_node(plan):
    figures = BENCHMARKS["large"].run(replace(plan, open_channels=22))
    assert figures["ratio"].keys() == {"pay", "invoice", "setfees", "getinfo"}
    assert figures["turns_cpu_ms"].keys() > {"timers", "profit", "ledger", "channels", "reorg", "setfees"}
    assert all(figures[name] > 0 for name in ("start_cpu_s", "rss_mb", "turn_cpu_ms", "p99_ratio"))


def test_json_is_the_last_line():
    result = CliRunner().invoke(app, ["transport", "--json", "--quick", "--seconds", "0.05"])
    assert result.exit_code == 0
    figures = json.loads(result.stdout.splitlines()[-1])
    assert figures.keys() == {"transport"}
    check("transport", figures["transport"])


def test_people_get_a_table():
    result = CliRunner().invoke(app, ["transport", "--seconds", "0.05"])
    assert result.exit_code == 0
    assert "250,000" in result.stdout


def test_an_unknown_name_is_refused():
    result = CliRunner().invoke(app, ["transprot"])
    assert result.exit_code == 2
    assert "no benchmark 'transprot'" in result.stderr


@pytest.mark.e2e
def test_bench_prints_json_as_a_command():
    done = subprocess.run(
        [*command("lnsim"), "bench", "route", "--quick", "--json"], capture_output=True, text=True, check=True
    )
    assert json.loads(done.stdout.splitlines()[-1]).keys() == {"route"}


def test_rounds_alternate_and_the_median_decides():
    calls = []

    def round_of(name, seconds):
        def run():
            calls.append(name)
            return TimedRound(10, next(seconds))

        return run

    slow_once = iter([1.0, 1.0, 9.0, *[1.0] * 99])
    result = compare(round_of("ours", slow_once), round_of("limit", iter([0.5] * 99)), seconds=0.0)
    assert (result.per_s, result.limit_per_s, result.ratio) == (10, 20, 0.5)
    assert calls[2:6] == ["ours", "limit", "limit", "ours"]
    assert len(calls) == 2 + 2 * MIN_ROUNDS


def test_percentile():
    assert percentile([3, 1, 2], 0.5) == 2
    assert percentile(range(100), 0.99) == 99


def test_goals_show_in_the_table(plan, capsys):
    assert BenchmarkGoal(("s",), at_most=3.0).met(2.9)
    assert not BenchmarkGoal(("ratio",), at_least=0.7).met(0.69)
    _show({"graph_load": {"s": 1.25, "rss_mb": 180.0}}, plan)
    text = capsys.readouterr().out
    assert "1.25" in text
    assert "<= 3" in text
