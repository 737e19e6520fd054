"""A database that is away for a while, as one on another host may be: the backend says the same transaction again."""

from collections.abc import Iterator
from contextlib import contextmanager

from node.backend.store.store import StoreAway


class Outage:
    """Mutable; of one open database."""

    def __init__(self) -> None:
        self._has_begun = False

    @contextmanager
    def around(self, *, is_away: bool) -> Iterator[None]:
        """Commit within. The first transaction of an outage is taken and its answer lost; the others do not arrive."""
        if is_away and self._has_begun:
            raise StoreAway("the database is away")
        self._has_begun = is_away
        yield
        if is_away:
            raise StoreAway("the database went away while it answered")
