"""Verifies a bitcoind's answers: its chain by headers, a block by its hash, a transaction by its txid."""

from collections.abc import Sequence

from node.backend.chain.bitcoind.chain_client import BlockId
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.source import MonitoredBitcoind
from node.backend.chain.watch.block_follower import MAX_REORG, read_block
from node.bitcoin.block import Block, parse_transaction
from node.bitcoin.block_contents import check_block
from node.bitcoin.headers import BlockHeader, ConsensusParams, HeaderTree, extend, first_header
from node.crypto.hashes import hash256
from node.errors import MalformedMessage

HASH_SIZE = 32
MAX_HEADERS_ASKED = 100  # in one request


async def new_headers(
    source: MonitoredBitcoind, tip: BlockId, known: HeaderTree, consensus: ConsensusParams
) -> list[BlockHeader] | None:
    """From its last block that we know up to its tip; None without such a block. Raises MalformedMessage, Refused."""
    if tip.hash in known.by_hash:
        return [known.by_hash[tip.hash]]
    lowest_height = max(known.lowest_height, tip.height - MAX_REORG)
    raws: list[bytes] = []  # the highest first
    while known.by_hash and (height := tip.height - len(raws)) > lowest_height:
        count = min(1 + 4 * len(raws), MAX_HEADERS_ASKED, height - lowest_height)
        for raw in await _headers_at(source, range(height, height - count, -1)):
            raws.append(raw)
            if (parent := known.by_hash.get(raw[4:36])) is not None:
                return _up_to(tip, [parent, *extend(parent, reversed(raws), consensus)])
    return None


async def headers_from(
    source: MonitoredBitcoind, height: int, tip: BlockId, consensus: ConsensusParams
) -> list[BlockHeader]:
    """From this height up to its tip. Raises MalformedMessage, Refused."""
    raws: list[bytes] = []
    for start in range(height, tip.height + 1, MAX_HEADERS_ASKED):
        raws += await _headers_at(source, range(start, tip.height + 1)[:MAX_HEADERS_ASKED])
    first = first_header(raws[0], height, consensus)
    return _up_to(tip, [first, *extend(first, raws[1:], consensus)])


class AncestorHashes:
    """The hashes of the blocks below a known header, 32 bytes each. Mutable."""

    def __init__(self, header: BlockHeader) -> None:
        self.header = header
        self._hashes = bytearray(header.previous)  # descending

    @property
    def _lowest_height(self) -> int:
        return self.header.height - len(self._hashes) // HASH_SIZE

    async def at(self, heights: Sequence[int], source: MonitoredBitcoind) -> list[bytes | None]:
        """Raises Refused."""
        while (top := self._lowest_height) > min(heights):
            asked = range(top, min(heights), -1)[:MAX_HEADERS_ASKED]
            try:
                raws = await _headers_at(source, asked)
            except MalformedMessage as error:
                raise source.report_invalid(str(error)) from error
            for height, raw in zip(asked, raws, strict=True):
                if height == self._lowest_height:  # else another caller was faster
                    if hash256(raw) != self._hashes[-HASH_SIZE:]:
                        raise source.report_invalid(f"its block {height} is no ancestor of its tip")
                    self._hashes += raw[4:36]
        places = (HASH_SIZE * (self.header.height - 1 - height) for height in heights)
        return [bytes(self._hashes[at : at + HASH_SIZE]) for at in places]


async def checked_block(block_hash: bytes, client: BitcoindClient) -> tuple[Block, bytes] | None:
    """Parsed and raw. Raises MalformedMessage, Refused."""
    raw = await client.block(block_hash)
    if raw is None:
        return None
    try:
        block = await read_block(raw)
        check_block(block, block_hash)
    except MalformedMessage as error:
        raise MalformedMessage(f"it served a false block {block_hash[::-1].hex()}: {error}") from error
    return block, raw


def checked_transaction(txid: bytes, raw: bytes | None) -> bytes | None:
    if raw is not None and parse_transaction(raw).txid != txid:
        raise MalformedMessage(f"it served another transaction for {txid[::-1].hex()}")
    return raw


async def _headers_at(source: MonitoredBitcoind, heights: Sequence[int]) -> list[bytes]:
    hashes = [each for each in await source.ask(lambda client: client.block_hashes(heights)) if each]
    raws = [each for each in await source.ask(lambda client: client.headers(hashes)) if each]
    if len(raws) != len(heights):
        raise MalformedMessage(f"it claims block {max(heights)}, and has no headers that prove it")
    return raws


def _up_to(tip: BlockId, headers: list[BlockHeader]) -> list[BlockHeader]:
    if headers[-1].hash != tip.hash:
        raise MalformedMessage(f"its headers do not lead to its tip at {tip.height}")
    return headers
