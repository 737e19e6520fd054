"""Small asynchronous clients: the HTTP API of a node of ours, and the RPC of the chain."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from itertools import count
from typing import Any, Protocol
from urllib.parse import urlsplit

import msgspec

from node.rpc.asynchronous import AsyncApiConnection
from node.rpc.errors import ApiError, InvalidArgument
from node.rpc.protocol import ApiAccess, ApiEndpoint
from node.schema.api import AsyncApi

STOPPING = 503  # the node's status for calls that are pending when it stops
CALL_TIMEOUT_S = 120.0  # above any timeout that a call takes as its argument
QUEUE_FULL = 503  # bitcoind's answer to a call that it did not take
FIRST_PAUSE_S, MAX_PAUSE_S = 0.02, 1.0


class CallFailed(Exception):  # noqa: N818 - the answer, not a fault of ours
    """The other side answered with an error, or not at all. `error_code`: the node's `ErrorCode`, if it sent one."""

    def __init__(self, *args: object, error_code: str = "") -> None:
        super().__init__(*args)
        self.error_code = error_code


class CallUnanswered(CallFailed):
    """There was no reply, so the call may or may not have taken effect."""


class CallableNode(Protocol):
    """A node that takes API calls, wherever it runs."""

    async def call(self, name: str, **arguments: Any) -> Any: ...


def calls(node: CallableNode) -> AsyncApi:
    """The node's declared calls, typed. `node.call` is for the commands that only simulated peers have."""
    return AsyncApi(node.call)


class NodeApiClient:
    """The API of a backend or a standalone node, at "unix:PATH" or "HOST:PORT"."""

    def __init__(self, address: str, password: str = "", authority: str = "") -> None:
        # Without a limit: a call that waited for a connection would distort the offered load.
        self._connection = AsyncApiConnection(
            ApiEndpoint(ApiAccess(address, password, authority)), max_connections=0
        )
        self._pool = AsyncExitStack()

    async def keep_alive(self) -> None:
        """Reuse connections until `close`, which halves the cost of a call."""
        await self._pool.enter_async_context(self._connection)

    async def close(self) -> None:
        await self._pool.aclose()

    async def call(self, name: str, **arguments: Any) -> Any:
        """Raises CallFailed with the node's error message."""
        try:
            return await self._connection.call(name, arguments, CALL_TIMEOUT_S)
        except ApiError as error:
            if error.status in (0, STOPPING) and not isinstance(error, InvalidArgument):
                raise CallUnanswered(str(error)) from error
            raise CallFailed(str(error), error_code=error.code) from error


class ChainRpcClient:
    """bitcoind's JSON-RPC, which the embedded chain speaks too."""

    def __init__(self, url: str, user: str, password: str, wallet: str | None = None) -> None:
        self._api = ApiAccess(urlsplit(url).netloc, password, user=user)
        self._path = "/" if wallet is None else f"/wallet/{wallet}"
        self._ids = count(1)

    async def call(self, method: str, *params: Any) -> Any:
        """Raises CallFailed with the chain's error message."""
        return await self.request(method, params)

    async def request(self, method: str, params: Sequence[Any] | Mapping[str, Any]) -> Any:
        """As `call`, with positional or named parameters."""
        request = {"jsonrpc": "1.0", "id": next(self._ids), "method": method, "params": params}
        try:
            status, body = await self._post(msgspec.json.encode(request))
        except ApiError as error:
            raise CallUnanswered(f"{method}: {error}") from error
        answer = _decoded(body, status)
        if not isinstance(answer, dict) or answer.get("error") is not None or "result" not in answer:
            raise CallFailed(f"{method}: {_words(answer, status)}")
        return answer["result"]

    async def _post(self, request: bytes) -> tuple[int, bytes]:
        """Retry while bitcoind's work queue is full, which other clients can cause. Raises ApiError."""
        waited_s, pause_s = 0.0, FIRST_PAUSE_S
        while True:
            status, body = await AsyncApiConnection(ApiEndpoint(self._api)).post(
                self._path, request, CALL_TIMEOUT_S
            )
            if status != QUEUE_FULL or waited_s >= CALL_TIMEOUT_S:
                return status, body
            await asyncio.sleep(pause_s)
            waited_s, pause_s = waited_s + pause_s, min(2 * pause_s, MAX_PAUSE_S)


def _decoded(body: bytes, status: int) -> Any:
    try:
        return msgspec.json.decode(body)
    except msgspec.DecodeError as error:
        raise CallFailed(f"status {status}: {body[:200]!r}") from error


def _words(answer: Any, status: int) -> str:
    error = answer.get("error", answer) if isinstance(answer, dict) else answer
    if isinstance(error, dict):
        return str(error.get("message", error))
    return f"{error} (status {status})" if error is None else str(error)
