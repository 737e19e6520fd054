"""Reads and writes the invoices table. Reads include the writes that are not committed yet."""

from collections.abc import Collection
from functools import partial

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import INVOICE_OF_HASH, INVOICES, InvoiceRow
from node.runtime.runtime import Runtime

Found = dict[bytes, InvoiceRow]
Changes = dict[bytes, InvoiceRow | None]  # None: deleted


class InvoiceTable:
    def __init__(self, runtime: Runtime, journal: Journal, store: Store) -> None:
        self._runtime = runtime
        self._journal = journal
        self._store = store
        self._uncommitted: Changes = {}
        self._overlays: dict[int, Changes] = {}  # of each read under way: the rows that it may miss

    def write(self, row: InvoiceRow) -> None:
        self._journal.write(INVOICES.put, *row)
        self._note_uncommitted(row.payment_hash, row)

    def delete(self, payment_hash: bytes) -> None:
        self._journal.write(INVOICES.delete, payment_hash)
        self._note_uncommitted(payment_hash, None)

    def _note_uncommitted(self, payment_hash: bytes, row: InvoiceRow | None) -> None:
        for rows in (self._uncommitted, *self._overlays.values()):
            rows[payment_hash] = row
        self._journal.reply(partial(self._on_committed, payment_hash, row))

    def _on_committed(self, payment_hash: bytes, row: InvoiceRow | None) -> None:
        if self._uncommitted.get(payment_hash) is row:
            self._uncommitted.pop(payment_hash, None)

    async def read(self, hashes: Collection[bytes]) -> Found:
        """The rows that exist at the moment when this returns. Raises what `Store.rows` raises."""
        overlay = {each: self._uncommitted[each] for each in hashes if each in self._uncommitted}
        self._overlays[id(overlay)] = overlay
        try:
            stored = await self._runtime.run_blocking("store", partial(self._read_stored, hashes))
        finally:
            del self._overlays[id(overlay)]
        return {each: row for each in hashes if (row := overlay.get(each, stored.get(each))) is not None}

    def _read_stored(self, hashes: Collection[bytes]) -> Found:
        return {each: row for each in hashes for row in INVOICE_OF_HASH.read(self._store, each)}
