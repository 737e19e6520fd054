"""sim-ln files and Polar networks mean what they mean there, and whatever differs is reported."""

import json
import random
import zipfile
from collections import Counter
from itertools import pairwise
from statistics import fmean

import pytest
from stand_in import Server, measure, paying, scenario_of
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.commands.run.execute import RunModeOptions, execute
from lnsim.commands.run.invocation import ScenarioSource
from lnsim.commands.run.show import QuietDisplay
from lnsim.run.workloads.capacities import lognormal_msat
from lnsim.run.workloads.payments import PaymentGenerator
from lnsim.scenario.load import load
from node.errors import Refused

IDS = {
    name: "02" + f"{number:02x}" * 32 for number, name in enumerate(("ann", "me", "bea", "router", "far"), 1)
}
LND = {"id": "Alice", "address": "localhost:10009", "macaroon": "admin.macaroon", "cert": "~/tls.cert"}
CLN = {
    "id": IDS["bea"],
    "address": "https://localhost:9736",
    "ca_cert": "a",
    "client_cert": "b",
    "client_key": "c",
}
ECLAIR = {"id": "Carol", "base_url": "http://localhost:8080", "api_username": "", "api_password": "sesame"}


def line(*names, **limits):
    """`limits` are by direction: ann_me={...}."""

    def end(name, peer):
        fields = {
            "pubkey": IDS[name],
            "alias": name,
            "base_fee": 0,
            "fee_rate_prop": 100,
            "cltv_expiry_delta": 80,
        }
        fields |= {"max_htlc_count": 483, "max_in_flight_msat": 10**9, "min_htlc_size_msat": 1}
        return fields | {"max_htlc_size_msat": 10**9} | limits.get(f"{name}_{peer}", {})

    return {
        "sim_network": [
            {"scid": number, "capacity_msat": 10**9, "node_1": end(one, other), "node_2": end(other, one)}
            for number, (one, other) in enumerate(pairwise(names), 1)
        ]
    }


def flow(source, destination, **fields):
    return {"source": source, "destination": destination, "interval_secs": 1, "amount_msat": 2_000} | fields


@pytest.fixture
def read(tmp_path):
    def read(content, *overrides, name="sim.json"):
        (tmp_path / name).write_text(json.dumps(content))
        source = ScenarioSource.read(tmp_path / name)
        return source.load(overrides), source.text

    return read


def simulate(scenario):
    log = []
    return execute(scenario, 1, RunModeOptions(world=True), "", QuietDisplay(), log.append), log


@pytest.mark.exploration
def test_an_excluded_node_only_forwards_and_its_channels_give_no_weight(read):
    network = line("ann", "me", "router", "far") | {"exclude": [IDS["router"].upper()]}
    result, log = simulate(read(network, "duration_s=3", "workloads[0].rate_per_s=4")[0])
    assert result.holds
    assert {each.payer for each in log} | {each.payee for each in log} == {"ann1", "hub"}
    assert "too little capacity" in result.warnings[-1]
    assert result.warnings[-1].endswith("far1")


@pytest.mark.exploration
def test_each_side_is_held_to_its_own_limits(read):
    limits = {"ann_me": {"max_in_flight_msat": 5_000_000}, "bea_me": {"max_in_flight_msat": 3_000_000}}
    limits["me_bea"] = {"max_htlc_size_msat": 4_500_000}
    flows = [
        ("ann", "me", 6),
        ("ann", "me", 4),
        ("me", "ann", 6),
        ("bea", "me", 4),
        ("bea", "me", 2),
        ("ann", "bea", 4.8),
    ]
    activity = [
        flow(one, other, amount_msat=int(amount * 10**6), start_secs=2 * number, count=1)
        for number, (one, other, amount) in enumerate(flows)
    ]
    result, log = simulate(
        read(line("ann", "me", "bea", **limits) | {"activity": activity}, "workloads[0].timeout_s=1")[0]
    )
    assert result.holds, result.complaints
    outcomes = [each.outcome for each in sorted(log, key=lambda each: each.at_s)]
    assert outcomes == ["failed", "settled", "settled", "failed", "settled", "failed"]


