"""Bytes and streams as LND's REST API writes them."""

import base64
import json


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def url64(text: str) -> str:
    return base64.urlsafe_b64encode(bytes.fromhex(text)).decode()


async def lines(response):
    """Of a stream, until it ends."""
    return [json.loads(line) async for line in response.content]
