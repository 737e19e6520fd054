"""A transaction as a wallet knows it."""

from msgspec import Struct

from node.bitcoin.block import ChainTransaction


class WalletTransaction(Struct, frozen=True):
    """One that a block or the mempool holds."""

    tx: ChainTransaction
    time_s: int  # when the wallet first saw it
    height: int  # 0: in the mempool
    ours: frozenset[int]  # output indexes

    @property
    def sat(self) -> int:
        """What it pays to the wallet."""
        return sum(self.tx.outputs[index].sat for index in self.ours)
