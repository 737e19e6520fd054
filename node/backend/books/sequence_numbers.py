"""Increasing sequence numbers for history entries, which serve as cursors for readers."""

from collections.abc import Callable

PER_S = 1_000_000
MAX_LEAD_S = 60  # of the numbers over the clock; more means that the clock was set back


class SequenceNumbers:
    """Microseconds since 1970, raised as needed to keep them increasing.

    So an older database that was restored gives no number a second time. After the clock was set back they stay ahead
    of it until it catches up, so an entry stores its time separately.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._last = 0

    def seen(self, number: int) -> None:
        """Note a number that was issued before the last restart."""
        self._last = max(self._last, number)

    def are_ahead_of(self, number: int) -> bool:
        """Whether entries that are made now get numbers well beyond both the clock and this one."""
        return self._last > max(number, self._now() * PER_S) + MAX_LEAD_S * PER_S

    def draw(self) -> int:
        return self.draw_at(self._now())

    def draw_at(self, now_s: float) -> int:
        """As `draw`, for a caller that has just read the clock."""
        self._last = max(self._last + 1, int(now_s * PER_S))
        return self._last
