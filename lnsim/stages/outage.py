"""Simulates an outage of the database, during which the backend retries the same transaction."""

from collections.abc import Iterator
from contextlib import contextmanager

from node.backend.store.store import StoreUnavailable


class DatabaseOutage:
    """The outage state of one open database."""

    def __init__(self) -> None:
        self._has_begun = False

    @contextmanager
    def around(self, *, is_away: bool) -> Iterator[None]:
        """Commit within. The first transaction of an outage is taken and its answer lost; the others do not arrive."""
        if is_away and self._has_begun:
            raise StoreUnavailable("the database is away")
        self._has_begun = is_away
        yield
        if is_away:
            raise StoreUnavailable("the database went away while it answered")
