"""Bounds a fallback bitcoind's fee estimates, which cannot be verified, by trusted figures."""

from collections import deque

LEEWAY = 4  # times above or below all that is known
RECENT_BLOCKS = 6


class FeeBounds:
    """Mutable. The bounds follow the feerates that blocks paid, so a real fee spike gets through."""

    def __init__(self, default_per_kw: int) -> None:
        self.doubted: set[int] = set()  # targets whose last estimate was out of bounds
        self._default_per_kw = default_per_kw
        self._trusted_per_kw: dict[int, int] = {}  # the first bitcoind's last, by target
        self._mined_per_kw = deque[int](maxlen=RECENT_BLOCKS)

    def mined(self, feerate_per_kw: int) -> None:
        self._mined_per_kw.append(feerate_per_kw)

    def trusted(self, target: int, estimate_per_kw: int | None) -> int | None:
        self.doubted.clear()
        self._mined_per_kw.clear()
        if estimate_per_kw is not None:
            self._trusted_per_kw[target] = estimate_per_kw
        return estimate_per_kw

    def bounded(self, target: int, estimate_per_kw: int | None) -> int | None:
        self.doubted.discard(target)
        if estimate_per_kw is None:
            return self._trusted_per_kw.get(target)
        lowest = min((*self._trusted_per_kw.values(), *self._mined_per_kw), default=0) // LEEWAY
        bounded = max(lowest, self.capped(estimate_per_kw))
        if bounded != estimate_per_kw:
            self.doubted.add(target)
        return bounded

    def capped(self, feerate_per_kw: int) -> int:
        known = (self._default_per_kw, *self._trusted_per_kw.values(), *self._mined_per_kw)
        return min(feerate_per_kw, LEEWAY * max(known))
