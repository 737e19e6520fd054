"""One RPC method of LND's API: its declaration in the .proto files, its handler and its field rules."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import aclosing, contextmanager
from typing import Any, TypeVar

from google.protobuf import descriptor_pool
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from msgspec import Struct

from lndapi.errors import GrpcCode, LndError, NodeRefusedError, request_error
from lndapi.fields import FieldRules
from lndapi.node import HandlerContext
from lndapi.permissions import ROLES, allows
from lndapi.protos import options_pb2
from node.runtime import logs

H = TypeVar("H", bound=Callable[[HandlerContext, Any], Awaitable[Message] | AsyncIterator[Message]])

log = logs.get("lnd-api")


class RpcMethod(Struct, frozen=True):
    service: str
    name: str
    request: type[Message]
    response: type[Message]
    hears: bool  # client-side streaming
    streams: bool  # server-side streaming
    places: tuple[tuple[str, str], ...]  # the REST bindings: method and path
    permissions: tuple[str, ...]  # none: it needs no macaroon
    fields: FieldRules
    handler: Callable[[HandlerContext, Any], Any]

    @property
    def uri(self) -> str:
        return f"/{self.service}/{self.name}"

    @property
    def opens(self) -> frozenset[str]:
        """The default macaroons that authorize this call; "" stands for no macaroon."""
        holders = {"": frozenset[str](), **ROLES}
        return frozenset(name for name, held in holders.items() if allows(held, self.uri, self.permissions))

    async def answer(self, node: HandlerContext, request: Message) -> Message:
        """Raises LndError, and nothing else."""
        with self._failures():
            self.fields.check(request)
            made: Message = await self.handler(node, request)
            return made

    async def stream(
        self, node: HandlerContext, request: Message | AsyncIterator[Message]
    ) -> AsyncGenerator[Message]:
        """Raises LndError, and nothing else."""
        with self._failures():
            if isinstance(request, Message):
                self.fields.check(request)
            else:
                request = self._checked(request)
            async with aclosing(self.handler(node, request)) as messages:
                async for message in messages:
                    yield message

    async def _checked(self, requests: AsyncIterator[Message]) -> AsyncIterator[Message]:
        async for request in requests:
            self.fields.check(request)
            yield request

    @contextmanager
    def _failures(self) -> Iterator[None]:
        try:
            yield
        except NodeRefusedError as error:
            raise request_error(error.text) from error
        except LndError:
            raise
        except Exception as error:
            if self.streams:
                log.exception("stream_failed", call=self.name)
            else:
                log.exception("call_failed", call=self.name)
            raise LndError(GrpcCode.INTERNAL, "internal error, see the log") from error


SERVED: dict[str, RpcMethod] = {}


def serve(
    method: str,
    *,
    reads: str = "",
    hints: Mapping[str, str] | None = None,
    refuses: Mapping[str, str] | None = None,
) -> Callable[[H], H]:
    """Registers the handler of `package.Service.Method`. A field in neither `reads` nor `hints` is refused."""
    declared = descriptor_pool.Default().FindMethodByName(method)
    options = declared.GetOptions().Extensions

    def register(handler: H) -> H:
        assert method not in SERVED, method
        SERVED[method] = RpcMethod(
            service=declared.containing_service.full_name,
            name=declared.name,
            request=GetMessageClass(declared.input_type),
            response=GetMessageClass(declared.output_type),
            hears=declared.client_streaming,
            streams=declared.server_streaming,
            places=tuple((verb, path) for verb, path in map(str.split, options[options_pb2.rest])),
            permissions=tuple(options[options_pb2.permission]),
            fields=FieldRules(declared.name, frozenset(reads.split()), hints or {}, refuses or {}),
            handler=handler,
        )
        return handler

    return register
