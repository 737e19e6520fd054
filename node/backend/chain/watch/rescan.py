"""Rescans past blocks for watches that were registered after those blocks were processed.

The UTXO set says first which outputs are spent at all. A block that can't be read holds up only the watches that need it:
their search goes on below it, and tries it again later.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from itertools import islice

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient, ChainUnavailable
from node.backend.chain.watch.block_follower import BlockUnreadable, fetch_block
from node.backend.chain.watch.watches import Key, OutputsGone, PastBlockScanned, Watches, WatchInput
from node.errors import Refused
from node.runtime import logs

WATCHES_AT_ONCE = 500  # in one look at the UTXO set: after a start there is a watch for each channel
BLOCKS_BETWEEN_LOOKS = 10  # a new block waits for no more than that, half a second
MAX_SKIPPED = 16  # unreadable blocks in one search; with more, the rest is probably pruned too
MAX_RETRY_PAUSE_S = 30.0

log = logs.get("chain")


class UnreadableBlocks(Struct, frozen=True):
    """Blocks that watches need and bitcoind did not serve: some or all from `lowest_height` to `highest_height`."""

    lowest_height: int
    highest_height: int
    error: str
    keys: frozenset[Key]


class _Backoff:
    def __init__(self, first_s: float) -> None:
        self._pause_s = min(first_s, MAX_RETRY_PAUSE_S)
        self._until_s = 0.0

    def begin(self) -> None:
        self._until_s = asyncio.get_running_loop().time() + self._pause_s
        self._pause_s = min(2 * self._pause_s, MAX_RETRY_PAUSE_S)

    @property
    def is_over(self) -> bool:
        return asyncio.get_running_loop().time() >= self._until_s


class _Rescan:
    """One rescan, which walks down our branch by parent hashes. Mutable."""

    def __init__(self, cursor: BlockId, since: dict[Key, int], backoff: _Backoff) -> None:
        self.cursor = cursor  # the next block to read
        self.since = since  # the lowest height that each watch needs
        self.backoff = backoff
        self.unchecked = list(since)  # against the UTXO set
        self.spent = set[Key]()  # missing from the UTXO set, or the lookup failed
        self.skipped: list[BlockId] = []  # above the cursor, and unread
        self.retries: list[BlockId] = []  # skipped before, and to be tried in this pass
        self.is_stuck = False  # at the cursor, for this pass
        self.error = ""

    @property
    def highest_height(self) -> int:
        """The height of the highest block left to read."""
        return max(block.height for block in (self.cursor, *self.skipped, *self.retries))

    @property
    def rank(self) -> tuple[bool, int]:
        """The sort key: the shortest first, so a rescan of hours delays no other, and retries last."""
        blocks = self.cursor.height - min(self.since.values(), default=self.cursor.height)
        return bool(self.error), 0 if self.unchecked else blocks


class WatchRescanner:
    """Runs the rescans. It only reads `watches`.

    It is truthy while a rescan is active, which one that waits for an unreadable block is not.
    """

    def __init__(self, client: ChainClient, watches: Watches, retry_s: float) -> None:
        self._client = client
        self._watches = watches
        self._retry_s = retry_s
        self._active: list[_Rescan] = []
        self._parked: list[_Rescan] = []
        self._unverified: dict[Key, None] = {}  # watches that need no block, only the UTXO set
        self._verify_backoff = _Backoff(retry_s)

    def __bool__(self) -> bool:
        return bool(self._active)

    @property
    def is_pending(self) -> bool:
        """Whether a rescan is active, or waits for an unreadable block."""
        return bool(self._active or self._parked)

    @property
    def has_work(self) -> bool:
        return bool(self._active) or (bool(self._unverified) and self._verify_backoff.is_over)

    @property
    def keys(self) -> frozenset[Key]:
        """The watches for which blocks are left to read."""
        return frozenset().union(*map(self._watches_to_search, (*self._active, *self._parked)))

    @property
    def unread(self) -> UnreadableBlocks | None:
        failed = [search for search in (*self._active, *self._parked) if search.error]
        needs = [
            (search, key, since)
            for search in failed
            for key, since in self._watches_to_search(search).items()
        ]
        if not needs:
            return None
        return UnreadableBlocks(
            lowest_height=min(since for _, _, since in needs),
            highest_height=max(search.highest_height for search, _, _ in needs),
            error=needs[0][0].error,
            keys=frozenset(key for _, key, _ in needs),
        )

    def is_spent(self, key: Key) -> bool:
        """Whether the watched output may have left the UTXO set, and no block that spent it is found yet."""
        searches = (*self._active, *self._parked)
        return any(key in each.spent and key in each.since for each in searches) and self._watches.waits(key)

    def add(self, top: BlockId, since: Mapping[Key, int]) -> None:
        """Look for each of these watches from `top` down to its height."""
        wanted = {}
        for key, height in since.items():
            if height > top.height or not self._watches.waits(key):
                continue
            if (spend := self._watches.spends.get(key)) is not None and not spend.needs_spender:
                self._unverified[key] = None
            else:
                wanted[key] = height
        if wanted:
            self._active.append(_Rescan(top, wanted, _Backoff(self._retry_s)))

    def forget(self, key: Key) -> None:
        self._unverified.pop(key, None)
        for search in (*self._active, *self._parked):
            search.since.pop(key, None)

    def disconnected(self, tip: BlockId) -> None:
        """A reorg: the blocks above `tip` are gone, and the follower reads those that replace them."""
        for key, spend in self._watches.spends.items():
            # its height is only when we noticed, so the spend may be in a block that stays
            if spend.spender is None and not spend.needs_spender and (spend.height or 0) > tip.height:
                self._unverified[key] = None
        for search in (*self._active, *self._parked):
            search.cursor = min(search.cursor, tip, key=lambda block: block.height)
            search.skipped = [block for block in search.skipped if block.height <= tip.height]
            search.retries = [block for block in search.retries if block.height <= tip.height]

    async def advance(self) -> AsyncIterator[WatchInput]:
        """Do a bounded part of the rescans. Stops at the first unreadable block: bitcoind may be down."""
        for search in [each for each in self._parked if each.backoff.is_over]:
            self._parked.remove(search)
            search.retries, search.skipped = search.skipped, []
            search.unchecked, search.is_stuck = list(search.since), False
            self._active.insert(0, search)
        for _ in range(BLOCKS_BETWEEN_LOOKS):
            if not self._active:
                break
            try:
                scanned = await self._step(min(reversed(self._active), key=lambda each: each.rank))
            except BlockUnreadable:
                break
            if scanned is not None:
                yield scanned
        if self._unverified and self._verify_backoff.is_over:
            yield await self._verify()

    def _watches_to_search(self, search: _Rescan) -> dict[Key, int]:
        highest = search.highest_height
        return {
            key: since
            for key, since in search.since.items()
            if max(since, 0) <= highest and self._watches.waits(key)
        }

    async def _step(self, search: _Rescan) -> PastBlockScanned | None:
        if search.unchecked:
            await self._check(search)
            return None
        search.since = self._watches_to_search(search)
        lowest = max(0, min(search.since.values(), default=0))
        if search.since and search.retries:
            return await self._retry(search)
        if search.since and search.cursor.height >= lowest and not search.is_stuck:
            return await self._descend(search)
        self._active.remove(search)
        if search.since:
            search.backoff.begin()
            self._parked.append(search)
        return None

    async def _check(self, search: _Rescan) -> None:
        """Check the UTXO set: an output that is still unspent needs no rescan."""
        part, search.unchecked = search.unchecked[:WATCHES_AT_ONCE], search.unchecked[WATCHES_AT_ONCE:]
        try:
            unspent = await self._ask_if_unspent(part, needs_trust=True)
        except Refused as error:  # the blocks tell the same, only more slowly
            log.debug("not_looked_up", error=str(error))
            search.spent.update(part, search.unchecked)
            search.unchecked = []
            return
        for key, is_there in unspent.items():
            if is_there:
                search.since.pop(key, None)
            else:
                search.spent.add(key)

    async def _descend(self, search: _Rescan) -> PastBlockScanned:
        at = search.cursor
        try:
            scanned = await self._read(search, at)
        except BlockUnreadable:
            parent = await self._parent(at) if len(search.skipped) < MAX_SKIPPED else None
            if parent is None:
                search.is_stuck = True
            else:
                search.skipped.append(at)
                search.cursor = parent
            raise
        search.cursor = BlockId(at.height - 1, scanned.block.previous)
        return scanned

    async def _retry(self, search: _Rescan) -> PastBlockScanned:
        try:
            scanned = await self._read(search, search.retries[-1])
        except BlockUnreadable:
            search.skipped.append(search.retries.pop())
            raise
        search.retries.pop()
        return scanned

    async def _read(self, search: _Rescan, at: BlockId) -> PastBlockScanned:
        try:
            block, _ = await fetch_block(self._client, at)
        except BlockUnreadable as error:
            if not search.error:
                log.error("block_unreadable", height=at.height, error=str(error))
            search.error = str(error)
            raise
        return PastBlockScanned(
            at.height, block, frozenset(k for k, since in search.since.items() if since <= at.height)
        )

    async def _parent(self, block: BlockId) -> BlockId | None:
        """The block's parent, from its header, which a pruned bitcoind keeps."""
        try:
            return await self._client.previous_block(block.hash)
        except Refused as error:
            log.debug("not_looked_up", error=str(error))
            return None

    async def _verify(self) -> OutputsGone:
        part = list(islice(self._unverified, WATCHES_AT_ONCE))
        try:
            unspent = await self._ask_if_unspent(part)
        except Refused as error:
            log.warning("not_looked_up", error=str(error))
            self._verify_backoff.begin()
            return OutputsGone(())
        for key in part:
            self._unverified.pop(key, None)
        return OutputsGone(tuple(key for key, is_there in unspent.items() if not is_there))

    async def _ask_if_unspent(self, keys: Collection[Key], *, needs_trust: bool = False) -> dict[Key, bool]:
        """Whether the output of each spend watch among `keys` is unspent. Raises Refused."""
        spends, tip = self._watches.spends, self._watches.tip
        asked = {key: spends[key].outpoint for key in keys if key in spends}
        if not asked:
            return {}
        found = await self._client.unspent(list(asked.values()))
        if needs_trust and not self._client.is_trusted:
            raise ChainUnavailable("a fallback's word for an unspent output could hide a close")
        # a bitcoind that is behind us, as in a reindex or after a failover, lacks outputs and has spent ones
        if await self._client.block_hashes([tip.height]) != [tip.hash]:
            raise ChainUnavailable(f"bitcoind is no longer at block {tip.height}")
        return dict(zip(asked, found, strict=True))
