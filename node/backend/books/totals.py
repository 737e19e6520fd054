"""Stored daily (UTC) totals of forwarded, sent and received payments."""

from collections.abc import Callable

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import DAYS, DailyTotalsRow, Parameters

DAY_S = 86_400


class _DayTotal:
    """One day's totals, written at most once per transaction."""

    def __init__(self, row: DailyTotalsRow) -> None:
        self.day = row.day
        self._row = row
        self._more: dict[str, int] = {}  # since that row: many amounts make one new row

    def add(self, amounts: dict[str, int]) -> None:
        for name, more in amounts.items():
            self._more[name] = self._more.get(name, 0) + more

    @property
    def row(self) -> DailyTotalsRow:
        if self._more:
            sums = {name: getattr(self._row, name) + more for name, more in self._more.items()}
            self._row = self._row._replace(**sums)
            self._more.clear()
        return self._row

    def statement(self) -> Callable[[], tuple[str, Parameters]]:
        made = DAYS.put, self.row
        return lambda: made


class DailyTotals:
    def __init__(self, now: Callable[[], float], journal: Journal) -> None:
        self._now = now
        self._journal = journal
        self._days: dict[int, _DayTotal] = {}
        self._others = DailyTotalsRow(0)  # the sum of all days but `_today`
        self._today = _DayTotal(DailyTotalsRow(0))

    def load(self, store: Store) -> None:
        for row in sorted(DAYS.all.read(store)):
            self._turn_to(row)

    @property
    def sum(self) -> DailyTotalsRow:
        """Since the node's first day."""
        return _sum(self._others, self._today.row)

    @property
    def today(self) -> DailyTotalsRow:
        """The totals of the last day with any activity."""
        return self._today.row

    @property
    def days(self) -> list[DailyTotalsRow]:
        """Oldest first, including what is not durable yet."""
        return sorted(each.row for each in self._days.values())

    def add(self, **amounts: int) -> None:
        """`amounts`: by fields of `DailyTotalsRow`."""
        self.add_at(self._now(), amounts)

    def add_at(self, now_s: float, amounts: dict[str, int]) -> None:
        """As `add`, for a caller that has just read the clock."""
        if (day := int(now_s) // DAY_S) not in self._days or day != self._today.day:
            self._turn_to(DailyTotalsRow(day))
        self._today.add(amounts)
        self._journal.store(self._today)

    def _turn_to(self, row: DailyTotalsRow) -> None:
        """A new day, or a known one after the clock was set back."""
        self._others = self.sum
        if known := self._days.get(row.day):
            self._others = _sum(self._others, DailyTotalsRow(*(-amount for amount in known.row)))
        self._today = self._days.setdefault(row.day, _DayTotal(row))


def _sum(first: DailyTotalsRow, second: DailyTotalsRow) -> DailyTotalsRow:
    return DailyTotalsRow(second.day, *(a + b for a, b in zip(first[1:], second[1:], strict=True)))
