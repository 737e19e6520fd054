"""A transaction in libpq's pipeline mode: one round trip for all statements and their COMMIT.

Psycopg's own pipeline has more round trips, and several times the CPU for each statement.
"""

import re
from collections.abc import Generator, Iterable
from itertools import count

from psycopg import errors
from psycopg.pq import ConnStatus, ExecStatus, TransactionStatus
from psycopg.pq.abc import PGconn, PGresult
from psycopg.waiting import Ready, Wait

from node.backend.store.bulk import Statement
from node.runtime.postgres import PostgresConnection

TEXT, BINARY = 0, 1  # formats of a parameter


class PostgresPipeline:
    """Mutable; knows what one connection has prepared."""

    def __init__(self, db: PostgresConnection) -> None:
        self.db = db
        self._names: dict[str, bytes] = {}
        self._numbers = count()

    def commit(self, statements: Iterable[Statement], *, at_once: bool = False) -> bytes | None:
        """All or none of them, durably; the first value that one returned. Raises psycopg's errors.

        `at_once`: COMMIT does not wait for the statements' answers. The server skips it if one of them fails.
        """
        commands = [(sql, *_dump_row(row)) for sql, row in statements]
        pgconn = self.db.pgconn
        try:
            pgconn.enter_pipeline_mode()
            pgconn.send_query_params(b"BEGIN", None)
            for sql, values, formats in commands:
                pgconn.send_query_prepared(self._prepare_statement(sql), values, formats)
            if at_once:
                pgconn.send_query_params(b"COMMIT", None)
            results = self._answers()
            if pgconn.transaction_status != TransactionStatus.IDLE:
                pgconn.send_query_params(b"COMMIT" if _error(results) is None else b"ROLLBACK", None)
                results += self._answers()
            pgconn.exit_pipeline_mode()
        except BaseException:
            self.db.close()  # nobody knows where in the exchange it stands
            raise
        if (error := _error(results)) is not None:
            self._names.clear()  # what came after it was not prepared
            raise error
        return next((result.get_value(0, 0) for result in results if result.ntuples), None)

    def _prepare_statement(self, sql: str) -> bytes:
        name = self._names.get(sql)
        if name is None:
            name = self._names[sql] = b"lnnode_%d" % next(self._numbers)
            self.db.pgconn.send_prepare(name, _number_placeholders(sql))
        return name

    def _answers(self) -> list[PGresult]:
        self.db.pgconn.pipeline_sync()
        return self.db.wait(_exchange(self.db.pgconn))


def _exchange(pgconn: PGconn) -> Generator[Wait, Ready | int, list[PGresult]]:
    """Send what is queued, and take all its answers. For `PostgresConnection.wait`."""
    results: list[PGresult] = []
    try:
        while pgconn.flush():
            if (yield Wait.RW) & Ready.R:  # a server that cannot get rid of its answers stops reading
                pgconn.consume_input()
        while pgconn.status == ConnStatus.OK:
            while pgconn.is_busy():
                if (yield Wait.R):
                    pgconn.consume_input()
            if (result := pgconn.get_result()) is None:
                continue  # between two statements
            if result.status == ExecStatus.PIPELINE_SYNC:
                return results
            results.append(result)
    except errors.OperationalError as error:
        raise _error(results) or error from None  # why the server hung up says more than that it did
    raise _error(results) or errors.OperationalError("the connection is lost")


def _error(results: Iterable[PGresult]) -> errors.Error | None:
    for result in results:
        if result.status == ExecStatus.FATAL_ERROR:
            error = errors.error_from_result(result)
            # libpq's own, about the connection, have no SQLSTATE
            return error if error.sqlstate else errors.OperationalError(str(error))
    return None


def _number_placeholders(sql: str) -> bytes:
    first, *rest = re.split(r"\?|%s", sql)
    return (first + "".join(f"${number}{part}" for number, part in enumerate(rest, 1))).encode()


def _dump_row(row: Iterable[object]) -> tuple[list[bytes], list[int]]:
    """The server takes each parameter's type from its column."""
    values, formats = [], []
    for value in row:
        if isinstance(value, int):
            values.append(b"%d" % value)
            formats.append(TEXT)
        elif isinstance(value, bytes):
            values.append(value)
            formats.append(BINARY)
        else:
            assert isinstance(value, str), f"no column holds a {type(value).__name__}"
            values.append(value.encode())
            formats.append(BINARY)  # as text, a NUL would cut it short in silence
    return values, formats
