"""Reads an HTTP request body, up to a size limit."""

from starlette.requests import ClientDisconnect, Request

from node.errors import Refused

MAX_BODY = 1 << 20  # no call has arguments of that size


async def read_body(request: Request) -> bytes:
    """Read the body, checking its size as it arrives. Raises Refused."""
    body = bytearray()
    try:
        async for chunk in request.stream():
            body += chunk
            if len(body) > MAX_BODY:
                raise Refused("the request is too large")
    except ClientDisconnect as error:
        raise Refused("the request broke off") from error
    return bytes(body)
