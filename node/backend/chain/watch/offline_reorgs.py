"""After a restart, checks the channels' stored confirmations for reorgs during the downtime."""

from collections.abc import AsyncIterator, Iterable

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainClient
from node.backend.chain.watch.recent_blocks import MAX_TRAIL, ProcessedBlocks
from node.backend.channels.channels import ChannelRecord
from node.bitcoin.transaction import txid_of
from node.channel import events as ev
from node.channel.fundings import fundings
from node.runtime import logs

MAX_KEPT = 8  # blocks cached: closes are in other blocks than the fundings

log = logs.get("chain")


async def reorg_events(
    client: ChainClient, records: Iterable[ChannelRecord], trail: ProcessedBlocks
) -> AsyncIterator[tuple[ChannelRecord, ev.ChannelInput]]:
    """Yield the events that undo reorged confirmations above `trail`. Raises ChainUnavailable."""
    seen = -1 if trail.height is None else trail.height
    blocks = _BlockTxidCache(client)
    for record in sorted(records, key=_funding_height):  # sorted, so that each large block is fetched once
        spent = record.channel.spent
        for funding in (each.info for each in reversed(fundings(record.channel))):
            tx_index = funding.tx_index or None  # a backup may lack it; a coinbase is found without it
            if funding.height > seen and not await blocks.hold(funding.height, funding.txid, tx_index):
                yield record, ev.FundingUnconfirmed(funding.outpoint)
        if spent is None:
            continue
        if spent.height > seen and not await blocks.hold(spent.height, txid_of(spent.tx)):
            yield record, ev.FundingSpent(spent.tx)
        for index, height in spent.outputs.items():
            if height > seen:
                yield record, ev.OutputUnspent(index)  # searched for again
        for each in spent.second:
            if each.height <= seen < each.spent_height:
                yield record, ev.OutputUnspent(each.from_output, is_second=True)


def _funding_height(record: ChannelRecord) -> int:
    return 0 if record.channel.funding is None else record.channel.funding.height


class _BlockTxidCache:
    """The txids of the active chain's blocks, by height."""

    def __init__(self, client: ChainClient) -> None:
        self._client = client
        self._seen: dict[int, tuple[bytes, ...] | None] = {}  # the last that were asked for

    async def hold(self, height: int, txid: bytes, tx_index: int | None = None) -> bool:
        """Whether the block at this height has the transaction."""
        if height not in self._seen:
            if len(self._seen) == MAX_KEPT:
                del self._seen[next(iter(self._seen))]
            self._seen[height] = await self._txids(height)
        txids = self._seen[height]
        if txids is None:
            return True
        return txid in txids if tx_index is None else txids[tx_index : tx_index + 1] == (txid,)

    async def _txids(self, height: int) -> tuple[bytes, ...] | None:
        """The block's txids; None if it cannot be read, but is too deep for a reorg."""
        (block_hash,) = await self._client.block_hashes([height])
        if block_hash is None:
            return ()
        try:
            return await self._client.block_txids(block_hash) or ()
        except BitcoindRpcError as error:
            log.debug("not_looked_up", height=height, error=str(error))
        # What a recent block may have lost is searched for again, by a rescan that retries and raises an alarm.
        return None if (await self._client.best_block()).height - height >= MAX_TRAIL else ()
