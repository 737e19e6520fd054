"""Scans blocks for the built-in wallet: new ones as they come, and past ones in a rescan.

The two run side by side, so the wallet pays for fee bumps during a rescan of hours. A coin that a rescan finds may be
spent in a block that it has yet to read, so it counts only once the UTXO set shows it.
"""

import asyncio
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient, ChainUnavailable, Outpoint
from node.backend.chain.wallet.stored import WalletScanState, write_state, write_transactions
from node.backend.chain.watch.block_follower import MAX_ATTEMPTS, BlockUnreadable, fetch_block
from node.backend.store.journal import Journal
from node.bitcoin.block import Block
from node.errors import Invalid, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wallet.tracker import UtxoTracker

MAX_FOLLOWED = 144  # blocks missed while we were down; more are left to a rescan, which can use filters
RESCAN_BLOCKS = 200  # blocks between two saves of its progress
REWIND_BLOCKS = 100  # from a block that bitcoind has never seen: deeper than any reorg that channels survive
RETRY_S = 2.0
QUICK_S = 5.0  # after a rescan begins, callers wait this long for it to end

log = logs.get("wallet")


class ScanProgress(Struct, frozen=True, kw_only=True):
    birthday_height: int
    height: int  # of the wallet's tip, where a rescan ends
    rescan_from: int | None
    rescan_next: int | None
    uses_filters: bool
    failure: str | None  # why the rescan makes no progress
    unread_height: int | None  # coins may be missing: blocks from here on were passed over


