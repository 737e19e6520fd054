"""The invoices table as it will be once everything decided so far is durable."""

from collections.abc import Collection
from functools import partial

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import INVOICE_OF_HASH, INVOICES, InvoiceRow
from node.runtime.runtime import Runtime

Found = dict[bytes, InvoiceRow]


class InvoiceRows:
    def __init__(self, runtime: Runtime, journal: Journal, store: Store) -> None:
        self._runtime = runtime
        self._journal = journal
        self._store = store
        self._uncommitted: Found = {}
        self._overlays: dict[int, Found] = {}  # of each read under way: the rows that it may miss

    def write(self, row: InvoiceRow) -> None:
        self._journal.write(INVOICES.put, *row)
        for rows in (self._uncommitted, *self._overlays.values()):
            rows[row.payment_hash] = row
        self._journal.reply(partial(self._committed, row))

    def _committed(self, row: InvoiceRow) -> None:
        if self._uncommitted.get(row.payment_hash) is row:
            del self._uncommitted[row.payment_hash]

    async def read(self, hashes: Collection[bytes]) -> Found:
        """The rows that exist at the moment when this returns. Raises what `Store.rows` raises."""
        overlay = {each: self._uncommitted[each] for each in hashes if each in self._uncommitted}
        self._overlays[id(overlay)] = overlay
        try:
            stored = await self._runtime.run_blocking("store", partial(self._stored, hashes))
        finally:
            del self._overlays[id(overlay)]
        return stored | {each: overlay[each] for each in hashes if each in overlay}

    def _stored(self, hashes: Collection[bytes]) -> Found:
        return {each: row for each in hashes for row in INVOICE_OF_HASH.read(self._store, each)}
