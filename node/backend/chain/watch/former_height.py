"""Remembers the height that the node had reached before its restart, while bitcoind is below it.

A bitcoind that was restored from an old copy, and has no peers, reports nothing wrong: it has a block for every header.
"""

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META

# stored, since the block hashes follow bitcoind down and a second start would not notice
KEY = "former_height"


class HighestSeenHeight:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._height = 0

    def load(self, store: Store, start_height: int, trail_height: int | None) -> None:
        """`trail_height` is where the last run ended; None if no channel depends on it."""
        self._height = int(store.meta(KEY) or 0)
        if trail_height is not None and trail_height > max(self._height, start_height):
            self._height = trail_height
            self._journal.write(META.put, KEY, b"%d" % trail_height)

    def missing(self, height: int) -> int:
        """How many blocks this height is below the remembered one, which is forgotten once it is reached."""
        if 0 < self._height <= height:
            self._height = 0
            self._journal.write(META.delete, KEY)
        return max(0, self._height - height)
