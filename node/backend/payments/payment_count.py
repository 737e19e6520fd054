"""The number of listed payments, without counting the whole history at each call."""

from collections.abc import Awaitable, Callable


class PaymentCountCache:
    """Mutable; remembers how many payments have an index up to some number. A start, or a deletion, forgets it."""

    def __init__(self) -> None:
        self._count = self._until = 0
        self._changes = 0

    async def read(self, until: int, between: Callable[[int, int], Awaitable[int]]) -> int:
        """`until`: no payment has a higher index yet. `between`: counts those above one index and up to another."""
        count, changes = self._count, self._changes
        count += await between(self._until, until)
        if changes == self._changes:
            self._count, self._until = count, until
        return count

    def retried(self, index: int) -> None:
        """A failed payment gives up this index for a new one."""
        self._changes += 1
        self._count -= 0 < index <= self._until

    def deleted(self) -> None:
        """Two calls can delete the same payment, so one less may be wrong."""
        self._changes += 1
        self._count = self._until = 0
