"""Connections to a PostgreSQL primary, with a deadline on every call and failover between hosts.

TCP keepalives and the server's timeouts do not help if the server hangs while its kernel answers, or if a
COMMIT waits for a replica. So the client enforces deadlines, and tries the other hosts first after a stall.
"""

import logging
import math
import re
import threading
from collections.abc import Callable, Generator, Iterator
from concurrent import futures
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo
from psycopg.rows import TupleRow

from node.runtime.periodic_thread import since_boot_s
from node.runtime.postgres_url import Host, hosts_of

T = TypeVar("T")

CONNECT_TIMEOUT_S = 3  # per address; libpq allows no less than 2
MAX_CONNECT_S = 10.0  # per host: name resolution and all its addresses
MAX_SILENCE_S = 15.0  # while a response is outstanding
MAX_SILENCES = 20  # total limit for a slow response, as a multiple of the silence limit
LOCK_TIMEOUT_MS = 2_000
POLL_S = 0.1

TCP = {"keepalives_idle": 5, "keepalives_interval": 2, "keepalives_count": 3, "tcp_user_timeout": 10_000}
# Whatever the server's defaults are: commits are durable, the warning that one is not reaches us, and the server
# drops a session whose client is gone.
SETTINGS = (
    "SET synchronous_commit = on; SET client_min_messages = warning; SET lock_timeout = {lock_ms}; "
    "SET idle_in_transaction_session_timeout = 15000; "
    "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 2; SET tcp_keepalives_count = 3"
)
# libpq gives no SQLSTATE for a failed connection attempt.
FULL = re.compile("too many (clients|connections)|connection slots are reserved")

# psycopg logs further errors while it unwinds from one that we report.
logging.getLogger("psycopg").addHandler(logging.NullHandler())


class PostgresStalled(psycopg.OperationalError):
    """No answer in time, or a commit that no replica confirmed. It may have been carried out all the same."""


class PostgresMisconfigured(psycopg.OperationalError):
    """The server is up and cannot be used until an operator changes something: role, password, pg_hba.conf, fsync."""


def text_of(error: psycopg.Error) -> str:
    """The error's text on one line."""
    return " ".join(str(error).split())


class PostgresConnection(psycopg.Connection[TupleRow]):
    """Closes itself when the server is silent for too long, or reports a commit that its replica may lack."""

    silence_s = MAX_SILENCE_S
    host_index = 0
    is_abandoned: Callable[[], bool] = staticmethod(lambda: False)
    failure: PostgresStalled | None = None

    def wait(self, gen: Generator[Any, Any, T], *args: Any, **kwargs: Any) -> T:
        """Every exchange of psycopg with the server goes through here."""
        try:
            return super().wait(self._enforce_deadlines(gen), *args, **kwargs)
        except PostgresStalled as error:
            self.failure = error
            self.close()
            with suppress(
                psycopg.Error
            ):  # its `finally` uses the connection: fail here, not in the collector
                gen.close()
            raise

    def _enforce_deadlines(self, gen: Generator[Any, Any, T]) -> Generator[Any, Any, T]:
        """Enforce the deadlines. Psycopg resumes this ten times a second, with a false value if the socket is
        not ready.
        """
        began_s = heard_s = since_boot_s()
        try:
            wanted = next(gen)
            while True:
                ready = yield wanted
                wanted = gen.send(ready)
                now_s = since_boot_s()
                heard_s = now_s if ready else heard_s
                if self.is_abandoned():
                    raise PostgresStalled("the connection is being closed")
                if now_s - heard_s > self.silence_s or now_s - began_s > MAX_SILENCES * self.silence_s:
                    raise PostgresStalled(
                        f"no answer within {self.silence_s:.3g} s: the server hangs, is cut off, "
                        "or waits for its synchronous replica"
                    )
        except StopIteration as done:
            if self.failure is not None:
                raise self.failure from None
            result: T = done.value
            return result

    def on_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        """Detect a cancelled wait for the replica, after which COMMIT succeeds. It has no SQLSTATE, and its
        text is translated.
        """
        if notice.source_function == "SyncRepWaitForLSN":
            self.failure = PostgresStalled(
                "the wait for the synchronous replica was cancelled: the commit is not durable"
            )


