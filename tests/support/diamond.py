"""Four whole nodes in virtual time. We reach Carol through Alice (cheap, many blocks) or through Bob (dear, few blocks).

us - alice - carol
 \\--- bob ---/
"""

import asyncio
from contextlib import aclosing, asynccontextmanager

import msgspec
import waiting

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.peers.worker.worker import typed
from lnsim.stages.world.loop import run
from lnsim.stages.world.world import World
from node.config.model import BackendConfig, ChannelConfig, StandaloneConfig
from node.standalone import StandaloneNode

elapse = asyncio.sleep  # virtual time: nobody waits

POLICIES = {
    "us": {"base_msat": 500, "ppm": 0, "cltv_delta": 70},
    "alice": {"base_msat": 1_000, "ppm": 0, "cltv_delta": 200},
    "bob": {"base_msat": 3_000, "ppm": 0, "cltv_delta": 80},
    "carol": {"base_msat": 700, "ppm": 0, "cltv_delta": 90},
}


class Member:
    """Call it as its API: arguments and answers are plain data."""

    def __init__(self, node: StandaloneNode) -> None:
        self.node, self.id = node, node.node_id.hex()

    async def __call__(self, name, **arguments):
        command = getattr(self.node.commands, name)
        return msgspec.json.decode(msgspec.json.encode(await command(**typed(command, arguments))))

    async def ended(self, payment_hash):
        """The payment, once nothing of it is pending."""

        async def look():
            (found,) = await self("paymentdetails", payment_hash=payment_hash)
            return found["status"] != "running" and not found["pending_parts"] and found

        return await until(look)

    async def pay(self, **arguments):
        return await self.ended((await self("startpayment", **arguments))["payment_hash"])

    async def channel_with(self, other, *, announce=True):
        return next(
            c for c in await self("channels") if (c["node_id"], c["announce"]) == (other.id, announce)
        )

    @asynccontextmanager
    async def hearing(self, *kinds):
        """A list that fills with events."""
        heard = []

        async def listen():
            async with aclosing(await self.node.commands.events(kinds=list(kinds))) as events:
                async for event in events:
                    heard.extend([] if event["kind"] == "missed" else [event])

        listening = asyncio.create_task(listen())
        await elapse(0.1)
        yield heard
        await elapse(2)
        listening.cancel()
        await asyncio.wait([listening])


async def until(look):
    return await waiting.until(look, 300, poll_s=0.2)


class Diamond:
    def __init__(self) -> None:
        self.world = World(1)
        self.chain = EmbeddedBitcoind(self.world.now, datadir=self.world.directory)
        self.members = []

    async def start(self) -> None:
        for name, policy in POLICIES.items():
            await (await self.add(name))("setfees", **policy)
        self.us, self.alice, self.bob, self.carol = us, alice, bob, carol = self.members
        for one, other in ((us, alice), (us, bob), (alice, carol), (bob, carol)):
            await self.open(one, other)

        async def is_known():
            graphs = [(await member("graph"))["channels"] for member in self.members]
            return all(len(seen) == 4 and all(all(c["updates"]) for c in seen) for seen in graphs)

        await until(is_known)

    async def add(self, name) -> Member:
        self.members.append(Member(await self._started(name)))
        return self.members[-1]

    async def restart(self, member) -> None:
        await member.node.stop()
        member.node = await self._started(member.node.backend.config.alias)

    async def _started(self, name) -> StandaloneNode:
        backend = BackendConfig(
            data_dir=str(self.world.directory / name),
            alias=name,
            flush_interval_s=0.2,
            channels=ChannelConfig(minimum_depth=1),
        )
        config = StandaloneConfig(listen="127.0.0.1:0", backend=backend)
        node = StandaloneNode(config, self.world.process(name), self.chain.client(""), self.chain.hints())
        await node.start()
        return node

    async def open(self, one, other, **more) -> None:
        """1,000,000 sat, with 400,000 of them on the other side."""
        await one("connect", node_id=other.id, address=other.node.listen_address)
        await one("open", node_id=other.id, funding_sat=1_000_000, push_msat=400_000_000, **more)
        self.chain.mine(6)

        async def is_usable():
            return all(c["usable"] for c in [*await one("channels"), *await other("channels")])

        await until(is_usable)
        await elapse(2)

    def names(self, route):
        ids = {member.id: member.node.backend.config.alias for member in self.members}
        return [ids[hop["node_id"]] for hop in route["hops"]]

    async def stop(self) -> None:
        for member in self.members:
            await member.node.stop()
        self.chain.close()
        self.world.close()


def on_diamond(story):
    """Make a test of `async def story(net)`."""

    async def told():
        net = Diamond()
        await net.start()
        try:
            await story(net)
        finally:
            await net.stop()
        assert net.world.complaints == []

    def test():
        run(told())

    test.__name__, test.__doc__ = story.__name__, story.__doc__
    return test
