"""The backend's eyes on the chain: one stream of news about everything that was asked for."""

import asyncio
from collections.abc import AsyncIterator
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient, ChainUnavailable, Outpoint
from node.backend.chain.outlook import Lag
from node.backend.chain.watch.block_follower import (
    BlockConnected,
    BlockDisconnected,
    BlockFollower,
    BlockSkipped,
    BlockUnreadable,
)
from node.backend.chain.watch.look_back import WATCHES_AT_ONCE, LookBack, Unread
from node.backend.chain.watch.mempool_turns import MempoolTurns
from node.backend.chain.watch.trail import NOWHERE, Trail
from node.backend.chain.watch.watches import (
    ConfirmWatch,
    Event,
    Evicted,
    Forget,
    Key,
    News,
    Register,
    SpendWatch,
    TransactionSeen,
    Watches,
    step,
)
from node.bitcoin.block import Block, ChainTransaction, parse_transaction
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.in_turns import in_turns

NO_TIP = BlockId(0, bytes(32))  # until `start`

log = logs.get("chain")


class Hints(Protocol):
    """Notices that something happened. Losing them costs time, never truth."""

    async def next(self) -> bytes | None:
        """A mempool transaction, or None for 'look at the tip'."""
        ...


class Listener(Protocol):
    """Gets what the watcher reads anyway. It may miss any of it."""

    def block(self, block: Block) -> None: ...

    def transaction(self, tx: ChainTransaction) -> None: ...


class Searching(Struct, frozen=True):
    """Everything up to the tip has been told, except to these watches: past blocks are being read for them."""

    keys: frozenset[Key]


