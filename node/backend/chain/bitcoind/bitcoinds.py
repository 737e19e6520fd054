"""A chain client that fails over between several bitcoinds, and merges their ZMQ notifications.

Block hashes come from verified headers. Blocks and transactions, which can be verified, come from any
bitcoind that has them. Everything else comes from the one in use, which is the primary whenever that has the
best chain.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind import proofs
from node.backend.chain.bitcoind.bitcoind_wallet import BitcoindWallet
from node.backend.chain.bitcoind.broadcast import MultiBroadcaster
from node.backend.chain.bitcoind.chain_client import (
    BlockId,
    ChainState,
    ChainUnavailable,
    MempoolEntry,
    Outpoint,
    UnspentOutput,
)
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.monitor import BitcoindMonitor
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.bitcoind.source import ANSWER_S, BULK_ANSWER_S, MonitoredBitcoind, Question, Server
from node.backend.chain.watch.block_follower import MAX_REORG
from node.chain import failover
from node.chain.fee_bounds import FeeBounds
from node.config.model import BackendConfig
from node.crypto.hashes import hash256
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

MAX_HINTS = 10_000  # notifications beyond this are dropped, and polling makes up for them

T = TypeVar("T")
IsWanted = Callable[[failover.FailoverState], bool]

log = logs.get("bitcoind")


class BitcoindStatus(Struct, frozen=True, kw_only=True):
    """The status of one bitcoind, for operators."""

    url: str
    zmq: str
    standing: failover.Standing
    why: str
    height: int | None
    is_in_use: bool
    is_alarming: bool
    has_doubted_fees: bool


class _PrimaryWallet(BitcoindWallet):
    """The primary bitcoind's wallet, whose transactions are broadcast through all."""

    def __init__(self, rpc: BitcoindRpc, broadcaster: MultiBroadcaster) -> None:
        super().__init__(rpc)
        self._broadcaster = broadcaster

    async def send(self, tx: bytes, *, is_child: bool = False) -> bytes:
        """Send to the primary first: otherwise its wallet sees unspent inputs, and a retry pays twice."""
        name = await super().send(tx, is_child=is_child)
        with suppress(Refused):
            await self._broadcaster.transaction(tx, is_child=is_child)
        return name