class PostgresHosts:
    """The hosts of one URL, and which to try first. Mutable; shared by the sessions of one backend."""

    def __init__(self, url: str) -> None:
        """Raises Refused for a malformed URL."""
        self.hosts = hosts_of(url)
        self._first = 0
        self._ends_s = math.inf

    def prefer(self, db: PostgresConnection) -> None:
        self._first = db.host_index

    def avoid(self, db: PostgresConnection) -> None:
        """Try this host last: a deposed primary may accept connections for ever, and finish no commit."""
        self._first = db.host_index + 1

    def end_within(self, seconds: float) -> None:
        """Make all calls fail after this time, including those in progress. Thread-safe."""
        self._ends_s = min(self._ends_s, since_boot_s() + seconds)

    def connect(self, name: str, is_closed: Callable[[], bool] = lambda: False) -> PostgresConnection:
        """Connect to the first host that is a primary. Raises psycopg's OperationalError with each host's error."""

        def is_abandoned() -> bool:
            return is_closed() or since_boot_s() > self._ends_s

        errors: list[psycopg.Error] = []
        count, first = len(self.hosts), self._first
        for index in ((first + offset) % count for offset in range(count)):
            try:
                db = _connect_in_time(self.hosts[index], name, is_abandoned)
            except psycopg.Error as error:
                errors.append(error)
                continue
            db.host_index, db.is_abandoned = index, is_abandoned
            self.prefer(db)
            return db
        kind = (
            PostgresMisconfigured
            if any(isinstance(each, PostgresMisconfigured) for each in errors)
            else psycopg.OperationalError
        )
        raise kind("; ".join(map(text_of, errors)))


def why_unreachable(url: str, name: str, timeout_s: float) -> str:
    """Empty if one of the URL's hosts is a primary that answers in time, or turns us away. Raises Refused."""

    def failure(host: Host) -> str:
        end_s = since_boot_s() + timeout_s
        try:
            _connect_in_time(host, name, lambda: since_boot_s() > end_s).close()
        except PostgresMisconfigured:
            return ""
        except PostgresStalled:
            return f"{_format_host(host)}: no connection within {timeout_s:g} s"
        except psycopg.Error as error:
            return text_of(error)
        return ""

    hosts = hosts_of(url)
    with futures.ThreadPoolExecutor(len(hosts)) as pool:
        failures = list(pool.map(failure, hosts))
    return "; ".join(failures) if all(failures) else ""


def _connect_in_time(host: Host, name: str, is_abandoned: Callable[[], bool]) -> PostgresConnection:
    """Connect in a thread that can be abandoned, because name resolution cannot be interrupted."""
    made: futures.Future[PostgresConnection] = futures.Future()

    def work() -> None:
        try:
            made.set_result(_connect(host, name))
        except Exception as error:  # noqa: BLE001 - raised by whoever waits
            made.set_exception(error)

    if is_abandoned():
        raise PostgresStalled("the connection is being closed")
    threading.Thread(target=work, name="connect", daemon=True).start()
    end_s = since_boot_s() + MAX_CONNECT_S
    while not futures.wait([made], POLL_S).done:
        if is_abandoned() or since_boot_s() > end_s:
            made.add_done_callback(_discard)
            raise PostgresStalled(f"{_format_host(host)}: no connection within {MAX_CONNECT_S:g} s")
    return made.result()


def _discard(late: futures.Future[PostgresConnection]) -> None:
    if late.exception() is None:
        late.result().close()