def test_limits_are_kept_per_direction_or_reported(read):
    counts = {"ann_me": 5, "me_ann": 6, "me_bea": 7, "bea_me": 8}
    scenario, text = read(
        line("ann", "me", "bea", **{way: {"max_htlc_count": n} for way, n in counts.items()})
    )
    topology, found = scenario.topology, {}
    for each in topology.channels:
        opener, acceptor = each.of
        config = topology.peers[acceptor].channel_config if acceptor != "hub" else topology.cluster.channels
        found |= {f"{opener}_{acceptor}": config["max_accepted_htlcs"]}
        found |= {f"{acceptor}_{opener}": each.opener_limits.max_accepted_htlcs}
    assert {way.replace("hub", "me"): count for way, count in found.items()} == counts
    assert "Changed" not in text
    parallel = line("ann", "me", "ann", "me")
    for number, channel in enumerate(parallel["sim_network"], 1):
        channel["node_1"]["max_htlc_count"] = channel["node_2"]["max_htlc_count"] = number
    assert "1 directions have a lower max_htlc_count" in read(parallel)[1]


def test_no_key_is_silently_ignored(read):
    network = line("ann", "me", ann_me={"colour": "red"}) | {
        "activity": [flow("ann", "me", cuont=3)],
        "seed": 1,
    }
    text = read(network)[1]
    assert all(key in text for key in ("sim_network[].node_1.colour", "activity[].cuont", '"seed"'))
    assert "Ignored: ca_cert of nodes[0]" in read({"nodes": [LND | {"ca_cert": "x"}, CLN]})[1]


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (line("ann", "me") | {"nodes": [LND]}, "either `nodes`"),
        (line("ann", "me") | {"exclude": [IDS["far"]]}, r"exclude\[0\]: .* is not in"),
        (line("ann", "me") | {"exclude": [IDS["me"]]}, "fewer than two nodes"),
        (line("ann", "me") | {"exclude": [IDS["me"]], "activity": [flow("ann", "me")]}, "only for random"),
        ({"sim_network": 2 * line("ann", "me")["sim_network"]}, "scid: 1 is used twice"),
        (line("ann", "me") | {"activity": [flow("ann", "me", amount_msat=0)]}, r"activity\[0\].amount_msat"),
        (line("ann", "me") | {"activity": [flow("ann", "me", interval_secs=[5, 2])]}, "smaller number first"),
        ({"nodes": [LND, LND]}, "the id of two nodes"),
        ({"nodes": [{"id": "x", "address": "a:1"}]}, r"nodes\[0\]: lacks a key"),
        ({"nodes": [{"address": "a:1", "api_key": "k", "cert": "c"}]}, "ldk-server"),
        ({"nodes": [LND | {"address": "https://polar-n1-alice:10009"}]}, "inside Polar's containers"),
    ],
)
def test_a_wrong_file_is_refused_with_its_key(read, content, words):
    with pytest.raises(Refused, match=words):
        read(content)


def test_nodes_and_activities_become_a_scenario(read, tmp_path):
    activity = [
        flow("Alice", IDS["bea"], interval_secs=[2, 7], amount_msat=[1_000, 2_000], count=100),
        flow("Carol", "Somebody Else", start_secs=0, count=2),
    ]
    scenario, _ = read({"nodes": [LND, CLN, ECLAIR], "activity": activity})
    nodes, (first, second) = scenario.topology.nodes, scenario.workloads
    assert [each.implementation for each in nodes.values()] == ["lnd", "cln", "eclair", ""]
    assert (nodes["alice"].macaroon, "~" in nodes["alice"].cert) == (str(tmp_path / "admin.macaroon"), False)
    assert (nodes[first.payees[0]].id, nodes["somebody_else"].id) == (IDS["bea"], "Somebody Else")
    assert (first.wait_first, first.rate_per_s, first.jitter, first.amount_msat) == (
        True,
        0.25,
        0.5,
        (1_000, 1_999),
    )
    assert (second.wait_first, scenario.duration_s) == (False, 601)
    file = tmp_path / "mine.yaml"
    assert CliRunner().invoke(app, ["import", str(tmp_path / "sim.json"), str(file)]).exit_code == 0
    assert (load(file).topology, file.stat().st_mode & 0o077) == (scenario.topology, 0)


