"""The clients of a running node, blocking and asynchronous."""

import os
from collections.abc import AsyncGenerator, Generator, Sequence
from pathlib import Path
from typing import Any, Self

from node.client.calls import AsyncCalls, BlockingCalls
from node.client.streams import AsyncEventStream, EventStream, arguments_of
from node.errors import Refused
from node.inputs.addresses import expand_home
from node.rpc import asynchronous, blocking
from node.rpc.errors import InvalidArgument
from node.rpc.failover import ApiEndpoints, addresses_in
from node.rpc.protocol import ApiAccess, Arguments
from node.runtime.periodic_thread import since_boot_s

TIMEOUT_S = 120.0  # twice a payment's default timeout


class _Configured:
    def __init__(
        self,
        address: str | Sequence[str],
        password: str = "",
        *,
        authority: str | os.PathLike[str] = "",
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        """`address` is `unix:PATH` or `HOST:PORT`; `authority` is the CA certificate's file, if the API uses TLS.

        With several addresses, as a list or separated by commas, a call follows a failover for up to 30 s. It is sent
        again only if it did not arrive, only reads, or has an idempotency `key`.

        A call waits `timeout_s` for its answer, plus its own `timeout_s` argument if it has one.
        """
        if not timeout_s > 0:
            raise InvalidArgument(f"timeout_s: {timeout_s} is out of range; use more than 0")
        self._endpoints = ApiEndpoints(
            ApiAccess("", password, os.fspath(authority)), addresses=addresses_in(address)
        )
        self._blocking = blocking.BlockingFailoverClient(self._endpoints, since_boot_s)
        self._connection = asynchronous.AsyncFailoverClient(self._endpoints)
        self._timeout_s = timeout_s

    @classmethod
    def from_config(cls, path: str | os.PathLike[str], *, timeout_s: float = TIMEOUT_S) -> Self:
        """The client of the node that this backend or standalone configuration file describes."""
        from node.runtime.http.api_client import api_in  # noqa: PLC0415 - loads the node's configuration model

        try:
            api = api_in(expand_home(str(Path(path)), "path"))
        except Refused as error:
            raise InvalidArgument(str(error)) from error
        return cls(api.address, api.password, authority=api.authority, timeout_s=timeout_s)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._endpoints.address!r})"

    def _answer_s(self, arguments: Arguments) -> float:
        own_s = arguments.get("timeout_s")
        return self._timeout_s + (max(0, own_s) if isinstance(own_s, int | float) else 0)


class Client(_Configured, BlockingCalls):
    """Blocking, and safe to share between threads. Each call has its own connection, so nothing needs closing."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """For symmetry with `AsyncClient`."""

    def call(self, name: str, /, **arguments: Any) -> Any:
        """Make any call of the HTTP API, and return its answer as plain data."""
        return self._blocking.call(name, arguments, self._answer_s(arguments))

    def stream(self, name: str, /, **arguments: Any) -> Generator[Any]:
        """Read any stream of the HTTP API, such as `intercept`, as plain data and with its keepalives."""
        return self._blocking.lines(name, arguments)

    def events(self, *kinds: str, timeout_s: float | None = None) -> EventStream:  # type: ignore[override]  # yields objects
        """Subscribe to these kinds of event, or to the default ones. After `timeout_s` without one, raise `TimeoutError`."""
        return EventStream(self._blocking, kinds, timeout_s)


class AsyncClient(_Configured, AsyncCalls):
    """The same calls as coroutines. Within `async with`, they reuse up to 32 connections; further calls wait."""

    async def __aenter__(self) -> Self:
        await self._connection.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._connection.__aexit__()

    async def call(self, name: str, /, **arguments: Any) -> Any:
        """As `Client.call`."""
        return await self._connection.call(name, arguments, self._answer_s(arguments))

    def stream(self, name: str, /, **arguments: Any) -> AsyncGenerator[Any]:
        """As `Client.stream`."""
        return self._connection.lines(name, arguments)

    def events(self, *kinds: str, timeout_s: float | None = None) -> AsyncEventStream:  # type: ignore[override]  # yields objects
        """As `Client.events`."""
        return AsyncEventStream(self._connection.lines("events", arguments_of(kinds)), timeout_s)
