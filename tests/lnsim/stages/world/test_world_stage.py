"""A whole stage in one world: faults of every kind under payments, nothing lost, and the same again for the same seed."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest
from world_scenarios import ORIGIN, PEERS, digest, under

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.run.builder import NetworkBuilder
from lnsim.scenario import workloads as wl
from lnsim.scenario.metrics import is_metric
from lnsim.scenario.model import ChannelsSpec, GraphSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.stage import LinkState
from lnsim.stages.world.loop import run
from lnsim.stages.world.service import RESTART_PAUSE_S
from lnsim.stages.world.stage import WorldStage

pytestmark = pytest.mark.exploration

elapse = asyncio.sleep  # virtual time: nobody waits


CASES = {
    "nothing": (),
    "frontend killed": (wl.Kill(what="f1", start_s=2.0), wl.Kill(what="f2", start_s=4.0)),
    "backend killed": (wl.Kill(what="backend", start_s=3.0),),
    "backend killed again and again": (wl.Kill(what="backend", start_s=1.0, every_s=4.0),),
    "peers killed again and again": (
        wl.Kill(what="payers1", start_s=1.0, every_s=2.5),
        wl.Kill(what="payers2", start_s=2.0, every_s=2.5),
    ),
    "restarts": (wl.Restart(what="backend", start_s=2.0), wl.Restart(what="f1", start_s=5.0)),
    "backend paused": (wl.Pause(what="backend", start_s=2.0, for_s=3.0),),
    "frontend paused": (wl.Pause(what="f1", start_s=2.0, for_s=3.0),),
    "links": (
        wl.LinkFault(how="cut", what="f1", start_s=1.0),
        wl.LinkFault(how="clog", what="f2", start_s=2.0),
        wl.LinkFault(how="delay", what="f1", start_s=4.0),
    ),
    "database away": (
        wl.DatabaseAway(start_s=1.0, for_s=0.5, every_s=2.0),
        wl.Kill(what="backend", start_s=3.2),
    ),
    "slow disk": (wl.SlowDisk(start_s=2.0, for_s=3.0), wl.Kill(what="backend", start_s=4.0)),
}


@pytest.mark.parametrize("name", CASES)
def test_nothing_is_lost(name):
    result = run_world(under(*CASES[name]), 11, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert all(check.holds for check in result.invariants)
    assert result.metrics["payments.settled"] > 5


def test_prepared_payments_find_another_way_when_a_frontend_dies():
    paying = wl.Payments(payers=("payers",), payees=("payers",), rate_per_s=8.0, prepared=True)
    scenario = Scenario(duration_s=7.0, topology=PEERS, workloads=(paying, wl.Kill(what="f1", start_s=2.0)))
    result = run_world(scenario, 5, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert all(check.holds for check in result.invariants)
    assert result.metrics["payments.settled"] > 20


def test_peers_open_their_channels_while_they_are_told_of_a_graph():
    peers = {"payers": PeersSpec(count=5, channels=ChannelsSpec())}
    scenario = Scenario(duration_s=1.0, topology=Topology(peers=peers, graph=GraphSpec(channels=200)))
    assert run_world(scenario, 1, ORIGIN, QuietDisplay()).complaints == []


@pytest.mark.parametrize("seed", range(4))
def test_a_frontend_that_is_killed_is_one_with_peers(seed):
    lonely = Topology(peers={"payers": PeersSpec(count=1, channels=ChannelsSpec())})
    scenario = under(wl.Kill(what="frontend", start_s=1.0), topology=lonely, duration_s=4.0)
    assert run_world(scenario, seed, ORIGIN, QuietDisplay()).metrics["reconnect.count"] == 1


def test_every_node_knows_the_background_graph():
    """A peer that looked for its channels on the chain would take the node for a liar, and not hear it out."""
    topology = Topology(peers=PEERS.peers, graph=GraphSpec(channels=400))
    result = run_world(under(topology=topology, duration_s=3.0), 2, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert result.metrics["payments.settled"] > 5


def test_every_figure_of_a_run_has_a_name_that_is_known():
    crowd = PeersSpec(count=4, ping_interval_s=1.0)
    topology = Topology(peers={**PEERS.peers, "crowd": crowd}, graph=GraphSpec(channels=50))
    storms = (
        wl.Kill(what="frontend", start_s=2.0),
        wl.Hodl(payers=("payers",), payees=("hub",), in_flight=2, hold_s=1.0),
        wl.SyncStorm(group="crowd", start_s=1.0),
        wl.GossipStorm(group="crowd", rate_per_s=5.0),
        wl.Rude(rate_per_s=2.0),
    )
    scenario = under(*storms, topology=topology)
    result = run_world(scenario, 1, ORIGIN, QuietDisplay())
    assert [name for name in result.metrics if not is_metric(name, scenario)] == []


def test_the_same_seed_is_the_same_trace_also_elsewhere(tmp_path):
    scenario = under(wl.Kill(what="frontend", start_s=2.0), wl.Kill(what="backend", start_s=4.0))
    first, result = digest(scenario, 3, tmp_path / "first")
    assert result.complaints == []
    assert digest(scenario, 3, tmp_path / "again")[0] == first
    assert digest(scenario, 4, tmp_path / "other")[0] != first
    elsewhere = tmp_path / "elsewhere"
    environment = {**os.environ, "PYTHONHASHSEED": "5", "PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run([sys.executable, __file__, "3", elsewhere], env=environment, check=True)
    assert elsewhere.read_bytes() == first


class Built:
    """A stage whose peers have their channels."""

    def __init__(self, seed=1):
        loop = asyncio.get_running_loop()
        self.stage = WorldStage(under(), seed, MetricsRecorder(loop.time), QuietDisplay().say)

    async def __aenter__(self):
        await self.stage.start()
        await NetworkBuilder(self.stage, QuietDisplay().say).build()
        return self.stage

    async def __aexit__(self, *_):
        await self.stage.stop()
        assert self.stage.left_over() == 0
        assert not self.stage.complaints


def test_a_killed_backend_is_unreachable_and_comes_back_with_its_channels():
    async def story():
        async with Built() as stage:
            pending = asyncio.create_task(stage.hub.call("getinfo"))
            payer = stage.groups["payers"].nodes[0]
            paying = asyncio.create_task(
                stage.hub.call("keysend", node_id=payer.node_id, amount_msat=1_000_000)
            )
            await elapse(0.02)
            await stage.kill("backend")
            assert not stage.is_up("backend")
            with pytest.raises(CallUnanswered):
                await paying
            with pytest.raises(CallUnanswered):
                await stage.hub.call("getinfo")
            assert (await pending)["epoch"] == 1
            loop = asyncio.get_running_loop()
            down_s = loop.time()
            while not stage.is_up("backend"):
                await elapse(0.05)
            assert loop.time() - down_s > RESTART_PAUSE_S - 0.1
            assert (await stage.hub.call("getinfo"))["epoch"] == 2
            async with asyncio.timeout(20):
                while not all([c["usable"] for c in await stage.hub.call("channels")]):  # noqa: C419 - a generator could not await
                    await elapse(0.05)
            paid = await stage.hub.call("keysend", node_id=payer.node_id, amount_msat=1_000)
            assert paid["status"] == "settled"

    run(story())


def test_calls_are_refused_in_the_words_of_the_node():
    async def story():
        async with Built() as stage:
            with pytest.raises(CallFailed, match="no such call"):
                await stage.hub.call("fly")
            with pytest.raises(CallFailed, match="node_id"):
                await stage.hub.call("connect", node_id="00", address="127.0.0.1:1")
            with pytest.raises(CallFailed):
                await stage.groups["payers"].nodes[0].call("fly")

    run(story())


def test_peers_come_back_through_the_other_frontend():
    async def story():
        async with Built() as stage:
            await stage.set_link("f1", LinkState.CUT)
            await elapse(75)  # a frontend holds what it has for a minute, in case the backend only restarts
            peers = await stage.hub.call("peers")
            assert [peer["frontend"] for peer in peers] == ["f2"] * 3
            await stage.set_link("f1", LinkState.OPEN)
            await stage.set_link("f2", LinkState.CLOGGED)
            await elapse(40)
            peers = await stage.hub.call("peers")
            assert [peer["frontend"] for peer in peers] == ["f1"] * 3
            await stage.set_link("f2", LinkState.OPEN)
            await elapse(10)
            assert len((await stage.hub.call("getinfo"))["frontends"]) == 2

    run(story())


def test_a_slow_disk_makes_payments_slow():
    async def story():
        async with Built() as stage:
            one, other = stage.groups["payers"].nodes[:2]
            fast = await one.call("keysend", node_id=other.node_id, amount_msat=1_000)
            await stage.set_disk_delay(0.5)
            slow = await one.call("keysend", node_id=other.node_id, amount_msat=1_000)
            assert slow["duration_ms"] > fast["duration_ms"] + 1_000

    run(story())


def test_with_a_graph_around_them_the_first_payments_find_their_way():
    topology = Topology(peers=PEERS.peers, graph=GraphSpec(channels=50))
    paying = wl.Payments(payers=("payers",), payees=("payers",), rate_per_s=20.0)
    result = run_world(
        Scenario(duration_s=1, topology=topology, workloads=(paying,)), 3, ORIGIN, QuietDisplay()
    )
    assert result.metrics["payments.success_ratio"] == 1


def test_the_backups_of_peers_hold_up_no_payment():
    """All send theirs in the world's eleventh second, 64 kB each."""
    topology = Topology(peers={"payers": PeersSpec(count=8, channels=ChannelsSpec())})
    result = run_world(under(topology=topology, duration_s=10.0), 3, ORIGIN, QuietDisplay())
    assert result.metrics["payments.p99_s"] < 0.5


if __name__ == "__main__":
    kills = under(wl.Kill(what="frontend", start_s=2.0), wl.Kill(what="backend", start_s=4.0))
    digest(kills, int(sys.argv[1]), Path(sys.argv[2]))
