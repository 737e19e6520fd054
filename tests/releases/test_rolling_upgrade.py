"""A cluster of release 0.3.0 is upgraded process by process, with HTLCs in flight and peers that can splice."""

import asyncio

import pytest
from kept import kept
from splice_town import ANNOUNCE_BLOCKS, CAPACITY_SAT, LOCK_BLOCKS, SpliceTown
from town import TODAY, elapse

from lnsim.stages.world.loop import run
from node.errors import Refused

pytestmark = pytest.mark.exploration

ADDRESSES = {"f1": "127.0.0.1:9901", "f2": "127.0.0.1:9902"}
SETTLE_S = 20  # for peers to reconnect


class Cluster(SpliceTown):
    """Bob is a backend with two frontends. Alice connects to f1, and Carol to f2."""

    def __init__(self):
        super().__init__()
        self.frontends = {}
        self.held = []

    async def replace(self, name, program):
        if name != "backend":
            if name in self.frontends:
                self.frontends[name].process.kill()
            self.frontends[name] = self.world.process(name)
            await self.bob.start_frontend(program, self.frontends[name], name, ADDRESSES[name])
        else:
            if self.bob.runtime is not None:
                await self.bob.stop()
            self.bob.program = program
            self.bob.settings = {"features": {"splicing": True}} if program is TODAY else {}
            await self.bob.start_backend()
        await elapse(SETTLE_S)

    async def build(self):
        self.bob.address = ADDRESSES["f1"]
        for name in ("backend", "f1", "f2"):
            await self.replace(name, kept("0.3.0").program)
        for node, address in ((self.carol, ADDRESSES["f2"]), (self.alice, ADDRESSES["f1"])):
            await node.start()
            await node.ask("connect", node_id=self.bob.node_id, address=address)
            made = await self.bob.ask(
                "open", node_id=node.node_id, funding_sat=CAPACITY_SAT, push_msat=500_000_000
            )
        self.channel_id = made["channel_id"]
        await self.blocks(ANNOUNCE_BLOCKS)

    async def hold(self):
        """One more HTLC in each direction, which stays until the end."""
        for payer, payee in ((self.alice, self.carol), (self.carol, self.alice)):
            made = await payee.ask("invoice", amount_msat=7_000_000, hold=True)
            paying = asyncio.ensure_future(payer.ask("pay", bolt11=made["bolt11"]))
            self.held.append((payee, made["preimage"], paying))
        await elapse(1)

    async def upgrade(self, name):
        await self.hold()
        await self.replace(name, TODAY)
        await self.pay_both_ways()

    async def finish(self):
        await self.blocks(LOCK_BLOCKS)
        for payee, preimage, paying in self.held:
            assert not paying.done()
            await payee.ask("settle", preimage=preimage)
            assert (await paying)["status"] == "settled"
        await self.pay_both_ways()
        channels = await self.bob.ask("channels")
        assert [(each["state"], each["offered"], each["received"]) for each in channels] == [
            ("normal", 0, 0)
        ] * 2
        assert (await self.channel())["capacity_sat"] == CAPACITY_SAT - 100_000 - self.fee_sat
        assert self.world.complaints == []

    async def splice_out(self):
        self.fee_sat = (await self.splice(self.alice, -100_000))["fee_sat"]


def in_a_cluster(story):
    async def told():
        cluster = Cluster()
        try:
            await cluster.build()
            await story(cluster)
            await cluster.finish()
        finally:
            cluster.close()

    run(told())


def test_splices_wait_for_the_backend_when_frontends_upgrade_first():
    async def story(cluster):
        for name in ("f1", "f2"):
            await cluster.upgrade(name)
        with pytest.raises(Refused, match="splic"):
            await cluster.splice_out()
        await cluster.upgrade("backend")
        await cluster.splice_out()

    in_a_cluster(story)


def test_a_peer_with_a_pending_splice_is_kept_from_an_old_frontend():
    async def story(cluster):
        alice, bob = cluster.alice, cluster.bob
        await cluster.upgrade("backend")
        with pytest.raises(Refused, match="splic"):
            await cluster.splice_out()
        await cluster.upgrade("f1")
        await cluster.splice_out()

        cluster.frontends.pop("f1").process.kill()
        await elapse(1)
        alice.begin("connect", node_id=bob.node_id, address=ADDRESSES["f2"])
        await elapse(SETTLE_S)
        assert (await cluster.channel(bob))["state"] == "peer offline"
        await cluster.replace("f2", TODAY)
        await cluster.replace("f1", TODAY)
        await elapse(60)

    in_a_cluster(story)
