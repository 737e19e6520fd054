"""A new leader neither reads nor sends the whole graph again."""

import asyncio
import random
from contextlib import closing

import pytest
from gossip_pen import REGTEST
from joined_cluster import JoinedCluster
from lease_steps import led
from waiting import until

from lnsim.scenario.graph_generator import generate
from node.backend.graph.graph_service import row
from node.backend.graph.stored_graph import StoredGraph
from node.backend.store.gossip_changes import read_changes
from node.backend.store.postgres_election import StandbyReader
from node.backend.store.postgres_store import prepare
from node.backend.store.tables import DELETE_GOSSIP_OF_CHANNEL, GOSSIP
from node.gossip.graph import NetworkGraph
from node.runtime.runtime import SystemRuntime


@pytest.fixture(scope="module")
def deltas():
    return list(generate(7, channels=60, nodes=40))


def contents(graph):
    return graph.channels, graph.nodes, graph.spent, graph.digests()


def put(store, deltas):
    store.commit([(GOSSIP.put, [tuple(row(each)) for each in deltas])])


@pytest.mark.parametrize("seed", range(20))
def test_the_differing_buckets_make_two_copies_equal(deltas, seed):
    chance, ours, theirs = random.Random(seed), NetworkGraph(REGTEST), NetworkGraph(REGTEST)
    for graph in (ours, theirs):
        for delta in deltas:
            if chance.random() > 0.03:
                graph.apply(delta)
        graph.mark_spent(chance.choice(list(graph.channels)), 500)
        graph.remove_channel(chance.choice(list(graph.channels)))
    buckets = ours.differing_buckets(before := theirs.digests())
    repaired, sent = theirs.without(buckets), ours.snapshot_of(buckets)
    for delta in sent:
        repaired.apply(delta)
    assert contents(repaired) == contents(ours)
    assert theirs.digests() == before
    assert len(sent) < len(deltas) * 0.6


async def test_a_frontend_keeps_what_the_next_leader_has_too(tmp_path, chain, deltas):
    site = JoinedCluster(tmp_path, chain)
    site.settings["assume_channels_valid"] = True
    await site.start_backend()
    frontend = await site.add_frontend("f1")
    for delta in deltas:
        site.leader.graph_service.change(delta)
    await until(lambda: frontend.gossip.graph.sequence == site.leader.graph.sequence)
    await site.stop(site.leader)
    lost, *kept = frontend.gossip.graph.channels.values()
    frontend.gossip.graph.remove_channel(lost.short_channel_id)

    await site.start_backend()
    await until(lambda: frontend.uplink.highest_epoch == 2 and frontend.gossip.current)

    graph = frontend.gossip.graph
    assert contents(graph) == contents(site.leader.graph)
    assert all(graph.channels[each.short_channel_id] is each for each in kept)
    await site.end()


async def test_a_standby_reads_only_what_has_changed(postgres, deltas):
    prepare(url := postgres.database())
    runtime, warm, cold = SystemRuntime(lambda *_: None), StoredGraph(REGTEST, b""), StoredGraph(REGTEST, b"")
    with closing(led(url)) as store:
        put(store, deltas[:100])
        await until(lambda: not read_changes(store, read_changes(store, None).mark).rows)
        following = asyncio.ensure_future(warm.follow(runtime, StandbyReader(url)))
        await until(lambda: warm._mark)
        following.cancel()
        put(store, deltas[100:])
        gone = min(warm.graph.channels).to_bytes(8)
        store.commit([(DELETE_GOSSIP_OF_CHANNEL, [(gone, gone + b"\1")])])

        assert len(read_changes(store, warm._mark).rows) <= len(deltas) - 100
        assert read_changes(store, warm._mark._replace(server_start="another")).is_whole
        for graph in (warm, cold):
            graph.load(store, runtime.now())
    assert contents(warm.graph) == contents(cold.graph)
    assert len(warm.graph.channels) == 59
