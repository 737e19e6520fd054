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
        """Wrap a commit.

        An outage's first transaction commits but loses its reply; later ones fail uncommitted.
        """
        if is_away and self._has_begun:
            raise StoreUnavailable("the database is away")
        self._has_begun = is_away
        yield
        if is_away:
            raise StoreUnavailable("the database went away while it answered")
