"""Rows of statistics, which join the next transaction instead of causing one. A crash may lose them."""

from collections.abc import Callable, Hashable, Iterable
from itertools import islice

from node.backend.store.bulk import Statement
from node.backend.store.journal import Journal

MAX_ROWS = 500  # in one transaction, so that payments do not wait for them


class DeferredWrites:
    def __init__(self, journal: Journal, with_every_write: Callable[[], Iterable[Statement]]) -> None:
        self._journal = journal
        self._with_every_write = with_every_write
        self._statements: dict[Hashable, Statement] = {}
        self._is_due = False
        journal.before_commit(self._join)

    def put(self, key: Hashable, statement: Statement) -> None:
        """It replaces an unwritten statement with the same key."""
        self._statements[key] = statement
        self._is_due = True

    def touch(self) -> None:
        """Have `with_every_write` written, also if nothing else is."""
        self._is_due = True

    def _join(self) -> None:
        if self._is_due and not self._journal.is_empty:
            self.write()

    def write(self) -> None:
        """Begin now, with the oldest rows. The rest follows in the next transactions."""
        oldest = [self._statements.pop(key) for key in list(islice(self._statements, MAX_ROWS))]
        for sql, row in (*self._with_every_write(), *oldest):
            self._journal.write(sql, *row)
        self._is_due = bool(self._statements)
        if self._is_due:
            self._journal.reply(self._go_on)

    def _go_on(self) -> None:
        if self._is_due and self._journal.is_empty:
            self.write()

    async def stored(self) -> None:
        """Wait until everything is durable."""
        self.write()
        await self._journal.stored()
        while self._statements:
            await self._journal.stored()
