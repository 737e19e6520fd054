"""Alice, Bob and Carol in a line, in world mode. Alice has the built-in wallet."""

from contextlib import contextmanager

from in_process_cli import channels_sat, exported, total, wallet_sat
from msgspec.structs import replace
from town import Town, elapse
from wallets import rpc

from lnsim.stages.world.loop import run

NAMES = ("alice", "bob", "carol")
CAPACITY_SAT, PUSH_SAT, WALLET_SAT = 1_000_000, 400_000, 3_000_000
LOCK_BLOCKS, ANNOUNCE_BLOCKS = 3, 6


class SpliceTown(Town):
    def __init__(self, **settings):
        """`settings`: further sections of a node's configuration, by its name."""
        super().__init__(NAMES, seed=3)
        self.chain.endow({"bob": (3, WALLET_SAT // 3), "carol": (3, WALLET_SAT // 3), "alice": (0, 0)})
        for name in NAMES:
            self[name].settings = {"features": {"splicing": True}} | settings.get(name, {})
        self["alice"].settings |= {"wallet": {"kind": "builtin"}}
        self.alice, self.bob, self.carol = map(self.__getitem__, NAMES)

    def rpc(self, method, *params):
        return rpc(self.chain.node, method, *params)

    async def build(self):
        """Alice and Carol each open a channel to Bob. `channel_id` is Alice's."""
        await self.start()
        for _ in range(3):
            self.rpc("sendtoaddress", (await self.alice.ask("newaddress"))["address"], WALLET_SAT / 3e8)
        await self.blocks(1)
        for opener in (self.carol, self.alice):
            await opener.ask("connect", node_id=self.bob.node_id, address=self.bob.address)
            made = await opener.ask(
                "open", node_id=self.bob.node_id, funding_sat=CAPACITY_SAT, push_msat=PUSH_SAT * 1_000
            )
        self.channel_id = made["channel_id"]
        await self.blocks(ANNOUNCE_BLOCKS)

    async def blocks(self, count):
        self.mine(count)
        height, running = self.rpc("getblockcount"), [each for each in self.citizens.values() if each.runtime]

        async def all_have_them():
            return all(each.backend.chain.height == height for each in running)

        await self.until(all_have_them, "the blocks are read")
        await elapse(3)

    async def reorg(self, depth):
        """Replace the newest blocks by one more that are empty. Their transactions return to the mempool."""
        self.rpc("invalidateblock", self.rpc("getblockhash", self.rpc("getblockcount") - depth + 1))
        for _ in range(depth + 1):
            await self.block_of()

    async def block_of(self, *txs):
        self.rpc("generateblock", self.rpc("getnewaddress"), list(txs))
        await elapse(3)

    async def channel(self, node=None):
        (found,) = await (node or self.alice).ask("channeldetails", channel_id=self.channel_id)
        return found

    async def splice(self, node, amount_sat, **more):
        return await node.ask("splice", channel_id=self.channel_id, amount_sat=amount_sat, **more)

    def make_zero_conf(self):
        """As if Bob had listed Alice, and she had opened their channel without confirmations."""
        for node in (self.alice, self.bob):
            record = node.backend.channels.by_id[bytes.fromhex(self.channel_id)]
            record.channel = replace(record.channel, minimum_depth=0)
        channels = self.bob.backend.channels
        channels.policy = replace(channels.policy, zero_conf_peers=frozenset({self.alice.backend.node_id}))

    async def pay(self, payer, payee, amount_msat=5_000_000):
        invoice = await payee.ask("invoice", amount_msat=amount_msat)
        paid = await payer.ask("pay", bolt11=invoice["bolt11"])
        assert paid["status"] == "settled", paid
        return paid

    async def pay_both_ways(self):
        await self.pay(self.alice, self.carol)
        await self.pay(self.carol, self.alice)
        await elapse(0.5)

    async def restart(self, node):
        node.kill()
        await node.start()
        await elapse(5)

    @contextmanager
    def deaf(self, node, kind):
        """The node's channels get no message of this class, nor any after it, until the block ends."""
        channels, kept = node.backend.channels, []
        apply = channels.apply

        def unless_deaf(record, event):
            message = getattr(event, "message", None)
            if isinstance(message, kind) or (message and kept and kept[0][0] is record):
                return kept.append((record, event)) or ()
            if kept and kept[0][0] is record and type(event).__name__ == "PeerDisconnected":
                kept.clear()
            return apply(record, event)

        async def catch_up():
            for each in kept:
                apply(*each)

        channels.apply = unless_deaf
        yield kept
        channels.apply = apply
        if node.runtime is not None and node.backend.channels is channels:
            node.runtime.process.spawn(catch_up(), "catch up")

    async def reconciled(self, node):
        """The rows of its history, once they are checked against its balances."""
        rows = await exported(node.ask)
        assert "adjustment" not in {row["what"] for row in rows}, rows
        assert total(rows, "wallet_sat") == await wallet_sat(node.ask)
        if not self.rpc("getrawmempool"):
            assert total(rows, "channels_sat") == await channels_sat(node.ask)
        return rows


def in_a_splice_town(story, *arguments, **settings):
    async def told():
        town = SpliceTown(**settings)
        try:
            await town.build()
            await story(town, *arguments)
            assert town.world.complaints == []
        finally:
            town.close()

    run(told())
