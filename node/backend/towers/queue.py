"""The durable queue of encrypted justice kits. All towers read the same rows, each from its own position."""

from functools import partial

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import (
    DELETE_TOWER_QUEUE,
    TOWER_QUEUE,
    TOWER_QUEUE_AFTER,
    TOWER_QUEUE_NEWEST,
    TowerQueueRow,
    only,
)
from node.runtime.runtime import Runtime

MAX_DELETED = 10_000  # rows per transaction, which delays payments by about 10 ms


class BackupQueue:
    def __init__(self, runtime: Runtime, journal: Journal, store: Store) -> None:
        self._runtime = runtime
        self._journal = journal
        self._store = store
        self.newest = 0  # rows are numbered without gaps
        self.deleted = 0  # rows up to this number are gone

    def load(self, store: Store, position: int) -> None:
        """`position`: the furthest of any tower, since the rows up to it may be gone."""
        oldest, newest = only(TOWER_QUEUE_AFTER.read(store, 0, 1)), only(TOWER_QUEUE_NEWEST.read(store))
        self.newest = max(position, newest.number if newest else 0)
        self.deleted = oldest.number - 1 if oldest else self.newest

    def add(self, key_index: int, feerate_per_kw: int, hint: bytes, blob: bytes) -> None:
        """It is committed with the revocation."""
        self.newest += 1
        self._journal.write(TOWER_QUEUE.add, self.newest, key_index, feerate_per_kw, hint, blob)

    async def after(self, position: int, most: int) -> list[TowerQueueRow]:
        """The next committed rows. Raises StoreUnavailable."""
        read = partial(TOWER_QUEUE_AFTER.read, self._store, position, most)
        return await self._runtime.run_blocking("store", read)

    def delete(self, position: int) -> None:
        """Delete rows up to this position, a limited number at a time."""
        if position > self.deleted:
            self.deleted = min(position, self.deleted + MAX_DELETED)
            self._journal.write(DELETE_TOWER_QUEUE, self.deleted)