def _connect(host: Host, name: str) -> PostgresConnection:
    # A server without a locale makes SQL_ASCII databases, whose text psycopg would return as bytes.
    ours = {"application_name": name, "connect_timeout": CONNECT_TIMEOUT_S, "client_encoding": "UTF8", **TCP}
    conninfo = make_conninfo("", **(host | {key: str(value) for key, value in ours.items()}))
    try:
        db = PostgresConnection.connect(conninfo, autocommit=True)
    except psycopg.errors.ConnectionTimeout:
        raise PostgresStalled(f"{_format_host(host)}: no connection within {CONNECT_TIMEOUT_S} s") from None
    except UnicodeError:
        raise PostgresMisconfigured(f"{_format_host(host)}: is no host name") from None
    except psycopg.OperationalError as error:
        if not FULL.search(str(error)) and pq.PGconn.ping(conninfo.encode()) == pq.Ping.OK:
            raise PostgresMisconfigured(str(error)) from None
        raise
    if _set_up_if_primary(db):
        return db
    # The name may have more addresses. Ask for read-write only now, since the ping above would mistake a
    # replica for a server that rejects us.
    db = PostgresConnection.connect(conninfo, autocommit=True, target_session_attrs="read-write")
    if _set_up_if_primary(db):
        return db
    raise psycopg.OperationalError(f"{_format_host(host)}: is read-only, not a primary")


def _set_up_if_primary(db: PostgresConnection) -> bool:
    """Apply the session settings, and return whether the server is a primary. If not, close the connection."""
    db.add_notice_handler(db.on_notice)
    db.silence_s = CONNECT_TIMEOUT_S
    is_primary = False
    try:
        db.execute(SETTINGS.format(lock_ms=LOCK_TIMEOUT_MS).encode())
        is_primary = db.execute("SHOW transaction_read_only").fetchone() == ("off",)
    finally:
        if not is_primary:
            db.close()
    db.silence_s = MAX_SILENCE_S
    return is_primary


def _format_host(host: Host) -> str:
    place = host.get("host") or host.get("hostaddr") or "the default host"
    return f"{place}:{host['port']}" if host.get("port") else place


class PostgresSession:
    """One connection at a time, made anew after a failure. Mutable; `close` may come from any thread."""

    def __init__(
        self, servers: PostgresHosts, name: str, on_connect: Callable[[PostgresConnection], object]
    ) -> None:
        self._servers = servers
        self._name = name
        self._on_connect = on_connect
        self._db: PostgresConnection | None = None
        self._stalls = 0  # in a row
        self._is_closed = False
        self._lock = threading.RLock()

    @contextmanager
    def use(self, silence_s: float | None = None) -> Iterator[PostgresConnection]:
        """Raises psycopg's errors. Each stall in a row doubles a short `silence_s`, so a slow server gets through."""
        silence_s = silence_s or MAX_SILENCE_S
        silence_s = max(silence_s, min(silence_s * 2**self._stalls, MAX_SILENCE_S))
        with self._lock:
            try:
                yield self._ensure_connection(silence_s)
            except psycopg.Error as error:
                db = self._db
                stall = None if db is None else db.failure
                if db is not None and (stall or isinstance(error, psycopg.errors.LockNotAvailable)):
                    self._servers.avoid(db)
                    self.disconnect()
                if stall is None:
                    raise
                self._stalls += silence_s < MAX_SILENCE_S
                raise stall from None  # psycopg may have replaced it while it unwound
            self._stalls = 0

    def _ensure_connection(self, silence_s: float) -> PostgresConnection:
        if self._db is not None and not self._db.closed:
            self._db.silence_s = silence_s
            return self._db
        self._db = None
        db = self._servers.connect(self._name, lambda: self._is_closed)
        db.silence_s = silence_s
        try:
            self._on_connect(db)
        except BaseException:
            self._servers.avoid(db)
            db.close()
            raise
        self._db = db
        return db

    def disconnect(self) -> None:
        with self._lock:
            if self._db is not None:
                self._db.close()
                self._db = None

    def close(self) -> None:
        """Close permanently. A call in progress fails at once."""
        self._is_closed = True
        self.disconnect()
