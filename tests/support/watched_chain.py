"""A chain watcher on the embedded chain, and outputs for it to watch."""

import asyncio

from node.backend.chain.bitcoind.chain_client import BlockId
from node.backend.chain.watch.chain_watcher import ChainWatcher, RescanInProgress
from node.backend.chain.watch.recent_blocks import ProcessedBlocks
from node.backend.chain.watch.watches import NewTip

START_S = 1_700_000_000.0
POLL_S = 0.002  # the local chain answers in microseconds

DEADLINE_S = 20.0
P2WSH = b"\x00\x20" + bytes(31) + b"\x07"
FEERATE = 500


def tip_of(node) -> BlockId:
    return BlockId(node.chain.height, node.chain.tip.hash)


class Watch:
    """A watcher whose news a test reads one by one."""

    def __init__(self, node, start=None, hints=None, poll_s=POLL_S, client=None):
        self.watcher = ChainWatcher(client or node.client(""), poll_s, hints)
        self.watcher.start(start or tip_of(node))
        self.stream = self.watcher.events()

    async def next(self, kind=None):
        """The next news of a kind (any but tips and how far all is told, unless asked for)."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                news = await anext(self.stream)
                if (
                    isinstance(news, kind)
                    if kind
                    else not isinstance(news, NewTip | ProcessedBlocks | RescanInProgress)
                ):
                    return news

    async def tip(self, height):
        while (await self.next(NewTip)).height != height:
            pass


async def funded(node, sat=100_000):
    client = node.client("")
    made = await client.fund(P2WSH, sat, FEERATE)
    txid = await client.send_raw_transaction(made.tx)
    return txid, made
