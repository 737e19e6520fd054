"""Block lookups for announced channels are bounded in time and memory."""

import asyncio
from typing import Any

import pytest

from node.backend.chain import channel_lookup as module
from node.backend.chain.channel_lookup import TXID_SIZE, ScidLookup

TRANSACTIONS = 4_000  # of a full block
BLOCK_BYTES = TRANSACTIONS * TXID_SIZE


class FullBlocks:
    """A chain of them."""

    def __init__(self) -> None:
        self.read: list[int] = []

    async def block_hashes(self, heights: list[int]) -> list[bytes]:
        return [height.to_bytes(32, "big") for height in heights]

    async def block_txids(self, block_hash: bytes) -> tuple[bytes, ...]:
        self.read.append(int.from_bytes(block_hash, "big"))
        return tuple([block_hash[16:] + index.to_bytes(16, "big") for index in range(TRANSACTIONS)])

    async def txout(self, txid: bytes, vout: int, *, with_mempool: bool) -> Any:
        self.asked = txid

    async def raw_transaction(self, txid: bytes, block_hash: bytes) -> None:
        return None


async def test_the_block_cache_for_announced_channels_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_CACHED_BYTES", 3 * BLOCK_BYTES)
    monkeypatch.setattr(module, "REST_PER_TXID_S", 0.0)
    lookup = ScidLookup(chain := FullBlocks())
    for height in (1, 2, 3, 1, 4, 1):
        await lookup.lookup_channel(height << 40 | 7 << 16)
    assert chain.read == [1, 2, 3, 4], "1 was asked for again and again, and kept"
    assert chain.asked == (1).to_bytes(16, "big") + (7).to_bytes(16, "big")
    await lookup.lookup_channel(2 << 40)
    assert chain.read[-1] == 2
    assert sum(map(len, lookup._txids.values())) == lookup._cached_bytes == 3 * BLOCK_BYTES


async def test_after_each_block_others_have_their_time(monkeypatch: pytest.MonkeyPatch) -> None:
    rest_s = 0.02
    monkeypatch.setattr(module, "REST_PER_TXID_S", rest_s / TRANSACTIONS)
    lookup, clock = ScidLookup(FullBlocks()), asyncio.get_running_loop().time
    began_s = clock()
    await asyncio.gather(*(lookup.lookup_channel(height << 40) for height in range(5)))
    assert clock() - began_s >= 5 * rest_s, "one after the other, however many are asked about at a time"
