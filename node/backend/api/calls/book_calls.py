"""Calls about what came to pass. Entries have numbers that only grow: the microseconds since 1970 when they were made."""

import heapq
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from itertools import islice

from msgspec import msgpack

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.news import told
from node.backend.api.views import View
from node.backend.books.numbers import PER_S
from node.backend.payments.receiving import OPEN_STATES, Received
from node.backend.store.tables import (
    CANCELLED_INVOICES,
    DAYS,
    EXPIRED_INVOICES,
    FORWARDED_FROM,
    FORWARDED_IN_ORDER,
    FORWARDED_SKIPPED,
    FORWARDED_TO,
    INVOICES_AS_MADE,
    INVOICES_AS_PAID,
    LAST,
    NOT_FORWARDED_IN_ORDER,
    EndedForwardRow,
    Page,
    Rows,
)
from node.errors import Invalid

MAX_LISTED = 10_000  # entries in one answer: some three megabytes
MAX_CHANNELS = 1_000  # of a filter
ROWS_AT_ONCE = 100  # of each of them
SETTLED, PENDING = "settled", "pending"
STORED_INVOICES = {
    None: INVOICES_AS_MADE,
    SETTLED: INVOICES_AS_PAID,
    "cancelled": CANCELLED_INVOICES,
    "expired": EXPIRED_INVOICES,
}
LIVE_STATES = (*OPEN_STATES, "stranded", PENDING)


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
        """List invoices in order of creation; with `state: settled`, in order of settlement.

        `state` may also be `open`, `held`, `stranded` (it waits for an on-chain claim), `pending` for these three,
        `cancelled` or `expired`.
        """
        page, receiving = given.page(after, before, count, MAX_LISTED), self._node.receiving
        now_s = self._node.runtime.now()
        shown = partial(views.received, now_s=now_s)
        if state in LIVE_STATES:
            live = (row for row in receiving.unsettled() if not row.has_expired(now_s))
            open_ones = [row for row in live if state in (row.state.status, PENDING)]
            await self._node.journal.stored()  # a payment is not reported as held before that is durable
            return await listed(map(shown, given.paged(open_ones, page, lambda row: row.made)))
        if state not in STORED_INVOICES:
            known = ", ".join((*LIVE_STATES, *filter(None, STORED_INVOICES)))
            raise Invalid(f"state: {state!r:.40} is unknown; use one of {known}")

        async def read(page: Page) -> list[View]:
            rows = await self._read(partial(STORED_INVOICES[state].read, page=page))
            return await listed(shown(msgpack.decode(row.data, type=Received)) for row in rows)

        fields = ("paid_number", "received_s") if state == SETTLED else ("number", "created_s")
        return await self._span(read, page, *fields)

    async def payments(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_LISTED
    ) -> list[View]:
        """List outgoing payments, including failed ones, in order of their last change."""

        async def read(page: Page) -> list[View]:
            found = await self._node.sending.payments(page)
            return await listed(views.payment(payment, number) for number, payment in found)

        return await self._span(read, given.page(after, before, count, MAX_LISTED), "number", "begun_s")

    async def forwards(
        self,
        *,
        failed: bool = False,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_LISTED,
        skip: int = 0,
        in_channels: list[str] | None = None,
        out_channels: list[str] | None = None,
    ) -> list[View]:
        """List settled forwards, or with `failed` the failed ones that are still retained.

        `skip` leaves out so many of the settled ones that follow `after`. `in_channels` and `out_channels` list only
        the settled ones over these short channel ids.
        """
        incoming, outgoing = _channels(in_channels, "in_channels"), _channels(out_channels, "out_channels")
        if (incoming or outgoing) and (failed or skip):
            raise Invalid(
                "in_channels and out_channels: cannot be combined with failed or skip; leave those out"
            )
        if skip:
            if failed or after is None:
                raise Invalid("skip: requires after, and excludes failed; leave it out")
            span = (after, LAST if before is None else before, skip - 1)
            if not (skipped := await self._read(lambda store: FORWARDED_SKIPPED.read(store, *span))):
                return []
            after = skipped[0].number

        async def read(page: Page) -> list[View]:
            if failed:
                rows = await self._read(partial(NOT_FORWARDED_IN_ORDER.read, page=page))
                return await listed(views.ended_forward(EndedForwardRow(*row[1:])) for row in rows)
            settled = await self._read(partial(_forwarded, page, incoming, outgoing))
            return await listed(map(views.ended_forward, settled))

        return await self._span(read, given.page(after, before, count, MAX_LISTED), "number", "ended_s")

    async def _span(
        self, read: Callable[[Page], Awaitable[list[View]]], page: Page, number: str, time_s: str
    ) -> list[View]:
        """`after` and `before` together are also a span of time, which numbers overshoot once the clock was set back."""
        found = await read(page)
        if page.after is None or not self._node.books.numbers.are_ahead_of(page.before):
            return found
        since = page.after if page.after < page.before else 0  # else it is the number of the last entry read
        after = max(page.after, page.before - 1, int(self._node.runtime.now() * PER_S))
        while len(found) < page.most and (later := await read(Page(after, LAST, MAX_LISTED))):
            found += [each for each in later if since < each[time_s] * PER_S < page.before]
            after = later[-1][number]
        return found[: page.most]

    async def days(self) -> list[View]:
        """List daily totals (UTC) of forwards, payments sent and payments received, oldest first."""
        return [views.day(row) for row in sorted(await self._read(DAYS.all.read))]

    async def events(self, *, kinds: list[str] | None = None) -> AsyncIterator[View]:
        """Stream forward, payment, invoice, channel, peer, block and note events once they are durable.

        Each line is a JSON object with `event`, `kind` and the fields that the matching list call returns. An
        entry of kind `missed` counts events dropped for a slow reader; it is also sent, with 0, as a
        keepalive.

        Two more kinds come only if named in `kinds`. `attempt` is a payment as in `paymentdetails`, whenever it or one
        of its HTLCs begins or ends. `htlc` is one HTLC that was sent, received or forwarded (`role`); its `change` is
        `offered`, `settled`, `failed` (beyond this node), `refused` (by this node, with `failure` and `detail`) or
        `removed` (an incoming HTLC is finally resolved). So do `lsp_order`, an order as in `lsp_orders` that is new or
        has a new state, and `lsp_hold`, an offline peer for which a forward is held.
        """
        return told(self._node.books.events.read(kinds or ()), self._node.channels, self._node.graph)


