"""Serves the calls over HTTP and JSON, as LND's REST proxy does."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Any

import msgspec
from google.protobuf.message import Message
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from lndapi.authorization import CallAuthorizer
from lndapi.calls import RpcMethod
from lndapi.codec.json_mapping import to_plain
from lndapi.errors import GrpcCode, LndError, invalid
from lndapi.events import STOPPING
from lndapi.node import HandlerContext
from lndapi.rest_requests import request_of
from lndapi.routes import RestRouter
from lndapi.table import CALLS
from node.errors import Refused
from node.runtime.http.body import read_body

MACAROON = "grpc-metadata-macaroon"
JSON = "application/json"
CLIENT_LEFT = 499
ROUTES = RestRouter(CALLS)

STATUS = {
    GrpcCode.INVALID_ARGUMENT: 400,
    GrpcCode.FAILED_PRECONDITION: 400,
    GrpcCode.UNAUTHENTICATED: 401,
    GrpcCode.PERMISSION_DENIED: 403,
    GrpcCode.NOT_FOUND: 404,
    GrpcCode.ALREADY_EXISTS: 409,
    GrpcCode.RESOURCE_EXHAUSTED: 429,
    GrpcCode.UNIMPLEMENTED: 501,
    GrpcCode.UNAVAILABLE: 503,
    GrpcCode.DEADLINE_EXCEEDED: 504,
}

Lines = AsyncGenerator[tuple[bytes, int]]  # of a stream, each with the status that it would have as the first

encode = msgspec.json.encode


def application(node: HandlerContext, gate: CallAuthorizer) -> ASGIApp:
    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        try:
            response = await _answer(node, gate, Request(scope, receive))
        except LndError as error:
            response = _refusal(error)
        except asyncio.CancelledError:  # the server is stopping, and does not wait for open calls
            response = _refusal(STOPPING)
        await response(scope, receive, send)

    return serve


async def _answer(node: HandlerContext, gate: CallAuthorizer, request: Request) -> Response:
    """Raises LndError."""
    match = ROUTES.find(request.method, request.scope["path"])
    call, host = match.call, request.client.host if request.client else ""
    node = await gate.admit(node, call, request.headers.get(MACAROON, ""), host)
    if call.hears:
        raise LndError(GrpcCode.UNIMPLEMENTED, f"{call.name} streams both ways; use a WebSocket or gRPC")
    try:
        body = await read_body(request)
    except Refused as error:
        raise invalid(str(error)) from error
    message = request_of(match, request.method, request.query_params.multi_items(), body)
    if call.streams:
        return await _stream(stream_lines(gate, call, call.stream(node, message)), request)
    with gate.place(call):
        return Response(encode(to_plain(await call.answer(node, message))), media_type=JSON)


def _refusal(error: LndError) -> Response:
    return Response(encode(status_of(error)), STATUS.get(error.code, 500), media_type=JSON)


def status_of(error: LndError) -> dict[str, Any]:
    return {"code": int(error.code), "message": error.text, "details": []}


async def _stream(lines: Lines, request: Request) -> Response:
    """Stream one JSON object per line. As in LND, nothing is sent before the first, which sets the HTTP status."""
    beginning, leaving = asyncio.ensure_future(_first(lines)), asyncio.ensure_future(request.receive())
    try:
        await asyncio.wait((beginning, leaving), return_when=asyncio.FIRST_COMPLETED)
        if not beginning.done():  # the client left before the first response
            return Response(status_code=CLIENT_LEFT)
    finally:
        leaving.cancel()
        beginning.cancel()
    line, status = beginning.result()
    return StreamingResponse(_bytes(line, lines), status, media_type=JSON)


async def _first(lines: Lines) -> tuple[bytes, int]:
    return await anext(lines, (b"", 200))


async def _bytes(first: bytes, lines: Lines) -> AsyncIterator[bytes]:
    yield first
    async for line, _ in lines:
        yield line


async def stream_lines(gate: CallAuthorizer, call: RpcMethod, messages: AsyncGenerator[Message]) -> Lines:
    try:
        with gate.place(call):
            async with aclosing(messages):
                async for message in messages:
                    yield encode({"result": to_plain(message)}) + b"\n", 200
    except LndError as error:
        yield encode({"error": status_of(error)}) + b"\n", STATUS.get(error.code, 500)
