"""The REST calls over a WebSocket, as LND's proxy has them: one call a socket, and one JSON object a message.

A WebSocket opens with GET, so `?method=POST` names another method. A body is the client's first message. The HTTP
server hands the connection to aiohttp's protocol, which the node depends on anyway.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

from aiohttp import WSMsgType, web
from google.protobuf.message import Message

from lndapi.authorization import MAX_CALLS, CallAuthorizer
from lndapi.codec.json_mapping import to_plain
from lndapi.errors import GrpcCode, LndError
from lndapi.node import HandlerContext
from lndapi.rest import MACAROON, ROUTES, encode, status_of, stream_lines
from lndapi.rest_requests import has_body, request_of
from lndapi.routes import RestMatch
from node.runtime.http.body import MAX_BODY

METHOD = "method"  # in the query
PROTOCOL = "Sec-WebSocket-Protocol"  # the only header that a browser can set
MAX_HEADER_BYTES = 64 << 10  # a macaroon travels there, in hex
MAX_SOCKETS = MAX_CALLS
PING_S = 30.0  # a client that does not answer within half of that is gone
REQUEST_S = 30.0  # for the message with the body
CLOSE_S = 1.0


class WebSocketInbox:
    """The client's messages, one at a time: the next is not read before the call has taken this one."""

    def __init__(self) -> None:
        self._queue = asyncio.Queue[bytes | str](1)
        self._is_closed = False
        self.get = self._queue.get

    async def put(self, data: bytes | str) -> None:
        if not self._is_closed:
            await self._queue.put(data)

    def close(self) -> None:
        """The call has its request. As in LND, further messages are dropped."""
        self._is_closed = True
        while not self._queue.empty():
            self._queue.get_nowait()


class WebSocketServer:
    def __init__(self, node: HandlerContext, gate: CallAuthorizer) -> None:
        self._node = node
        self._gate = gate
        self._server = web.Server(
            self._serve, handler_cancellation=True, access_log=None, max_field_size=MAX_HEADER_BYTES
        )

    def protocol(self) -> asyncio.Protocol:
        """For a connection that asks for an upgrade."""
        return self._server()

    async def stop(self) -> None:
        await self._server.shutdown(CLOSE_S)

    async def _serve(self, request: web.BaseRequest) -> web.StreamResponse:
        offered = [each.strip() for each in request.headers.get(PROTOCOL, "").split(",")]
        named = [each for each in offered if each.lower().startswith(f"{MACAROON}+")][:1]
        socket = web.WebSocketResponse(
            protocols=named, heartbeat=PING_S, timeout=CLOSE_S, max_msg_size=MAX_BODY, compress=False
        )
        if len(self._server.connections) > MAX_SOCKETS:
            return _last(429, f"{MAX_SOCKETS} WebSockets are open; retry when one has ended")
        if request.method != "GET" or not socket.can_prepare(request):
            return _last(400, "not a WebSocket handshake")
        await socket.prepare(request)
        macaroon = named[0].partition("+")[2] if named else request.headers.get(MACAROON, "")
        inbox = WebSocketInbox()
        tasks = (
            asyncio.create_task(self._call(request, macaroon, socket, inbox), name="call"),
            asyncio.create_task(_read(socket, inbox), name="messages"),
        )
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        await socket.close()
        return socket

    async def _call(
        self, request: web.BaseRequest, macaroon: str, socket: web.WebSocketResponse, inbox: WebSocketInbox
    ) -> None:
        method, match = request.query.get(METHOD) or "GET", None
        with suppress(ConnectionError):
            try:
                match = ROUTES.find(method, request.path)
                async with aclosing(self._answers(request, match, method, macaroon, inbox)) as answers:
                    async for answer in answers:
                        await socket.send_frame(answer, WSMsgType.TEXT)
            except LndError as error:
                shown = {"error": status_of(error)} if match and match.call.streams else status_of(error)
                await socket.send_frame(encode(shown), WSMsgType.TEXT)

    async def _answers(
        self, request: web.BaseRequest, match: RestMatch, method: str, macaroon: str, inbox: WebSocketInbox
    ) -> AsyncGenerator[bytes]:
        """Raises LndError for what an HTTP call would get as its status."""
        call, query = match.call, [each for each in request.query.items() if each[0] != METHOD]
        node = await self._gate.admit(self._node, call, macaroon, request.remote or "")
        if call.hears:
            messages = call.stream(node, _requests(match, method, inbox))
        else:
            message = request_of(match, method, query, await _body(inbox) if has_body(match, method) else b"")
            inbox.close()
            if not call.streams:
                with self._gate.place(call):
                    yield encode(to_plain(await call.answer(node, message)))
                return
            messages = call.stream(node, message)
        async with aclosing(stream_lines(self._gate, call, messages)) as lines:
            async for line, _ in lines:
                yield line.rstrip()


async def _read(socket: web.WebSocketResponse, inbox: WebSocketInbox) -> None:
    """Until the client leaves. Reading also answers its pings."""
    async for message in socket:
        if message.type in (WSMsgType.TEXT, WSMsgType.BINARY):
            await inbox.put(message.data)


async def _body(inbox: WebSocketInbox) -> bytes | str:
    try:
        return await asyncio.wait_for(inbox.get(), REQUEST_S)
    except TimeoutError:
        raise LndError(
            GrpcCode.DEADLINE_EXCEEDED,
            f"no request came within {REQUEST_S:g} s; send it as the first message",
        ) from None


async def _requests(match: RestMatch, method: str, inbox: WebSocketInbox) -> AsyncIterator[Message]:
    while True:
        yield request_of(match, method, (), await inbox.get())


def _last(status: int, text: str) -> web.Response:
    """An error response that closes the connection."""
    response = web.Response(status=status, text=text)
    response.force_close()
    return response