def _channels(named: list[str] | None, field: str) -> frozenset[int]:
    if len(named or ()) > MAX_CHANNELS:
        raise Invalid(f"{field}: has {len(named or ())} entries; give at most {MAX_CHANNELS}")
    return frozenset(given.short_channel_id(each, field) for each in named or ())


def _forwarded(
    page: Page, incoming: frozenset[int], outgoing: frozenset[int], store: Rows
) -> list[EndedForwardRow]:
    """Each channel's page from its index, merged. With both filters, it reads the incoming channels' forwards."""
    if not incoming and not outgoing:
        return FORWARDED_IN_ORDER.read(store, page)
    pages = FORWARDED_FROM if incoming else FORWARDED_TO
    each = [_all_pages(partial(pages.read, store), page, channel) for channel in sorted(incoming or outgoing)]
    merged = heapq.merge(*each, reverse=page.after is None)
    return list(islice((row for row in merged if not outgoing or row.out_channel in outgoing), page.most))


def _all_pages(
    read: Callable[[Page, int], list[EndedForwardRow]], page: Page, channel: int
) -> Iterator[EndedForwardRow]:
    page = page._replace(most=ROWS_AT_ONCE)
    while rows := read(page, channel):
        yield from rows
        page = (
            page._replace(before=rows[-1].number)
            if page.after is None
            else page._replace(after=rows[-1].number)
        )
