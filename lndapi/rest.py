"""The calls over HTTP and JSON, as the proxy in front of LND's gRPC has them."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from lndapi.calls import Call
from lndapi.codec.declaration import by_name
from lndapi.codec.plain import from_plain, to_plain
from lndapi.errors import Code, Failed, invalid
from lndapi.gate import Gate
from lndapi.news import STOPPING
from lndapi.node import Node
from lndapi.table import CALLS
from node.errors import Refused
from node.runtime.http.body import read_body

MACAROON = "grpc-metadata-macaroon"
JSON = "application/json"
CLIENT_LEFT = 499
INNER = "__"  # for the dot between a field and one within it, which Starlette's names can't have
BOOLEANS = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}  # as Go reads them

STATUS = {
    Code.INVALID_ARGUMENT: 400,
    Code.FAILED_PRECONDITION: 400,
    Code.UNAUTHENTICATED: 401,
    Code.PERMISSION_DENIED: 403,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.DEADLINE_EXCEEDED: 504,
}

Lines = AsyncIterator[tuple[bytes, int]]  # of a stream, each with the status that it would have as the first

encode = msgspec.json.encode


def application(node: Node, gate: Gate) -> Starlette:
    places = [(method, path, call) for call in CALLS for method, path in call.places]
    places.sort(key=lambda place: "{" in place[1])  # what is written out goes first
    routes = [
        Route(path.replace(".", INNER), partial(_answer, node, gate, call), methods=[method])
        for method, path, call in places
    ]
    return Starlette(routes=routes, exception_handlers={404: _unknown, 405: _other_method})


async def _unknown(request: Request, _: Exception) -> Response:
    return _refusal(Failed(Code.NOT_FOUND, "Not Found"))


async def _other_method(request: Request, _: Exception) -> Response:
    return _refusal(Failed(Code.UNIMPLEMENTED, "Method Not Allowed"))


async def _answer(node: Node, gate: Gate, call: Call, request: Request) -> Response:
    try:
        return await _answered(node, gate, call, request)
    except asyncio.CancelledError:  # the server ends, and waits for nobody who waits
        return _refusal(STOPPING)


async def _answered(node: Node, gate: Gate, call: Call, request: Request) -> Response:
    host = request.client.host if request.client else ""
    try:
        node = await gate.admit(node, call, request.headers.get(MACAROON, ""), host)
        message = await _message(call, request)
        if call.streams:
            return await _stream(_lines(gate, call, call.stream(node, message)), request)
        with gate.place(call):
            return Response(encode(to_plain(await call.answer(node, message))), media_type=JSON)
    except Failed as error:
        return _refusal(error)


def _refusal(error: Failed) -> Response:
    return Response(encode(_status(error)), STATUS.get(error.code, 500), media_type=JSON)


def _status(error: Failed) -> dict[str, Any]:
    return {"code": int(error.code), "message": error.text, "details": []}


async def _stream(lines: Lines, request: Request) -> Response:
    """A JSON object a line. The status is that of the first, as LND has it: until then, nothing is sent."""
    beginning, leaving = asyncio.ensure_future(_first(lines)), asyncio.ensure_future(request.receive())
    try:
        await asyncio.wait((beginning, leaving), return_when=asyncio.FIRST_COMPLETED)
        if not beginning.done():  # the client went before there was anything to say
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


async def _lines(gate: Gate, call: Call, messages: AsyncGenerator[Message]) -> Lines:
    try:
        with gate.place(call):
            async with aclosing(messages):
                async for message in messages:
                    yield encode({"result": to_plain(message)}) + b"\n", 200
    except Failed as error:
        yield encode({"error": _status(error)}) + b"\n", STATUS.get(error.code, 500)


async def _message(call: Call, request: Request) -> Message:
    """From the body, the query and the path; the path says more than the others."""
    try:
        body = await read_body(request)
    except Refused as error:
        raise invalid(str(error)) from error
    try:
        fields = msgspec.json.decode(body) if body else {}
    except (msgspec.MsgspecError, RecursionError) as error:
        raise invalid(f"the body is no JSON: {error}") from error
    if not isinstance(fields, dict):
        raise invalid("the body: an object is needed")
    texts: dict[str, list[str]] = {}
    for name, text in (*request.query_params.multi_items(), *request.path_params.items()):
        texts.setdefault(name, []).append(text)
    for name, values in texts.items():
        _put(fields, call.request, name.replace(INNER, ".").split("."), values)
    return from_plain(call.request, fields, call.fields.unknown_keys)


def _put(fields: dict[str, Any], cls: type[Message], path: list[str], texts: list[str]) -> None:
    """Sets a field that the URL names, as JSON would have it: `a.b=1` within a message, `a[b]=1` in a map."""
    name, _, key = path[0].removesuffix("]").partition("[")
    slot = by_name(cls).get(name)
    if slot is None or slot.is_map != bool(key) or (len(path) > 1 and (slot.message is None or slot.is_list)):
        fields[".".join(path)] = texts[-1]  # refused as any unknown key is
    elif key or len(path) > 1:
        inner = fields.setdefault(slot.word, {})
        if not isinstance(inner, dict):
            raise invalid(f"{slot.word}: an object is needed")
        if slot.message is None or key:
            inner[key] = texts[-1]
        else:
            _put(inner, slot.message, path[1:], texts)
    else:
        is_bool = slot.kind == FieldDescriptor.TYPE_BOOL
        values = [BOOLEANS.get(text.lower(), text) if is_bool else text for text in texts]
        fields.pop(slot.json_name, None)
        fields[slot.word] = values if slot.is_list else values[-1]
