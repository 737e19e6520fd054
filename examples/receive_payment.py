"""Sell something: create an invoice, and wait until it is paid.

python receive_payment.py              # on a regtest cluster, where a peer pays
python receive_payment.py CONFIG.yaml  # on your own node; pay the invoice yourself
"""

import asyncio
import sys
from collections.abc import Callable

from lnsim.client import AsyncClient, InvoiceEvent


async def sell(node: AsyncClient, show: Callable[[str], object]) -> None:
    # Subscribe first, so that the payment cannot come too early.
    async with node, node.events("invoice") as events:
        invoice = await node.invoice(21_000, "a cup of tea")
        await asyncio.to_thread(show, invoice.bolt11)
        async for event in events:
            if isinstance(event, InvoiceEvent) and event.payment_hash == invoice.payment_hash and event.paid:
                print(f"received {event.received_msat} msat for {event.description}")
                return


if __name__ == "__main__":
    if len(sys.argv) > 1:
        asyncio.run(sell(AsyncClient.from_config(sys.argv[1]), show=print))
    else:
        from lnsim.testing import Cluster  # needs the sim extra

        with Cluster(peers=1, frontends=1) as cluster:
            asyncio.run(sell(AsyncClient(cluster.api), show=cluster.peers[0].pay))
