"""Watches the chain and the mempool for confirmations and spends, as one stream of events."""

import asyncio
from collections.abc import AsyncIterator
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient, ChainUnavailable, Outpoint
from node.backend.chain.watch.block_follower import (
    BlockFollower,
    BlockUnreadable,
    ConnectedBlock,
    DisconnectedBlock,
    SkippedBlock,
)
from node.backend.chain.watch.mempool_polling import MempoolPollScheduler
from node.backend.chain.watch.recent_blocks import NOWHERE, ProcessedBlocks
from node.backend.chain.watch.rescan import WATCHES_AT_ONCE, UnreadableBlocks, WatchRescanner
from node.backend.chain.watch.watches import (
    ConfirmWatch,
    Key,
    RegisterWatches,
    RemoveWatch,
    SpendsEvicted,
    SpendWatch,
    TransactionSeen,
    Watches,
    WatchInput,
    WatchNotification,
    step,
)
from node.bitcoin.block import Block, ChainTransaction, parse_transaction
from node.chain.sync_health import ChainLag
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.batched_iteration import in_batches

NO_TIP = BlockId(0, bytes(32))  # until `start`

log = logs.get("chain")


class ChainNotifications(Protocol):
    """Notifications from ZMQ. Losing one only delays an event."""

    async def next(self) -> bytes | None:
        """A mempool transaction, or None for 'look at the tip'."""
        ...


class RawChainListener(Protocol):
    """Receives the blocks and transactions that the watcher reads. It may miss any of them."""

    def block(self, block: Block) -> None: ...

    def transaction(self, tx: ChainTransaction) -> None: ...


class RescanInProgress(Struct, frozen=True):
    """All events up to the tip are reported, except for these watches, which await a rescan."""

    keys: frozenset[Key]


