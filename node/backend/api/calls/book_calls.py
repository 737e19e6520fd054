"""Calls about what came to pass. Entries have numbers that only grow: the microseconds since 1970 when they were made."""

from collections.abc import AsyncIterator
from functools import partial

from msgspec import msgpack

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.news import told
from node.backend.api.views import View
from node.backend.payments.receiving import OPEN_STATES, Received
from node.backend.store.tables import (
    DAYS,
    FORWARDED_IN_ORDER,
    INVOICES_AS_MADE,
    INVOICES_AS_PAID,
    NOT_FORWARDED_IN_ORDER,
    EndedForwardRow,
)
from node.errors import Invalid

MAX_LISTED = 10_000  # entries in one answer: some three megabytes
SETTLED = "settled"


class BookCalls(Calls):
    """Lists are newest first. With `after`, they return the entries above that number, oldest first, for paging."""

    async def invoices(
        self,
        *,
        state: str | None = None,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_LISTED,
    ) -> list[View]:
        """List invoices in order of creation; with `state: settled`, in order of settlement."""
        page, receiving = given.page(after, before, count, MAX_LISTED), self._node.receiving
        shown = partial(views.received, now_s=self._node.runtime.now())
        if state in OPEN_STATES:
            open_ones = [row for row in receiving.unsettled() if row.state.status == state]
            await self._node.journal.stored()  # a payment is not reported as held before that is durable
            return await listed(map(shown, given.paged(open_ones, page, lambda row: row.made)))
        if state not in (None, SETTLED):
            raise Invalid(f"state: {state!r:.40} is unknown; use {', '.join(OPEN_STATES)} or {SETTLED}")
        rows = await self._read(partial((INVOICES_AS_PAID if state else INVOICES_AS_MADE).read, page=page))
        return await listed(shown(msgpack.decode(row.data, type=Received)) for row in rows)

    async def payments(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_LISTED
    ) -> list[View]:
        """List outgoing payments, including failed ones, in order of their last change."""
        found = await self._node.sending.payments(given.page(after, before, count, MAX_LISTED))
        return await listed(views.payment(payment, number) for number, payment in found)

    async def forwards(
        self,
        *,
        failed: bool = False,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_LISTED,
    ) -> list[View]:
        """List settled forwards, or with `failed` the failed ones that are still retained."""
        page = given.page(after, before, count, MAX_LISTED)
        if failed:
            rows = await self._read(partial(NOT_FORWARDED_IN_ORDER.read, page=page))
            return await listed(views.ended_forward(EndedForwardRow(*row[1:])) for row in rows)
        return await listed(
            map(views.ended_forward, await self._read(partial(FORWARDED_IN_ORDER.read, page=page)))
        )

    async def days(self) -> list[View]:
        """List daily totals (UTC) of forwards, payments sent and payments received, oldest first."""
        return [views.day(row) for row in await self._read(DAYS.all.read)]

    async def events(self, *, kinds: list[str] | None = None) -> AsyncIterator[View]:
        """Stream forward, payment, invoice, channel, peer, block and note events once they are durable.

        Each line is a JSON object with `event`, `kind` and the fields that the matching list call returns. An
        entry of kind `missed` counts events dropped for a slow reader; it is also sent, with 0, as a
        keepalive.
        """
        return told(self._node.books.events.read(kinds or ()), self._node.channels)
