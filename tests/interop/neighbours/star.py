"""One network for many tests: our hub, and around it every real neighbour that this machine has.

    east (ours) --- hub --- core-lightning ··· wallet (ours)
                   / : :  \\
             eclair  : :   ldk-node           --- public channel
                   lnd lnd-2                  ··· unannounced channel

The channels of ldk-node and LND are unannounced, so their blinded paths begin at the hub.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from bitcoin import Bitcoin
from cluster_node import ClusterNode
from neighbour import KINDS, Neighbour
from programs import bitcoind_version, find
from scenes import GRAPH_S, OPEN_S, PUSH_MSAT, meet
from waiting import until

FEES = {"base_msat": 1_234, "ppm": 567, "cltv_delta": 80}  # odd ones, so that fees have to be rounded
FRIENDS = {name: name for name in KINDS} | {"lnd-2": "lnd"}
PUBLIC = ("east", "core-lightning", "eclair")
CHANNEL_SAT = 2_000_000
DEPTH = 8


class Star:
    def __init__(self, chain: Bitcoin, nodes: dict) -> None:
        self.chain, self.nodes = chain, nodes
        self.hub, self.east = nodes["hub"], nodes["east"]

    def __getitem__(self, name: str):
        return self.nodes[name]

    @asynccontextmanager
    async def forwarding(self, payer: str, payee: str) -> AsyncIterator[None]:
        """Assert that the hub meanwhile forwards from the one to the other, and earns its fee."""
        known = {each["number"] for each in await self.hub.forwards()}
        yield

        async def new() -> list[dict]:
            return [each for each in await self.hub.forwards() if each["number"] not in known]

        for forward in await until(new, 20, "a settled forward at the hub"):
            assert forward["in_channel"] in await self._names(payer), forward
            assert forward["out_channel"] in await self._names(payee), forward
            assert forward["fee_msat"] >= FEES["base_msat"], forward

    async def _names(self, peer: str) -> tuple[str, str]:
        (channel,) = await self.hub.channels(node_id=self[peer].node_id)
        return channel["short_channel_id"], channel["alias"]

    async def open_channels(self) -> None:
        pairs = [(self.hub, self[name]) for name in self.nodes if name not in ("hub", "wallet")]
        if "wallet" in self.nodes:
            pairs.append((self["wallet"], self["core-lightning"]))
        for node, peer in pairs:
            await (node.connect_to(peer) if peer is self.east else meet(node, peer))
            announce = node is self.hub and peer.name in PUBLIC
            await node.open(
                node_id=peer.node_id, funding_sat=CHANNEL_SAT, push_msat=PUSH_MSAT, announce=announce
            )
        await self.chain.mempool(len(pairs))
        await self.chain.mine(DEPTH, *self.nodes.values())
        for node, peer in pairs:
            await node.channel_with(peer.node_id, OPEN_S)

    async def learn_graph(self) -> None:
        """Until all know the public channels, and the hub's announcement with its features."""
        public = sum(name in self.nodes for name in PUBLIC)
        for node in self.nodes.values():
            await until(lambda node=node: self._knows(node, public), GRAPH_S, f"{node.name} knows the graph")

    async def _knows(self, node, channels: int) -> bool:
        if isinstance(node, ClusterNode):
            return sum(all(each["updates"]) for each in (await node.graph())["channels"]) >= channels
        usable = [each.usable for each in await node.channels()]
        known = await node.graph_size() >= 2 * channels and self.hub.node_id in await node.announced_nodes()
        return known and bool(usable) and all(usable)


@asynccontextmanager
async def star() -> AsyncIterator[Star]:
    kinds = {name: KINDS[kind] for name, kind in FRIENDS.items() if find(KINDS[kind].program)}
    is_too_old = any(bitcoind_version() < kind.bitcoind for kind in kinds.values())
    async with AsyncExitStack() as stack:
        chain = await stack.enter_async_context(Bitcoin(embedded=is_too_old))
        nodes = {}
        for name in ("hub", "east", *(["wallet"] if "core-lightning" in kinds else [])):
            node = ClusterNode(chain.rpc, name, 1, fees=FEES, bitcoind=await chain.wallet(name))
            nodes[name] = await stack.enter_async_context(node)
        async with asyncio.TaskGroup() as starting:
            for name, kind in kinds.items():
                nodes[name] = Neighbour(kind, chain, name)
                starting.create_task(stack.enter_async_context(nodes[name]))
        async with asyncio.TaskGroup() as funding:
            for name in kinds:
                funding.create_task(nodes[name].fund())
                print(f"{await nodes[name].version()} on {chain.name}")
        network = Star(chain, nodes)
        await network.open_channels()
        await network.learn_graph()
        yield network
