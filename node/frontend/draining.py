"""Drains a frontend: disconnects its peers gradually, to avoid a reconnection storm at the others."""

import math


class DrainSchedule:
    """Spreads the disconnections evenly over the drain time."""

    __slots__ = ("_count", "_over_s", "_since_s")

    def __init__(self, since_s: float, over_s: float, count: int) -> None:
        self._since_s = since_s
        self._over_s = over_s
        self._count = count

    def due(self, now_s: float, left: int) -> int:
        """How many of the remaining peers to disconnect now. Some may have left by themselves."""
        if now_s >= self._since_s + self._over_s:
            return left
        rest = 1 - (now_s - self._since_s) / self._over_s
        return max(0, left - math.ceil(self._count * rest))