class Bitcoinds:
    """Implements `ChainClient` and `ChainNotifications`; see those for each contract."""

    def __init__(self, runtime: Runtime, config: BackendConfig, servers: Sequence[Server]) -> None:
        self.on_switch: Callable[[], None] = lambda: None  # the new one's mempool may lack what we have sent
        self.switches = 0
        self._runtime = runtime
        self._first = servers[0].client
        self._monitor = BitcoindMonitor(servers, config, self._tell)
        self._broadcaster = MultiBroadcaster(runtime, self._monitor)
        self._wallet = _PrimaryWallet(self._first.rpc, self._broadcaster)
        self._hints = asyncio.Queue[bytes | None](MAX_HINTS)
        self._calls: dict[asyncio.Future[Any], IsWanted] = {}
        self._ancestors: proofs.AncestorHashes | None = None
        self._resumed_height: int | None = None
        self._last_used = 0
        self._tasks: list[asyncio.Task[None]] = []

    def configure(self, config: BackendConfig) -> None:
        """Before the start: the node's stored settings, which this host's file may lack."""
        self._monitor.fees = FeeBounds(config.channels.feerate_per_kw)

    async def start(self, followed: Sequence[BlockId] = ()) -> None:
        """Returns once each has answered or counts as unreachable. `followed`: the stored block hashes."""
        monitor, spawn = self._monitor, self._runtime.spawn
        monitor.resume(followed)
        self._resumed_height = followed[0].height if followed else None
        for source in monitor.sources:
            self._tasks += [spawn(monitor.poll(source), "bitcoind"), spawn(self._listen(source), "zmq")]
        with suppress(TimeoutError):  # one may have many blocks to prove
            async with asyncio.timeout(3 * ANSWER_S):
                for heard in monitor.heard:
                    await heard.wait()

    def stop(self) -> None:
        self._broadcaster.stop()
        for task in self._tasks:
            task.cancel()

    @property
    def statuses(self) -> list[BitcoindStatus]:
        monitor, pool, now_s = self._monitor, self._monitor.pool, asyncio.get_running_loop().time()
        return [
            BitcoindStatus(
                url=source.server.name,
                zmq=source.server.zmq,
                standing=member.standing,
                why=member.why,
                height=member.height,
                is_in_use=source.index == pool.in_use,
                is_alarming=failover.is_alarming(member, pool.best, now_s),
                has_doubted_fees=source.index == pool.in_use != 0 and bool(monitor.fees.doubted),
            )
            for source, member in zip(monitor.sources, pool.members, strict=True)
        ]

    # ZMQ notifications

    async def next(self) -> bytes | None:
        return await self._hints.get()

    async def _listen(self, source: MonitoredBitcoind) -> None:
        while source.server.hints is not None:
            hint = await source.server.hints.next()
            if hint is None:
                self._monitor.wake(source)
            elif source.index == self._monitor.pool.in_use:
                self._hint(hint)

    def _hint(self, hint: bytes | None) -> None:
        with suppress(asyncio.QueueFull):
            self._hints.put_nowait(hint)

    def _tell(self, effect: failover.Effect) -> None:
        for task, is_wanted in self._calls.items():
            if not is_wanted(self._monitor.pool):
                task.cancel()
        if isinstance(effect, failover.ActiveBitcoindChanged) and effect.index != self._last_used:
            self._last_used, self.switches = effect.index, self.switches + 1
            log.warning("bitcoind_switched", url=self._monitor.sources[effect.index].server.name)
            self.on_switch()
        if not isinstance(effect, failover.StandingChanged):
            self._hint(None)

    # the chain

    @property
    def bitcoind_wallet(self) -> BitcoindWallet:
        return self._wallet

    @property
    def is_trusted(self) -> bool:
        return self._monitor.pool.in_use == 0

    async def best_block(self) -> BlockId:
        return (await self.state()).tip

    async def state(self) -> ChainState:
        """The state of the bitcoind in use. It counts as pruned only if all are."""
        await self._from_one(self._monitor.survey)
        states = self._monitor.states
        state = states[self._in_use().index]
        pruned = [states[n].pruned_below if n in states else None for n in range(len(self._monitor.sources))]
        return replace(state, pruned_below=None if None in pruned else state.pruned_below)

    async def block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        """Verified at the heights that the node may be catching up on.

        Older ones serve only gossip, and verifying them would cost all headers since.
        """
        lowest_height = self._monitor.headers.lowest_height
        proved_height = min(lowest_height, self._resumed_height or lowest_height) - MAX_REORG
        return await self._block_hashes(heights, max(1, proved_height))

    async def proved_block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        return await self._block_hashes(heights, 0)

    async def _block_hashes(self, heights: Sequence[int], proved_height: int) -> list[bytes | None]:
        """Those from `proved_height` up are proved."""
        monitor = self._monitor
        if max(heights, default=0) >= monitor.headers.lowest_height:
            await self._from_one(monitor.survey)
        self._in_use()
        best = monitor.pool.best
        assert best is not None, "the one in use has it"
        recent = [height for height in heights if height >= monitor.headers.lowest_height]
        branch = monitor.headers.branch(best, min(recent, default=best.height))
        found: dict[int, bytes | None] = {header.height: header.hash for header in branch}
        old = [height for height in heights if 0 <= height <= best.height and height not in found]

        async def ask(source: MonitoredBitcoind) -> list[bytes | None]:
            if source.is_trusted or max(old) < proved_height:
                return await source.ask(lambda client: client.block_hashes(old))
            *_, oldest = monitor.headers.branch(best)
            if self._ancestors is None or self._ancestors.header != oldest:
                self._ancestors = proofs.AncestorHashes(oldest)
            if max(old) >= oldest.height:
                raise ChainUnavailable("the best chain was replaced")
            return await self._ancestors.at(old, source)

        if old:
            found |= zip(old, await self._from_one(ask), strict=True)
        return [found.get(height) for height in heights]

    async def block_times(self, heights: Sequence[int]) -> list[int | None]:
        return await self._ask(lambda client: client.block_times(heights), BULK_ANSWER_S)

    async def block(self, block_hash: bytes) -> bytes | None:
        async def ask(source: MonitoredBitcoind, client: BitcoindClient) -> bytes | None:
            if source.is_trusted:
                return await client.block(block_hash)
            found = await proofs.checked_block(block_hash, client)
            return None if found is None else found[1]

        return await self._from_any(ask)

    async def block_txids(self, block_hash: bytes) -> tuple[bytes, ...] | None:
        async def ask(source: MonitoredBitcoind, client: BitcoindClient) -> tuple[bytes, ...] | None:
            if source.is_trusted:
                return await client.block_txids(block_hash)
            found = await proofs.checked_block(block_hash, client)
            return None if found is None else tuple(tx.txid for tx in found[0].transactions)

        return await self._from_any(ask)

    async def previous_block(self, block_hash: bytes) -> BlockId | None:
        """Also of a block that only a bitcoind which is gone had."""
        if (header := self._monitor.headers.by_hash.get(block_hash)) is not None:
            return BlockId(header.height - 1, header.previous) if header.height else None

        async def ask(_: MonitoredBitcoind, client: BitcoindClient) -> BlockId | None:
            parent, (raw,) = await client.previous_block(block_hash), await client.headers([block_hash])
            if parent is not None and (raw is None or (hash256(raw), raw[4:36]) != (block_hash, parent.hash)):
                raise MalformedMessage(f"it served a false header for {block_hash[::-1].hex()}")
            return parent

        return await self._from_any(ask)

    async def blocks_matching(
        self, scripts: Sequence[bytes], first_height: int, last_height: int
    ) -> list[int] | None:
        """Uses only the primary's filters: no header commits to one, and a false one could hide a deposit."""
        if not self.is_trusted:
            return None

        async def ask(source: MonitoredBitcoind) -> list[int] | None:
            return (
                await self._first.blocks_matching(scripts, first_height, last_height)
                if source.is_trusted
                else None
            )

        return await self._from_one(ask)

    async def txout(self, txid: bytes, vout: int, *, with_mempool: bool = True) -> UnspentOutput | None:
        return await self._ask(lambda client: client.txout(txid, vout, with_mempool=with_mempool))

    async def unspent(self, outpoints: Sequence[Outpoint]) -> list[bool]:
        return await self._ask(lambda client: client.unspent(outpoints), BULK_ANSWER_S)

    async def raw_transaction(self, txid: bytes, block_hash: bytes | None = None) -> bytes | None:
        async def ask(client: BitcoindClient) -> bytes | None:
            return proofs.checked_transaction(txid, await client.raw_transaction(txid, block_hash))

        return await (self._ask(ask) if block_hash is None else self._from_any(lambda _, client: ask(client)))

    async def raw_transactions(self, txids: Sequence[bytes]) -> list[bytes | None]:
        async def ask(client: BitcoindClient) -> list[bytes | None]:
            return list(map(proofs.checked_transaction, txids, await client.raw_transactions(txids)))

        return await self._ask(ask, BULK_ANSWER_S)

    # the mempool

    async def mempool_txids(self, most: int) -> list[bytes] | None:
        return await self._ask(lambda client: client.mempool_txids(most), BULK_ANSWER_S)

    async def mempool_spenders(self, outpoints: Sequence[Outpoint]) -> list[bytes | None]:
        async def ask(client: BitcoindClient) -> list[bytes | None]:
            return [each for _, each in zip(outpoints, await client.mempool_spenders(outpoints), strict=True)]

        return await self._ask(ask)

    async def mempool_entry(self, txid: bytes) -> MempoolEntry | None:
        async def ask(client: BitcoindClient) -> MempoolEntry | None:
            entry = await client.mempool_entry(txid)
            if entry is not None and min(entry.weight, entry.ancestor_weight, entry.ancestors) <= 0:
                raise MalformedMessage("its getmempoolentry is malformed")
            return entry

        return await self._ask(ask)

    async def rejection(self, tx: bytes) -> str | None:
        return await self._ask(lambda client: client.rejection(tx))

    async def notices(self, endpoint: str) -> frozenset[str]:
        """Of the one in use, at its own endpoint."""
        return await self._from_one(
            lambda source: source.ask(lambda client: client.notices(source.server.zmq))
        )

    async def version(self) -> int:
        return await self._ask(BitcoindClient.version)

    async def relays_transactions(self) -> bool:
        return await self._ask(BitcoindClient.relays_transactions)

    async def mempool_floor(self) -> int:
        floor_per_kw = await self._ask(BitcoindClient.mempool_floor)
        return floor_per_kw if self.is_trusted else self._monitor.fees.capped(floor_per_kw)

    async def fee_estimate(self, target: int) -> int | None:
        estimate, fees = await self._ask(lambda client: client.fee_estimate(target)), self._monitor.fees
        return fees.trusted(target, estimate) if self.is_trusted else fees.bounded(target, estimate)

    async def send_raw_transaction(self, tx: bytes, *, is_child: bool = False) -> bytes:
        return await self._broadcaster.transaction(tx, is_child=is_child)

    async def submit_package(self, txs: Sequence[bytes]) -> None:
        await self._broadcaster.package(txs)

    # choosing a bitcoind

    def _in_use(self) -> MonitoredBitcoind:
        monitor = self._monitor
        if monitor.pool.in_use is None:
            whys = (
                f"{s.server.name}: {m.why}"
                for s, m in zip(monitor.sources, monitor.pool.members, strict=True)
            )
            raise ChainUnavailable(f"no bitcoind has the best chain ({'; '.join(whys)})")
        return monitor.sources[monitor.pool.in_use]

    async def _ask(self, question: Question[T], within_s: float | None = None) -> T:
        return await self._from_one(lambda source: source.ask(question, within_s))

    async def _from_one(self, call: Callable[[MonitoredBitcoind], Awaitable[T]]) -> T:
        """The answer of the one that is in use when this returns, so `is_trusted` then says whose it is."""
        for _ in range(len(self._monitor.sources) + 1):
            source = self._in_use()
            task = await self._run(call(source), partial(_is_in_use, source.index))
            if not task.cancelled() and _is_in_use(source.index, self._monitor.pool):
                return task.result()
        raise ChainUnavailable("the bitcoinds keep replacing each other")

    async def _from_any(
        self, ask: Callable[[MonitoredBitcoind, BitcoindClient], Awaitable[T | None]]
    ) -> T | None:
        """Ask each bitcoind in turn: the one in use may be pruned, or lack a stale block."""
        pool = self._monitor.pool
        error: Refused | None = None
        for source in sorted(self._monitor.sources, key=lambda each: each.index != pool.in_use):
            is_wanted = partial(_is_worth_asking, source.index)
            if not is_wanted(self._monitor.pool):
                continue
            task = await self._run(source.ask(partial(ask, source), BULK_ANSWER_S), is_wanted)
            try:
                if task.cancelled():
                    error = error or ChainUnavailable(f"{source.server.name} is away")
                elif (found := task.result()) is not None:
                    return found
            except Refused as refusal:
                error = error or refusal
        if error is not None:
            raise error
        self._in_use()  # only one that has the best chain can say that there is no such thing
        return None

    async def _run(self, call: Awaitable[T], is_wanted: IsWanted) -> asyncio.Future[T]:
        """Run a call until it is done, or cancel it as soon as its answer is not wanted."""
        task = asyncio.ensure_future(call)
        task.add_done_callback(lambda done: done.cancelled() or done.exception())  # nobody may want its error
        self._calls[task] = is_wanted
        try:
            await asyncio.wait([task])
        finally:
            del self._calls[task]
            task.cancel()
        return task


def _is_in_use(index: int, pool: failover.FailoverState) -> bool:
    return pool.in_use == index


def _is_worth_asking(index: int, pool: failover.FailoverState) -> bool:
    return pool.members[index].is_up or pool.in_use == index
