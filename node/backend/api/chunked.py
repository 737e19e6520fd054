"""Encodes and sends long lists in chunks, so that they do not stall the event loop."""

from itertools import chain

import msgspec
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from node.runtime.batched_iteration import CHUNK_SIZE as CHUNK_SIZE  # noqa: PLC0414 - released here
from node.runtime.batched_iteration import collect as collect  # noqa: PLC0414 - released here
from node.runtime.batched_iteration import in_batches, pause

SENT_AT_ONCE = 1 << 20  # bytes

encode = msgspec.json.encode


async def encode_json(value: object) -> bytearray:
    """Encode a result, in chunks wherever it has a list. Into one buffer, since a copy of 50 MB is a pause too."""
    buffer = bytearray()
    await _append(buffer, value)
    return buffer


async def _append(buffer: bytearray, value: object) -> None:
    if isinstance(value, list) and value:
        mark = b"["
        async for batch in in_batches(value, CHUNK_SIZE):
            buffer += mark + encode(batch)[1:-1]
            mark = b","
        buffer += b"]"
    elif isinstance(value, dict) and value:
        for number, (name, field) in enumerate(value.items()):
            buffer += (b"," if number else b"{") + encode(str(name)) + b":"
            await _append(buffer, field)
        buffer += b"}"
    else:
        buffer += encode(value)


def entries_of(result: object) -> list[object]:
    """Those of its lists, to be freed in batches once nothing else refers to them."""
    fields = result.values() if isinstance(result, dict) else [result]
    return list(chain.from_iterable(field for field in fields if isinstance(field, list)))


def json_response(encoded: bytearray) -> Response:
    return (
        _LargeResponse(memoryview(encoded)) if len(encoded) > SENT_AT_ONCE else _JsonResponse(bytes(encoded))
    )


class _JsonResponse(Response):
    media_type = "application/json"


class _LargeResponse(_JsonResponse):
    """The HTTP server copies what it is given."""

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        for start in range(0, len(self.body), SENT_AT_ONCE):
            end = start + SENT_AT_ONCE
            await pause()
            await send(
                {
                    "type": "http.response.body",
                    "body": bytes(self.body[start:end]),
                    "more_body": end < len(self.body),
                }
            )
