"""Which outputs the mempool is asked about now. It is asked each second where nothing else happens, and for all of fifty
thousand channels that would take most of a core of ours, and of bitcoind's.
"""

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.chain.watch.watches import Key, Watches
from node.runtime.in_turns import Rounds

MAX_PATIENT = 1_000  # in one round, of the watches that can wait: two requests


class MempoolTurns:
    def __init__(self) -> None:
        self._patient = Rounds[Key](MAX_PATIENT)

    def take(self, watches: Watches) -> dict[Outpoint, bytes | None]:
        """Outpoints that no block spends, and the spender that we know of: all that can't wait, the others by turns."""
        if len(watches.patient) <= MAX_PATIENT:
            part = list(watches.patient)
        else:
            part = [key for key in self._patient.next(watches.patient) if key in watches.patient]
        asked = (watches.spends[key] for key in (*part, *watches.urgent))
        return {watch.outpoint: None if watch.spender is None else watch.spender.txid for watch in asked}