class ChainWatcher:
    """Register watches at any time; `events` is run by one task and yields what became of them.

    With the news comes a Trail each time that everything up to the tip has been told, and Searching until then.
    New blocks, the mempool and past blocks are read independently: a call that fails for one of them does not hold up
    the others.
    """

    def __init__(
        self,
        client: ChainClient,
        poll_interval_s: float,
        hints: Hints | None = None,
        listener: Listener | None = None,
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
        self._searches = LookBack(client, self._watches, poll_interval_s)
        self._skipped: tuple[int, BlockId] | None = (
            None  # the lowest height and the last block; not searched yet
        )
        self._trail = NOWHERE
        self._told: tuple[BlockId, Trail | Searching] | None = None
        self._ask_due = True  # whether the mempool may hold what no notice told us
        self._asked_s = 0.0
        self._turns = MempoolTurns()
        self._registered = asyncio.Event()

    def start(self, tip: BlockId) -> None:
        """Follow the chain from this block. Call it before anything is watched."""
        self._follower.tip = self._watches.tip = tip
        self._trail = NOWHERE.to(tip)

    @property
    def tip(self) -> BlockId:
        return self._follower.tip

    @property
    def lag(self) -> Lag:
        state, unread = self._follower.state, self._follower.unread_blocks
        if state is None:
            return Lag(unread=unread)
        return Lag(state.headers - state.tip.height, unread, state.downloading)

    @property
    def unread(self) -> Unread | None:
        return self._searches.unread

    def is_spent_unseen(self, key: Key) -> bool:
        """Whether the watched output is spent, or may be, though no news has told by what."""
        return self._searches.is_spent(key)

    async def look(self) -> None:
        """Bring `lag` up to date: bitcoind may get headers and no blocks. Raises Refused."""
        self._follower.state = await self._client.state()

    def resume(self, trail: Trail) -> None:
        """Before the first event: up to there all was told in a former life."""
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
        """Tell when the transaction `txid`, or one that pays `script`, has `min_depth` confirmations.

        Blocks from `since_height` on count, also those that the watcher has already passed. With `told_height` it is
        known to be in that block: tell if it no longer is.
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
        """Tell who spends an output: when a block has it and, with `mempool`, also when the mempool has it.

        Asking the mempool costs something for each such watch. Of many `patient` ones a part is asked for each time, and
        a spend of which no notice told is told later. Blocks cost nothing more.
        A `spender` that is known, and the height of its block, are not told again, only that they are no more.
        """
        known = parse_transaction(spender) if spender else None
        self._add(SpendWatch(key, (txid, vout), mempool, known, told_height, patient), since_height)

    def watch_gone(self, key: Key, txid: bytes, vout: int) -> None:
        """Tell when an output is not in the UTXO set. No past block is read for it, and the mempool is not asked."""
        self._add(SpendWatch(key, (txid, vout), mempool=False, needs_spender=False), 0)

    def forget(self, key: Key) -> None:
        self._new.pop(key, None)
        self._searches.forget(key)
        self._step(Forget(key))

    async def events(self) -> AsyncIterator[News | Trail | Searching]:
        """The news, in order and without end. An unreachable chain is asked again, not reported."""
        try:
            while True:
                async for news in self._round():
                    yield news
                if self.failure is not None:
                    await asyncio.sleep(self._poll_interval_s)  # whatever is new: not faster than that
                if self.failure is not None or not self._searches.has_work:
                    for news in await self._wait():
                        yield news
        finally:
            if self._hint is not None:
                self._hint.cancel()

    def _add(self, watch: ConfirmWatch | SpendWatch, since_height: int) -> None:
        self._new[watch.key] = (watch, since_height)
        self._registered.set()

    async def _round(self) -> AsyncIterator[News | Trail | Searching]:
        """Take in the new watches, then every block, then the mempool, then some of the past."""
        failure: Refused | None = None
        try:
            async for news in self._follow():
                yield news
        except Refused as error:  # also an error of bitcoind's own: it may mend itself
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
        told: Trail | Searching
        if self._new or self._searches:
            told = Searching(self._searches.keys.union(self._new))
        else:
            unread = self.unread
            told = replace(self._trail, unread_height=None if unread is None else unread.lowest_height)
        if (self.tip, told) != self._told:
            self._told = self.tip, told
            yield told

    async def _follow(self) -> AsyncIterator[News]:
        await self._admit()
        async for event in self._follower.advance():
            self._trail = self._trail.to(self.tip)
            if isinstance(event, BlockSkipped):
                self._skipped = (event.id.height if self._skipped is None else self._skipped[0], event.id)
            else:
                self._search_skipped()
            if isinstance(event, BlockConnected) and self._listener is not None:
                self._listener.block(event.block)
                await asyncio.sleep(0)
            if isinstance(event, BlockDisconnected):
                self._ask_due = True
                self._searches.disconnected(event.tip)
            for news in self._step(event):
                yield news
            await self._admit()

    async def _admit(self) -> None:
        """Register what is new, and have looked for what it may have come too late for."""
        while self._new:
            self._registered.clear()
            since: dict[Key, int] = {}
            async for keys in in_turns(self._new, WATCHES_AT_ONCE):
                part = {key: self._new.pop(key) for key in keys if key in self._new}
                self._step(Register(tuple(watch for watch, _ in part.values())))
                since |= {key: since_height for key, (_, since_height) in part.items()}
                self._ask_due |= any(
                    isinstance(watch, SpendWatch) and watch.mempool for watch, _ in part.values()
                )
            self._searches.add(self.tip, since)

    def _search_skipped(self) -> None:
        """Any watch may have missed something in the blocks that the follower could not read."""
        if self._skipped is not None:
            (lowest_height, top), self._skipped = self._skipped, None
            self._searches.add(
                top, dict.fromkeys((*self._watches.confirms, *self._watches.spends), lowest_height)
            )

    async def _ask_mempool(self) -> AsyncIterator[News]:
        """Look for spends that no notice told us of, and for those that are gone without a block."""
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

    async def _mempool_change(self, outpoint: Outpoint, spender: bytes | None) -> Event | None:
        if spender is not None:
            raw = await self._client.raw_transaction(spender)
            return None if raw is None else TransactionSeen(parse_transaction(raw))
        # a block that we have not seen may hold the spend
        is_unspent = await self._client.txout(*outpoint, with_mempool=False) is not None
        return Evicted(frozenset({outpoint})) if is_unspent else None

    async def _wait(self) -> list[News]:
        """Until the tip may have moved, a watch is new, or it is time to ask; mempool news meanwhile."""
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

    def _see(self, raw: bytes) -> list[News]:
        try:
            tx = parse_transaction(raw)
        except MalformedMessage:
            return []
        if self._listener is not None:
            self._listener.transaction(tx)
        return self._step(TransactionSeen(tx))

    def _step(self, event: Event) -> list[News]:
        return list(step(self._watches, event)[1])
