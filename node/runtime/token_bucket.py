"""A token bucket."""


class TokenBucket:
    """Refills at a fixed rate, up to a burst limit. It may be overdrawn once, and then has to recover."""

    __slots__ = ("_at_s", "level")

    def __init__(self, level: float, at_s: float) -> None:
        self.level = level
        self._at_s = at_s

    def refill(self, now_s: float, per_s: float, limit: float) -> float:
        self.level = min(limit, self.level + (now_s - self._at_s) * per_s)
        self._at_s = now_s
        return self.level
