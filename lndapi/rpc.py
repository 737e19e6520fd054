"""Serves the calls over gRPC."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from itertools import groupby
from typing import Any
from urllib.parse import unquote

import grpc
from google.protobuf.message import Message

from lndapi.authorization import MAX_CALLS, CallAuthorizer
from lndapi.calls import RpcMethod
from lndapi.codec.protobuf import decode, encode
from lndapi.credentials import CredentialFiles
from lndapi.errors import GrpcCode, LndError
from lndapi.node import HandlerContext
from lndapi.table import CALLS
from lndapi.unserved import UNSERVED
from node.config.addresses import join_address, split_address
from node.errors import Refused

MAX_REQUEST_BYTES = 1 << 20
MAX_METADATA_BYTES = 64 << 10  # a macaroon travels there, in hex

STATUS = {code.value[0]: code for code in grpc.StatusCode}


class GrpcServer:
    def __init__(
        self, node: HandlerContext, gate: CallAuthorizer, keyring: CredentialFiles, address: str
    ) -> None:
        """Binds the address at once, or raises Refused."""
        options = [
            ("grpc.max_receive_message_length", MAX_REQUEST_BYTES),
            ("grpc.so_reuseport", 0),
            ("grpc.max_metadata_size", MAX_METADATA_BYTES),
        ]
        self._server = grpc.aio.server(options=options, maximum_concurrent_rpcs=MAX_CALLS)
        self._server.add_generic_rpc_handlers([*_services(node, gate), _OtherCalls()])
        pair = (keyring.key.read_bytes(), keyring.certificate.read_bytes())
        _, host, _ = split_address(address)
        try:
            port = self._server.add_secure_port(address, grpc.ssl_server_credentials([pair]))
        except RuntimeError as error:
            raise Refused(f"rpc_listen: {address} can't be had; choose another address") from error
        self.address = join_address(host, port)

    async def start(self) -> None:
        await self._server.start()

    async def stop(self) -> None:
        await self._server.stop(grace=None)


class _OtherCalls(grpc.GenericRpcHandler):  # type: ignore[misc]  # grpc has no stubs
    """Says why a call is not served, where gRPC would say only "Method not found"."""

    def service(self, details: Any) -> Any:
        unknown = LndError(
            GrpcCode.UNIMPLEMENTED, f"unknown method {details.method!a:.200}: LND 0.21 has no such call"
        )
        error = next((call.refusal for call in UNSERVED if call.uri == details.method), unknown)

        async def refuse(_: AsyncIterator[bytes], context: Any) -> None:
            await _refuse(context, error)

        return grpc.stream_stream_rpc_method_handler(refuse)  # on the wire, it fits every kind of call


def _services(node: HandlerContext, gate: CallAuthorizer) -> Sequence[Any]:
    by_service = groupby(sorted(CALLS, key=lambda call: call.service), lambda call: call.service)
    return [
        grpc.method_handlers_generic_handler(
            service, {call.name: _handler(node, gate, call) for call in calls}
        )
        for service, calls in by_service
    ]


def _handler(node: HandlerContext, gate: CallAuthorizer, call: RpcMethod) -> Any:
    async def admit(context: Any) -> HandlerContext:
        given = dict(context.invocation_metadata()).get("macaroon", "")
        return await gate.admit(node, call, given if isinstance(given, str) else "", _host(context.peer()))

    async def heard(messages: AsyncIterator[bytes]) -> AsyncIterator[Message]:
        """Decode the client's stream one message at a time, which applies backpressure."""
        async for data in messages:
            yield decode(call.request, data)

    async def answer(data: bytes, context: Any) -> bytes:
        try:
            admitted = await admit(context)  # before the request is decoded
            with gate.place(call):
                return encode(await call.answer(admitted, decode(call.request, data)))
        except LndError as error:
            return await _refuse(context, error)

    async def stream(data: Any, context: Any) -> AsyncIterator[bytes]:
        try:
            admitted = await admit(context)
            asked = heard(data) if call.hears else decode(call.request, data)
            with gate.place(call):
                async with aclosing(call.stream(admitted, asked)) as messages:
                    async for message in messages:
                        yield encode(message)
        except LndError as error:
            await _refuse(context, error)

    if call.hears:
        return grpc.stream_stream_rpc_method_handler(stream)
    if call.streams:
        return grpc.unary_stream_rpc_method_handler(stream)
    return grpc.unary_unary_rpc_method_handler(answer)


async def _refuse(context: Any, error: LndError) -> bytes:
    """Abort the call. `context.abort` raises an exception that gRPC catches."""
    await context.abort(STATUS[int(error.code)], error.text)
    return b""


def _host(peer: str) -> str:
    """The host in gRPC's peer string, "ipv4:HOST:PORT" or "ipv6:[HOST]:PORT"."""
    return unquote(peer).partition(":")[2].rpartition(":")[0].strip("[]")
