"""Records forwards and payments for accounting, in the same transaction that moves the money."""

from collections.abc import Callable

from node.backend.books.events import EventBus
from node.backend.books.sequence_numbers import PER_S, SequenceNumbers
from node.backend.books.totals import DailyTotals
from node.backend.store.journal import Journal
from node.backend.store.rebalances import rebalance_rows
from node.backend.store.store import Store
from node.backend.store.tables import (
    FORWARDED,
    FORWARDED_IN_ORDER,
    INVOICES_AS_MADE,
    INVOICES_AS_PAID,
    LAST,
    NOT_FORWARDED,
    NOT_FORWARDED_IN_ORDER,
    PAYMENTS_IN_TURN,
    REBALANCES,
    EndedForwardRow,
    FailedForwardRow,
    PageRange,
    only,
)
from node.payment.send import OutgoingPayment, OutgoingPhase

MAX_FAILED_FORWARDS = 1_000_000  # the newest are kept: about 100 MB
NEWEST = PageRange(None, LAST, 1)

HtlcIds = tuple[int, int]  # of a forward: in and out
NO_HTLCS = (-1, -1)


class Accounting:
    def __init__(self, now: Callable[[], float], journal: Journal) -> None:
        self.now = now
        self._journal = journal
        self._slot = 0  # the next forward that fails takes it
        self.numbers = SequenceNumbers(now)
        self.events = EventBus(journal, self.numbers)
        self.totals = DailyTotals(now, journal)

    def load(self, store: Store) -> None:
        self.totals.load(store)
        if last := only(NOT_FORWARDED_IN_ORDER.read(store, NEWEST)):
            self._slot = (last.slot + 1) % MAX_FAILED_FORWARDS
            self.numbers.seen(last.number)
        for forward in FORWARDED_IN_ORDER.read(store, NEWEST):
            self.numbers.seen(forward.number)
        for payment in PAYMENTS_IN_TURN.read(store, NEWEST):
            self.numbers.seen(payment.turn)
        for invoice in (*INVOICES_AS_MADE.read(store, NEWEST), *INVOICES_AS_PAID.read(store, NEWEST)):
            self.numbers.seen(max(invoice.made, invoice.paid))

    def forwarded(
        self,
        in_channel: int,
        out_channel: int,
        in_msat: int,
        out_msat: int,
        begun_s: float,
        htlc_ids: HtlcIds = NO_HTLCS,
    ) -> None:
        now_s = self.now()
        row = self._ended_forward_row(
            in_channel, out_channel, in_msat, out_msat, begun_s, now_s, "", htlc_ids
        )
        self._journal.write(FORWARDED.put, *row)
        amounts = {"forwarded": 1, "forwarded_msat": out_msat, "forward_fees_msat": in_msat - out_msat}
        self.totals.add_at(now_s, amounts)
        self.events.emit("forward", row)

    def forward_failed(
        self,
        in_channel: int,
        out_channel: int,
        in_msat: int,
        out_msat: int,
        begun_s: float,
        failure: str,
        htlc_ids: HtlcIds = NO_HTLCS,
        *,
        lacks_liquidity: bool = False,
    ) -> None:
        now_s = self.now()
        row = self._ended_forward_row(
            in_channel, out_channel, in_msat, out_msat, begun_s, now_s, failure, htlc_ids
        )
        self._journal.write(NOT_FORWARDED.put, *FailedForwardRow(self._slot, *row, int(lacks_liquidity)))
        self._slot = (self._slot + 1) % MAX_FAILED_FORWARDS
        self.totals.add_at(now_s, {"not_forwarded": 1})
        self.events.emit("forward", row)

    def _ended_forward_row(
        self,
        in_channel: int,
        out_channel: int,
        in_msat: int,
        out_msat: int,
        begun_s: float,
        now_s: float,
        failure: str,
        htlc_ids: HtlcIds,
    ) -> EndedForwardRow:
        took_ms = int(1_000 * max(0.0, now_s - begun_s)) if begun_s else 0
        return EndedForwardRow(
            self.numbers.draw_at(now_s),
            in_channel,
            out_channel,
            in_msat,
            out_msat,
            took_ms,
            failure,
            int(now_s * PER_S),
            *htlc_ids,
        )

    def sent(self, payment: OutgoingPayment) -> None:
        """Record a finished outgoing payment."""
        if payment.destination == payment.source:
            self._record_rebalance(payment)
        elif payment.phase is OutgoingPhase.SETTLED:
            self.totals.add(sent=1, sent_msat=payment.amount_msat, sent_fees_msat=payment.fee_msat)
        else:
            self.totals.add(not_sent=1)
        self.events.emit("payment", payment)

    def _record_rebalance(self, payment: OutgoingPayment) -> None:
        """Record a rebalance. Only its fee counts as spending."""
        if payment.phase is OutgoingPhase.SETTLED:
            self.totals.add(
                rebalanced=1, rebalanced_msat=payment.amount_msat, rebalance_fees_msat=payment.fee_msat
            )
            for row in rebalance_rows(payment, int(self.now() * PER_S)):
                self._journal.write(REBALANCES.put, *row)

    def received(self, amount_msat: int) -> None:
        self.totals.add(received=1, received_msat=amount_msat)
