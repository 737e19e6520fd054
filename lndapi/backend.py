"""The node behind us, as its own HTTP API has it."""

import base64
import ssl
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Self

import aiohttp
import msgspec

from lndapi.errors import Code, Failed, NodeRefused
from node.errors import ErrorCode, Refused
from node.runtime.addresses import split_address
from node.runtime.private_files import stamps

View = dict[str, Any]

ANSWER_S = 60.0
SILENCE_S = 60.0  # of a stream: the node says something every 15 s
# The backend has room for 64 connections, and other clients need some. Streams have a pool of their own.
MAX_CONNECTIONS = 32
MAX_STREAMS = 6  # of one name; all subscribers to events share one
MAX_LINE_BYTES = 1 << 20

# What the node's HTTP status says of a call. 503: it is stopping, and what was begun goes on when it is back.
CODES = {
    400: Code.INVALID_ARGUMENT,
    401: Code.PERMISSION_DENIED,
    403: Code.PERMISSION_DENIED,  # a password that may not do all
    404: Code.NOT_FOUND,
    409: Code.ALREADY_EXISTS,
    503: Code.UNAVAILABLE,
}
REFUSALS = frozenset({Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS})
# Whatever the status: these say nothing against the request, and a client must not take them for a failed payment.
UNCERTAIN = frozenset({ErrorCode.OUTCOME_UNKNOWN, ErrorCode.DATABASE_UNAVAILABLE, ErrorCode.STOPPING})
UNREACHABLE = "the node does not answer; ask again soon"
# LND's calls have no idempotency key: a repeated SendCoins or OpenChannel spends again.
ANSWER_LOST = "the node's answer was lost, and the call may have been carried out; check before you repeat it"


class Backend:
    """`async with` it; then call it by name."""

    def __init__(self, address: str, password: str = "", authority: str = "") -> None:
        """Raises Refused."""
        kind, place, port = split_address(address)
        self._socket = place if kind == "unix" else None
        self._authority, self._stamps = authority, stamps(authority)
        self._tls = _context(authority) if authority else None
        scheme = "https" if self._tls else "http"
        host = "node" if self._socket else f"[{place}]:{port}" if ":" in place else f"{place}:{port}"
        self._base = f"{scheme}://{host}/"
        secret = base64.b64encode(f":{password}".encode()).decode()
        self._headers = {"Authorization": f"Basic {secret}"} if password else {}
        self._calls: aiohttp.ClientSession
        self._streams: aiohttp.ClientSession
        self._streaming = Counter[str]()

    async def __aenter__(self) -> Self:
        self._calls, self._streams = self._session(MAX_CONNECTIONS), self._session(0)
        return self

    def _session(self, limit: int) -> aiohttp.ClientSession:
        connector: aiohttp.BaseConnector
        if self._socket is not None:
            connector = aiohttp.UnixConnector(self._socket, limit=limit)
        else:
            connector = aiohttp.TCPConnector(limit=limit)
        return aiohttp.ClientSession(connector=connector, headers=self._headers, read_bufsize=MAX_LINE_BYTES)

    async def __aexit__(self, *_: object) -> None:
        await self._calls.close()
        await self._streams.close()

    async def __call__(self, name: str, *, answer_s: float = ANSWER_S, **arguments: object) -> Any:
        """The answer to one call. Raises Failed."""
        async with self._asked(
            self._calls, name, arguments, aiohttp.ClientTimeout(total=answer_s)
        ) as response:
            return msgspec.json.decode(await response.read())

    async def lines(self, name: str, **arguments: object) -> AsyncGenerator[View]:
        """What a call tells as it happens. Raises Failed."""
        limits = aiohttp.ClientTimeout(total=None, sock_connect=ANSWER_S, sock_read=SILENCE_S)
        if self._streaming[name] >= MAX_STREAMS:
            raise Failed(Code.RESOURCE_EXHAUSTED, f"{MAX_STREAMS} streams of this kind are open; end one")
        self._streaming[name] += 1
        try:
            async with self._asked(self._streams, name, arguments, limits) as response:
                async for line in response.content:
                    yield msgspec.json.decode(line)
        finally:
            self._streaming[name] -= 1

    def _trust(self) -> ssl.SSLContext | bool:
        """The CA file changes when the node rotates its CA."""
        if (now := stamps(self._authority)) != self._stamps:
            self._stamps = now
            with suppress(Refused):  # half written, perhaps: what was read before stays in force
                self._tls = _context(self._authority)
        return self._tls or True

    @asynccontextmanager
    async def _asked(
        self,
        session: aiohttp.ClientSession,
        name: str,
        arguments: dict[str, object],
        limits: aiohttp.ClientTimeout,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The text of a failure is the node's own; how we reach it is nobody's business outside."""
        body = msgspec.json.encode(arguments)
        try:
            async with session.post(
                self._base + name, data=body, timeout=limits, ssl=self._trust()
            ) as response:
                if response.status != 200:
                    answer = msgspec.json.decode(await response.read())
                    error_code, code = answer.get("code", ""), CODES.get(response.status, Code.INTERNAL)
                    code = Code.UNAVAILABLE if error_code in UNCERTAIN else code
                    kind = NodeRefused if code in REFUSALS else Failed
                    raise kind(code, str(answer["error"]), error_code)
                yield response
        except TimeoutError as error:
            raise Failed(Code.DEADLINE_EXCEEDED, "the node has not answered yet") from error
        except (aiohttp.ClientError, OSError, msgspec.DecodeError) as error:
            is_harmless = session is self._streams or isinstance(error, aiohttp.ClientConnectorError)
            raise Failed(Code.UNAVAILABLE, UNREACHABLE if is_harmless else ANSWER_LOST) from error


def _context(authority: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # certificates of `lnnode certs` name members, not hosts
    try:
        context.load_verify_locations(Path(authority).expanduser())
    except OSError as error:
        raise Refused(f"api_authority: {authority}: {error}; name authority.pem of `lnnode certs`") from error
    return context
