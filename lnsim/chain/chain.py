"""The embedded regtest chain as a plain object: mempool, mining on demand, reorgs and event listeners.

No IO but the engine's scratch directory, no asyncio, and the clock is an argument: a server can wrap it
(`lnsim.chain.server`) and a virtual-time simulation can hold it directly.
"""

import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

import pbk
from msgspec import Struct

from lnsim.chain.accept import MempoolAcceptor, MempoolCandidate
from lnsim.chain.chainstate import BlockIndex
from lnsim.chain.fee_market import MarketFeerates, next_eviction
from lnsim.chain.mempool import PoolEntry, RegtestMempool
from lnsim.chain.model import (
    BlockAdded,
    BlockRemoved,
    ChainUtxo,
    Event,
    Outpoint,
    StoredBlock,
    TipChanged,
    TransactionAdded,
    TransactionRemoved,
    ValidationRejected,
)
from lnsim.chain.package import PackageResult, check_package, submit_package
from lnsim.chain.template import MIN_FEE_SAT_PER_KVB, assemble, coinbase, select, subsidy_sat
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.errors import MalformedMessage

BLOCK_INTERVAL_S = 600
DEFAULT_FEE_SAT_PER_KVB = 1_000


class _ActiveFeeMarket(Struct, frozen=True):
    first_height: int
    schedule: Sequence[MarketFeerates]
    before: MarketFeerates
    on_end: Callable[[], None]


