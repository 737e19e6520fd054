"""What whole nodes say of themselves, and what becomes of it at others, on virtual time."""

import asyncio

from msgspec.structs import replace

from lnsim.chain.embedded import EmbeddedNode
from lnsim.stages.world.loop import run
from lnsim.stages.world.world import World
from node.backend.api.views import short_channel_id
from node.backend.graph.announcer import REPEAT_NODE_AFTER_S
from node.gossip import raw as gossip
from node.gossip.dedupe import ACCEPTED_FOR_S
from node.runtime.config.model import BackendConfig, ChannelConfig, FeeConfig, StandaloneConfig
from node.standalone import Standalone

elapse = asyncio.sleep  # virtual time: nobody waits
NAMES = ("alice", "bob", "carol")  # in a line, with an announced channel between neighbours


class Line:
    def __init__(self, seed=7):
        self.world = World(seed)
        self.chain = EmbeddedNode(self.world.now, datadir=self.world.directory)
        self.nodes = {}

    async def start(self, name, **changes):
        backend = BackendConfig(
            data_dir=str(self.world.directory / name),
            alias=name,
            flush_interval_s=0.2,
            channels=ChannelConfig(minimum_depth=1),
        )
        config = StandaloneConfig(listen="127.0.0.1:0", backend=replace(backend, **changes))
        node = Standalone(config, self.world.process(name), self.chain.client(""), self.chain.hints())
        self.nodes[name] = node
        await node.start()

    async def restart(self, name, **changes):
        await self.nodes[name].stop()
        await self.start(name, **changes)

    async def connect(self, one, two):
        await self[one].connect(node_id=self.id(two).hex(), address=self.nodes[two].listen_address)

    async def build(self):
        for name in NAMES:
            await self.start(name)
        for one, two in (("alice", "bob"), ("carol", "bob")):
            await self.connect(one, two)
            await self[one].open(node_id=self.id(two).hex(), funding_sat=1_000_000, push_msat=500_000_000)
        self.chain.mine(6)
        await self.until(lambda: all(len(self.updates_of("bob", name)) == 2 for name in NAMES))

    def __getitem__(self, name):
        return self.nodes[name].commands

    def id(self, name):
        return self.nodes[name].node_id

    def graph(self, name):
        return self.nodes[name].backend.graph

    def updates_of(self, name, seen_by):
        """The channel_updates of a node, as another knows them."""
        return [
            gossip.update_fields(raw)
            for channel in self.graph(seen_by).channels.values()
            for direction in (0, 1)
            if channel.node_id(direction) == self.id(name) and (raw := channel.update(direction))
        ]

    def announcement_of(self, name, seen_by):
        return self.graph(seen_by).nodes[self.id(name)].announcement

    async def until(self, condition, timeout_s=60):
        async with asyncio.timeout(timeout_s):
            while not condition():
                await elapse(0.05)

    async def pay(self, payer, payee):
        invoice = await self[payee].invoice(amount_msat=5_000_000, description="")
        return await self[payer].pay(bolt11=invoice["bolt11"])

    async def stop(self):
        for node in self.nodes.values():
            await node.stop()
        self.chain.close()
        self.world.close()
        assert self.world.complaints == []


def on_a_line(story):
    async def told():
        line = Line()
        await line.build()
        await story(line)
        await line.stop()

    run(told())


DEAR = FeeConfig(base_msat=9_000, ppm=5_000)


# bolt7.channel_update.former
def test_changed_fees_are_announced_at_once_and_the_old_ones_honoured_for_ten_minutes():
    async def story(line):
        paid = await line.pay("alice", "carol")
        assert (paid["status"], paid["fee_msat"]) == ("settled", 2_000)
        await line.restart("bob", fees=DEAR)
        await line.connect("alice", "bob")
        await line.connect("carol", "bob")
        await line.until(lambda: {u.fee_base_msat for u in line.updates_of("bob", "alice")} == {9_000}, 2)
        assert (await line.pay("alice", "carol"))["fee_msat"] == 34_000

        bob = line.nodes["bob"].backend.announcer

        def asked_msat():
            """For what alice has just paid, by whoever has not heard of the change."""
            towards_carol_id, from_alice_id = (
                line.updates_of(name, "bob")[0].short_channel_id for name in ("carol", "alice")
            )
            (towards_carol,) = bob.lookup(towards_carol_id, bob.channel_of(from_alice_id))
            assert gossip.update_fields(towards_carol.channel_update).fee_base_msat == 9_000
            return towards_carol.fee_msat(5_000_000)

        assert asked_msat() == 2_000
        await line.restart("bob", fees=DEAR)  # changes nothing about it
        bob = line.nodes["bob"].backend.announcer
        await elapse(590)
        assert asked_msat() == 2_000
        await elapse(10)
        assert asked_msat() == 34_000

    on_a_line(story)


def test_a_restart_has_nothing_to_say():  # bolt7.channel_update.redundant
    async def story(line):
        before = line.updates_of("bob", "alice")
        assert before
        await line.restart("bob")
        await line.connect("alice", "bob")
        await line.connect("carol", "bob")
        await elapse(120)
        assert line.updates_of("bob", "alice") == before

    on_a_line(story)


def test_a_minute_after_a_new_channel_its_nodes_say_again_who_they_are():
    """By then everybody has the channel; before, they threw away what its nodes said."""

    async def story(line):
        await line.until(lambda: line.announcement_of("bob", "alice"))
        first = line.announcement_of("bob", "alice")
        await line.until(lambda: line.announcement_of("bob", "alice") != first, 90)

    on_a_line(story)


def test_a_peer_that_forgot_us_hears_at_its_next_connection_who_we_are():
    async def story(line):
        await elapse(
            REPEAT_NODE_AFTER_S + ACCEPTED_FOR_S + 20
        )  # what was heard a moment ago is known by its hash
        alice, bob = line.nodes["alice"], line.id("bob")
        for graph in (alice.backend.graph, alice.frontend.gossip.graph):
            graph.nodes[bob] = replace(graph.nodes[bob], announcement=None)
        await line["alice"].disconnect(node_id=bob.hex())
        await line.connect("alice", "bob")
        await line.until(lambda: line.announcement_of("bob", "alice"), 30)

    on_a_line(story)


def test_a_channel_is_disabled_before_it_is_closed():
    async def story(line):
        await line["bob"].close(channel_id=(await line["alice"].channels())[0]["channel_id"])
        closing = (await line["alice"].channels())[0]["short_channel_id"]

        def disabled():
            updates = line.updates_of("bob", "carol") + line.updates_of("alice", "carol")
            return [u.channel_flags & gossip.DISABLE for u in updates if views_id(u) == closing]

        await line.until(lambda: disabled() == [gossip.DISABLE] * 2, 2)  # and no block yet
        assert line.graph("carol").spent == {}

    on_a_line(story)


def views_id(update):
    return short_channel_id(update.short_channel_id)
