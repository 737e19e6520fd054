"""Builds and encodes long lists in chunks, so that they do not stall the event loop."""

import asyncio
from collections.abc import Iterable
from typing import TypeVar

import msgspec

T = TypeVar("T")

CHUNK_SIZE = 200  # entries: about a millisecond

encode = msgspec.json.encode


async def collect(entries: Iterable[T]) -> list[T]:
    """Make a list of a lazy iterable, and yield to the event loop after each chunk."""
    made = []
    for entry in entries:
        made.append(entry)
        if len(made) % CHUNK_SIZE == 0:
            await asyncio.sleep(0)
    return made


async def encode_json(value: object) -> bytes:
    """Encode a result, in chunks wherever it has a list."""
    if isinstance(value, list):
        return b"[" + b",".join(await collect(map(encode, value))) + b"]"
    if isinstance(value, dict):
        fields = [encode(str(name)) + b":" + await encode_json(field) for name, field in value.items()]
        return b"{" + b",".join(fields) + b"}"
    return encode(value)
