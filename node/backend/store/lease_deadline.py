"""The lease's deadline on our own clock, which is never later than the database's."""

from collections.abc import Callable

from node.errors import FatalError

RENEW_SHARE = 1 / 3  # of the period: two renewals may fail before the lease is in danger
MARGIN_SHARE = 1 / 10  # of the period: what two clocks may differ in their speed, many times over
RETRY_SHARE = 1 / 20
SILENCE_SHARE, MIN_SILENCE_S = 0.18, 1.8
RENEWALS_PER_SILENCE = 4
TAKEN_OVER = "another backend took over"


def max_silence_s(period_s: float) -> float:
    """After so long without a renewal, a standby may take the lease of a leader that no frontend hears."""
    return max(period_s * SILENCE_SHARE, MIN_SILENCE_S)


def renewal_interval_s(period_s: float) -> float:
    return min(period_s * RENEW_SHARE, max_silence_s(period_s) / RENEWALS_PER_SILENCE)


class LeaseTimer:
    """Extended by each renewal. It has no database code, so the simulator uses it too."""

    def __init__(self, period_s: float, clock: Callable[[], float]) -> None:
        """`clock`: in seconds, and counts also while the process stands still."""
        self.period_s = period_s
        self._clock = clock
        self._deadline_s = 0.0
        self._lost = ""
        self._failure = ""
        self._renewed_s = 0.0

    def holds(self) -> bool:
        """Whether we hold the lease now. Raises FatalError once another backend has taken it."""
        if self._lost:
            raise FatalError(self._lost)
        return self._clock() < self._deadline_s

    @property
    def is_in_doubt(self) -> bool:
        """Whether a standby may have taken the lease before its expiry. Only the database can tell."""
        silent_s = self._clock() - self._renewed_s
        return bool(self._failure) or silent_s > max_silence_s(self.period_s) * (1 - MARGIN_SHARE)

    @property
    def left_s(self) -> float:
        return max(0.0, self._deadline_s - self._clock())

    @property
    def failure(self) -> str:
        """Why the last renewal failed, once half of the period has passed without one."""
        return self._failure if self.left_s < self.period_s / 2 else ""

    def renewal_failed(self, why: str) -> None:
        self._failure = why

    def extend(self, asked_s: float) -> None:
        """The database counts from a moment after `asked_s`, so this deadline is the earlier one."""
        self._renewed_s = asked_s
        self._deadline_s = asked_s + self.period_s * (1 - MARGIN_SHARE)
        self._failure = ""

    def resign(self) -> None:
        """Stop leading, before the lease is released: from then on another backend may lead."""
        self._deadline_s = 0.0

    def lose(self, why: str) -> FatalError:
        """Lose the lease for good."""
        self._lost = self._lost or why
        self.resign()
        return FatalError(self._lost)


def taken_over(holder: str) -> str:
    return f"{holder} leads now: {TAKEN_OVER}; started again with --standby this one waits for its turn"
