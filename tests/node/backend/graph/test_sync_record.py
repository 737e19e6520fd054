"""The graph after an outage, and with a bitcoind that is slow or lacks blocks. Virtual time."""

import pytest
from gossip_pen import Pen
from town import Town, elapse

from lnsim.stages.world.loop import run
from node.backend import features
from node.backend.chain.bitcoind.chain_client import BitcoindRpcError
from node.bitcoin.scripts import funding_script, p2wsh
from node.frontend import gossip_inbox
from node.gossip import queries
from node.gossip.graph import STALE_AFTER_S, ChannelAdded, ChannelUpdated, NodeAnnounced
from node.wire.features import Feature, Features

PEN = Pen()
ENDS = PEN.ordered("one", "two")
HOUR_S = 3_600


class Network:
    """A hub that knows public channels, each in a block of its own, and a node that syncs from it."""

    def __init__(self, town):
        self.town, self.hub, self.node = town, town["hub"], town["node"]

    async def start(self, count):
        chain, self.ids = self.town.chain.node.chain, []
        for _ in range(count):
            self.ids.append(scid := chain.height + 1 << 40)
            chain.mine(p2wsh(funding_script(PEN.node(f"{scid} 1"), PEN.node(f"{scid} 2"))), raws=[])
        self.town.mine(6)
        for name in self.town.citizens:
            self.town.chain.node.wallets.create(name)
        await self.town.start()
        for scid in self.ids:
            await self.tell_hub(ChannelAdded(PEN.channel(scid, *ENDS), 10**6), *self.updates(scid, ppm=1))

    def updates(self, scid, ppm):
        now_s = int(self.town.world.now())
        return [ChannelUpdated(PEN.update(scid, ENDS[way], way, timestamp=now_s, ppm=ppm)) for way in (0, 1)]

    async def tell_hub(self, *deltas):
        async def change():
            for delta in deltas:
                self.hub.backend.graph_service.change(delta)

        await self.hub.runtime.process.spawn(change(), "gossip")

    async def connect(self, wait_s=4):
        await self.node.ask("connect", node_id=self.hub.node_id, address=self.hub.address)
        await elapse(wait_s)

    def before_each_block_read(self, hook):
        client, read = self.node.backend.client, self.node.backend.client.block_txids

        async def block_txids(block_hash):
            await hook()
            return await read(block_hash)

        client.block_txids = block_txids

    def skip(self, seconds):
        self.town.world.loop.skipped_s += seconds

    async def status(self):
        graph = (await self.node.ask("getinfo"))["graph"]
        return graph["synced"], graph["channels"], graph["unverified_channels"]

    @property
    def is_equal(self):
        ours, theirs = self.node.backend.graph, self.hub.backend.graph
        return not list(theirs.messages_missing_in(ours))


def play(story, channels):
    async def whole():
        town = Town(("hub", "node"), 1, blocks=1)
        try:
            await (network := Network(town)).start(channels)
            await story(network)
        finally:
            town.close()

    run(whole())


@pytest.mark.parametrize("has_timestamps", [True, False], ids=["as LND", "without timestamps"])
def test_what_changed_in_an_outage_is_fetched_without_gossip_queries_ex(monkeypatch, has_timestamps):
    bits = features.FEATURES.bits & ~(3 << Feature.GOSSIP_QUERIES_EX)
    monkeypatch.setattr(features, "FEATURES", Features(bits))
    if not has_timestamps:
        monkeypatch.setattr(queries, "WANT_TIMESTAMPS", 0)

    async def story(network):
        assert await network.status() == (False, 0, 0)
        await network.connect()
        assert await network.status() == (True, 2, 0)
        synced_until_s = network.town.world.now()
        network.node.kill()
        network.skip(HOUR_S)
        renamed = PEN.announce(ENDS[0], timestamp=int(network.town.world.now()))
        await network.tell_hub(*network.updates(network.ids[0], ppm=900), NodeAnnounced(renamed))
        network.skip(HOUR_S)
        await network.node.start()
        graph = (await network.node.ask("getinfo"))["graph"]
        assert (graph["synced"], graph["synced_until_s"]) == (False, pytest.approx(synced_until_s, abs=5))
        await network.connect()
        assert network.is_equal
        assert await network.status() == (True, 2, 0)

    play(story, channels=2)


def test_no_channel_is_pruned_for_updates_that_may_have_been_missed():
    async def story(network):
        await network.connect()
        network.node.kill()
        network.skip(STALE_AFTER_S + HOUR_S)
        await network.node.start()
        network.node.backend.graph_service.prune(10, int(network.town.world.now()))
        await elapse(0.1)
        assert await network.status() == (False, 1, 0)

    play(story, channels=1)


def test_channels_in_blocks_that_bitcoind_lacks_are_recorded_and_retried():
    """As after `loadtxoutset`."""
    is_loaded = False

    async def lack():
        if not is_loaded:
            raise BitcoindRpcError(-1, "Block not available (not fully downloaded)")

    async def story(network):
        nonlocal is_loaded
        network.before_each_block_read(lack)
        await network.connect(wait_s=65)
        (alarm,) = await network.node.ask("alarms")
        assert "lacks 3 channels" in alarm["text"]
        assert "not fully downloaded" in alarm["text"]
        network.node.kill()
        await network.node.start()
        network.before_each_block_read(lack)
        assert await network.status() == (False, 0, 3)
        await network.connect()
        is_loaded = True
        await elapse(80)
        assert network.is_equal, "their updates are fetched too"
        assert await network.status() == (True, 3, 0)
        assert not await network.node.ask("alarms")
        network.node.kill()
        await network.node.start()
        assert await network.status() == (False, 3, 0)

    play(story, channels=3)


@pytest.mark.parametrize("max_unanswered", [4, 500], ids=["the reply waits", "the verdicts wait"])
def test_slow_lookups_neither_end_the_sync_nor_lose_gossip(monkeypatch, max_unanswered):
    monkeypatch.setattr(gossip_inbox, "MAX_UNANSWERED", max_unanswered)

    async def story(network):
        network.before_each_block_read(lambda: elapse(20))
        await network.connect(wait_s=90)
        assert await network.status() == (False, 12, 0)
        await elapse(15)
        assert network.is_equal
        assert await network.status() == (True, 15, 0)

    play(story, channels=15)


def test_a_peer_without_a_graph_does_not_count_as_a_sync():
    async def story(network):
        network.node, network.hub = network.hub, network.node
        network.hub.backend.gossip.peer_ready = lambda *_, **__: False  # it asks for nothing
        await network.connect()
        assert await network.status() == (False, 4, 0)

    play(story, channels=4)


def test_a_session_that_outlives_the_backend_confirms_the_graph_again():
    async def story(network):
        node = network.node
        node.kill()
        await node.start_backend()
        await node.start_frontend(node.program, network.town.world.process("door"), "door", node.address)
        await network.connect()
        (before,) = await node.ask("peers")
        await node.runtime.process.spawn(node.backend._rest(), "rest")
        node.kill()
        await node.start_backend()
        await elapse(5)
        assert [peer["session"] for peer in await node.ask("peers")] == [before["session"]]
        assert await network.status() == (True, 1, 0)

    play(story, channels=1)
