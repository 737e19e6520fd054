"""The client of our node's HTTP API, to which LND's calls are translated."""

from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Self

from lndapi.errors import GrpcCode, LndError, NodeRefusedError
from node.errors import ErrorCode, Refused
from node.rpc.asynchronous import MAX_CONNECTIONS, AsyncFailoverClient
from node.rpc.errors import ApiError, InvalidArgument, UnexpectedAnswer, Unreachable
from node.rpc.failover import ApiEndpoints
from node.rpc.protocol import ApiAccess

ANSWER_S = 60.0
MAX_STREAMS = 6  # of one name; all subscribers to events share one

# The gRPC code for each HTTP status of the node. 503: it is stopping, and resumes what was begun when it is
# back.
CODES = {
    400: GrpcCode.INVALID_ARGUMENT,
    401: GrpcCode.PERMISSION_DENIED,
    403: GrpcCode.PERMISSION_DENIED,  # a password with limited rights
    404: GrpcCode.NOT_FOUND,
    409: GrpcCode.ALREADY_EXISTS,
    503: GrpcCode.UNAVAILABLE,
}
REFUSALS = frozenset({GrpcCode.INVALID_ARGUMENT, GrpcCode.NOT_FOUND, GrpcCode.ALREADY_EXISTS})
# Whatever the status: these say nothing against the request, and a client must not take them for a failed payment.
UNCERTAIN = frozenset({ErrorCode.OUTCOME_UNKNOWN, ErrorCode.DATABASE_UNAVAILABLE, ErrorCode.STOPPING})
UNREACHABLE = "the node does not answer; ask again soon"
# LND's calls have no idempotency key: a repeated SendCoins or OpenChannel spends again.
ANSWER_LOST = "the node's answer was lost, and the call may have been carried out; check before you repeat it"


class BackendClient:
    """The transport under `HandlerContext.api`. Use it with `async with`."""

    can_fail_over = False

    def __init__(self, address: str, password: str = "", authority: str = "") -> None:
        """Raises Refused."""
        try:
            endpoints = ApiEndpoints(ApiAccess(address, password, authority), "api")
        except InvalidArgument as error:
            if isinstance(error.__cause__, OSError):
                raise Refused(f"api_authority: {error}") from error
            raise
        self._connection = AsyncFailoverClient(endpoints, MAX_CONNECTIONS)
        self.can_fail_over = len(endpoints.all) > 1
        self.uses_tls = any(each.tls for each in endpoints.all)
        self._streaming = Counter[str]()

    async def __aenter__(self) -> Self:
        await self._connection.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._connection.__aexit__()

    async def __call__(self, name: str, *, answer_s: float = ANSWER_S, **arguments: object) -> Any:
        """The answer to one call. Raises LndError."""
        try:
            return await self._connection.call(name, arguments, answer_s)
        except ApiError as error:
            raise _failed(error, UNREACHABLE if isinstance(error, Unreachable) else ANSWER_LOST) from error

    async def lines(self, name: str, **arguments: object) -> AsyncGenerator[Any]:
        """The lines of a streaming call. Raises LndError."""
        if self._streaming[name] >= MAX_STREAMS:
            raise LndError(
                GrpcCode.RESOURCE_EXHAUSTED, f"{MAX_STREAMS} streams of this kind are open; end one"
            )
        self._streaming[name] += 1
        try:
            async with aclosing(self._connection.lines(name, arguments)) as lines:
                async for line in lines:
                    yield line
        except ApiError as error:
            raise _failed(error, UNREACHABLE) from error
        finally:
            self._streaming[name] -= 1


def _failed(error: ApiError, if_unanswered: str) -> LndError:
    """Convert an API error. The node's own text is passed on, but connection details are hidden from clients."""
    if isinstance(error.__cause__, TimeoutError):
        return LndError(GrpcCode.DEADLINE_EXCEEDED, "the node has not answered yet")
    status = error.status or (400 if isinstance(error, InvalidArgument) else 0)
    if not status or isinstance(error, UnexpectedAnswer):
        return LndError(GrpcCode.UNAVAILABLE, if_unanswered)
    code = GrpcCode.UNAVAILABLE if error.code in UNCERTAIN else CODES.get(status, GrpcCode.INTERNAL)
    return (NodeRefusedError if code in REFUSALS else LndError)(code, str(error), error.code)
