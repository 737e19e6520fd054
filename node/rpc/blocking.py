"""The blocking client of the node's HTTP API. Each call has its own connection.

It uses `http.client`: importing aiohttp would add a quarter to the run time of every `lnnode` command.
"""

import http.client
import socket
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple

from node.rpc.errors import ApiError
from node.rpc.failover import FAILOVER_S, ApiEndpoints, CallRetries
from node.rpc.leader_watch import LeaderWatch
from node.rpc.protocol import (
    ANSWER_S,
    MAX_ANSWER_BYTES,
    MAX_ANSWER_S,
    MAX_LINE_BYTES,
    OK,
    SILENCE_S,
    ApiEndpoint,
    Arguments,
    check_not_streamed,
    request,
)

FAILURES = (OSError, ValueError, http.client.HTTPException)


class Attempt(NamedTuple):
    """At one of several addresses. `watched` is given what ends the wait for its answer."""

    connect_s: float | None = None
    watched: Callable[[Callable[[], None]], AbstractContextManager[object]] = nullcontext


ONLY_ATTEMPT = Attempt()


class _UnixHttpConnection(http.client.HTTPConnection):
    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def connection_to(endpoint: ApiEndpoint, timeout_s: float) -> http.client.HTTPConnection:
    """Not yet connected. `timeout_s` holds for each step: connecting, TLS, and every read."""
    timeout_s = min(timeout_s, MAX_ANSWER_S)
    if endpoint.socket_path:
        return _UnixHttpConnection(endpoint.socket_path, timeout_s)
    if (context := endpoint.tls) is None:
        return http.client.HTTPConnection(endpoint.host, endpoint.port, timeout=timeout_s)
    return http.client.HTTPSConnection(endpoint.host, endpoint.port, timeout=timeout_s, context=context)


def call(
    endpoint: ApiEndpoint,
    name: str,
    arguments: Arguments,
    answer_s: float = ANSWER_S,
    max_bytes: int = MAX_ANSWER_BYTES,
    attempt: Attempt = ONLY_ATTEMPT,
) -> Any:
    """The answer. Raises ApiError, whose cause is the socket's error if there was one."""
    path, body = request(name, arguments)
    try:
        with _send_request(endpoint, path, body, answer_s, attempt) as (_, response):
            check_not_streamed(path, response.headers.get_content_type())
            return _answer(endpoint, response, max_bytes)
    except FAILURES as error:
        raise endpoint.unanswered(path, error) from error


def lines(
    endpoint: ApiEndpoint,
    name: str,
    arguments: Arguments,
    silence_s: Callable[[], float] = lambda: SILENCE_S,
    attempt: Attempt = ONLY_ATTEMPT,
) -> Generator[Any]:
    """A stream, until the node ends it. `silence_s()` is how long to wait for the next line. Raises ApiError."""
    try:
        with _send_request(endpoint, *request(name, arguments), ANSWER_S, attempt) as (sock, response):
            if response.status != OK:
                _answer(endpoint, response, MAX_LINE_BYTES)
            while line := response.readline(MAX_LINE_BYTES):
                yield endpoint.decoded(OK, line)
                if not response.isclosed():
                    sock.settimeout(silence_s())
    except FAILURES as error:
        raise endpoint.unreachable(error) from error


class BlockingFailoverClient:
    """`call` and `lines` at whichever of several addresses answers."""

    def __init__(self, endpoints: ApiEndpoints, clock: Callable[[], float]) -> None:
        self._endpoints = endpoints
        self._clock = clock
        self._watch = LeaderWatch(endpoints, call)

    def _attempt(self, attempts: CallRetries) -> Attempt:
        return Attempt(attempts.connect_s, partial(self._watch.waiting, attempts.index))

    def call(self, name: str, arguments: Arguments, answer_s: float = ANSWER_S) -> Any:
        attempts = CallRetries(self._endpoints, name, arguments, self._clock, answer_s)
        if attempts.needs_leader_first:
            with attempts.finding_leader():
                self.call("role", {}, answer_s)
        while True:
            endpoint = self._endpoints.all[attempts.index]
            try:
                answer = call(endpoint, name, arguments, answer_s, attempt=self._attempt(attempts))
            except ApiError as error:
                time.sleep(attempts.pause_s(error))
            else:
                attempts.answered()
                return answer

    def lines(
        self, name: str, arguments: Arguments, silence_s: Callable[[], float] = lambda: SILENCE_S
    ) -> Generator[Any]:
        """Read a stream. It does not fail over once it has begun, since its reader must know that it may have
        missed lines.
        """
        attempts, has_begun = CallRetries(self._endpoints, name, arguments, self._clock, FAILOVER_S), False
        while True:
            endpoint = self._endpoints.all[attempts.index]
            try:
                with closing(lines(endpoint, name, arguments, silence_s, self._attempt(attempts))) as found:
                    for line in found:
                        has_begun = True
                        yield line
            except ApiError as error:
                if has_begun:
                    raise
                time.sleep(attempts.pause_s(error))
            else:
                return


@contextmanager
def _send_request(
    endpoint: ApiEndpoint, path: str, body: bytes, timeout_s: float, attempt: Attempt
) -> Iterator[tuple[socket.socket, http.client.HTTPResponse]]:
    connect_s = attempt.connect_s or endpoint.connect_s or timeout_s
    with closing(connection_to(endpoint, min(timeout_s, connect_s))) as connection:
        try:
            connection.connect()
        except FAILURES as error:
            raise endpoint.unreachable(error) from error
        sock = connection.sock
        sock.settimeout(min(timeout_s, MAX_ANSWER_S))
        with attempt.watched(partial(_shut_down, sock)):
            connection.request("POST", path, body, endpoint.headers)
            with connection.getresponse() as response:
                yield sock, response


def _shut_down(sock: socket.socket) -> None:
    """From another thread. Below TLS, whose own `shutdown` would let a write go on in the clear."""
    with suppress(OSError):
        socket.socket.shutdown(sock, socket.SHUT_RDWR)


def _answer(endpoint: ApiEndpoint, response: http.client.HTTPResponse, max_bytes: int) -> Any:
    if (response.length or 0) > max_bytes:
        raise endpoint.too_long(response.status, max_bytes)
    # Only a read without a size notices that the answer broke off.
    body = response.read(max_bytes if response.length is None else None)
    return endpoint.decoded(response.status, body)
