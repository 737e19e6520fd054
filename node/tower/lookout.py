"""Follows the chain for the tower: finds breaches in each block, also after downtime and reorgs."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    ChainClient,
    ChainState,
    ChainUnavailable,
)
from node.bitcoin import justice
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.tower.penalties import PenaltyBroadcaster
from node.tower.sessions import LANE
from node.tower.store import KEPT_BLOCKS, HintMatch, Penalty, TowerStore

STATES_AT_ONCE = 200
PUBLIC_SLICE_S = 0.5  # of work on public states, before new blocks are looked for again
PRUNED_WARNING_BLOCKS = 2_016  # no to_self_delay of ours is longer

log = logs.get("tower")


class Lookout:
    def __init__(
        self,
        runtime: Runtime,
        client: ChainClient,
        store: TowerStore,
        chain_hash: bytes,
        states: Counter[bool],
    ) -> None:
        """`states`: how many the tower has, by whether they are public."""
        self._runtime = runtime
        self._client = client
        self._store = store
        self._chain_hash = chain_hash
        self._states = states
        self._blocks = store.blocks()
        # Matches whose public states are still to be tried, each with the id of the last one that was.
        self.public: dict[HintMatch, int] = dict.fromkeys(store.matches(), 0)
        self._unstored: list[HintMatch] = []
        self.penalties = PenaltyBroadcaster(runtime, client, store)
        self.failure = "it has not reached bitcoind yet"
        self.store_failure = ""
        self.tip_time_s = 0
        self._skipped: range = range(0)  # pruned before they were checked

    @property
    def height(self) -> int:
        return max(self._blocks, default=0)

    @property
    def warning(self) -> str:
        if self._skipped and self.height < self._skipped.stop + PRUNED_WARNING_BLOCKS:
            return f"bitcoind pruned blocks {self._skipped.start} to {self._skipped[-1]} before they were checked"
        return ""

    async def run(self, interval_s: float) -> None:
        while True:
            await self.look()
            await asyncio.sleep(0 if self.public and not self.failure else interval_s)

    async def look(self) -> None:
        """Check the new blocks, and broadcast what is due."""
        try:
            await self._catch_up()
            await self._try_public()
            failure = ""
        except Refused as error:
            failure = str(error)
        if failure != self.failure:
            if failure:
                log.warning("chain_trouble", error=failure)
            else:
                log.info("chain_well", height=self.height)
        self.failure = failure
        with suppress(Refused):  # also while one block cannot be read
            await self.penalties.broadcast(self.height)

    async def _catch_up(self) -> None:
        state = await self._client.state()
        if self.failure and await self._client.block_hashes([0]) != [self._chain_hash]:
            raise Refused("bitcoind is on another network; correct `network` or `bitcoind.url`")
        self.tip_time_s, tip = state.time_s, state.tip
        if not self._states.total() and (state.downloading or not self._blocks):
            await self._store_checked_block(tip.height, tip.hash)
        elif not self._blocks:  # states came before bitcoind first answered
            await self._scan(max(1, tip.height - KEPT_BLOCKS, state.pruned_below or 0), state)
        elif self._blocks.get(tip.height) != tip.hash:
            await self._scan(await self._fork_height(state) + 1, state)
        if tip.height < self.height or state.headers > tip.height + 1:
            raise Refused(f"bitcoind is at block {tip.height} of {max(self.height, state.headers)}")

    async def _fork_height(self, state: ChainState) -> int:
        """The highest block that was checked and is still in the chain."""
        heights = [each for each in sorted(self._blocks, reverse=True) if each <= state.tip.height]
        if not heights:  # bitcoind is far behind us, or the reorg went below the first block that we saw
            is_behind = state.downloading or state.headers >= min(self._blocks)
            return state.tip.height if is_behind else max(0, state.tip.height - KEPT_BLOCKS)
        for some in (heights[:1], heights[1:]):
            for height, block_hash in zip(some, await self._client.block_hashes(some), strict=True):
                if self._blocks[height] == block_hash:
                    return height
        return max(0, heights[-1] - KEPT_BLOCKS)

    async def _scan(self, first: int, state: ChainState) -> None:
        if state.pruned_below is not None and first < state.pruned_below:
            self._skipped, first = range(first, state.pruned_below), state.pruned_below
            log.error("tower_blocks_pruned", first=self._skipped.start, last=first - 1)
        for height in range(first, state.tip.height + 1):
            (block_hash,) = await self._client.block_hashes([height])
            txids = None if block_hash is None else await self._client.block_txids(block_hash)
            parent = None if block_hash is None else await self._client.previous_block(block_hash)
            if block_hash is None or txids is None or parent is None:
                raise ChainUnavailable(f"bitcoind does not serve block {height}")
            if self._blocks.get(height - 1, parent.hash) != parent.hash:
                return  # a reorg meanwhile; the next look finds where it began
            await self.check(height, block_hash, txids)
            await self._store_checked_block(height, block_hash)

    async def check(self, height: int, block_hash: bytes, txids: Sequence[bytes]) -> None:
        """Punish the breaches in one block. Raises Refused."""
        by_hint = {justice.hint_of(txid): txid for txid in txids}
        known = await self._runtime.run_blocking(LANE, partial(self._store.known_hints, list(by_hint)))
        self.penalties.note_confirmed(txids)
        matches = [HintMatch(txid, height, block_hash) for hint, txid in by_hint.items() if hint in known]
        for match in matches:
            after: int | None = 0
            while after is not None:
                after = await self._try(match, after, is_public=False)
        if matches:
            await self.penalties.broadcast(self.height)
        if matches and self._states[True]:
            self.public |= dict.fromkeys(matches, 0)
            self._unstored += matches

    async def _try_public(self) -> None:
        """In turns, and after our own: anybody who knows a txid can bury its state under false ones."""
        end_s, tried = self._runtime.monotonic() + PUBLIC_SLICE_S, []
        while self.public and self._runtime.monotonic() < end_s:
            match = next(iter(self.public))
            after = await self._try(match, self.public[match], is_public=True)
            del self.public[match]
            if after is None:
                tried.append(match.txid)
            else:
                self.public[match] = after
        if tried:
            with suppress(Refused):  # they are only tried again after a restart
                await self.penalties.store()
                await self._runtime.run_blocking(LANE, partial(self._store.tried, tried))

    async def _try(self, match: HintMatch, after: int, *, is_public: bool) -> int | None:
        """Try the next states of a match. Returns the id of the last, or None if there are no more."""
        txid, breach, errors = match.txid, None, []
        read = partial(self._store.states, justice.hint_of(txid), after, STATES_AT_ONCE, is_public=is_public)
        states = await self._runtime.run_blocking(LANE, read)
        for state in states:
            try:
                kit = justice.decrypt(state.sealed, txid)
                breach = breach or await self._transaction(match)
                made = justice.justice(kit, breach, justice.BlobType(state.blob_type), state.feerate_per_kw)
            except MalformedMessage as error:
                errors.append(str(error))
            else:
                penalty_fields = made.to_local_index, made.tx, made.sat, made.fee_sat, is_public, match.height
                self.penalties.add(Penalty(txid, *penalty_fields))
        if errors and not after:
            log.warning("tower_kit_invalid", breach=txid[::-1], error=errors[0])
        return states[-1].id if len(states) == STATES_AT_ONCE else None

    async def _transaction(self, match: HintMatch) -> ChainTransaction:
        """Raises Refused, or MalformedMessage if asking again would not help."""
        try:
            raw = await self._client.raw_transaction(match.txid, match.block_hash)
        except BitcoindRpcError:
            raw = None
        if raw is not None:
            return parse_transaction(raw)
        if match.height < ((await self._client.state()).pruned_below or 0):
            raise MalformedMessage("bitcoind has pruned its block")
        raise ChainUnavailable(f"bitcoind does not serve transaction {match.txid[::-1].hex()}")

    async def _store_checked_block(self, height: int, block_hash: bytes) -> None:
        """With a full disk the tower goes on in memory, and checks these blocks again after a restart."""
        if self.height == height and self._blocks.get(height) == block_hash:
            return
        self._blocks = {at: each for at, each in self._blocks.items() if height - KEPT_BLOCKS < at < height}
        self._blocks[height] = block_hash
        self.penalties.is_due = True
        try:
            await self.penalties.store()  # first, or a restart would neither have them nor look for them
            await self._runtime.run_blocking(
                LANE, partial(self._store.checked, height, block_hash, self._unstored)
            )
            self._unstored = []
            self.store_failure = ""
        except Refused as error:
            self.store_failure = str(error)
