"""Serves the API calls that standbys forward to the leader."""

import asyncio
from contextlib import suppress

from msgspec import msgpack
from starlette.types import Message

from node.backend.api.server import ApiServer, Rights
from node.backend.node import Node
from node.errors import Refused
from node.runtime import logs
from node.runtime.http.forwarding import (
    BEAT_S,
    FAILURES,
    MAX_FRAME_BYTES,
    ForwardedRequest,
    ForwardingFrameKind,
    ForwardingStream,
    ResponseHead,
)
from node.runtime.tls.certificates import MemberIdentity, MemberRole

MAX_CALLS = 256  # at once; the API of one standby has room for 64
STOP_GRACE_S = 1.0

log = logs.get("api")


class ForwardedCalls:
    """Accepts calls from standbys only. A standby holds the seed, so it is trusted to state its caller's rights."""

    def __init__(self, node: Node, api: ApiServer) -> None:
        self._node = node
        self._api = api
        self._calls: set[asyncio.Task[None]] = set()
        self._is_stopping = False

    def accept(self, transport: asyncio.Transport, member: MemberIdentity) -> None:
        frames = ForwardingStream.of(transport)
        has_room = len(self._calls) < MAX_CALLS and not self._is_stopping
        if not (has_room and self._node.may_speak() and self._is_standby(member)):
            frames.abort()
            return
        task = self._node.runtime.spawn(self._serve(frames, member), "forwarded call")
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)

    async def stop(self) -> None:
        """Calls that still wait are answered as by a server that stops."""
        self._is_stopping = True
        for _ in range(2):
            if self._calls:
                await asyncio.wait(self._calls, timeout=STOP_GRACE_S)
            for task in self._calls:
                task.cancel()

    def _is_standby(self, member: MemberIdentity) -> bool:
        try:
            self._node.membership.registry.check(member)
        except Refused:
            return False
        return member.role is MemberRole.BACKEND

    async def _serve(self, frames: ForwardingStream, member: MemberIdentity) -> None:
        beating = asyncio.ensure_future(self._heartbeat(frames, member))
        try:
            with suppress(*FAILURES):
                await frames.send(ForwardingFrameKind.READY)
                await self._answer(
                    frames,
                    msgpack.decode(
                        (await frames.receive(ForwardingFrameKind.CALL))[1], type=ForwardedRequest
                    ),
                )
        except Exception:  # a stream that fails must not end the backend
            log.exception("api_error", call="forwarded")
        finally:
            beating.cancel()
            frames.close()

    async def _heartbeat(self, frames: ForwardingStream, member: MemberIdentity) -> None:
        """Also ends the streams of a standby that was removed."""
        with suppress(*FAILURES):
            while not self._is_removed(member):
                await asyncio.sleep(BEAT_S)
                await frames.send(ForwardingFrameKind.BEAT)
        frames.abort()

    def _is_removed(self, member: MemberIdentity) -> bool:
        row = self._node.membership.registry.rows.get(member.name)
        return row is None or bool(row.removed_s)

    async def _answer(self, frames: ForwardingStream, call: ForwardedRequest) -> None:
        """As over HTTP, a call goes on when its caller has gone, and a stream ends."""

        async def body() -> bytes:
            return call.body

        async def receive() -> Message:
            with suppress(*FAILURES):
                await frames.receive(silence_s=None)
            return {"type": "http.disconnect"}

        async def send(message: Message) -> None:
            data = message.get("body", b"")
            with suppress(*FAILURES):  # `receive` notices it too
                for at in range(0, len(data), MAX_FRAME_BYTES):
                    await frames.send(ForwardingFrameKind.BODY, data[at : at + MAX_FRAME_BYTES])

        response = await self._api.answer(Rights(call.rights), call.name, body, call.origin)
        with suppress(*FAILURES):
            await frames.send(
                ForwardingFrameKind.HEAD,
                msgpack.encode(ResponseHead(response.status_code, response.media_type or "")),
            )
        await response({"type": "http"}, receive, send)
        await frames.send(ForwardingFrameKind.END)
