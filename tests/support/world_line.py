"""Nodes in a line, in world mode."""

import asyncio

import waiting
from msgspec.structs import replace

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.stages.world.loop import run
from lnsim.stages.world.world import World
from node.backend.api.formats import format_scid
from node.config.model import BackendConfig, ChannelConfig, StandaloneConfig
from node.gossip import raw as gossip
from node.standalone import StandaloneNode, open_store

elapse = asyncio.sleep  # virtual time: nobody waits
NAMES = ("alice", "bob", "carol")  # in a line, with an announced channel between neighbours


class Line:
    def __init__(self, seed=7):
        self.world = World(seed)
        self.chain = EmbeddedBitcoind(self.world.now, datadir=self.world.directory)
        self.nodes = {}
        self._started = []  # a stopped node may have waiting tasks, whose collection the world would report

    async def start(self, name, *, accept_older=False, opened=open_store, **changes):
        backend = BackendConfig(
            data_dir=str(self.world.directory / name),
            alias=name,
            flush_interval_s=0.2,
            channels=ChannelConfig(minimum_depth=1),
        )
        config = StandaloneConfig(listen="127.0.0.1:0", backend=replace(backend, **changes))
        node = StandaloneNode(
            config,
            self.world.process(name),
            self.chain.client(""),
            self.chain.hints(),
            opened=opened,
            accept_older=accept_older,
        )
        self.nodes[name] = node
        self._started.append(node)
        await node.start()

    async def restart(self, name, **changes):
        node_id, others = self.id(name), [node for other, node in self.nodes.items() if other != name]
        await self.nodes[name].stop()
        # or `connect` would take the old session for a live one
        await self.until(lambda: not any(node.backend.switchboard.session_of(node_id) for node in others))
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
        await waiting.until(condition, timeout_s)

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


def views_id(update):
    return format_scid(update.short_channel_id)
