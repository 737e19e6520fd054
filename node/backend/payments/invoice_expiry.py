"""Finds the invoices that have expired, and deletes them after the retention time.

The database's index is the queue, so memory holds only the next deadline of each kind.
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from node.backend.payments.invoice_rows import InvoiceTable
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import EXPIRED_FIRST, EXPIRING_FIRST, InvoiceRow, RowQuery
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

MAX_AT_ONCE = 500  # invoices in one read, and so in one turn of the event loop
RETRY_S = 10.0

log = logs.get("receive")


class InvoiceExpiry:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        rows: InvoiceTable,
        expire: Callable[[Sequence[bytes]], Awaitable[int]],
        keep_s: Callable[[], int],
    ) -> None:
        """`expire` marks the invoices without HTLCs as expired, and returns their count.

        `keep_s` is the retention time; 0 keeps them for ever.
        """
        self._runtime = runtime
        self._journal = journal
        self._store = store
        self._rows = rows
        self._expire = expire
        self._keep_s = keep_s
        self._next_expiry_s = min(
            (row.open_until_s for row in EXPIRING_FIRST.read(store, 1)), default=math.inf
        )
        self._oldest_expired_s = min(
            (row.expired_s for row in EXPIRED_FIRST.read(store, 1)), default=math.inf
        )
        self._is_busy = False

    def written(self, row: InvoiceRow) -> None:
        self._next_expiry_s = min(self._next_expiry_s, row.open_until_s or math.inf)
        self._oldest_expired_s = min(self._oldest_expired_s, row.expired_s or math.inf)

    def on_tick(self) -> None:
        """Start expiring and deleting the invoices that are due. Called once a second."""
        if not self._is_busy and (self._next_expiry_s < self._runtime.now() or self._is_deletion_due()):
            self._is_busy = True
            self._runtime.spawn(self._catch_up(), "invoice expiry")

    def _is_deletion_due(self) -> bool:
        return self._keep_s() > 0 and self._oldest_expired_s + self._keep_s() < self._runtime.now()

    async def _catch_up(self) -> None:
        try:
            while self._next_expiry_s < self._runtime.now() and await self._expire_some():
                pass
            while self._is_deletion_due():
                await self._delete_some()
        except Refused as error:
            log.warning("invoices_not_expired", error=str(error))
            self._next_expiry_s, self._oldest_expired_s = self._runtime.now() + RETRY_S, 0
        finally:
            self._is_busy = False

    async def _expire_some(self) -> int:
        self._next_expiry_s = math.inf  # what is written during the read lowers it again
        rows = await self._first(EXPIRING_FIRST)
        self._next_expiry_s = min([self._next_expiry_s, *(row.open_until_s for row in rows[:1])])
        due = [row.payment_hash for row in rows if row.open_until_s < self._runtime.now()]
        return await self._expire(due) if due else 0

    async def _delete_some(self) -> None:
        self._oldest_expired_s = math.inf
        listed = await self._first(EXPIRED_FIRST)
        self._oldest_expired_s = min([self._oldest_expired_s, *(row.expired_s for row in listed[:1])])
        for row in (await self._rows.read([row.payment_hash for row in listed])).values():
            if self._keep_s() and 0 < row.expired_s < self._runtime.now() - self._keep_s():
                self._rows.delete(row.payment_hash)

    async def _first(self, query: RowQuery[InvoiceRow]) -> list[InvoiceRow]:
        await self._journal.stored()
        return await self._runtime.run_blocking("store", partial(query.read, self._store, MAX_AT_ONCE))
