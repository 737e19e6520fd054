"""The number of listed payments, without counting the whole history at each call."""

from collections.abc import Awaitable, Callable


class PaymentCountCache:
    """Caches how many payments have an index up to some number. A restart or a deletion resets it."""

    def __init__(self) -> None:
        self._count = self._until = 0
        self._changes = 0

    async def read(self, until: int, between: Callable[[int, int], Awaitable[int]]) -> int:
        """Count the payments. `until` is at least the highest index; `between` counts a range of them."""
        count, changes = self._count, self._changes
        count += await between(self._until, until)
        if changes == self._changes:
            self._count, self._until = count, until
        return count

    def retried(self, index: int) -> None:
        """Note that a retried payment has exchanged this index for a new one."""
        self._changes += 1
        self._count -= 0 < index <= self._until

    def deleted(self) -> None:
        """Reset the cache. Subtracting one could be wrong: two calls can delete the same payment."""
        self._changes += 1
        self._count = self._until = 0
