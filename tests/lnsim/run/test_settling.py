"""A run comes to its end, whatever hangs on the chain."""

import pytest
from planting import planted

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.checks import afterwards
from lnsim.run.runner import RunInvocation
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.backend.payments.sending import PaymentSender

pytestmark = pytest.mark.exploration


def complaints(*workloads):
    topology = Topology(
        cluster=ClusterSpec(frontends=1, channels={"to_self_delay": 12}),
        peers={"shops": PeersSpec(count=1, channels=ChannelsSpec())},
    )
    scenario = Scenario(duration_s=3, topology=topology, workloads=workloads)
    return run_world(scenario, 1, RunInvocation("world", "", ""), QuietDisplay(), settling_s=200).complaints


HELD = wl.Hodl(
    payers=("shops",), payees=("hub",), in_flight=1, hold_s=2, fail=1, amount_msat=(9_000_000, 9_000_000)
)
CLOSE = wl.ForceClose(group="shops", start_s=1)


def test_a_payment_that_is_held_in_a_closed_channel_gets_its_blocks():
    assert complaints(HELD, CLOSE) == []


def test_users_whose_payments_are_in_a_closed_channel_get_their_blocks():
    users = wl.Payments(
        payers=("shops", "hub"),
        payees=("shops", "hub"),
        users=8,
        amount_msat=HELD.amount_msat,
        ramp_s=0.3,
        duration_s=1.05,
    )
    assert complaints(users, CLOSE) == []


def test_a_payment_that_never_ends_is_a_finding(monkeypatch):
    monkeypatch.setattr(afterwards, "END_TIMEOUT_S", 5.0)
    with planted(PaymentSender, "part_fulfilled", lambda *_: True):
        assert complaints()[-1].endswith("has no end after 5 s")
