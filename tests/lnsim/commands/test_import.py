"""`lnsim import`: three formats give the same network, cut around one node, and nothing is changed unsaid."""

import json
import random
from itertools import combinations

import pytest
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.scenario.load import load
from lnsim.scenario.policies import ends

IDS = {
    name: f"02{number:02x}" + "ab" * 31 for number, name in enumerate(("me", "ann", "ben", "rival", "far"))
}
# The two ends, the capacity in sat, and each end's fee rate.
CHANNELS = [
    ("me", "ann", 3_000_000, 11, 12),
    ("ben", "me", 2_000_000, 21, 22),
    ("ann", "rival", 1_000_000, 31, 32),
    ("rival", "ben", 1_500_000, 41, 42),
    ("far", "ann", 9_000_000, 51, 52),
]


def scid(number):
    return (700_000 + number) << 40 | 5 << 16 | 1


def of_lnd(channels=CHANNELS, ids=IDS):
    def policy(ppm):
        return {
            "time_lock_delta": 60 + ppm,
            "min_htlc": "1000",
            "fee_base_msat": str(10 * ppm),
            "fee_rate_milli_msat": str(ppm),
            "disabled": False,
            "max_htlc_msat": "900000000",
        }

    edges = [
        {
            "channel_id": str(scid(number)),
            "node1_pub": ids[one],
            "node2_pub": ids[other],
            "capacity": str(sat),
        }
        | {"node1_policy": policy(there), "node2_policy": policy(back), "custom_records": {}}
        for number, (one, other, sat, there, back) in enumerate(channels)
    ]
    return {"nodes": [{"pub_key": key, "alias": name} for name, key in ids.items()], "edges": edges}


def of_core_lightning(msat=int):
    return {
        "channels": [
            {"source": IDS[source], "destination": IDS[target], "short_channel_id": f"{700_000 + number}x5x1"}
            | {"amount_msat": msat(1_000 * sat), "public": True, "active": True, "delay": 60 + ppm}
            | {"base_fee_millisatoshi": 10 * ppm, "fee_per_millionth": ppm}
            | {"htlc_minimum_msat": msat(1_000), "htlc_maximum_msat": msat(900_000_000)}
            for number, (one, other, sat, there, back) in enumerate(CHANNELS)
            for source, target, ppm in ((one, other, there), (other, one, back))
        ]
    }


def of_sim_ln():
    def end(name, ppm):
        return {
            "pubkey": IDS[name],
            "alias": name,
            "base_fee": 10 * ppm,
            "fee_rate_prop": ppm,
            "cltv_expiry_delta": 60 + ppm,
            "min_htlc_size_msat": 1_000,
            "max_htlc_size_msat": 900_000_000,
        }

    return {
        "sim_network": [
            {"scid": scid(number), "capacity_msat": 1_000 * sat}
            | {"node_1": end(one, there), "node_2": end(other, back)}
            for number, (one, other, sat, there, back) in enumerate(CHANNELS)
        ]
    }


@pytest.fixture
def imported(tmp_path):
    def run(graph, *options, node=IDS["me"]):
        source, file = tmp_path / "graph.json", tmp_path / "mine.yaml"
        source.write_bytes(graph if isinstance(graph, bytes) else json.dumps(graph).encode())
        done = CliRunner().invoke(app, ["import", str(source), str(file), "--node", node, *options])
        return done, load(file) if done.exit_code == 0 else None

    return run


@pytest.mark.parametrize(
    "graph",
    [
        of_lnd(),
        of_core_lightning(),
        of_core_lightning("{}msat".format),
        of_sim_ln(),
        json.dumps(of_lnd(), indent=1).replace("\n", "\r\n").encode("utf-16"),
        json.dumps(of_lnd()).encode("utf-8-sig"),
    ],
    ids=["lnd", "cln", "old cln", "sim-ln", "utf-16", "bom"],
)
def test_each_direction_keeps_its_own_policy(imported, graph):
    _, scenario = imported(graph)
    capacities = {each.name: each.capacity_sat for each in scenario.topology.channels}
    assert capacities == {f"{700_000 + number}x5x1": each[2] for number, each in enumerate(CHANNELS)}
    assert {end.name: end.policy for end in ends(scenario.topology) if end.node == "hub"} == {
        name: {"base_msat": 10 * ppm, "ppm": ppm, "cltv_delta": 60 + ppm}
        | {"htlc_minimum_msat": 1_000, "htlc_maximum_msat": 900_000_000}
        for name, ppm in (("700000x5x1", 11), ("700001x5x1", 22))
    }


