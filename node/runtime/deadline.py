"""A deadline for blocking code, which has no runtime to ask for the time."""

import time


class Deadline:
    def __init__(self, after_s: float | None) -> None:
        """None: never."""
        self._at_s = float("inf") if after_s is None else time.monotonic() + after_s

    @property
    def left_s(self) -> float:
        """Negative once it has passed."""
        return self._at_s - time.monotonic()
