"""Estimates the remaining time of a running job, in words."""

import time


class TimeLeftEstimator:
    """Extrapolates from the progress since its creation, when `done_share` of the work was done."""

    def __init__(self, done_share: float = 0.0) -> None:
        self._began_s = time.perf_counter()
        self._began_share = done_share

    @property
    def passed_s(self) -> float:
        return time.perf_counter() - self._began_s

    def told(self, done_share: float) -> str:
        """The time left, after a comma; empty while it is unknown. `done_share` is from 0 to 1."""
        if (done := min(done_share, 1.0) - self._began_share) <= 0:
            return ""
        return f", {format_duration(self.passed_s * max(0.0, 1 - done_share) / done)} left"


def format_duration(seconds: float) -> str:
    if seconds < 100:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 6_000 else f"{seconds / 3_600:.1f} h"