class WalletScanner:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        client: ChainClient,
        tracker: UtxoTracker,
        state: WalletScanState,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._client = client
        self._tracker = tracker
        self.state = self._saved = state
        self._loaded_height = state.tip.height
        self._knows_stale = state.is_restoring
        self.rescans = 0  # that have ended
        self._far_tip: BlockId | None = None
        self._attempts = 0
        self._turns = 0  # counts reorgs and new rescans, each of which voids pending answers
        self._unasked: list[Outpoint] = []  # unverified coins
        self._uses_filters = False
        self._failure: str | None = None
        self._quick_until_s = 0.0
        self._wanted, self._idle = asyncio.Event(), asyncio.Event()
        self._idle.set()
        if state.rescan_next is not None:
            self._begin(state.rescan_next)
        if state.rescan_next is not None or state.unread_height is not None:
            self._mark_unverified(list(tracker.confirmed_outpoints))

    @property
    def progress(self) -> ScanProgress:
        state = self.state
        return ScanProgress(
            birthday_height=state.birthday_height,
            height=state.tip.height,
            rescan_from=state.rescan_from,
            rescan_next=state.rescan_next,
            uses_filters=self._uses_filters,
            failure=self._failure,
            unread_height=state.unread_height,
        )

    def save(self) -> None:
        """Write the scan state and changed transactions to the journal's open transaction."""
        write_transactions(self._journal, self._tracker)
        self.state = replace(self.state, issued=self._tracker.addresses.issued)
        if self.state != self._saved:
            self._saved = self.state
            write_state(self._journal, self.state)

    # the tip

    def started_at(self, tip: BlockId) -> None:
        self._far_tip = tip if tip.height - self.state.tip.height > MAX_FOLLOWED else None

    def extend(self, block: Block) -> bool:
        """Connect the block if it follows our tip, and return whether it did."""
        tip = self.state.tip
        if block.previous != tip.hash:
            return False
        self._tracker.connect(block, tip.height + 1, int(self._runtime.now()))
        self._tracker.prune()
        self.state = replace(self.state, tip=BlockId(tip.height + 1, block.hash))
        self.save()
        return True

    async def follow(self) -> None:
        """Scan up to the chain's tip. `extend` must not be called meanwhile. Raises Refused."""
        while True:
            tip = self.state.tip
            here, following = await self._client.block_hashes([tip.height, tip.height + 1])
            if here != tip.hash:
                self._disconnect(await self._below(tip, is_shorter=here is None))
            elif following is None:
                break
            elif self._far_tip is not None:
                self._skip_to(self._far_tip)
            else:
                await self._read(BlockId(tip.height + 1, following))
        if self.state.is_restoring and self.state.rescan_next is None:
            self._finish_restore()

    async def _below(self, tip: BlockId, *, is_shorter: bool) -> BlockId:
        """The block to rewind to from one that left the active chain. Raises if bitcoind only lags."""
        parent = await self._client.previous_block(tip.hash)
        if is_shorter:
            state = await self._client.state()
            if parent is None or state.headers > state.tip.height or state.tip.height >= tip.height:
                raise ChainUnavailable(f"bitcoind is at block {state.tip.height}, the wallet at {tip.height}")
        if parent is not None:
            return parent
        height = max(0, tip.height - REWIND_BLOCKS)
        (digest,) = await self._client.block_hashes([height])
        if digest is None:
            raise ChainUnavailable(f"bitcoind did not serve block {height}")
        return BlockId(height, digest)

    def _disconnect(self, tip: BlockId) -> None:
        self._tracker.disconnect(tip.height)
        self._turns += 1
        self.state = replace(self.state, tip=tip)
        if self.state.rescan_next is not None:
            self.state = replace(self.state, rescan_next=min(self.state.rescan_next, tip.height + 1))
        self.save()

    async def _read(self, wanted: BlockId) -> None:
        try:
            block, _ = await fetch_block(self._client, wanted)
        except BlockUnreadable:
            self._attempts += 1
            if (
                self._attempts < MAX_ATTEMPTS
                or await self._client.previous_block(wanted.hash) != self.state.tip
            ):
                raise
            self._skip_to(wanted)
        else:
            self._attempts = 0
            self.extend(block)

    def _skip_to(self, tip: BlockId) -> None:
        """Leave the blocks up to there to a rescan."""
        if self.state.rescan_next is None:  # else it goes on to the tip anyway
            self._begin(self.state.tip.height + 1)
        self._mark_unverified(list(self._tracker.confirmed_outpoints))
        self.state, self._far_tip = replace(self.state, tip=tip), None
        self.save()

    # rescans

    def rescan(self, from_height: int) -> None:
        """Start a rescan. A running one is not cut short, unless it is stuck at a block. Raises Invalid."""
        state = self.state
        if not 0 <= from_height <= state.tip.height:
            raise Invalid(f"from_height: {from_height} is out of range; use 0 to {state.tip.height}")
        unread = state.unread_height
        if state.rescan_next is not None and from_height > state.rescan_next:
            if self._failure is None:
                raise Invalid(
                    f"from_height: a rescan is at block {state.rescan_next}, and will come to {from_height}; wait for it"
                )
            unread = state.rescan_next if unread is None else min(unread, state.rescan_next)
        elif unread is not None and from_height <= unread:
            unread = None
        self._tracker.addresses.widen_lookahead()
        birthday_height = min(from_height, state.birthday_height)
        self.state = replace(
            state, birthday_height=birthday_height, is_wide=True, rescan_from=None, unread_height=unread
        )
        self._begin(from_height)
        self.save()

    def distrust(self) -> None:
        """The database is stale, so blocks were read without the addresses that it has forgotten.

        Those since the start come first, and new addresses wait for them. The rest follows, since the node may have
        been restarted on this copy before.
        """
        if self._knows_stale:
            return
        self._knows_stale, state = True, self.state
        needs_full_rescan = state.needs_full_rescan or not state.is_wide
        self.state = replace(state, is_restoring=True, needs_full_rescan=needs_full_rescan)
        running = state.tip.height if state.rescan_next is None else state.rescan_next
        self.rescan(min(self._loaded_height, state.tip.height, running))

    def _begin(self, height: int) -> None:
        first = height if self.state.rescan_from is None else min(height, self.state.rescan_from)
        self.state = replace(self.state, rescan_from=first, rescan_next=height)
        self._turns += 1
        self._quick_until_s = asyncio.get_running_loop().time() + QUICK_S
        self._idle.clear()
        self._wanted.set()

    async def quick_rescan(self) -> None:
        """Wait for a rescan that has only just begun: most are over in a moment."""
        if (
            not self._idle.is_set()
            and (left_s := self._quick_until_s - asyncio.get_running_loop().time()) > 0
        ):
            try:
                async with asyncio.timeout(left_s):
                    await self._idle.wait()
            except TimeoutError:
                return

    async def run_rescans(self, ended: Callable[[], None]) -> None:
        while True:
            await self._wanted.wait()
            log.info("rescan_started", height=self.state.rescan_next, tip=self.state.tip.height)
            while (first := self.state.rescan_next) is not None and first <= self.state.tip.height:
                try:
                    await self._scan(first, min(first + RESCAN_BLOCKS - 1, self.state.tip.height))
                except Refused as error:
                    if self._failure is None:
                        log.warning("rescan_failed", height=self.state.rescan_next, error=str(error))
                    self._failure = str(error)
                    self.save()
                    await asyncio.sleep(RETRY_S)
            self._end()
            ended()

    async def _scan(self, first: int, last: int) -> None:
        """Scan the blocks from `first` to `last`. Raises Refused."""
        paths, turns, tip = self._tracker.addresses.paths, self._turns, self.state.tip
        watched = len(paths)
        matching = await self._client.blocks_matching(list(paths), first, last)
        self._uses_filters = matching is not None
        heights = range(first, last + 1) if matching is None else matching
        before, *digests, after = await self._client.proved_block_hashes([tip.height, *heights, tip.height])
        if not before == after == tip.hash:
            raise ChainUnavailable(f"bitcoind's chain lacks the wallet's block {tip.height}")
        for height, digest in zip(heights, digests, strict=True):
            block, _ = await fetch_block(self._client, BlockId(height, digest or b""))
            if turns != self._turns:
                return
            self._mark_unverified(self._tracker.connect(block, height, int(self._runtime.now())))
            self.state, self._failure = replace(self.state, rescan_next=height + 1), None
            if self._tracker.changed:
                self.save()
            if self._uses_filters and len(paths) != watched:  # the filters were asked for too few scripts
                return
        if turns == self._turns:
            self.state, self._failure = replace(self.state, rescan_next=last + 1), None
            self.save()

    def _end(self) -> None:
        self.state = replace(self.state, rescan_from=None, rescan_next=None)
        if self.state.unread_height is None:
            self._tracker.unverified.clear()
            self._unasked.clear()
        self._failure = None
        self.rescans += 1
        self.save()
        self._wanted.clear()
        self._idle.set()
        log.info(
            "rescan_finished", height=self.state.tip.height, utxos=len(self._tracker.confirmed_outpoints)
        )

    def _finish_restore(self) -> None:
        self._tracker.addresses.skip_lost()
        self.state = replace(self.state, is_restoring=False)
        if self.state.needs_full_rescan:
            self.state = replace(self.state, needs_full_rescan=False)
            self.rescan(min(self.state.birthday_height, self.state.tip.height))
        self.save()

    def _mark_unverified(self, outpoints: list[Outpoint]) -> None:
        self._tracker.unverified.update(outpoints)
        self._unasked = list(dict.fromkeys(self._unasked + outpoints)) if outpoints else self._unasked

    async def verify(self) -> None:
        """With the wallet at the chain's tip: count the coins that the UTXO set has. Raises Refused."""
        if asked := [each for each in self._unasked if each in self._tracker.unverified]:
            found = await self._client.unspent(asked)
            self._tracker.unverified -= {
                each for each, is_unspent in zip(asked, found, strict=True) if is_unspent
            }
        done = set(asked)
        self._unasked = [
            each for each in self._unasked if each not in done and each in self._tracker.unverified
        ]
