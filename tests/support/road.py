"""Alice, we and Bob in a row, with a channel on each side of us: what is forwarded, held and late."""

import asyncio

from backend_bench import Bench
from crash_story import onion

from node.channel import effects as fx
from node.channel import events as ev
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload

AMOUNT_MSAT, FEE_MSAT, DELTA = 20_000_000, 200_000, 80


class Road:
    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.alice, self.bob = bench.peer("alice"), bench.peer("bob")

    async def build(self) -> "Road":
        frontend = self.bench.frontend()
        for peer in (self.alice, self.bob):
            await self.bench.connect(peer, frontend)
        await self.bench.open_from(self.alice)
        await self.bench.open_to(self.bob)
        return self

    @property
    def height(self) -> int:
        return self.bench.chain.chain.height

    def channel(self, peer):
        """Our half."""
        return self.bench.record(peer).channel

    async def forward(
        self, secret: bytes, amount_msat: int = AMOUNT_MSAT, *, ahead: int = 50, delta: int = DELTA
    ) -> int:
        """Alice pays Bob through us; her HTLC's id."""
        expiry = self.height + ahead
        hop = HopPayload(
            amt_to_forward=amount_msat,
            outgoing_cltv_value=expiry,
            short_channel_id=self.channel(self.bob).alias,
        )
        last = HopPayload(amt_to_forward=amount_msat, outgoing_cltv_value=expiry)
        packet = onion(
            self.bench.backend.node_id,
            sha256(secret),
            (self.bench.backend.node_id, hop),
            (self.bob.node_id, last),
        )
        return await self.add(self.alice, amount_msat + FEE_MSAT, sha256(secret), expiry + delta, packet)

    async def add(self, peer, amount_msat: int, payment_hash: bytes, expiry: int, packet: bytes) -> int:
        effects = peer.do(peer.half, ev.Add(99, amount_msat, payment_hash, expiry, packet))
        reply = next(effect for effect in effects if isinstance(effect, fx.CommandReply))
        assert reply.error is None, reply.error
        await self.bench.settle()
        return reply.value

    async def mine(self, count: int) -> None:
        """Blocks that we hear of; Alice and Bob hear of them when the test says so."""
        self.bench.chain.mine(count)
        await self.bench.until(lambda: self.bench.backend.chain.height == self.height)
        await self.bench.settle()

    async def ask(self, name: str, **arguments):
        """A command of ours, carried out."""
        asked = asyncio.ensure_future(getattr(self.bench.backend.commands, name)(**arguments))
        await self.bench.until(asked.done)
        await self.bench.settle()
        return asked.result()