class ChainWatcher:
    """Watches can be registered at any time. One task iterates `events`.

    The stream has a ProcessedBlocks whenever all events up to the tip are reported, and a RescanInProgress
    until then. New blocks, the mempool and past blocks are read independently, so a failed call for one does
    not hold up the others.
    """

    def __init__(
        self,
        client: ChainClient,
        poll_interval_s: float,
        hints: ChainNotifications | None = None,
        listener: RawChainListener | None = None,
    ) -> None:
        self.failure: str | None = None  # why the chain could not be asked, for the health report
        self.mempool_failure: str | None = None  # why the mempool could not be asked the last time
        self._listener = listener
        self._client = client
        self._follower = BlockFollower(client, NO_TIP)
        self._watches = Watches(NO_TIP)
        self._poll_interval_s = poll_interval_s
        self._hints = hints
        self._hint: asyncio.Task[bytes | None] | None = None
        self._new: dict[Key, tuple[ConfirmWatch | SpendWatch, int]] = {}
        self._searches = WatchRescanner(client, self._watches, poll_interval_s)
        self._skipped: tuple[int, BlockId] | None = (
            None  # the lowest height and the last block; not searched yet
        )
        self._trail = NOWHERE
        self._told: tuple[BlockId, ProcessedBlocks | RescanInProgress] | None = None
        self._ask_due = True  # the mempool may hold a spend that ZMQ did not report
        self._asked_s = 0.0
        self._turns = MempoolPollScheduler()
        self._registered = asyncio.Event()

    def start(self, tip: BlockId) -> None:
        """Follow the chain from this block. Call it before anything is watched."""
        self._follower.tip = self._watches.tip = tip
        self._trail = NOWHERE.to(tip)

    @property
    def tip(self) -> BlockId:
        return self._follower.tip

    @property
    def lag(self) -> ChainLag:
        state, unread = self._follower.state, self._follower.unread_blocks
        if state is None:
            return ChainLag(unread=unread)
        return ChainLag(state.headers - state.tip.height, unread, state.downloading)

    @property
    def unread(self) -> UnreadableBlocks | None:
        return self._searches.unread

    @property
    def is_rescanning(self) -> bool:
        return self._searches.is_pending

    def is_spent_unseen(self, key: Key) -> bool:
        """Whether the watched output is spent, or may be, by a transaction that is not reported yet."""
        return self._searches.is_spent(key)

    async def look(self) -> None:
        """Bring `lag` up to date: bitcoind may get headers and no blocks. Raises Refused."""
        self._follower.state = await self._client.state()

    def resume(self, trail: ProcessedBlocks) -> None:
        """Set the blocks that were fully processed before the restart. Call it before `events`."""
        self._trail = trail.to(self.tip)

    def watch_confirmed(
        self,
        key: Key,
        *,
        min_depth: int,
        since_height: int,
        txid: bytes | None = None,
        script: bytes | None = None,
        told_height: int | None = None,
    ) -> None:
        """Report when the transaction `txid`, or one that pays `script`, has `min_depth` confirmations.

        Blocks from `since_height` on count, also those that the watcher has already passed. With
        `told_height` it is known to be in that block, and only a reorg is reported.
        """
        self._add(ConfirmWatch(key, min_depth, txid, script, told_height=told_height), since_height)

    def watch_spent(
        self,
        key: Key,
        txid: bytes,
        vout: int,
        *,
        since_height: int,
        mempool: bool = True,
        patient: bool = False,
        spender: bytes = b"",
        told_height: int | None = None,
    ) -> None:
        """Report the spend of an output when it confirms and, with `mempool`, when it is in the mempool.

        Each mempool watch costs polling. `patient` ones are polled a part at a time, so a spend that ZMQ
        missed is reported later. A known `spender` and its height are not reported again, only their removal.
        """
        known = parse_transaction(spender) if spender else None
        self._add(SpendWatch(key, (txid, vout), mempool, known, told_height, patient), since_height)

    def watch_gone(self, key: Key, txid: bytes, vout: int) -> None:
        """Report when an output leaves the UTXO set, without reading past blocks or the mempool."""
        self._add(SpendWatch(key, (txid, vout), mempool=False, needs_spender=False), 0)

    def forget(self, key: Key) -> None:
        self._new.pop(key, None)
        self._searches.forget(key)
        self._step(RemoveWatch(key))

    async def events(self) -> AsyncIterator[WatchNotification | ProcessedBlocks | RescanInProgress]:
        """Yield events in order, without end. An unreachable bitcoind is retried, not reported."""
        try:
            while True:
                async for news in self._round():
                    yield news
                if self.failure is not None:
                    await asyncio.sleep(self._poll_interval_s)  # retry no faster, even for new watches
                if self.failure is not None or not self._searches.has_work:
                    for news in await self._wait():
                        yield news
        finally:
            if self._hint is not None:
                self._hint.cancel()

    def _add(self, watch: ConfirmWatch | SpendWatch, since_height: int) -> None:
        self._new[watch.key] = (watch, since_height)
        self._registered.set()

    async def _round(self) -> AsyncIterator[WatchNotification | ProcessedBlocks | RescanInProgress]:
        """Register new watches, read new blocks, poll the mempool, then advance the rescans."""
        failure: Refused | None = None
        try:
            async for news in self._follow():
                yield news
        except Refused as error:  # including an error from bitcoind, which may be temporary
            failure = error
        self.failure = None if failure is None else str(failure)
        self._search_skipped()
        if isinstance(failure, ChainUnavailable):
            return
        now_s = asyncio.get_running_loop().time()
        if self._ask_due or now_s >= self._asked_s + self._poll_interval_s:
            self._ask_due, self._asked_s = False, now_s
            async for news in self._ask_mempool():
                yield news
        if failure is not None and not isinstance(failure, BlockUnreadable):
            return  # bitcoind may be on another branch
        async for event in self._searches.advance():
            for news in self._step(event):
                yield news
        told: ProcessedBlocks | RescanInProgress
        if self._new or self._searches:
            told = RescanInProgress(self._searches.keys.union(self._new))
        else:
            unread = self.unread
            told = replace(self._trail, unread_height=None if unread is None else unread.lowest_height)
        if (self.tip, told) != self._told:
            self._told = self.tip, told
            yield told

    async def _follow(self) -> AsyncIterator[WatchNotification]:
        await self._admit()
        async for event in self._follower.advance():
            self._trail = self._trail.to(self.tip)
            if isinstance(event, SkippedBlock):
                self._skipped = (event.id.height if self._skipped is None else self._skipped[0], event.id)
            else:
                self._search_skipped()
            if isinstance(event, ConnectedBlock) and self._listener is not None:
                self._listener.block(event.block)
                await asyncio.sleep(0)
            if isinstance(event, DisconnectedBlock):
                self._ask_due = True
                self._searches.disconnected(event.tip)
            for news in self._step(event):
                yield news
            await self._admit()

    async def _admit(self) -> None:
        """Register new watches, and start a rescan of the blocks that they missed."""
        while self._new:
            since: dict[Key, int] = {}
            async for keys in in_batches(self._new, WATCHES_AT_ONCE):
                part = {key: self._new.pop(key) for key in keys if key in self._new}
                self._step(RegisterWatches(tuple(watch for watch, _ in part.values())))
                since |= {key: since_height for key, (_, since_height) in part.items()}
                self._ask_due |= any(
                    isinstance(watch, SpendWatch) and watch.mempool for watch, _ in part.values()
                )
            self._searches.add(self.tip, since)
        self._registered.clear()  # also for a watch that was forgotten before its turn

    def _search_skipped(self) -> None:
        """Rescan the blocks that the follower skipped, for all watches."""
        if self._skipped is not None:
            (lowest_height, top), self._skipped = self._skipped, None
            self._searches.add(
                top, dict.fromkeys((*self._watches.confirms, *self._watches.spends), lowest_height)
            )

    async def _ask_mempool(self) -> AsyncIterator[WatchNotification]:
        """Poll the mempool for spends that ZMQ missed, and for evictions."""
        known = self._turns.take(self._watches)
        failure = None
        try:
            spenders = await self._client.mempool_spenders(list(known)) if known else []
        except Refused as error:
            known, spenders, failure = {}, [], str(error)
        fetched = set[bytes | None]()
        for (outpoint, before), txid in zip(known.items(), spenders, strict=True):
            if txid == before or (txid is not None and txid in fetched):
                continue
            fetched.add(txid)
            try:
                event = await self._mempool_change(outpoint, txid)
            except (Refused, MalformedMessage) as error:
                failure = str(error)
                if isinstance(error, ChainUnavailable):
                    break  # each further call would wait for it again
            else:
                for news in [] if event is None else self._step(event):
                    yield news
        if failure is not None and self.mempool_failure is None:
            log.warning("mempool_unreadable", error=failure)
        self.mempool_failure = failure

    async def _mempool_change(self, outpoint: Outpoint, spender: bytes | None) -> WatchInput | None:
        if spender is not None:
            raw = await self._client.raw_transaction(spender)
            return None if raw is None else TransactionSeen(parse_transaction(raw))
        # a block that we have not seen may hold the spend
        is_unspent = await self._client.txout(*outpoint, with_mempool=False) is not None
        return SpendsEvicted(frozenset({outpoint})) if is_unspent else None

    async def _wait(self) -> list[WatchNotification]:
        """Wait for a possible new tip, a new watch or the next poll, handling mempool notices meanwhile."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._poll_interval_s
        registered = asyncio.create_task(self._registered.wait())
        try:
            while (left_s := deadline_s - loop.time()) > 0 and not self._registered.is_set():
                if self._hint is None and self._hints is not None:
                    self._hint = asyncio.ensure_future(self._hints.next())
                tasks = [registered] if self._hint is None else [registered, self._hint]
                await asyncio.wait(tasks, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
                if self._hint is None or not self._hint.done():
                    continue
                hint, self._hint = self._hint.result(), None
                news = [] if hint is None else self._see(hint)
                if news or hint is None:
                    return news
        finally:
            registered.cancel()
        self._ask_due |= loop.time() >= deadline_s
        return []

    def _see(self, raw: bytes) -> list[WatchNotification]:
        try:
            tx = parse_transaction(raw)
        except MalformedMessage:
            return []
        if self._listener is not None:
            self._listener.transaction(tx)
        return self._step(TransactionSeen(tx))

    def _step(self, event: WatchInput) -> list[WatchNotification]:
        return list(step(self._watches, event)[1])
