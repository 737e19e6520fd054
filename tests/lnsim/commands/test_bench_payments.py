"""`lnsim bench payments`, and through its oracle what our sender does on graphs of a few channels."""

import json
import lzma

import numpy as np
import pytest
from typer.testing import CliRunner

from lnsim.commands.bench.command import app
from lnsim.commands.bench.payments import network as networks
from lnsim.commands.bench.payments.comparison import misses
from lnsim.commands.bench.payments.oracle import HiddenState, PaymentTask, SimulatedNetwork
from lnsim.commands.bench.payments.ours import NodeSender
from lnsim.commands.bench.payments.reference import BaselineSender, OmniscientSender
from node.errors import Refused

PEER, PAYEE = 0, 1


def row(one, two, capacity_sat, ppm):
    return [one, two, capacity_sat, *[1, 1, capacity_sat * 1000, 0, ppm, 40] * 2]


def payer(channels, offline=(), sender=NodeSender):
    """Of (from, to, capacity, balance, ppm) in sat: a function by which one payer pays PAYEE through PEER."""
    network = networks.BenchmarkGraph(
        np.array([row(one, two, sat, ppm) for one, two, sat, _, ppm in channels])
    )
    sides = [(has, sat - has) if one < two else (sat - has, has) for one, two, sat, has, _ in channels]
    hidden = HiddenState(np.array(sides).ravel() * 1000, np.isin(range(network.nodes), offline))
    paying = sender(network)

    def pay(amount_sat, at_s=0):
        oracle = SimulatedNetwork(network, hidden, PaymentTask([PEER], PAYEE, amount_sat * 1000), 1e6 + at_s)
        paying.pay(oracle)
        oracle.end()
        return oracle.is_paid, oracle.sent

    return pay


def wide(one, two, ppm=1):
    return one, two, 100_000_000, 50_000_000, ppm


WAYS_TO_HUB = [channel for node in range(4, 74) for channel in (wide(PEER, node), wide(node, 2))]


@pytest.mark.parametrize("to_hub", [WAYS_TO_HUB, [wide(PEER, 2)] * 40], ids=["neighbours", "parallel"])
def test_an_offline_hub_is_tried_once_and_remembered(to_hub):
    pay = payer([*to_hub, wide(2, PAYEE), wide(PEER, 3), wide(3, PAYEE, 1_000)], offline=[2])
    assert [pay(100_000, at_s) for at_s in (0, 5, 10)] == [(True, 2), (True, 1), (True, 1)]


def test_a_payment_that_depends_on_an_offline_hub_ends_soon():
    assert payer([*WAYS_TO_HUB, wide(2, PAYEE), wide(PEER, 3)], offline=[2])(100_000) == (False, 5)


def test_the_reference_senders_differ_in_what_they_know():
    channels = [*WAYS_TO_HUB, wide(2, PAYEE), wide(PEER, 3), wide(3, PAYEE, 1_000)]
    assert payer(channels, [2], BaselineSender)(100_000) == (False, 60)
    assert payer(channels, [2], OmniscientSender)(100_000) == (True, 1)


def test_channels_that_refuse_are_asked_for_less_until_the_parts_fit():
    balances = {2: 900_000, 3: 110_000, 4: 110_000, 5: 110_000}
    pay = payer([c for n, has in balances.items() for c in (wide(PEER, n), (n, PAYEE, 2_000_000, has, 1))])
    assert pay(1_000_000)[0]


def test_a_channel_that_we_have_just_emptied_is_not_the_first_choice():
    pay = payer([wide(PEER, 2), (2, PAYEE, 1_000_000, 700_000, 1), wide(PEER, 3), wide(3, PAYEE, 300)])
    assert [pay(600_000, at_s) for at_s in (0, 5)] == [(True, 1), (True, 1)]


def test_no_part_is_sent_where_the_rest_cannot_follow():
    assert payer([wide(PEER, 2), (2, PAYEE, 2_000_000, 900_000, 1)])(1_000_000) == (False, 1)


