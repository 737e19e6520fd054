"""The wallet's transactions, and the UTXOs that follow from them.

Only facts are kept: a transaction, its block, whether the mempool has it, and whether we still want it to confirm.
Coins and balances are derived from those, so a reorg, a replacement, an eviction and a restart need no code of their own.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Iterator
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin.block import Block, ChainTransaction
from node.bitcoin.transaction import TxOut
from node.feebump.fee_inputs import is_fee_bump
from node.wallet.addresses import AddressPool

Outpoint = tuple[bytes, int]

MATURITY = 101  # confirmations of a coinbase, as Bitcoin Core's wallet counts them
MAX_INACTIVE = 500  # replaced and evicted transactions that are kept for the history
NO_TXID = bytes(32)


class TrackedTx(Struct, frozen=True, gc=False):
    """A transaction that pays us, spends from us, or conflicts with one that does. Stored as it is."""

    tx: ChainTransaction
    time_s: int  # when we first saw it
    height: int = 0  # 0: in no block
    block_hash: bytes = b""
    is_sent: bool = False  # by us: it is rebroadcast, and keeps its inputs while no mempool has it

    @property
    def is_coinbase(self) -> bool:
        return self.tx.inputs[0].txid == NO_TXID


def _age(known: TrackedTx) -> tuple[int, int]:
    return known.height, known.time_s


class TrackedUtxo(Struct, frozen=True, gc=False):
    outpoint: Outpoint
    sat: int
    script: bytes
    height: int  # 0: unconfirmed
    is_coinbase: bool = False
    is_ours: bool = False  # made from our coins alone, and so are its unconfirmed ancestors
    is_contested: bool = False  # another version of its transaction or of an ancestor may confirm instead

    @property
    def is_safe(self) -> bool:
        """Whether a funding transaction can build on it."""
        return bool(self.height) or (self.is_ours and not self.is_contested)

    def confirmations(self, tip_height: int) -> int:
        return self.height and tip_height - self.height + 1


class UnconfirmedState(Struct):
    """The effect of unconfirmed transactions on the confirmed UTXOs."""

    # in the mempool, or ours to rebroadcast and without a conflict; parents first
    active: dict[bytes, TrackedTx]
    conflicted: set[bytes]  # by a block
    spent: set[Outpoint]
    coins: list[TrackedUtxo]  # of transactions in the mempool
    waiting: list[TrackedUtxo]  # of transactions that we rebroadcast and the mempool lacks


class UtxoTracker:
    """Tracks our transactions. `changed` collects the txids whose rows must be written or deleted."""

    def __init__(self, addresses: AddressPool, known: Iterable[TrackedTx] = ()) -> None:
        self.addresses = addresses
        self.known: dict[bytes, TrackedTx] = {}
        self.changed: dict[bytes, None] = {}
        self.unverified = set[Outpoint]()  # may be spent in a block that is not scanned yet
        self._mempool = set[bytes]()
        self._held = set[bytes]()  # fundings: they keep their inputs as what `is_sent` does
        self._spenders: dict[Outpoint, list[bytes]] = {}
        self._utxos: dict[Outpoint, TrackedUtxo] = {}  # the confirmed UTXO set
        self._outside: dict[bytes, None] = {}  # txids in no block
        self._mined: list[TrackedTx] = []  # the others, by `_age`
        self._derived: UnconfirmedState | None = None
        for each in known:
            self._insert(each)
        for each in self.known.values():
            if each.height:
                self._confirm(each)

    # updates

    def is_relevant(self, tx: ChainTransaction) -> bool:
        paths, spenders = self.addresses.paths, self._spenders
        for output in tx.outputs:
            if output.script in paths:
                return True
        for each in tx.inputs:
            if (each.txid, each.vout) in spenders or (each.txid in self.known and self.ours(each.outpoint)):
                return True
        return False

    def connect(self, block: Block, height: int, now_s: int) -> list[Outpoint]:
        """Apply a block of the active chain, in any order and repeatably. Returns the new UTXOs."""
        new, watched = [], -1
        while watched != len(self.addresses.paths):  # a payment near the gap limit shows more addresses
            watched = len(self.addresses.paths)
            for tx in filter(self.is_relevant, block.transactions):
                before = self.known.get(tx.txid) or TrackedTx(tx, min(now_s, block.time_s))
                # with the witness that was mined
                self._put(known := replace(before, tx=tx, height=height, block_hash=block.hash))
                new += self._confirm(known)
        return new

    def disconnect(self, height: int) -> None:
        """Undo the blocks above this height. Their transactions count again once seen in the mempool."""
        gone = self._mined[bisect_left(self._mined, (height + 1, 0), key=_age) :]
        for known in gone:
            self._put(replace(known, height=0, block_hash=b""))
            for coin in self._coins_of(known):
                self._utxos.pop(coin.outpoint, None)
                self.addresses.disconnect(coin.script, height)
        for txid in dict.fromkeys(each.txid for known in gone for each in known.tx.inputs):
            if (parent := self.known.get(txid)) is not None and parent.height:
                self._confirm(parent)

    def add(self, tx: ChainTransaction, now_s: int) -> bool:
        """Add a transaction that may be in the mempool. Returns whether it concerns us."""
        if tx.txid not in self.known and self.is_relevant(tx):
            self._put(TrackedTx(tx, now_s))
        return tx.txid in self.known

    def set_mempool(self, txids: Iterable[bytes]) -> None:
        """Set which of our transactions are in the mempool."""
        if (now := set(txids)) != self._mempool:
            self._mempool, self._derived = now, None

    def set_sent(self, txid: bytes, *, is_sent: bool) -> None:
        self._put(replace(self.known[txid], is_sent=is_sent))

    def set_held(self, txid: bytes, *, is_held: bool) -> None:
        (self._held.add if is_held else self._held.discard)(txid)
        self._derived = None

    def forget(self, txid: bytes) -> None:
        """Remove an unconfirmed transaction that has no children."""
        for each in self.known.pop(txid).tx.inputs:
            if txid in (spenders := self._spenders.get(each.outpoint, [])):
                spenders.remove(txid)
                if not spenders:
                    del self._spenders[each.outpoint]
        del self._outside[txid]
        self.changed[txid] = self._derived = None

    def prune(self) -> None:
        """Drop old replaced transactions, which anybody can create. Children go before their parents."""
        derived = self.unconfirmed
        inactive = [
            txid
            for txid in self._outside
            if txid in derived.conflicted or not (txid in derived.active or self._is_wanted(txid))
        ]
        inactive.sort(key=lambda txid: self.known[txid].time_s)
        for txid in inactive[:-MAX_INACTIVE]:
            if not self.children(txid):
                self.forget(txid)

    # queries

    def newest_first(self) -> Iterator[TrackedTx]:
        """Unconfirmed transactions, then confirmed ones, as they are now."""
        return chain(sorted((self.known[txid] for txid in self._outside), key=_age)[::-1], self._mined[::-1])

    def ours(self, outpoint: Outpoint) -> TxOut | None:
        """The output, if it pays us; spent or not."""
        known = self.known.get(outpoint[0])
        if known is None or outpoint[1] >= len(known.tx.outputs):
            return None
        output = known.tx.outputs[outpoint[1]]
        return output if output.script in self.addresses.paths else None

    def our_inputs(self, tx: ChainTransaction) -> dict[int, int]:
        """The amounts of the transaction's inputs that are ours, by index."""
        return {n: found.sat for n, each in enumerate(tx.inputs) if (found := self.ours(each.outpoint))}

    def our_outputs(self, tx: ChainTransaction) -> frozenset[int]:
        return frozenset(n for n, each in enumerate(tx.outputs) if each.script in self.addresses.paths)

    def moves_funds(self, tx: ChainTransaction) -> bool:
        """Whether it pays or spends our funds, rather than only conflicting with one that does."""
        return bool(self.our_outputs(tx) or self.our_inputs(tx))

    def fee_sat(self, tx: ChainTransaction) -> int | None:
        """The transaction's fee; None unless every input is ours."""
        inputs = self.our_inputs(tx)
        return (
            sum(inputs.values()) - sum(o.sat for o in tx.outputs) if len(inputs) == len(tx.inputs) else None
        )

    def children(self, txid: bytes) -> list[bytes]:
        outputs = range(len(self.known[txid].tx.outputs))
        return [child for n in outputs for child in self._spenders.get((txid, n), ())]

    def descendants(self, txid: bytes) -> list[bytes]:
        """The txids of the transaction and its descendants."""
        found = [txid]
        for each in found:
            found += [child for child in dict.fromkeys(self.children(each)) if child not in found]
        return found

    def conflicting_txids(self, tx: ChainTransaction) -> list[bytes]:
        return [
            other for each in tx.inputs for other in self._spenders.get(each.outpoint, ()) if other != tx.txid
        ]

    def ancestors(self, txid: bytes) -> list[TrackedTx]:
        """An unconfirmed transaction, with those that have to confirm before it."""
        found, waiting = dict[bytes, TrackedTx](), [txid]
        while waiting:
            if (next_txid := waiting.pop()) in self._outside and next_txid not in found:
                found[next_txid] = self.known[next_txid]
                waiting += [each.txid for each in found[next_txid].tx.inputs]
        return list(found.values())

    def is_in_mempool(self, txid: bytes) -> bool:
        return txid in self._mempool and txid in self.unconfirmed.active

    def is_replaced(self, txid: bytes) -> bool:
        """Whether it was replaced, or evicted and abandoned. One that may be rebroadcast is not."""
        known, derived = self.known[txid], self.unconfirmed
        if known.height or txid in derived.active:
            return False
        is_outbid = any(other in derived.active for other in self.conflicting_txids(known.tx))
        return is_outbid or txid in derived.conflicted or not self._is_wanted(txid)

    def is_held(self, txid: bytes) -> bool:
        return txid in self._held

    def open(self) -> list[TrackedTx]:
        """The unconfirmed transactions that may still confirm."""
        conflicted = self.unconfirmed.conflicted
        return [self.known[txid] for txid in self._outside if txid not in conflicted]

    def to_rebroadcast(self) -> list[TrackedTx]:
        """What to rebroadcast, parents first: our best versions, and deposits that fundings spend."""
        conflicted = self.unconfirmed.conflicted
        return [
            each
            for each in self._unconfirmed_parents_first()
            if each.tx.txid not in self._mempool
            and each.tx.txid not in conflicted
            and self.is_rebroadcast(each.tx.txid)
            and not self._is_superseded(each, conflicted)
        ]

    def is_rebroadcast(self, txid: bytes) -> bool:
        """Whether we rebroadcast it: our own, or a deposit that a channel funding spends."""
        if (known := self.known.get(txid)) is None:
            return False
        is_deposit = not self.is_held(txid) and not self.our_inputs(known.tx)
        return known.is_sent or (is_deposit and self.funds_channel(txid))

    def _is_superseded(self, known: TrackedTx, conflicted: Collection[bytes]) -> bool:
        """Whether we have sent a version with a higher fee, which may yet confirm. A funding has no versions."""
        txid = known.tx.txid
        versions = (each for each in self.conflicting_txids(known.tx) if self.known[each].is_sent)
        is_outbid = any(
            each not in conflicted and self._fee_of(each) > self._fee_of(txid) for each in versions
        )
        return is_outbid and not self.is_held(txid)

    def evicted(self) -> list[bytes]:
        """Withdrawals and fundings that keep their inputs, and that the mempool lacks. Parents first."""
        return [txid for txid in self.unconfirmed.active if txid not in self._mempool]

    def funds_channel(self, txid: bytes) -> bool:
        """Whether it is a funding, or one builds on it."""
        return any(map(self.is_held, self.descendants(txid)))

    def coins_held_by(self, withdrawals: Collection[bytes]) -> list[TrackedUtxo]:
        """The withdrawals' confirmed inputs, except those that the mempool spends or a funding needs."""
        inputs = dict.fromkeys(each.outpoint for txid in withdrawals for each in self.known[txid].tx.inputs)
        return [
            self._utxos[outpoint]
            for outpoint in inputs
            if outpoint in self._utxos
            and outpoint not in self.unverified
            and not any(
                each in self._mempool or self.funds_channel(each) for each in self._spenders[outpoint]
            )
        ]

    def lost(self) -> dict[bytes, bytes]:
        """Our transactions that another has replaced, in the mempool or a block, each with that one's txid.

        Our own RBF does not count: if the new version is evicted, an earlier one has to pay.
        """
        return {
            txid: rival
            for txid in self._outside
            if self.known[txid].is_sent and txid not in self._mempool
            for rival in self.conflicting_txids(self.known[txid].tx)
            if (rival in self._mempool or self.known[rival].height)
            and not self.known[rival].is_sent
            and not self.funds_channel(txid)
        }

    def is_fee_bump(self, txid: bytes) -> bool:
        """Whether it is a fee bump of a force close."""
        return is_fee_bump(self.known[txid].tx.inputs)

    def other_version(self, txid: bytes) -> bytes | None:
        """The best RBF version that is still being sent. Versions may differ in their inputs, and so in their fate."""
        conflicted = self.unconfirmed.conflicted
        versions = (each for each in self.conflicting_txids(self.known[txid].tx) if self.known[each].is_sent)
        return max((each for each in versions if each not in conflicted), key=self._fee_of, default=None)

    @property
    def confirmed_outpoints(self) -> Collection[Outpoint]:
        return self._utxos.keys()

    def coins(self) -> list[TrackedUtxo]:
        """Unspent outputs in blocks and in the mempool, immature ones included."""
        derived = self.unconfirmed
        gone = derived.spent | self.unverified
        return [coin for coin in (*self._utxos.values(), *derived.coins) if coin.outpoint not in gone]

    @property
    def unconfirmed(self) -> UnconfirmedState:
        if self._derived is None:
            self._derived = self._derive()
        return self._derived

    def _derive(self) -> UnconfirmedState:
        found, ordered = UnconfirmedState({}, set(), set(), [], []), self._unconfirmed_parents_first()
        for known in ordered:
            is_beaten = any(self.known[other].height for other in self.conflicting_txids(known.tx))
            if is_beaten or any(each.txid in found.conflicted for each in known.tx.inputs):
                found.conflicted.add(known.tx.txid)
        possible = [each for each in ordered if each.tx.txid not in found.conflicted]
        wanted = [each for each in possible if self._is_wanted(each.tx.txid)]
        best = [each for each in wanted if not self._is_superseded(each, found.conflicted)]
        for known in (*(each for each in possible if each.tx.txid in self._mempool), *best):
            inputs = [each.outpoint for each in known.tx.inputs]
            is_orphan = any(txid in self._outside and txid not in found.active for txid, _ in inputs)
            if found.spent.isdisjoint(inputs) and (known.tx.txid in self._mempool or not is_orphan):
                found.active[known.tx.txid] = known
                found.spent.update(inputs)
        found.spent.update(each.outpoint for known in wanted for each in known.tx.inputs)
        self._derive_coins(found)
        return found

    def _derive_coins(self, found: UnconfirmedState) -> None:
        ours, contested = set[bytes](), set[bytes]()
        for txid, known in found.active.items():
            parents = {each.txid for each in known.tx.inputs if each.txid in self._outside}
            if self.fee_sat(known.tx) is not None and parents <= ours:
                ours.add(txid)
            if parents & contested or any(
                other not in found.conflicted for other in self.conflicting_txids(known.tx)
            ):
                contested.add(txid)
            (found.coins if txid in self._mempool else found.waiting).extend(
                replace(coin, is_ours=txid in ours, is_contested=txid in contested)
                for coin in self._coins_of(known)
                if coin.outpoint not in found.spent
            )

    def _unconfirmed_parents_first(self) -> list[TrackedTx]:
        """The unconfirmed transactions, parents first."""
        done = dict[bytes, TrackedTx]()
        waiting = list(reversed(self._outside))
        while waiting:
            known = self.known[waiting[-1]]
            parents = [
                each.txid for each in known.tx.inputs if each.txid in self._outside and each.txid not in done
            ]
            if parents:
                waiting += parents
            else:
                done[waiting.pop()] = known
        return list(done.values())

    def _is_wanted(self, txid: bytes) -> bool:
        return self.known[txid].is_sent or txid in self._held

    def _fee_of(self, txid: bytes) -> int:
        return self.fee_sat(self.known[txid].tx) or 0

    def _coins_of(self, known: TrackedTx) -> Iterator[TrackedUtxo]:
        tx, paths = known.tx, self.addresses.paths
        is_ours = all(self.ours(each.outpoint) for each in tx.inputs)
        for n, output in enumerate(tx.outputs):
            if output.script in paths:
                yield TrackedUtxo(
                    (tx.txid, n), output.sat, output.script, known.height, known.is_coinbase, is_ours
                )

    # indexes

    def _put(self, known: TrackedTx) -> None:
        if self.known.get(known.tx.txid) != known:
            self._insert(known)
            self.changed[known.tx.txid] = None

    def _insert(self, known: TrackedTx) -> None:
        txid = known.tx.txid
        if txid not in self.known and not known.is_coinbase:
            for each in known.tx.inputs:
                self._spenders.setdefault(each.outpoint, []).append(txid)
        if (before := self.known.get(txid)) is not None and before.height:
            del self._mined[self._mined.index(before, bisect_left(self._mined, _age(before), key=_age))]
        self.known[txid], self._derived = known, None
        if known.height:
            insort(self._mined, known, key=_age)
            self._outside.pop(txid, None)
            self._mempool.discard(txid)
        else:
            self._outside[txid] = None
        for output in known.tx.outputs:
            if output.script in self.addresses.paths:
                self.addresses.paid(output.script)

    def _confirm(self, known: TrackedTx) -> list[Outpoint]:
        for each in known.tx.inputs:
            self._utxos.pop(each.outpoint, None)
            self.unverified.discard(each.outpoint)
        new = []
        for coin in self._coins_of(known):
            self.addresses.paid(coin.script, known.height)
            if not any(self.known[each].height for each in self._spenders.get(coin.outpoint, ())):
                new += [] if coin.outpoint in self._utxos else [coin.outpoint]
                self._utxos[coin.outpoint] = coin
        return new
