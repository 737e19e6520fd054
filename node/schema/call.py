"""How an API call is declared, and how the declaration becomes a typed method of a client.

A declaration is a method without a body. Only the arguments that a caller gives are sent, so the defaults that apply
are the node's. Results are TypedDicts: mypy checks their fields, and at run time they are the JSON as it came.
"""

import inspect
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator
from enum import Enum, auto
from functools import cached_property, update_wrapper, wraps
from types import MethodType
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypedDict, TypeVar, overload

P = ParamSpec("P")
T = TypeVar("T")


class Permission(Enum):
    """Which password authorizes a call, besides `api_password`."""

    READ = auto()  # api_read_password and allowance.password: it changes nothing and reveals no secret
    SPEND = auto()  # allowance.password
    ONION = auto()  # api_onion_password, which is kept on a host that strangers can reach
    ADMIN = auto()  # no other


class Empty(TypedDict):
    """The result of a call that has nothing to report."""


class BlockingTransport(ABC):
    """Makes calls by name. The declared calls of a subclass block."""

    @abstractmethod
    def call(self, name: str, /, **arguments: Any) -> Any: ...


class AsyncTransport(ABC):
    """Makes calls by name. The declared calls of a subclass are coroutines."""

    @abstractmethod
    async def call(self, name: str, /, **arguments: Any) -> Any: ...


class Dispatcher(AsyncTransport):
    """The server's side. A stream is awaited like a call, so that it can be refused before its first line."""


class Declaration:
    """The name, description, arguments, result and permission of a call or a stream."""

    def __init__(
        self, declared: Callable[..., Any], permission: Permission, *, is_large: bool = False
    ) -> None:
        """`is_large`: the result can take megabytes, so the server builds one such result at a time."""
        self.declared = declared
        self.name = declared.__name__
        self.permission = permission
        self.is_large = is_large
        update_wrapper(self, declared)

    def __call__(self, client: Any, /, *args: Any, **kwargs: Any) -> Any:
        """As an unbound method."""
        return self._bound(client)(*args, **kwargs)

    @cached_property
    def signature(self) -> inspect.Signature:
        """Without `self`. A stream's return annotation is the type of one line."""
        signature = inspect.signature(self.declared)
        return signature.replace(parameters=list(signature.parameters.values())[1:])

    @cached_property
    def defaults(self) -> dict[str, Any]:
        parameters = self.signature.parameters.values()
        return {each.name: each.default for each in parameters if each.default is not each.empty}

    def arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """By name, in the caller's order. Raises TypeError."""
        if (
            unknown := kwargs.keys() - self.signature.parameters.keys()
        ):  # or a typo is reported as a missing one
            raise TypeError(f"{self.name}() got an unexpected keyword argument {min(unknown)!r}")
        self.signature.bind(*args, **kwargs)
        return dict(zip(self.signature.parameters, args, strict=False)) | kwargs

    def result(self, answer: Any) -> Any:
        return answer

    def _bound(self, client: object) -> Any:
        return MethodType(self._awaited if isinstance(client, AsyncTransport) else self._blocking, client)

    @cached_property
    def _blocking(self) -> Callable[..., Any]:
        @wraps(self.declared)
        def method(client: BlockingTransport, /, *args: Any, **kwargs: Any) -> Any:
            return self.result(client.call(self.name, **self.arguments(args, kwargs)))

        return method

    @cached_property
    def _awaited(self) -> Callable[..., Any]:
        @wraps(self.declared)
        async def method(client: AsyncTransport, /, *args: Any, **kwargs: Any) -> Any:
            return self.result(await client.call(self.name, **self.arguments(args, kwargs)))

        return method


class Call(Declaration, Generic[P, T]):
    """A call with one result."""

    @overload
    def __get__(self, client: None, owner: type) -> Self: ...
    @overload
    def __get__(self, client: AsyncTransport, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, client: BlockingTransport, owner: type) -> Callable[P, T]: ...
    def __get__(self, client: object, owner: type) -> object:
        return self if client is None else self._bound(client)


class Stream(Declaration, Generic[P, T]):
    """A call that answers with lines of JSON until the caller leaves. A client reads it with its `stream` method."""

    @overload
    def __get__(self, client: None, owner: type) -> Self: ...
    @overload
    def __get__(
        self, client: Dispatcher, owner: type
    ) -> Callable[P, Coroutine[Any, Any, AsyncIterator[T]]]: ...
    @overload
    def __get__(self, client: AsyncTransport, owner: type) -> Callable[P, AsyncGenerator[T]]: ...
    @overload
    def __get__(self, client: BlockingTransport, owner: type) -> Callable[P, Generator[T]]: ...
    def __get__(self, client: object, owner: type) -> object:
        return self if client is None else self._bound(client)

    def _bound(self, client: object) -> Any:
        return MethodType(self._awaited if isinstance(client, Dispatcher) else self._lines, client)

    @cached_property
    def _lines(self) -> Callable[..., Any]:
        @wraps(self.declared)
        def method(client: Any, /, *args: Any, **kwargs: Any) -> Any:
            return client.stream(self.name, **self.arguments(args, kwargs))

        return method


def call(
    permission: Permission, *, is_large: bool = False
) -> Callable[[Callable[Concatenate[Any, P], T]], Call[P, T]]:
    """Declares a call."""
    return lambda declared: Call(declared, permission, is_large=is_large)


def stream(permission: Permission) -> Callable[[Callable[Concatenate[Any, P], T]], Stream[P, T]]:
    """Declares a stream. The return annotation is the type of one line."""
    return lambda declared: Stream(declared, permission)
