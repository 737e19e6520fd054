"""The asynchronous client of the node's HTTP API, on aiohttp."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any, Self, TypeVar

import aiohttp
from aiohttp.http import HttpProcessingError
from yarl import URL

from node.rpc import blocking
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

MAX_CONNECTIONS = 32  # the backend has room for 64, and other clients need some
# the node closes an idle connection after 5 s; reusing one at that moment would lose a call
KEEP_ALIVE_S = 2.0
FAILURES = (aiohttp.ClientError, HttpProcessingError, OSError, ValueError)
NOT_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
REPLACED = ConnectionAbortedError("another backend has taken over")

T = TypeVar("T")


class AsyncApiConnection:
    """Within `async with`, calls share a pool of connections. Otherwise each has its own, and nothing needs closing."""

    def __init__(self, endpoint: ApiEndpoint, max_connections: int = MAX_CONNECTIONS) -> None:
        self.endpoint = endpoint
        self._max_connections = max_connections
        self._pool: aiohttp.ClientSession | None = None
        self._entered = 0

    async def __aenter__(self) -> Self:
        self._pool = self._pool or self._session()
        self._entered += 1
        return self

    async def __aexit__(self, *_: object) -> None:
        self._entered -= 1
        if not self._entered and self._pool is not None:
            pool, self._pool = self._pool, None
            await pool.close()

    async def call(
        self, name: str, arguments: Arguments, answer_s: float = ANSWER_S, connect_s: float | None = None
    ) -> Any:
        """The answer. Raises ApiError, whose cause is the socket's error if there was one."""
        return self.endpoint.decoded(*await self.post(*request(name, arguments), answer_s, connect_s))

    async def post(
        self, path: str, body: bytes, answer_s: float = ANSWER_S, connect_s: float | None = None
    ) -> tuple[int, bytes]:
        """Status and body, whatever they are. Raises ApiError without them."""
        limits = aiohttp.ClientTimeout(
            total=min(answer_s, MAX_ANSWER_S), sock_connect=connect_s or self.endpoint.connect_s
        )
        try:
            async with self.sent(self._pool, path, body, limits) as response:
                check_not_streamed(path, response.headers.get("Content-Type", ""))
                return response.status, await self._body(response)
        except NOT_SENT as error:
            raise self.endpoint.unreachable(getattr(error, "os_error", error)) from error
        except FAILURES as error:
            raise self.endpoint.unanswered(path, error) from error

    async def lines(self, name: str, arguments: Arguments) -> AsyncGenerator[Any]:
        """A stream, until the node ends it. It takes no connection from the pool. Raises ApiError."""
        connect_s = self.endpoint.connect_s or ANSWER_S
        limits = aiohttp.ClientTimeout(total=None, sock_connect=connect_s, sock_read=SILENCE_S)
        try:
            async with self.sent(None, *request(name, arguments), limits) as response:
                if response.status != OK:
                    self.endpoint.decoded(response.status, await self._body(response))
                async for line in response.content:
                    yield self.endpoint.decoded(OK, line)
        except FAILURES as error:
            raise self.endpoint.unreachable(getattr(error, "os_error", error)) from error

    def _session(self) -> aiohttp.ClientSession:
        limits: dict[str, Any] = {"limit": self._max_connections, "keepalive_timeout": KEEP_ALIVE_S}
        path = self.endpoint.socket_path
        return aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(path, **limits) if path else aiohttp.TCPConnector(**limits),
            cookie_jar=aiohttp.DummyCookieJar(),
            read_bufsize=MAX_LINE_BYTES,
        )

    @asynccontextmanager
    async def sent(
        self, pool: aiohttp.ClientSession | None, path: str, body: bytes, limits: aiohttp.ClientTimeout
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The response, unread. Raises one of FAILURES."""
        endpoint, tls = self.endpoint, self.endpoint.tls
        host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
        url = URL(f"{'https' if tls else 'http'}://{host}:{endpoint.port or 80}{path}", encoded=True)
        session = pool or self._session()
        try:
            async with session.post(
                url,
                data=body,
                headers=endpoint.headers,
                timeout=limits,
                ssl=tls or True,
                allow_redirects=False,
            ) as response:
                yield response
        finally:
            if pool is None:
                await session.close()

    async def _body(self, response: aiohttp.ClientResponse) -> bytes:
        body = bytearray()
        while chunk := await response.content.readany():
            body += chunk
            if len(body) > MAX_ANSWER_BYTES:
                raise self.endpoint.too_long(response.status, MAX_ANSWER_BYTES)
        return bytes(body)


class _Abortable:
    """The waits of one call or stream, which another thread may end with an error."""

    def __init__(self, error: ApiError) -> None:
        self._error = error
        self._loop = asyncio.get_running_loop()
        self._limit: asyncio.Timeout | None = None
        self._is_aborted = False

    def abort(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._abort)

    def _abort(self) -> None:
        self._is_aborted = True
        if self._limit is not None:
            self._limit.reschedule(0)

    async def wait(self, work: Awaitable[T]) -> T:
        try:
            async with asyncio.timeout(0 if self._is_aborted else None) as self._limit:
                return await work
        except TimeoutError:
            raise self._error from None
        finally:
            self._limit = None


class AsyncFailoverClient:
    """An `AsyncApiConnection` with failover between several addresses."""

    def __init__(self, endpoints: ApiEndpoints, max_connections: int = MAX_CONNECTIONS) -> None:
        self._endpoints = endpoints
        self._connections = [AsyncApiConnection(each, max_connections) for each in endpoints.all]
        self._watch = LeaderWatch(endpoints, blocking.call)

    async def __aenter__(self) -> Self:
        for each in self._connections:
            await each.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        for each in self._connections:
            await each.__aexit__()

    async def call(self, name: str, arguments: Arguments, answer_s: float = ANSWER_S) -> Any:
        attempts = CallRetries(self._endpoints, name, arguments, asyncio.get_running_loop().time, answer_s)
        if attempts.needs_leader_first:
            with attempts.finding_leader():
                await self.call("role", {}, answer_s)
        while True:
            connection = self._connections[attempts.index]
            waits = _Abortable(connection.endpoint.unanswered(f"/{name}", REPLACED))
            try:
                with self._watch.waiting(attempts.index, waits.abort):
                    answer = await waits.wait(connection.call(name, arguments, answer_s, attempts.connect_s))
            except ApiError as error:
                await asyncio.sleep(attempts.pause_s(error))
            else:
                attempts.answered()
                return answer

    async def lines(self, name: str, arguments: Arguments) -> AsyncGenerator[Any]:
        """Read a stream. It does not fail over once it has begun, since its reader must know that it may have
        missed lines.
        """
        attempts = CallRetries(self._endpoints, name, arguments, asyncio.get_running_loop().time, FAILOVER_S)
        has_begun = False
        while True:
            connection = self._connections[attempts.index]
            waits = _Abortable(connection.endpoint.unreachable(REPLACED))
            try:
                async with aclosing(connection.lines(name, arguments)) as found:
                    with self._watch.waiting(attempts.index, waits.abort):
                        while True:
                            line, has_begun = await waits.wait(anext(found)), True
                            yield line
            except StopAsyncIteration:
                return
            except ApiError as error:
                if has_begun:
                    raise
                await asyncio.sleep(attempts.pause_s(error))
