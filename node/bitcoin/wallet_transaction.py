"""A wallet transaction: its time, its confirmation height and the outputs that are ours."""

from msgspec import Struct

from node.bitcoin.block import ChainTransaction


class WalletTransaction(Struct, frozen=True, gc=False):
    """A wallet transaction that is confirmed or in the mempool."""

    tx: ChainTransaction
    time_s: int  # when the wallet first saw it
    height: int  # 0: in the mempool
    ours: frozenset[int]  # output indexes

    @property
    def sat(self) -> int:
        """What it pays to the wallet."""
        return sum(self.tx.outputs[index].sat for index in self.ours)
