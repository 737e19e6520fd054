"""Follows the chain for the tower: finds breaches in each block, also after downtime and reorgs."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from node.backend.chain.bitcoind.chain_client import ChainClient, ChainState, ChainUnavailable
from node.bitcoin import justice
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.tower.penalties import PenaltyBroadcaster
from node.tower.sessions import LANE
from node.tower.store import KEPT_BLOCKS, Penalty, TowerStore

STATES_AT_ONCE = 1_000
MAX_PUBLIC_STATES = 100_000  # tried in one block, so that false ones delay the next by seconds at most
PRUNED_WARNING_BLOCKS = 2_016  # no to_self_delay of ours is longer

log = logs.get("tower")


class Lookout:
    def __init__(
        self,
        runtime: Runtime,
        client: ChainClient,
        store: TowerStore,
        chain_hash: bytes,
        has_states: Callable[[], bool],
    ) -> None:
        self._runtime = runtime
        self._client = client
        self._store = store
        self._chain_hash = chain_hash
        self._has_states = has_states
        self._blocks = store.blocks()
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
            await asyncio.sleep(interval_s)

    async def look(self) -> None:
        """Check the new blocks, and broadcast what is due."""
        try:
            await self._catch_up()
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
        if not self._has_states() and (state.downloading or not self._blocks):
            await self._checked(tip.height, tip.hash)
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
            await self._checked(height, block_hash)

    async def check(self, height: int, block_hash: bytes, txids: Sequence[bytes]) -> None:
        """Punish the breaches in one block. Raises Refused."""
        by_hint = {justice.hint_of(txid): txid for txid in txids}
        known = await self._runtime.run_blocking(LANE, partial(self._store.known_hints, list(by_hint)))
        self.penalties.note_confirmed(txids)
        # Our own clients go first: anybody who knows a txid can bury it under false public states.
        for is_public in (False, True) if known else ():
            most = -(-MAX_PUBLIC_STATES // len(known)) if is_public else sys.maxsize
            for hint in (each for each in by_hint if each in known):
                await self._punish(height, block_hash, by_hint[hint], most, is_public=is_public)
            await self.penalties.broadcast(self.height)

    async def _punish(
        self, height: int, block_hash: bytes, txid: bytes, most: int, *, is_public: bool
    ) -> None:
        """Try this many states of the transaction, those of the oldest sessions first."""
        breach, after = None, 0
        read = partial(self._store.states, justice.hint_of(txid), is_public=is_public)
        while states := await self._runtime.run_blocking(
            LANE, partial(read, after, min(most, STATES_AT_ONCE))
        ):
            most -= len(states)
            breach, after = breach or await self._transaction(txid, block_hash), states[-1].id
            for state in states:
                try:
                    kit = justice.decrypt(state.sealed, txid)
                    made = justice.justice(
                        kit, breach, justice.BlobType(state.blob_type), state.feerate_per_kw
                    )
                except MalformedMessage as error:
                    log.warning("tower_kit_invalid", breach=txid[::-1], error=str(error))
                else:
                    terms = made.to_local_index, made.tx, made.sat, made.fee_sat, is_public, height
                    self.penalties.add(Penalty(txid, *terms))

    async def _transaction(self, txid: bytes, block_hash: bytes) -> ChainTransaction:
        raw = await self._client.raw_transaction(txid, block_hash)
        if raw is None:
            raise ChainUnavailable(f"bitcoind does not serve transaction {txid[::-1].hex()}")
        return parse_transaction(raw)

    async def _checked(self, height: int, block_hash: bytes) -> None:
        """With a full disk the tower goes on in memory, and checks these blocks again after a restart."""
        if self.height == height and self._blocks.get(height) == block_hash:
            return
        self._blocks = {at: each for at, each in self._blocks.items() if height - KEPT_BLOCKS < at < height}
        self._blocks[height] = block_hash
        self.penalties.is_due = True
        try:
            await self.penalties.store()  # first, or a restart would neither have them nor look for them
            await self._runtime.run_blocking(LANE, partial(self._store.checked, height, block_hash))
            self.store_failure = ""
        except Refused as error:
            self.store_failure = str(error)
