"""The blocking client of the node's HTTP API. Each call has its own connection.

It uses `http.client`: importing aiohttp would add a quarter to the run time of every `lnnode` command.
"""

import http.client
import socket
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from typing import Any

from node.rpc.errors import ApiError
from node.rpc.failover import FAILOVER_S, ApiEndpoints, CallRetries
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
) -> Any:
    """The answer. Raises ApiError, whose cause is the socket's error if there was one."""
    path, body = request(name, arguments)
    try:
        with _send_request(endpoint, path, body, answer_s) as (_, response):
            check_not_streamed(path, response.headers.get_content_type())
            return _answer(endpoint, response, max_bytes)
    except FAILURES as error:
        raise endpoint.unanswered(path, error) from error


def lines(
    endpoint: ApiEndpoint, name: str, arguments: Arguments, silence_s: Callable[[], float] = lambda: SILENCE_S
) -> Generator[Any]:
    """A stream, until the node ends it. `silence_s()` is how long to wait for the next line. Raises ApiError."""
    try:
        with _send_request(endpoint, *request(name, arguments), ANSWER_S) as (sock, response):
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

    def call(self, name: str, arguments: Arguments, answer_s: float = ANSWER_S) -> Any:
        attempts = CallRetries(self._endpoints, name, arguments, self._clock, answer_s)
        while True:
            try:
                return call(self._endpoints.all[attempts.index], name, arguments, answer_s)
            except ApiError as error:
                time.sleep(attempts.pause_s(error))

    def lines(
        self, name: str, arguments: Arguments, silence_s: Callable[[], float] = lambda: SILENCE_S
    ) -> Generator[Any]:
        """Read a stream. It does not fail over once it has begun, since its reader must know that it may have
        missed lines.
        """
        attempts, has_begun = CallRetries(self._endpoints, name, arguments, self._clock, FAILOVER_S), False
        while True:
            try:
                with closing(lines(self._endpoints.all[attempts.index], name, arguments, silence_s)) as found:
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
    endpoint: ApiEndpoint, path: str, body: bytes, timeout_s: float
) -> Iterator[tuple[socket.socket, http.client.HTTPResponse]]:
    with closing(connection_to(endpoint, min(timeout_s, endpoint.connect_s or timeout_s))) as connection:
        try:
            connection.connect()
        except FAILURES as error:
            raise endpoint.unreachable(error) from error
        sock = connection.sock
        sock.settimeout(min(timeout_s, MAX_ANSWER_S))
        connection.request("POST", path, body, endpoint.headers)
        with connection.getresponse() as response:
            yield sock, response


def _answer(endpoint: ApiEndpoint, response: http.client.HTTPResponse, max_bytes: int) -> Any:
    if (response.length or 0) > max_bytes:
        raise endpoint.too_long(response.status, max_bytes)
    # Only a read without a size notices that the answer broke off.
    body = response.read(max_bytes if response.length is None else None)
    return endpoint.decoded(response.status, body)
