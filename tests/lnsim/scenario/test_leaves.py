"""What Electrum gets where a scenario is silent, and what it is refused."""

import random

import pytest

from lnsim.peers.foreign.external_nodes import ExternalNodes
from lnsim.run.workloads.payments import PaymentGenerator
from lnsim.scenario.foreign import for_leaf, leaves
from lnsim.scenario.load import dump, load
from lnsim.scenario.model import ChannelsSpec
from node.errors import Refused

WALLETS = """\
# Wallets pay.
duration_s: 20
modes: [cluster]
topology:
  peers:
    near: {count: 1, implementation: electrum, channels: {}}
    far: {count: 1, implementation: electrum}
    shops: {count: 1}
  channels:
    - {of: [hub, shops, far]}
workloads:
  - {run: payments, payers: [near, shops], payees: [far, hub], rate_per_s: 1, amount_msat: [1_500, 4_500]}
  - {run: channel_churn, group: near}
  - {run: payments, payers: [shops], payees: [hub], rate_per_s: 1, keysend: 1}
"""


@pytest.fixture
def path(tmp_path):
    (tmp_path / "wallets.yaml").write_text(WALLETS)
    return tmp_path / "wallets.yaml"


@pytest.mark.parametrize(
    ("field", "value", "remedy"),
    [
        ("topology.peers.near.channels.type", "anchors", "use static_remotekey"),
        ("topology.peers.near.channels.announce", "true", "leave announce out"),
        ("topology.peers.near.channels.capacity_sat", "199_999", "from 200,000"),
        ("topology.peers.near.channels.balance", "0.99", "a smaller share"),
        ("topology.channels[0].type", "anchors", "leave type out"),
        ("topology.channels[0].announce", "true", "use false"),
        ("topology.channels[0].capacity_sat", "16_777_216", "to 16,777,215"),
        ("topology.channels[0].of", "[hub, far, shops]", "first or last"),
        ("topology.channels[0].of", "[near, shops, far]", "near1 has one neighbour"),
        ("topology.channels[0].of", "[far, near, shops]", "far1 has one neighbour"),
        ("topology.graph", "{channels: 100}", "leave graph out"),
        ("workloads[0].keysend", "0.5", "leave keysend out"),
        ("workloads[0].amount_msat", "[1_001, 1_999]", "a multiple of 1,000"),
        ("workloads[1].capacity_sat", "100_000", "from 200,000"),
        ("workloads[1].group", "far", "pay another group"),
    ],
)
def test_what_electrum_cannot_do_is_refused_with_field_and_remedy(path, field, value, remedy):
    with pytest.raises(Refused, match=remedy) as refused:
        load(path, [f"{field}={value}"])
    assert str(refused.value).startswith(f"{path}: {field}: ")


def test_electrum_channels_cannot_be_force_closed(path):
    with pytest.raises(Refused, match=r"workloads\[1\]\.group: .*name another group"):
        load(path, ["workloads[1].run=force_close"])


def test_what_it_can_do_may_be_said_and_is_read_back(path):
    said = [
        "topology.peers.near.channels={type: static_remotekey, announce: false}",
        "workloads[0].keysend=0",
    ]
    scenario = load(path, said)
    path.write_text(dump(scenario))
    assert load(path) == scenario


def test_its_channels_are_private_and_begin_with_whole_satoshis():
    assert for_leaf(ChannelsSpec(balance=1 / 3)) == ChannelsSpec(
        balance=0.333_333, type="static_remotekey", announce=False
    )


def test_it_gets_invoices_of_whole_satoshis_and_others_go_on_as_ever(path):
    scenario = load(path)
    payers, payees = ["near1", "shops1"], ["far1", "hub"]
    plan = PaymentGenerator(
        scenario.workloads[0], payers, payees, random.Random(1), leaves(scenario.topology)
    )
    payments = [plan.next() for _ in range(200)]
    assert {(p.payer, p.payee) for p in payments if p.kind == "keysend"} == {("shops1", "hub")}
    assert {p.amount_msat for p in payments if p.payee == "far1"} == {2_000, 3_000, 4_000}
    assert any(p.amount_msat % 1_000 for p in payments if p.payer == "near1")


def test_a_missing_electrum_is_refused_with_the_remedy(path, monkeypatch):
    monkeypatch.setenv("PATH", str(path.parent))
    monkeypatch.delenv("ELECTRUM", raising=False)
    with pytest.raises(
        Refused, match=r"near\.implementation: there is no electrum in PATH.*ELECTRUM=/path/to"
    ):
        ExternalNodes(load(path).topology)
