"""Alice, who has a tower, and Bob, who will cheat, in a simulated world."""

from contextlib import asynccontextmanager

import msgspec
from town import Town, elapse

from lnsim.chain import chain_control
from lnsim.chain.rpc.protocol import call
from node.bitcoin.block import parse_block
from node.bitcoin.transaction import txid_of
from node.channel.commitments import published
from node.config.tower import TowerConfig
from node.tower.tower import Tower

DELAY_BLOCKS = 20


class TowerHost:
    """A tower that can be killed, and started again on its directory."""

    def __init__(self, town, name="tower", port=9911, **settings):
        self.town, self.name, self.address = town, name, f"127.0.0.1:{port}"
        self.directory = town.world.directory / name
        given = {"tower_dir": str(self.directory), "listen": self.address} | settings
        self.config = msgspec.convert(given, TowerConfig)
        self.runtime = None

    async def start(self):
        self.runtime = self.town.world.process(self.name)
        self.tower = Tower(self.runtime, self.config, self.town.chain.client("", self.runtime)[0])
        self.runtime.process.detach.append(self.tower.store.close)
        await self.runtime.process.spawn(self.tower.start(), "start")
        return self

    def kill(self):
        self.runtime.process.kill()

    @property
    def uri(self):
        return f"{self.tower.key.hex()}@{self.address}"

    @property
    def states(self):
        return self.tower.sessions.states.total()


class Guarded:
    def __init__(self, town):
        self.town, self.alice, self.bob = town, town["alice"], town["bob"]
        self.chain = chain_control.embedded(town.chain.node)
        self.towers = []

    async def new_tower(self, **settings):
        number = len(self.towers)
        self.towers.append(TowerHost(self.town, f"tower{number}", 9911 + 10 * number, **settings))
        return await self.towers[-1].start()

    async def open(self, **options):
        """Bob funds it, and has most of it."""
        made = await self.bob.ask(
            "open", node_id=self.alice.node_id, funding_sat=1_000_000, push_msat=100_000_000, **options
        )
        await elapse(1.0)
        await self.mine(3)
        await self.usable()
        return made["channel_id"]

    async def usable(self):
        async def is_usable():
            both = [await each.ask("channels") for each in (self.alice, self.bob)]
            return all(any(each["usable"] for each in channels) for channels in both)

        await self.town.until(is_usable, "the channel is usable", 120)

    async def mine(self, blocks):
        """One at a time, and everybody sees each."""
        for _ in range(blocks):
            self.town.mine(1)
            await elapse(1.5)

    async def pay(self, sat=50_000, times=1):
        """Each revokes two of Bob's commitments."""
        for _ in range(times):
            invoice = await self.alice.ask("invoice", amount_msat=1_000 * sat, description="")
            assert (await self.bob.ask("pay", bolt11=invoice["bolt11"]))["status"] == "settled"
            await elapse(0.1)

    def commitment(self):
        """Bob's present one, signed."""
        (record,) = self.bob.backend.channels.by_id.values()
        return published(record.channel, record.keys)

    def confirm(self, tx):
        """Straight into a block, as a commitment without a fee needs."""
        session = self.town.chain.node.session("")
        call(session, "generateblock", [call(session, "getnewaddress", []), [tx.hex()]])

    def spenders(self, tx):
        """The confirmed transactions that spend from it."""
        ledger, name = self.town.chain.node.chain.ledger, txid_of(tx)
        blocks = (ledger.at(height) for height in range(1, self.town.chain.node.chain.height + 1))
        return [
            each
            for block in blocks
            for each in parse_block(block.raw).transactions
            if each.inputs[0].txid == name
        ]

    async def listed(self):
        return (await self.alice.ask("towers", sessions=True))["towers"]

    async def backed_up(self):
        async def is_done():
            return all(each["state"] == "ok" and not each["backlog"] for each in await self.listed())

        await self.town.until(is_done, "the towers have every state", 120)

    async def alarms(self):
        return [each["text"] for each in await self.alice.ask("alarms") if "tower" in each["text"]]


@asynccontextmanager
async def guarded(*, has_tower=True, settings=None, features=None, **options):
    town = Town(("alice", "bob"), seed=3, blocks=103)
    try:
        town.chain.endow({"alice": (1, 500_000), "bob": (2, 5_000_000)})
        scene = Guarded(town)
        channels = {"minimum_depth": 3, "to_self_delay": DELAY_BLOCKS}
        bitcoind = {"wallet": "alice", "user": "alice"}  # a change of settings checks the whole configuration
        scene.alice.settings = {"channels": channels, "bitcoind": bitcoind} | (settings or {})
        for each in (scene.alice, scene.bob):
            each.settings["features"] = features or {}
        await town.start()
        await scene.bob.ask("connect", node_id=scene.alice.node_id, address=scene.alice.address)
        await scene.open(**options)
        if has_tower:
            await scene.alice.ask("addtower", tower=(await scene.new_tower()).uri)
        yield scene
        assert town.world.complaints == []
    finally:
        for each in scene.towers:
            each.kill()
        town.close()
