"""Peers with other nodes' habits: the node copes, and the liveness invariant notices one that does not."""

import pytest
from msgspec.structs import replace
from planting import planted

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.peers.worker.habits import MESSAGES
from lnsim.run.checks.liveness import LIVENESS
from lnsim.run.runner import RunInvocation
from lnsim.run.workloads import peer_habits
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.backend.api import alarms
from node.backend.waits.monitor import TimedWait
from node.channel import ready
from node.errors import Refused
from node.waits.wait_table import WaitKind, WaitLimit

pytestmark = pytest.mark.exploration


def scenario(*habits, peers=1):
    group = PeersSpec(count=peers, channels=ChannelsSpec(), channel_config={"to_self_delay": 100})
    topology = Topology(cluster=ClusterSpec(frontends=1), peers={"peers": group})
    workloads = tuple(wl.PeerHabit(group="peers", **each) for each in habits)
    return Scenario(duration_s=1, topology=topology, workloads=workloads, modes=("world",))


def run(*habits, peers=1):
    made = scenario(*habits, peers=peers)
    check(made)
    result = run_world(made, 3, RunInvocation("world", "", ""), QuietDisplay())
    assert result.metrics["habits.shown"] == 1
    return result


def unfinished(result) -> str:
    assert [each.holds for each in result.invariants if each.text == LIVENESS] == [False]
    return " ".join(result.complaints)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(peer_habits, "HABIT_PATIENCE_S", 20.0)


def hurried(wait: WaitKind, **limits_s: float):
    return planted(wait, "_value_", replace(wait.row, **{name: WaitLimit(s) for name, s in limits_s.items()}))


@pytest.mark.parametrize("message", wl.STALLS)
def test_a_stall_on_one_connection_ends_by_a_reconnection(message):
    with hurried(
        WaitKind.CLOSING_FEE if message == "closing_complete" else WaitKind[message.upper()], deadline=10
    ):
        result = run({"habit": "stall", "message": message})
    assert result.complaints == []
    assert result.metrics["reconnect.count"] >= 1 + (message == "channel_reestablish")


def test_a_stall_on_every_connection_passes_with_an_alarm_and_fails_without(monkeypatch):
    monkeypatch.setattr(peer_habits, "HABIT_PATIENCE_S", 45.0)
    lasting = {"habit": "stall", "connections": 1_000}
    with hurried(WaitKind.CHANNEL_REESTABLISH, alarm=15):
        assert run(lasting).complaints == []
        with planted(TimedWait, "has_alarm", lambda *_: False):
            assert "is neither usable nor closed: normal, link syncing" in unfinished(run(lasting))


@pytest.mark.usefixtures("impatient")
def test_lnds_silence_needs_our_early_channel_ready():
    silent = {"habit": "silent_while_unconfirmed"}
    assert run(silent).complaints == []
    send_ready = ready._send_ready

    def only_online(ch, keys):
        return send_ready(ch, keys) if ch.link.value == "online" else (ch, ())

    with planted(ready, "_send_ready", only_online):
        assert "funding_confirmed, link syncing" in unfinished(run(silent))


def test_a_slow_signer_needs_its_time():
    slow = {"habit": "slow_signer", "for_s": 65}
    assert run(slow).complaints == []
    with hurried(WaitKind.FUNDING_CREATED, deadline=5):
        assert "dropped the open" in unfinished(run(slow))


@pytest.mark.usefixtures("impatient")
def test_an_offer_whose_first_path_is_gone_needs_an_alarm_for_core_lightnings_sake():
    leaving = {"habit": "first_path"}, {"habit": "leaves"}
    assert run(*leaving, peers=3).complaints == []
    with planted(alarms, "offer_alarms", lambda _: ()):
        assert "cannot be paid" in unfinished(run(*leaving, peers=3))


def test_a_habit_that_does_not_exist_is_refused():
    assert set(MESSAGES) == set(wl.STALLS)
    with pytest.raises(Refused, match='"sulks" is not one of silent_while_unconfirmed'):
        check(scenario({"habit": "sulks"}))


def test_explore_draws_every_habit():
    workloads = (each for seed in range(1_000) for each in with_faults(scenario_of(seed), seed).workloads)
    drawn = [each for each in workloads if isinstance(each, wl.PeerHabit)]
    assert {each.habit for each in drawn} == set(wl.HABITS)
    assert {each.message for each in drawn} == set(wl.STALLS)
