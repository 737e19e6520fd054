"""Follows the active chain block by block, across reorgs. It polls, so lost notifications do no harm."""

import asyncio
from collections.abc import AsyncIterator

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient, ChainState, ChainUnavailable
from node.bitcoin.block import Block, IncrementalBlockParser
from node.errors import MalformedMessage, Refused
from node.runtime import logs

TRANSACTIONS_PER_YIELD = 100  # some 5 ms
MAX_REORG = 10_000  # blocks; a chain that takes back more than this is not the one we started on
MAX_ATTEMPTS = 3  # reads of a block, before it is skipped
PROBES = tuple(
    1 << n for n in range(1, 21)
)  # offsets above our tip, probed to find bitcoind's height when it does not report its state

log = logs.get("chain")


class BlockUnreadable(Refused):
    """bitcoind did not serve this block: it is pruned or damaged, or the call failed."""


class ConnectedBlock(Struct, frozen=True):
    height: int
    block: Block
    raw: bytes

    @property
    def id(self) -> BlockId:
        return BlockId(self.height, self.block.hash)


class SkippedBlock(Struct, frozen=True):
    """The tip has moved to a block that could not be read, which a rescan must cover."""

    id: BlockId


class DisconnectedBlock(Struct, frozen=True):
    """A block that a reorg removed. `tip` is its parent, the new tip."""

    height: int
    hash: bytes
    tip: BlockId


class BlockFollower:
    """Keeps one position on the chain and moves it to the chain's tip."""

    def __init__(self, client: ChainClient, tip: BlockId) -> None:
        self.tip = tip
        self.state: ChainState | None = None  # the last that bitcoind reported
        self._client = client
        self._probed_height = 0  # bitcoind has a block there; known only while it reports no state
        self._attempts = 0  # failed, since a block was last read

    @property
    def unread_blocks(self) -> int:
        """How far the chain is known to be above our tip, counting blocks of which bitcoind has only the header."""
        headers = 0 if self.state is None else self.state.headers
        return max(0, headers - self.tip.height, self._probed_height - self.tip.height)

    async def advance(self) -> AsyncIterator[ConnectedBlock | SkippedBlock | DisconnectedBlock]:
        """Yield each step from our tip to bitcoind's, after applying it. Raises Refused."""
        undone = 0
        while True:
            here, following = await self._client.block_hashes([self.tip.height, self.tip.height + 1])
            if here != self.tip.hash:
                if here is None:
                    await self._check_shorter()
                undone += 1
                if undone > MAX_REORG:
                    raise ChainUnavailable(f"a reorg of more than {MAX_REORG} blocks")
                yield await self._step_back()
            elif following is None:
                self._probed_height = 0
                return
            else:
                await self._look_ahead()
                if (event := await self._step_forward(BlockId(self.tip.height + 1, following))) is not None:
                    yield event

    async def _check_shorter(self) -> None:
        """Raise ChainUnavailable if bitcoind is below us because it reindexes or syncs: that is no reorg."""
        state = self.state = await self._client.state()
        if state.headers > state.tip.height or state.tip.height >= self.tip.height:
            raise ChainUnavailable(
                f"bitcoind did not serve block {self.tip.height}, which we have seen; "
                f"it is at block {state.tip.height} of {state.headers}"
            )

    async def _look_ahead(self) -> None:
        """Refresh bitcoind's height before reporting a block, so handlers know whether it is the tip."""
        if self.state is not None and self.state.tip.height > self.tip.height:
            return
        try:
            self.state = await self._client.state()
        except Refused as error:
            log.debug("not_seen", error=str(error))
            heights = [self.tip.height + ahead for ahead in PROBES]
            found = zip(heights, await self._client.block_hashes(heights), strict=True)
            self._probed_height = max((height for height, digest in found if digest), default=0)

    async def _step_back(self) -> DisconnectedBlock:
        gone = self.tip
        parent = await self._client.previous_block(gone.hash)
        if parent is None:
            raise ChainUnavailable(f"the chain does not know block {gone.hash[::-1].hex()} at {gone.height}")
        self.tip = parent
        return DisconnectedBlock(gone.height, gone.hash, parent)

    async def _step_forward(self, to: BlockId) -> ConnectedBlock | SkippedBlock | None:
        """Connect the next block; None if a reorg happened during the call."""
        try:
            block, raw = await fetch_block(self._client, to)
        except BlockUnreadable:
            self._attempts += 1
            if self._attempts < MAX_ATTEMPTS or not await self._can_skip(to):
                raise
            self.tip = to
            return SkippedBlock(to)
        self._attempts = 0
        if block.previous != self.tip.hash:
            return None
        self.tip = to
        return ConnectedBlock(to.height, block, raw)

    async def _can_skip(self, block: BlockId) -> bool:
        """Whether later blocks exist, and its header shows that it follows our tip."""
        (later,) = await self._client.block_hashes([block.height + 1])
        return later is not None and await self._client.previous_block(block.hash) == self.tip


async def fetch_block(client: ChainClient, wanted: BlockId) -> tuple[Block, bytes]:
    """The block, parsed and raw. Raises BlockUnreadable."""
    try:
        raw = await client.block(wanted.hash)
        block = None if raw is None else await read_block(raw)
    except (Refused, MalformedMessage) as error:
        raise BlockUnreadable(f"block {wanted.height}: {error}") from error
    if raw is None or block is None or block.hash != wanted.hash:
        raise BlockUnreadable(f"block {wanted.height}: bitcoind lacks {wanted.hash[::-1].hex()}")
    return block, raw


async def read_block(raw: bytes) -> Block:
    """Parse a block, yielding to the event loop. Raises MalformedMessage."""
    reader = IncrementalBlockParser(raw)
    while (block := reader.read(TRANSACTIONS_PER_YIELD)) is None:  # noqa: ASYNC110 - nothing is waited for
        await asyncio.sleep(0)
    await asyncio.sleep(0)  # let the caller's scan of it start in a fresh turn of the loop
    return block
