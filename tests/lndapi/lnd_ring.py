"""A stage on which the node can pay itself: alice and bob have a channel with each other, too."""

from lnd_stage import CAPACITY_SAT, CHANNEL_TIMEOUT_S, Stage

from lnsim.chain.model import DEPTH
from lnsim.process.waiting import wait_until

ALICE_TO_BOB_SAT = 300_000  # her side of their channel, which the graph does not show


class Ring(Stage):
    def __init__(self, directory):
        super().__init__(directory, "bob")
        (self.bob,) = self.others

    async def _open(self):
        await super()._open()
        alice, bob, hub = self.alice, self.bob, self.cluster.api
        await alice.call("connect", node_id=f"{bob.node_id}@{bob.address}")
        push_msat = (CAPACITY_SAT - ALICE_TO_BOB_SAT) * 1_000
        await alice.call("open", node_id=bob.node_id, funding_sat=CAPACITY_SAT, push_msat=push_msat)
        await self.cluster.mine(DEPTH)

        async def closed():
            seen = (await hub.call("graph"))["channels"]
            return len(seen) == 3 and all(all(channel["updates"]) for channel in seen)

        await wait_until(closed, CHANNEL_TIMEOUT_S, "the channel between alice and bob in the graph")

    async def channel(self, peer):
        """Ours with this peer, as ListChannels has it."""
        channels = (await self.get("/v1/channels"))["channels"]
        (found,) = (each for each in channels if each["remote_pubkey"] == peer.node_id)
        return found

    async def until_balance(self, peer, balance_sat):
        async def is_so():
            return int((await self.channel(peer))["local_balance"]) == balance_sat

        await wait_until(is_so, CHANNEL_TIMEOUT_S, f"{balance_sat} sat in the channel with {peer.name}")
