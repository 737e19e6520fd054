"""Payments through a hub of real processes, back to back, and the proof that none was lost."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

from cluster_network import balanced_books

from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster

PAYERS = 6  # payments under way at once
AMOUNT_MSAT = 50_000


class Traffic:
    """Payments from payer to payee through the hub, back to back."""

    def __init__(self, cluster: ManualCluster) -> None:
        self.payer, self.payee = cluster.peers
        self.settled, self.failed = 0, 0
        self.moved_msat: Counter[str] = Counter()
        self.going = True

    async def pay(self) -> None:
        while self.going:
            result = await self.payer.call(
                "keysend", node_id=self.payee.node_id, amount_msat=AMOUNT_MSAT, timeout_s=30
            )
            if result["status"] != "settled":
                self.failed += 1
                await wait_until(self.connected, 60, "the payer's channel is usable")
                continue
            self.settled += 1
            fee_msat = result["fee_msat"]
            self.moved_msat.update(payer=-AMOUNT_MSAT - fee_msat, payee=AMOUNT_MSAT, hub=fee_msat)

    async def connected(self) -> bool:
        return all(channel["usable"] for channel in await self.payer.call("channels"))

    async def settle(self, more: int) -> None:
        """Until that many payments more have settled."""
        wanted = self.settled + more

        async def enough() -> bool:
            return self.settled >= wanted

        await wait_until(enough, 60, f"{more} payments more than {self.settled}")


@asynccontextmanager
async def paying(cluster: ManualCluster):
    """Payments meanwhile; at the end every millisatoshi is where the payments say."""
    nodes = {"hub": cluster.api} | {peer.name: peer for peer in cluster.peers}
    node_ids = {"hub": cluster.node_id} | {peer.name: peer.node_id for peer in cluster.peers}
    async with balanced_books(nodes, node_ids) as ledger:
        traffic = Traffic(cluster)
        running = [asyncio.create_task(traffic.pay()) for _ in range(PAYERS)]
        try:
            await traffic.settle(20)
            yield traffic
        finally:
            traffic.going = False
            await asyncio.gather(*running)
        ledger.moved_msat.update(traffic.moved_msat)