class RegtestChain:
    """A regtest chain with its mempool. `now` gives seconds since 1970; header times follow it."""

    def __init__(self, now: Callable[[], float], directory: Path | None = None) -> None:
        self.now = now
        if directory is not None:
            directory.mkdir(parents=True, exist_ok=True)
        self._scratch = Path(tempfile.mkdtemp(prefix="lnsim-chain-", dir=directory))
        self.ledger = BlockIndex(self._scratch)
        self.mempool = RegtestMempool()
        self.gate = MempoolAcceptor(self.ledger, self.mempool, now)
        self.fee_estimates: dict[int, int] = {}  # confirmation target -> sat per kvB
        self.block_min_sat_per_kvb = MIN_FEE_SAT_PER_KVB  # what blocks take: more where others fill them
        self._market: _ActiveFeeMarket | None = None
        self._listeners: list[Callable[[Event], None]] = []

    def close(self) -> None:
        """Remove the scratch directory; the object is of no use afterwards."""
        self.ledger.engine.close()
        shutil.rmtree(self._scratch, ignore_errors=True)

    def subscribe(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        """Call `listener` for every event, in order. Returns the function that unsubscribes it."""
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

    # Queries

    @property
    def height(self) -> int:
        return self.ledger.height

    @property
    def tip(self) -> StoredBlock:
        return self.ledger.tip

    def block(self, block_hash: bytes) -> StoredBlock | None:
        return self.ledger.blocks.get(block_hash)

    def coin(self, outpoint: Outpoint, *, with_mempool: bool = True) -> ChainUtxo | None:
        """The UTXO. `with_mempool` includes the mempool's outputs, and excludes those that it spends."""
        if not with_mempool:
            return self.ledger.coins.get(outpoint)
        return None if outpoint in self.mempool.spenders else self.gate.coin(outpoint)

    def transaction(self, txid: bytes) -> tuple[ChainTransaction, StoredBlock | None] | None:
        """A transaction of the mempool or of the active chain, with its block."""
        if entry := self.mempool.entries.get(txid):
            return entry.tx, None
        if txid not in self.ledger.index:
            return None
        height, position = self.ledger.index[txid]
        block = self.ledger.at(height)
        return self.ledger.transactions(block)[position], block

    def fee_estimate(self, target: int) -> int:
        """The estimate in sat/kvB: that of the largest configured target up to `target`."""
        if not self.fee_estimates:
            return max(DEFAULT_FEE_SAT_PER_KVB, self.mempool.min_sat_per_kvb)
        known = max((t for t in self.fee_estimates if t <= target), default=min(self.fee_estimates))
        return max(self.fee_estimates[known], self.mempool.min_sat_per_kvb)

    # The fee market

    @property
    def lasting_fees(self) -> MarketFeerates:
        """Those that hold once any fee market has ended."""
        if self._market is not None:
            return self._market.before
        return MarketFeerates(
            self.block_min_sat_per_kvb, self.mempool.min_sat_per_kvb, dict(self.fee_estimates)
        )

    def set_lasting_fees(self, fees: MarketFeerates) -> None:
        if self._market is None:
            self._set_fees(fees)
        else:
            market = self._market
            self._market = _ActiveFeeMarket(market.first_height, market.schedule, fees, market.on_end)

    def follow_fees(
        self, schedule: Sequence[MarketFeerates], on_end: Callable[[], None] = lambda: None
    ) -> None:
        """Start a fee market with one entry per block from the next on, replacing any other.

        Then fees revert.
        """
        self._end_market()
        if schedule:
            before = MarketFeerates(
                self.block_min_sat_per_kvb, self.mempool.min_sat_per_kvb, self.fee_estimates
            )
            self._market = _ActiveFeeMarket(self.height, schedule, before, on_end)
            self._move_market()

    def _move_market(self) -> None:
        if (market := self._market) is None:
            return
        if (passed := max(0, self.height - market.first_height)) >= len(market.schedule):
            self._end_market()
            return
        self._set_fees(market.schedule[passed])
        while (txid := next_eviction(self.mempool)) is not None:
            evicted = sorted(self.mempool.with_descendants([txid]))
            self._tell_removed([entry for each in evicted if (entry := self.mempool.remove(each))])

    def _end_market(self) -> None:
        market, self._market = self._market, None
        if market is not None:
            self._set_fees(market.before)
            market.on_end()

    def _set_fees(self, fees: MarketFeerates) -> None:
        self.block_min_sat_per_kvb, self.mempool.min_sat_per_kvb = fees.block_min, fees.mempool_min
        self.fee_estimates = dict(fees.estimates)

    # Transactions

    def submit(self, raw: bytes) -> bytes:
        """Take a transaction into the mempool; its txid. Raises ValidationRejected, MalformedMessage."""
        return self.enter(self.test(raw))

    def enter(self, candidate: MempoolCandidate) -> bytes:
        """Add a candidate that `test` has just passed."""
        entry, left = self.gate.enter(candidate)
        self._tell_removed(left)
        self._tell(TransactionAdded(entry.tx, entry.sequence))
        return entry.tx.txid

    def submit_package(self, raws: Sequence[bytes], max_sat_per_kvb: int = 0) -> PackageResult:
        """Take parents and their child together; raises ValidationRejected when the package has no valid form."""
        result = submit_package(self.gate, [decode(raw) for raw in raws], max_sat_per_kvb)
        self._tell_removed(result.left)
        for entry in result.entered:
            self._tell(TransactionAdded(entry.tx, entry.sequence))
        return result

    def test(self, raw: bytes) -> MempoolCandidate:
        """The checks of `submit`, without adding the transaction."""
        return self.gate.evaluate(decode(raw))

    def test_package(self, raws: Sequence[bytes]) -> list[MempoolCandidate | ValidationRejected]:
        """Each transaction checked as if those before it had entered; nothing enters."""
        txs = [decode(raw) for raw in raws]
        check_package(txs)
        verdicts: list[MempoolCandidate | ValidationRejected] = []
        for index, tx in enumerate(txs):
            try:
                parents = [t for t in txs[:index] if any(i.txid == t.txid for i in tx.inputs)]
                verdicts.append(self._evaluate_after(tx, parents) if parents else self.gate.evaluate(tx))
            except ValidationRejected as why:
                verdicts.append(why)
        return verdicts

    # Blocks

    def mine(
        self, script: bytes, count: int = 1, raws: Sequence[bytes] | None = None, time_s: int | None = None
    ) -> list[bytes]:
        """Mine blocks that pay `script`, from the mempool or with exactly `raws`. Returns their hashes."""
        hashes = []
        for _ in range(count):
            raw = self.template(script, raws, time_s)
            self.submit_block(raw)
            hashes.append(self.tip.hash)
            raws = None
        return hashes

    def bootstrap(self, script: bytes, count: int) -> None:
        """Make the first blocks ten minutes apart, the last one now."""
        for left in range(count - 1, -1, -1):
            self.mine(script, time_s=int(self.now()) - left * BLOCK_INTERVAL_S)

    def template(
        self, script: bytes, raws: Sequence[bytes] | None = None, time_s: int | None = None
    ) -> bytes:
        """The next block, not yet submitted."""
        tip, height = self.tip, self.height + 1
        if raws is None:
            txs = [self.mempool.entries[txid].tx for txid in select(self.mempool, self.block_min_sat_per_kvb)]
        else:
            txs = [decode(raw) for raw in raws]
        reward_sat = subsidy_sat(height) + self._fees(txs)
        nonce = len(self.ledger.blocks)
        first = parse_transaction(coinbase(height, script, reward_sat, nonce, [tx.wtxid for tx in txs]))
        wanted_s = int(self.now()) if time_s is None else time_s
        return assemble(tip.hash, max(wanted_s, tip.median_time_s + 1), first, txs)

    def submit_block(self, raw: bytes) -> StoredBlock:
        """Submit a block to the engine, and follow its best chain. Raises ValidationRejected."""
        block = self.ledger.add(raw)
        self._follow()
        return block

    def invalidate(self, block_hash: bytes) -> None:
        """Mark a block and its descendants as invalid."""
        self.ledger.invalidate(self.ledger.blocks[block_hash])
        self._follow()

    def reconsider(self, block_hash: bytes) -> None:
        self.ledger.reconsider(self.ledger.blocks[block_hash])
        self._follow()

    # Internals

    def _follow(self) -> None:
        before = self.tip.hash
        gone, come = self.ledger.follow_engine()
        returning: list[ChainTransaction] = []
        for block in gone:
            transactions = self.ledger.transactions(block)
            returning = [*transactions[1:], *returning]
            self._tell(BlockRemoved(block, transactions))
        for block in come:
            transactions = self.ledger.transactions(block)
            self._clear(transactions)
            self._tell(BlockAdded(block, transactions))
        if gone:
            self._refill(returning)
        if self.tip.hash != before:
            self._tell(TipChanged(self.tip))
            self._move_market()

    def _clear(self, transactions: Sequence[ChainTransaction]) -> None:
        """Remove a block's transactions, and those that conflict with them, from the mempool."""
        for tx in transactions:
            self.mempool.remove(tx.txid)
        for tx in transactions:
            doomed = self.mempool.with_descendants(self.mempool.conflicts(tx))
            self._tell_removed([e for txid in sorted(doomed) if (e := self.mempool.remove(txid))])

    def _refill(self, returning: Sequence[ChainTransaction]) -> None:
        """Rebuild the mempool after a reorg: the disconnected blocks' transactions first, then the old entries."""
        waiting = list(self.mempool.entries.values())
        for entry in waiting:
            self.mempool.remove(entry.tx.txid)
        for tx in returning:
            if tx.txid not in self.ledger.index and (entry_ := self._readmit(tx)):
                self._tell(TransactionAdded(entry_.tx, entry_.sequence))
        self._tell_removed([entry for entry in waiting if not self._readmit(entry.tx)])

    def _readmit(self, tx: ChainTransaction) -> PoolEntry | None:
        try:
            found = self.gate.prepare(tx, was_mined=True)
            if self.mempool.conflicts(tx):
                return None
            self.gate.check_scripts(found)
        except ValidationRejected:
            return None
        return self.gate.enter(found)[0]

    def _evaluate_after(self, tx: ChainTransaction, parents: Sequence[ChainTransaction]) -> MempoolCandidate:
        found = self.gate.prepare(tx, parents)
        self.gate.check_scripts(found)
        return found

    def _fees(self, txs: Sequence[ChainTransaction]) -> int:
        made = {(tx.txid, vout): output.sat for tx in txs for vout, output in enumerate(tx.outputs)}
        total = 0
        for tx in txs:
            for i in tx.inputs:
                coin = self.ledger.coins.get(i.outpoint)
                total += coin.sat if coin else made.get(i.outpoint, 0)
            total -= sum(output.sat for output in tx.outputs)
        return max(total, 0)

    def _tell_removed(self, entries: Sequence[PoolEntry]) -> None:
        for entry in entries:
            self._tell(TransactionRemoved(entry.tx, self.mempool.sequence))

    def _tell(self, event: Event) -> None:
        for listener in tuple(self._listeners):
            listener(event)


def decode(raw: bytes) -> ChainTransaction:
    """Parse with both our parser and the engine's. Either can reject it."""
    tx = parse_transaction(raw)
    try:
        engine_txid = bytes(pbk.Transaction(raw).txid)
    except RuntimeError:
        raise MalformedMessage("TX decode failed") from None
    if engine_txid != tx.txid:
        raise MalformedMessage("TX decode failed")
    return tx
