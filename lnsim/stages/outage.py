"""Simulates an outage of the database, during which the backend retries the same transaction."""

from collections.abc import Iterator
from contextlib import contextmanager

from node.backend.store.store import StoreUnavailable


class DatabaseOutage:
    """The outage state of one open database."""

    def __init__(self) -> None:
        self._has_begun = False

    @contextmanager
    def around(self, *, is_unreachable: bool) -> Iterator[None]:
        """Wrap a commit.

        An outage's first transaction commits but loses its reply; later ones fail uncommitted.
        """
        if is_unreachable and self._has_begun:
            raise StoreUnavailable("the database is away")
        self._has_begun = is_unreachable
        yield
        if is_unreachable:
            raise StoreUnavailable("the database went away while it answered")
