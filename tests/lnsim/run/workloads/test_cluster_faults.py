"""Partitions, lost hosts and interrupted payments in a world: the node holds, and the checks notice one that does not."""

import pytest
from planting import planted
from world_scenarios import ORIGIN

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.workloads.cluster_faults import RESUMES
from lnsim.run.workloads.interrupted_payments import InterruptedPayments
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.backend.peers import switchboard
from node.backend.store.lease_holder import Lease
from node.errors import Refused

LONG_S = 80.0


def run(*workloads, standby=True):
    peers = {"peers": PeersSpec(count=2, channels=ChannelsSpec())}
    topology = Topology(cluster=ClusterSpec(frontends=1, standby=standby), peers=peers)
    scenario = Scenario(duration_s=2, topology=topology, workloads=workloads, modes=("world",))
    check(scenario)
    return run_world(scenario, 1, ORIGIN, QuietDisplay())


def resumes(result):
    return [each.holds for each in result.invariants if each.text == RESUMES]


@pytest.mark.parametrize(
    "fault",
    [
        wl.HostLoss(for_s=LONG_S),
        wl.Partition(between=("backend", "database"), for_s=LONG_S),
        wl.Partition(between=("backend", "frontends"), for_s=LONG_S),
        wl.Partition(between=("backend", "bitcoind"), for_s=LONG_S),
    ],
)
def test_the_standby_serves_while_the_leader_cannot(fault):
    result = run(fault)
    assert (result.complaints, resumes(result), result.metrics["backend.takeovers"]) == ([], [True], 1)


def test_a_standby_that_never_takes_over_is_noticed():
    take = Lease.take
    with planted(
        Lease,
        "take",
        lambda lease, *a, **k: take(lease, *a, **k) if lease.name == "backend" else False,
    ):
        assert resumes(run(wl.HostLoss(for_s=LONG_S))) == [False]


def test_nothing_is_claimed_while_no_backend_can_serve():
    result = run(wl.Partition(between=("backends", "frontends"), one_way=True, for_s=LONG_S))
    assert (result.complaints, resumes(result)) == ([], [])


@pytest.mark.parametrize(
    ("fault", "standby"), [(wl.DiskHang(for_s=5), False), (wl.DatabaseFailover(for_s=5), True)]
)
def test_a_payment_waits_for_the_database(fault, standby):
    paying = wl.Payments(payers=("peers",), payees=("hub",), rate_per_s=1, arrivals="fixed", keysend=1.0)
    result = run(fault, paying, standby=standby)
    assert (result.complaints, result.metrics["payments.settled"]) == ([], 2)
    assert result.metrics["payments.max_s"] > 4


def test_a_backend_that_adopts_nothing_is_noticed():
    interrupted = InterruptedPayments(group="peers", interruptions=("reset",))
    result = run(interrupted, standby=False)
    assert result.complaints == []
    assert result.metrics["interrupted_payments.faults"] >= 10
    with planted(switchboard, "refusal", lambda *_: "never"):
        assert "was idle, and has lost its session" in run(interrupted, standby=False).complaints[0]


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        (wl.Partition(between=("backend", "database")), '"database" is not one of'),
        (wl.Partition(between=("backend", "peers")), "have no connection"),
        (wl.Partition(between=("backend", "bitcoind"), one_way=True), "without one_way"),
        (wl.Partition(between=("backend", "f1"), how="throttle"), "set both"),
        (wl.DiskHang(what="f1"), "not a process"),
        (wl.DatabaseFailover(), "no replica"),
    ],
)
def test_a_fault_that_would_do_nothing_is_refused(fault, words):
    with pytest.raises(Refused, match=words):
        run(fault, standby=False)
