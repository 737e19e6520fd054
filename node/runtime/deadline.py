"""A deadline on the system's monotonic clock, for blocking code that has no `Runtime`."""

import time


class Deadline:
    def __init__(self, after_s: float | None) -> None:
        """None: never."""
        self._at_s = float("inf") if after_s is None else time.monotonic() + after_s

    @property
    def left_s(self) -> float:
        """Negative once it has passed."""
        return self._at_s - time.monotonic()
