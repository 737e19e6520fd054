"""Looks up the funding output that a short channel id points to."""

import asyncio
from collections import OrderedDict
from collections.abc import Iterable

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import ChainClient, ChainUnavailable
from node.bitcoin.block import parse_transaction

TXID_SIZE = 32
MAX_CACHED_BYTES = (
    16 << 20
)  # of txids: more than a hundred full blocks, and peers announce in the order of blocks
# The announcing node chooses the block, and parsing a full one takes milliseconds. So we pause several times
# as long after each.
REST_PER_TXID_S = 2e-6
MAX_LOOKUPS = 3  # concurrent: answers that arrive together are parsed together, which delays the channels


class ScidOutput(Struct, frozen=True):
    txid: bytes
    vout: int
    sat: int
    script: bytes
    unspent: bool


class ScidLookup:
    def __init__(self, client: ChainClient) -> None:
        self._client = client
        self._txids: OrderedDict[bytes, bytes] = OrderedDict()  # by block hash: its txids, concatenated
        self._cached_bytes = 0
        self._resting = asyncio.Lock()
        self._room = asyncio.Semaphore(MAX_LOOKUPS)

    async def lookup_channel(
        self, short_channel_id: int, *, or_spent: bool = True, known_height: int = -1
    ) -> ScidOutput | None:
        """The output; None if there is none, or it is spent and not `or_spent`. Raises Refused.

        The chain has blocks up to `known_height`, so a bitcoind that lacks one of them cannot tell.
        """
        height, tx_index, vout = _place(short_channel_id)
        async with self._room:
            block_hash = (await self._client.block_hashes([height]))[0]
            if block_hash is None and height <= known_height:  # as while it reindexes
                raise ChainUnavailable(f"bitcoind has no block at height {height}")
            if block_hash is None:
                return None
            txid = await self._txid(block_hash, tx_index)
            if txid is None:
                return None
            found = await self._client.txout(txid, vout, with_mempool=False)
            if found is not None:
                return ScidOutput(txid, vout, found.sat, found.script, unspent=True)
            return await self._look_up_spent_output(block_hash, txid, vout) if or_spent else None

    async def funding_txids(self, height: int, short_channel_ids: Iterable[int]) -> dict[int, bytes | None]:
        """The funding txids of channels in one block; None for a missing transaction. Raises Refused."""
        async with self._room:
            (block_hash,) = await self._client.block_hashes([height])
            if block_hash is None:  # as while it reindexes
                raise ChainUnavailable(f"bitcoind has no block at height {height}")
            return {each: await self._txid(block_hash, _place(each)[1]) for each in short_channel_ids}

    async def _txid(self, block_hash: bytes, tx_index: int) -> bytes | None:
        txids = await self._block_txids(block_hash)
        return txids[TXID_SIZE * tx_index : TXID_SIZE * (tx_index + 1)] or None

    async def _look_up_spent_output(self, block_hash: bytes, txid: bytes, vout: int) -> ScidOutput | None:
        raw = await self._client.raw_transaction(txid, block_hash)
        outputs = () if raw is None else parse_transaction(raw).outputs
        if vout >= len(outputs):
            return None
        return ScidOutput(txid, vout, outputs[vout].sat, outputs[vout].script, unspent=False)

    async def _block_txids(self, block_hash: bytes) -> bytes:
        """A block's txids, concatenated. Cached by block hash, so a reorg invalidates nothing."""
        txids = self._txids.get(block_hash)
        if txids is None:
            found = await self._client.block_txids(block_hash)
            if found is None:  # treating it as empty would drop all of its channels from the graph
                raise ChainUnavailable(f"bitcoind lacks block {block_hash[::-1].hex()}")
            txids = b"".join(found)
            self._keep(block_hash, txids)
            async with self._resting:
                await asyncio.sleep(REST_PER_TXID_S * (len(txids) // TXID_SIZE))
        else:
            self._txids.move_to_end(block_hash)
        return txids

    def _keep(self, block_hash: bytes, txids: bytes) -> None:
        if block_hash not in self._txids:  # two may have asked at once
            self._txids[block_hash] = txids
            self._cached_bytes += len(txids)
        while self._cached_bytes > MAX_CACHED_BYTES:
            _, oldest = self._txids.popitem(last=False)
            self._cached_bytes -= len(oldest)


def _place(short_channel_id: int) -> tuple[int, int, int]:
    """BOLT 7: 3 bytes of block height, 3 of transaction index, 2 of output index."""
    return short_channel_id >> 40, short_channel_id >> 16 & 0xFFFFFF, short_channel_id & 0xFFFF