def table(rows):
    return "\n".join(["header", *(",".join(map(str, each)) for each in rows)])


def test_a_table_is_read_however_it_was_saved(tmp_path):
    text = table([[70, 5, 9, 1, 1, 2, 3, 4, 5, 0, 6, 7, 8, 9, 10]])
    saved = {
        "a.csv": text.encode(),
        "b.CSV": text.replace("\n", "\r\n").encode("utf-8-sig"),
        "c.csv.xz": lzma.compress(text.encode()),
        "d.csv": text.partition("\n")[2].encode(),
    }
    for name, data in saved.items():
        (tmp_path / name).write_bytes(data)
        network = networks.imported(tmp_path / name)
        assert (network.nodes, network.ppm.tolist(), network.enabled.tolist()) == (2, [9, 4], [False, True])


def test_describegraph_is_read(tmp_path):
    policy = {"time_lock_delta": 40, "min_htlc": "1", "fee_base_msat": "7", "fee_rate_milli_msat": "9"}
    ends = {"node1_pub": "02" * 33, "node2_pub": "03" * 33, "node1_policy": policy, "node2_policy": None}
    path = tmp_path / "graph.json"
    path.write_text(json.dumps({"nodes": [], "edges": [{"channel_id": "1", "capacity": "5000", **ends}]}))
    network = networks.imported(path)
    assert (network.enabled.tolist(), network.ppm[0], network.maximum_msat[0]) == (
        [True, False],
        9,
        5_000_000,
    )


@pytest.mark.parametrize(
    ("name", "text", "told"),
    [
        ("a.csv", "header", "no public channel"),
        ("a.csv", "header\n1,2,3", "has 3 columns"),
        ("a.csv", "header\n1,two", "one line for each channel"),
        ("a.csv", table([row(0, 1, 5, -1)]), "line 2, ppm_1: -1 is out of range"),
        ("a.csv.xz", "header\nnot compressed", "one line for each channel"),
        ("a.csv", None, "No such file"),
    ],
)
def test_a_bad_graph_is_refused(tmp_path, name, text, told):
    if text is not None:
        (tmp_path / name).write_text(text)
    with pytest.raises(Refused, match=told):
        networks.imported(tmp_path / name)


def test_the_command_compares_three_senders(tmp_path):
    path = tmp_path / "ring.csv"
    path.write_text(
        table(row(node, (node + step) % 12, 500_000, 10) for node in range(12) for step in (1, 3))
    )
    arguments = ["payments", "--graph", str(path), "--seeds", "1", "--count", "2"]
    figures = json.loads(CliRunner().invoke(app, [*arguments, "--json", "--remember"]).stdout)["payments"]
    assert figures["graph"] == {"channels": 24, "nodes": 12}
    assert "4000000" not in figures["uniform"], "no flow carries it"
    found = figures["uniform"]["10000"]
    assert [found[name]["paid_percent"] for name in ("ours", "baseline", "omniscient")] == [100] * 3
    assert "omniscient" in CliRunner().invoke(app, arguments).stdout
    assert "are for `payments`" in CliRunner().invoke(app, ["route", "--graph", str(path)]).stderr


def test_a_generated_graph_has_the_size_that_was_asked_for():
    network = networks.generated(3, 200, 60)
    graph, ids = network.gossip()
    assert (len(graph.channels), sorted(graph.nodes)) == (200, ids)


def test_each_part_of_the_goal_can_be_missed():
    good = {"paid_percent": 95, "htlcs": 2, "fee_p50_ppm": 5, "fee_mean_ppm": 9}
    others = {"baseline": good | {"htlcs": 3}, "omniscient": good | {"paid_percent": 97}}
    assert misses({"ours": good, **others}) == []
    worse = good | {"paid_percent": 94, "htlcs": 3, "fee_mean_ppm": 10}
    assert misses({"ours": worse, **others}) == ["paid", "gap", "HTLCs", "fees"]
