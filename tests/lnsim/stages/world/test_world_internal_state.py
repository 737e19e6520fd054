"""What only a look inside shows: copies that differ, sessions that one side has forgotten, faults that were only logged."""

import pytest
from built_world import built
from msgspec.structs import replace

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from lnsim.stages.world.checks.log_check import MAX_SAME, ErrorLogChecker
from lnsim.stages.world.loop import run
from lnsim.stages.world.stage import WorldStage
from node.backend.store.tables import FORWARDS, NOT_FORWARDED, CircuitRow, FailedForwardRow
from node.config.model import LogConfig
from node.runtime import logs
from node.wire.bolt4 import FeeInsufficient

TOPOLOGY = Topology(
    cluster=ClusterSpec(frontends=1), peers={"payers": PeersSpec(count=1, channels=ChannelsSpec())}
)


def forget_a_channel(hub, frontend):
    frontend.gossip.graph.channels.popitem()


def keep_an_old_update(hub, frontend):
    """As many channels as there are, and one of them is not what it was."""
    channels = frontend.gossip.graph.channels
    scid, channel = next(iter(channels.items()))
    channels[scid] = replace(channel, update_1=None)


def forget_a_session(hub, frontend):
    hub.switchboard.peers.clear()


def never_acknowledge(hub, frontend):
    next(iter(frontend.connections.values())).send_window.sent(100)


def keep_a_tie(hub, frontend):
    hub.store.commit([(FORWARDS.put, [CircuitRow(b"out", 1, b"in", 1, b"")])])


def keep_a_connection(hub, frontend):
    connection = next(iter(frontend.connections.values()))
    connection.close("gone")
    frontend.queue.put(connection, b"")


def keep_a_link(hub, frontend):
    hub.switchboard.links.clear()


def miscount_handshakes(hub, frontend):
    frontend.admission.handshakes += 1


def refuse_what_was_paid_for(hub, frontend):
    row = FailedForwardRow(0, 1, 1, 2, 20_000, 10_000, 0, FeeInsufficient.name)
    hub.store.commit([(NOT_FORWARDED.put, [row])])


FLAWS = {
    keep_a_connection: "f1: StrangerQueue._said keeps connection",
    keep_a_link: "GraphService._feeds keeps a link of f1 that is gone",
    miscount_handshakes: "f1 counts 1 connections and 1 handshakes, and has 1 and 0",
    refuse_what_was_paid_for: "refused to forward 10,000 msat for 10,000",
    keep_a_tie: "hub: table forwards has 1 entries, and there is no HTLC",
    forget_a_channel: "hub: f1 and the backend differ in 1 channels",
    keep_an_old_update: "hub: f1 and the backend differ in 1 channels",
    forget_a_session: "is known to the frontend alone",
    never_acknowledge: "100 from it were never acknowledged",
}


@pytest.mark.parametrize("flaw", FLAWS, ids=lambda flaw: flaw.__name__)
def test_inconsistent_internal_state_is_detected(flaw):
    async def story():
        async with built(TOPOLOGY) as stage:
            before = await stage.inspect()
            hub = stage.hub.backend
            flaw(hub, stage.frontend("f1"))
            after = await stage.inspect()
        return before, after

    before, after = run(story())
    assert before == []
    assert any(FLAWS[flaw] in told for told in after)


@pytest.mark.parametrize("what", ["backend", "f1"])
def test_a_lost_idle_peer_counts_where_the_backend_alone_was_disturbed(what):
    async def story():
        scenario = Scenario(duration_s=1, topology=TOPOLOGY, workloads=(wl.Kill(what=what),))
        stage = WorldStage(scenario, 3, MetricsRecorder(lambda: 0.0), lambda *_: None)
        await stage.start()
        stage.recorder.count("swarm.lost")
        told = await stage.inspect()
        await stage.stop()
        return told

    lost = ["1 sessions of idle peers ended, and only the backend was disturbed"]
    assert run(story()) == (lost if what == "backend" else [])


def test_what_is_logged_about_a_fault_fails_a_run():
    told = []
    overheard = ErrorLogChecker(told.append, lambda: {"aa"})
    log = logs.get("test")
    with logs.for_a_while(LogConfig(level="warning", format="text"), overheard):
        log.warning("peer_fault", peer="aa", reason="broke a rule")
        log.warning("peer_fault", peer="bb", reason="is rude on purpose")
        log.warning("link_lost")
        for _ in range(MAX_SAME + 5):
            try:
                int("oops")
            except ValueError:
                log.exception("internal_error", channel="cc")
    error = ValueError("invalid literal for int() with base 10: 'oops'")
    assert told[0] == "somebody logged peer_fault: peer=aa reason=broke a rule"
    assert told[1:] == [f"somebody logged internal_error: channel=cc {error!r}"] * MAX_SAME
