"""A daily spending limit. A payment's maximum cost is reserved first, and the unspent rest returned."""

from collections.abc import Callable

from msgspec import Struct, msgpack

from node.backend.books.totals import DAY_S
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.errors import ErrorCode, Refused

KEY = "allowance"
SAT = 1_000  # msat


class DailySpend(Struct, frozen=True):
    """The amount spent today. It is stored, so a restart does not reset it."""

    day: int = 0
    msat: int = 0


class SpendingAllowance:
    def __init__(
        self, now: Callable[[], float], journal: Journal, per_payment_sat: int, per_day_sat: int
    ) -> None:
        self._now = now
        self._journal = journal
        self._spent = DailySpend()
        self.configure(per_payment_sat, per_day_sat)

    def configure(self, per_payment_sat: int, per_day_sat: int) -> None:
        self._per_payment_msat = per_payment_sat * SAT
        self._per_day_msat = per_day_sat * SAT

    def load(self, store: Store) -> None:
        if (data := store.meta(KEY)) is not None:
            self._spent = msgpack.decode(data, type=DailySpend)

    def take(self, msat: int) -> int:
        """Reserve an amount, and return the day that it counts for. Raises Refused above a limit."""
        if msat > self._per_payment_msat:
            raise Refused(
                f"this password pays {self._per_payment_msat // SAT} sat at once, fees included, and this may cost "
                f"{msat / SAT:g}; a lower max_fee_msat may help",
                error_code=ErrorCode.ALLOWANCE_EXCEEDED,
            )
        day = int(self._now()) // DAY_S
        spent_msat = self._spent.msat if self._spent.day == day else 0
        if spent_msat + msat > self._per_day_msat:
            left_sat = (self._per_day_msat - spent_msat) // SAT
            raise Refused(
                f"this password has {left_sat} sat left for today, and this may cost {msat / SAT:g}; "
                "wait until 00:00 UTC, or raise allowance.per_day_sat",
                error_code=ErrorCode.ALLOWANCE_EXCEEDED,
            )
        self._note(DailySpend(day, spent_msat + msat))
        return day

    def refund(self, day: int, msat: int) -> None:
        if self._spent.day == day:
            self._note(DailySpend(day, self._spent.msat - msat))

    def _note(self, spent: DailySpend) -> None:
        self._spent = spent
        self._journal.write(META.put, KEY, msgpack.encode(spent))
