"""Chooses the watched outputs to poll the mempool for: all urgent ones, and the others round-robin."""

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.chain.watch.watches import Key, Watches
from node.runtime.batched_iteration import BatchCursor

MAX_PATIENT = 1_000  # in one round, of the watches that can wait: two requests


class MempoolPollScheduler:
    """Polls in batches: 50,000 channels every second would take most of a core here and in bitcoind."""

    def __init__(self) -> None:
        self._patient = BatchCursor[Key](MAX_PATIENT)

    def take(self, watches: Watches) -> dict[Outpoint, bytes | None]:
        """The outpoints to poll now, each with its known mempool spender."""
        if len(watches.patient) <= MAX_PATIENT:
            part = list(watches.patient)
        else:
            part = [key for key in self._patient.next(watches.patient) if key in watches.patient]
        asked = (watches.spends[key] for key in (*part, *watches.urgent))
        return {watch.outpoint: None if watch.spender is None else watch.spender.txid for watch in asked}
