"""Alice pays wallets through Bob, an LSP, in world mode."""

import asyncio

import msgspec
from ledgers import sat
from wallets import rpc, setting
from world_line import Line

from lnsim.stages.world.loop import run
from node.config.lsp import LspConfig
from node.config.model import ChannelConfig
from node.payment.lsps.rpc import MESSAGE_TYPE
from node.wire.bolt2 import FundingCreated

AMOUNT_MSAT, FEE_MSAT = 300_000_000, 3_000_000


class LspLine(Line):
    async def build(self, utxo_sat=0, **settings):
        """`utxo_sat`: Bob has the built-in wallet, with this alone."""
        self.settings = {"lsp": LspConfig(**{"lsps1": True, "lsps2": True} | settings)}
        await self.start("alice")
        self.settings |= setting("builtin" if utxo_sat else "bitcoind")
        await self.start("bob", **self.settings)
        if utxo_sat:
            rpc(self.chain, "sendtoaddress", (await self["bob"].newaddress())["address"], utxo_sat / 1e8)
        await self.connect("alice", "bob")
        await self["alice"].open(node_id=self.id("bob").hex(), funding_sat=5_000_000)
        self.chain.mine(6)
        await self.until(lambda: len(self.updates_of("bob", "alice")) == 1)
        await self.wallet("carol")

    async def wallet(self, name, **channels):
        """It trusts Bob, and connects only when it is told to."""
        config = ChannelConfig(
            **{"zero_conf_peers": (self.id("bob").hex(),), "to_self_delay": 200} | channels
        )
        await self.start(name, channels=config, reconnect=False)
        await self.connect(name, "bob")

    def stall(self, name="carol"):
        """It accepts channels, and never signs. The list grows with each funding that waits for it."""
        channels, ignored = self.nodes[name].backend.channels, []
        apply = channels.apply

        def unless_funded(record, event):
            if isinstance(getattr(event, "message", None), FundingCreated):
                return ignored.append(event)
            return apply(record, event)

        channels.apply = unless_funded
        return ignored

    async def feerate(self, per_kw):
        """The chain's estimate, once Bob has it."""
        rpc(self.chain, "setfeeestimate", 1, 4 * per_kw / 1e8)
        self.chain.mine(1)
        await self.until(lambda: self.nodes["bob"].backend.chain.feerate_per_kw == per_kw)

    async def leave(self, name):
        await self.nodes.pop(name).stop()

    @property
    def lsp(self):
        return self.nodes["bob"].backend.lsp

    async def jit_invoice(self, name="carol", amount_msat=AMOUNT_MSAT, **more):
        bob = self.id("bob").hex()
        return await self[name].lsp_invoice(node_id=bob, amount_msat=amount_msat, max_fee_msat=10**7, **more)

    def mempool_fees(self):
        return [sat(each["fees"]["base"]) for each in rpc(self.chain, "getrawmempool", True).values()]

    async def sold(self):
        """Bob's channels with wallets."""
        return [each for each in await self["bob"].channels() if each["is_opener"]]

    async def states(self):
        return [each["state"] for each in await self["bob"].lsp_orders()]

    async def failures(self):
        """Of Bob's forwards, the oldest first."""
        return [each["reason"] for each in reversed(await self["bob"].forwards(failed=True))]

    async def say(self, payloads, name="carol", answers=1):
        """Bob's answers to these bytes."""
        heard, handlers = [], self.nodes[name].backend.switchboard.custom_messages.handlers
        usual, handlers[MESSAGE_TYPE] = handlers[MESSAGE_TYPE], lambda _, payload: heard.append(payload)
        for payload in payloads:
            await self[name].sendmessage(
                node_id=self.id("bob").hex(), message_type=MESSAGE_TYPE, data=payload.hex()
            )
        await self.until(lambda: len(heard) >= answers)
        handlers[MESSAGE_TYPE] = usual
        return list(map(msgspec.json.decode, heard))

    async def call(self, method, name="carol", **params):
        """Its result, or its error."""
        (answer,) = await self.say([request(method, params)], name)
        assert (answer["jsonrpc"], answer["id"]) == ("2.0", "an id")
        return answer.get("result") or answer["error"]

    def paying(self, invoice, **options):
        return asyncio.ensure_future(self["alice"].pay(bolt11=invoice["bolt11"], **options))


def request(method, params):
    return msgspec.json.encode({"jsonrpc": "2.0", "id": "an id", "method": method, "params": params})


def with_an_lsp(**settings):
    """Makes a test of a story about an `LspLine`."""

    def decorate(story):
        async def told():
            line = LspLine()
            await line.build(**settings)
            await story(line)
            await line.stop()

        def test():
            run(told())

        return test

    return decorate
