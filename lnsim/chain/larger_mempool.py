"""A second simulated bitcoind whose mempool has no size limit, so it keeps what the first one evicts."""

from collections.abc import Sequence
from contextlib import suppress

from lnsim.chain.accept import MempoolAcceptor, MempoolCandidate
from lnsim.chain.chain import RegtestChain
from lnsim.chain.mempool import RegtestMempool
from lnsim.chain.model import (
    BlockAdded,
    BlockRemoved,
    Event,
    TipChanged,
    TransactionAdded,
    ValidationRejected,
)
from lnsim.chain.package import PackageResult
from node.bitcoin.block import ChainTransaction


class UnlimitedMempoolChain(RegtestChain):
    """It shares the other's blocks and estimates, and they relay transactions to each other. It cannot mine."""

    def __init__(self, network: RegtestChain) -> None:
        self.now, self.ledger = network.now, network.ledger
        self.mempool = RegtestMempool()
        self.gate = MempoolAcceptor(self.ledger, self.mempool, self.now)
        self._listeners = []
        self._network = network
        self._returning: list[ChainTransaction] | None = None  # during a reorg
        network.subscribe(self._receive)

    def fee_estimate(self, target: int) -> int:
        return self._network.fee_estimate(target)

    def enter(self, candidate: MempoolCandidate) -> bytes:
        txid = super().enter(candidate)
        self._relay(candidate.tx)
        return txid

    def submit_package(self, raws: Sequence[bytes], max_sat_per_kvb: int = 0) -> PackageResult:
        result = super().submit_package(raws, max_sat_per_kvb)
        for entry in result.entered:
            self._relay(entry.tx)
        return result

    def _relay(self, tx: ChainTransaction) -> None:
        """Relay it alone, or with the one parent that the other lacks, as Core does since version 28."""
        lacking = [self.mempool.entries[txid].tx.raw for txid in self.mempool.parents(tx) - self._known()]
        with suppress(ValidationRejected):
            if len(lacking) == 1:
                self._network.submit_package([*lacking, tx.raw])
            elif tx.txid not in self._known():
                self._network.submit(tx.raw)

    def _known(self) -> set[bytes]:
        return set(self._network.mempool.entries)

    def _receive(self, event: Event) -> None:
        match event:
            case TransactionAdded(tx) if self._returning is None and tx.txid not in self.mempool:
                with suppress(ValidationRejected):
                    super().enter(self.gate.evaluate(tx))
            case BlockRemoved(_, transactions):
                self._returning = [*transactions[1:], *(self._returning or ())]
            case BlockAdded(_, transactions):
                self._clear(transactions)
            case TipChanged():
                if self._returning is not None:
                    self._refill(self._returning)
                self._returning = None
                self._tell(event)
            case _:
                pass