def test_a_rival_is_kept_before_a_larger_dead_end(imported):
    done, scenario = imported(of_lnd(), "--max-nodes", "4", node="ME")
    assert set(scenario.topology.peers) == {"ann", "ben", "rival"}
    assert "4 nodes and 4 of 5 channels" in done.output
    assert "less competition" in done.output
    assert "half full" in done.output


def test_no_channel_among_the_kept_nodes_is_dropped_to_fit(imported):
    draw, ids = random.Random(1), {f"n{number}": f"03{number:064x}" for number in range(40)}
    channels = [(*pair, draw.randrange(10**5, 10**10), 1, 2) for pair in combinations(ids, 2)]
    _, scenario = imported(of_lnd(channels, ids), "--max-channels", "30", node=ids["n0"])
    assert (len(scenario.topology.peers), len(scenario.topology.channels)) == (7, 28)


def test_what_cannot_be_simulated_is_reported(imported):
    graph = of_lnd()
    graph["edges"][0] |= {"capacity": "5000", "node2_policy": None}
    graph["edges"][1]["node1_policy"] |= {"time_lock_delta": 6, "inbound_fee_rate_milli_msat": -5}
    done, scenario = imported(graph)
    for words in ("1 capacities", "1 directions that have no policy", "1 policies", "inbound fees of 1"):
        assert words in done.output
    assert {each.name: each for each in scenario.topology.channels}["700000x5x1"].acceptor_fees.disabled


def test_aliases_become_distinct_plain_names(imported):
    graph = of_lnd()
    for node, alias in zip(graph["nodes"][1:], ("\x1b[2J\nhub: x", "⚡", "Hub", "hub"), strict=True):
        node["alias"] = alias
    done, scenario = imported(graph)
    assert "\x1b" not in done.output
    assert set(scenario.topology.peers) == {"n2j_hub_x", "node_0202abab", "hub_2_", "hub_3_"}


def test_the_activity_of_sim_ln_becomes_the_traffic(imported):
    activity = [
        {
            "source": "ann",
            "destination": IDS["ben"],
            "interval_secs": [2, 6],
            "amount_msat": 7_000,
            "count": 9,
        },
        {"source": "ann", "destination": "nobody", "interval_secs": 1, "amount_msat": 1},
    ]
    done, scenario = imported(of_sim_ln() | {"activity": activity})
    (paying,) = scenario.workloads
    assert (paying.payers, paying.payees, paying.count) == (("ann",), ("ben",), 9)
    assert paying.rate_per_s == 1 / 3.5  # sim-ln waits 2, 3, 4 or 5 s
    assert "1 of the file's 2 activities" in done.output


@pytest.mark.parametrize(
    ("graph", "node", "words"),
    [
        (b"", "me", "is empty"),
        (b'{"edges": [', "me", "truncated"),
        (b"[]", "me", "describegraph"),
        (b'{"a": "\xe9"}', "me", "not UTF-8"),
        ({"nodes": [{"id": "Alice"}]}, "me", "no channels"),
        ({"edges": [{"channel_id": "x"}]}, "me", "edges[0].channel_id"),
        (of_lnd(), "nobody", "no node with channels"),
        (of_lnd(CHANNELS[:1]), "me", "fewer than two neighbours"),
    ],
)
def test_a_wrong_file_or_node_is_named(imported, tmp_path, graph, node, words):
    done, _ = imported(graph, node=node)
    assert (done.exit_code, words in done.output) == (2, True), done.output
    assert not (tmp_path / "mine.yaml").exists()


def test_an_edited_scenario_is_not_overwritten(imported, tmp_path):
    (tmp_path / "mine.yaml").write_text("mine")
    assert imported(of_lnd())[0].exit_code == 2
    assert (tmp_path / "mine.yaml").read_text() == "mine"


@pytest.mark.parametrize(("size", "max_nodes", "channels"), [(10, 50, 10), (10, 8, 7), (90, 90, 90)])
def test_a_ring_is_kept_up_to_max_nodes(size, max_nodes, channels, tmp_path):
    ids = {f"n{number}x": f"02{number:02x}" + "cd" * 31 for number in range(size)}
    ring = [(f"n{number}x", f"n{(number + 1) % size}x", 1_000_000, 1, 2) for number in range(size)]
    (graph := tmp_path / "ring.json").write_text(json.dumps(of_lnd(ring, ids)))
    words = ["import", graph, tmp_path / "ring.yaml", "--node", "n0x", "--max-nodes", max_nodes]
    assert CliRunner().invoke(app, list(map(str, words))).exit_code == 0
    assert len(load(tmp_path / "ring.yaml").topology.channels) == channels