def test_a_polar_network_is_read_from_its_export_or_its_directory(tmp_path):
    paths = {
        "tlsCert": "/elsewhere/1/volumes/lnd/alice/tls.cert",
        "adminMacaroon": "C:\\1\\volumes\\lnd\\alice\\a",
    }
    lightning = [
        {"name": "alice", "implementation": "LND", "ports": {"grpc": 10_001}, "paths": paths},
        {"name": "bob", "implementation": "eclair", "ports": {"rest": 8_282}},
        {"name": "old", "implementation": "c-lightning", "ports": {"rest": 8_183}},
    ]
    simulation = {
        "activity": [{"id": 0, "source": "bob", "destination": "alice", "intervalSecs": 5, "amountMsat": 7}]
    }
    network = {"id": 1, "nodes": {"lightning": lightning, "bitcoin": []}, "simulation": simulation}
    with zipfile.ZipFile(tmp_path / "net.zip", "w") as zipped:
        zipped.writestr("export.json", json.dumps({"network": network}))
    (tmp_path / "1" / "volumes").mkdir(parents=True)
    (tmp_path / "networks.json").write_text(json.dumps({"networks": [network]}))
    for root in (tmp_path / "net.zip", tmp_path / "1"):
        source = ScenarioSource.read(root)
        (alice, bob), (workload,) = source.load().topology.nodes.values(), source.load().workloads
        assert (alice.address, alice.macaroon) == ("127.0.0.1:10001", f"{root}/volumes/lnd/alice/a")
        assert (bob.address, workload.payers, workload.rate_per_s) == ("http://127.0.0.1:8282", ("bob",), 0.2)
        assert 'Left out: "old"' in source.text
    (tmp_path / "net.zip").write_bytes(b"PK\x03\x04 and no more")
    with pytest.raises(Refused, match="is not a Polar network"):
        ScenarioSource.read(tmp_path / "net.zip")


def test_intervals_begin_at_the_start_and_stay_within_their_range():
    log = []
    workload = paying(rate_per_s=0.25, arrivals="interval", jitter=0.5, start_s=3)
    measure(Server(100), scenario_of(workload, duration_s=400), log=log.append)
    gaps = [after.at_s - before.at_s for before, after in pairwise(log)]
    assert (log[0].at_s, round(min(gaps)), round(max(gaps))) == (3, 2, 6)
    waiting = paying(rate_per_s=0.25, arrivals="interval", wait_first=True, count=1)
    measure(Server(100), scenario_of(waiting, duration_s=5), log=log.append)
    assert log[-1].at_s == 4


def test_random_activity_follows_capacity():
    draw, names = random.Random(1), ["large", "small", "other", "none"]
    plan = PaymentGenerator(paying(pairs="capacity"), names, names, draw)
    plan.capacities_msat = {"large": 8, "small": 1, "other": 1}
    pairs = Counter((each.payer, each.payee) for each in (plan.next() for _ in range(2_000)))
    assert set(pairs) == {(one, other) for one in names[:3] for other in names[:3] if one != other}
    assert pairs["large", "small"] == pytest.approx(800, rel=0.1)
    assert fmean(lognormal_msat(10**6, 4 * 10**6, draw) for _ in range(5_000)) == pytest.approx(
        10**6, rel=0.1
    )
