"""The transactions of an embedded wallet, each with the state that Bitcoin Core's wallet would give it.

Core's wallet does not ask the UTXO set. An output is spent while any wallet transaction spends it that is neither
abandoned nor conflicted, whether or not that transaction can still confirm.
"""

from collections.abc import Callable

from msgspec import Struct

from lnsim.chain.chain import RegtestChain
from lnsim.chain.model import ChainUtxo, Outpoint
from node.bitcoin.block import ChainTransaction
from node.errors import Refused


class EmbeddedWalletTransaction(Struct, frozen=True):
    tx: ChainTransaction
    time_s: int
    spent: dict[int, ChainUtxo]  # our coins by input index


class WalletHistory:
    def __init__(self, chain: RegtestChain) -> None:
        self.transactions: dict[bytes, EmbeddedWalletTransaction] = {}  # oldest first
        self.abandoned: set[bytes] = set()
        self._chain = chain
        self._spenders: dict[Outpoint, list[bytes]] = {}
        self._conflict_heights: dict[bytes, int] = {}

    def add(self, known: EmbeddedWalletTransaction) -> None:
        self.transactions[known.tx.txid] = known
        for i in known.tx.inputs:
            self._spenders.setdefault(i.outpoint, []).append(known.tx.txid)

    def revive(self, txid: bytes) -> None:
        """Clear a transaction's abandoned and conflicted states: it was seen in the mempool or in a block."""
        self.abandoned.discard(txid)
        self._conflict_heights.pop(txid, None)

    def mark_conflicts(self, confirmed: ChainTransaction, height: int) -> None:
        """Only a shared input counts: the double spend of a parent that is not in the wallet goes unnoticed."""
        for txid in self.conflicts(confirmed):
            for lost in self._with_descendants(txid):
                self._conflict_heights.setdefault(lost, height)
                self.abandoned.discard(lost)

    def unmark_conflicts(self, height: int) -> None:
        """The block at `height` was disconnected."""
        self._conflict_heights = {txid: at for txid, at in self._conflict_heights.items() if at < height}

    def abandon(self, txid: bytes) -> None:
        """Abandon a transaction and its descendants.

        Raises Refused if it is confirmed, conflicted or in the mempool.
        """
        if self.depth(txid) != 0 or txid in self._chain.mempool:
            raise Refused("Transaction not eligible for abandonment")
        self.abandoned |= self._with_descendants(txid) - self._conflict_heights.keys()

    def depth(self, txid: bytes) -> int:
        """Confirmations; negative: those of the transaction that conflicts with it."""
        if place := self._chain.ledger.index.get(txid):
            return self._chain.height - place[0] + 1
        if txid in self._conflict_heights:
            return self._conflict_heights[txid] - self._chain.height - 1
        return 0

    def is_spent(self, outpoint: Outpoint) -> bool:
        return any(self.is_live(txid) for txid in self._spenders.get(outpoint, ()))

    def is_live(self, txid: bytes) -> bool:
        """Whether its inputs count as spent."""
        if txid in self._chain.ledger.index or txid in self._chain.mempool:
            return True
        return not (txid in self.abandoned or txid in self._conflict_heights or self.mempool_conflicts(txid))

    def conflicts(self, tx: ChainTransaction) -> set[bytes]:
        """The other wallet transactions that spend one of its inputs."""
        return {txid for i in tx.inputs for txid in self._spenders.get(i.outpoint, ())} - {tx.txid}

    def mempool_conflicts(self, txid: bytes) -> set[bytes]:
        """The mempool transactions that double-spend it, or one of its unconfirmed ancestors in the wallet."""
        found: set[bytes] = set()
        for each in _reachable(txid, self._unconfirmed_parents):
            found |= self._chain.mempool.conflicts(self.transactions[each].tx)
        return found

    def _unconfirmed_parents(self, txid: bytes) -> list[bytes]:
        parents = (i.txid for i in self.transactions[txid].tx.inputs)
        return [p for p in parents if p in self.transactions and p not in self._chain.ledger.index]

    def _children(self, txid: bytes) -> list[bytes]:
        outputs = range(len(self.transactions[txid].tx.outputs))
        return [child for vout in outputs for child in self._spenders.get((txid, vout), ())]

    def _with_descendants(self, txid: bytes) -> set[bytes]:
        return _reachable(txid, self._children)


def _reachable(start: bytes, next_of: Callable[[bytes], list[bytes]]) -> set[bytes]:
    found, todo = {start}, [start]
    while todo:
        new = set(next_of(todo.pop())) - found
        found |= new
        todo += new
    return found
