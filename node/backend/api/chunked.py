"""Encodes long lists in chunks, so that they do not stall the event loop."""

import msgspec

from node.runtime.batched_iteration import CHUNK_SIZE as CHUNK_SIZE  # noqa: PLC0414 - released here
from node.runtime.batched_iteration import collect as collect  # noqa: PLC0414 - released here

encode = msgspec.json.encode


async def encode_json(value: object) -> bytes:
    """Encode a result, in chunks wherever it has a list."""
    if isinstance(value, list):
        return b"[" + b",".join(await collect(map(encode, value))) + b"]"
    if isinstance(value, dict):
        fields = [encode(str(name)) + b":" + await encode_json(field) for name, field in value.items()]
        return b"{" + b",".join(fields) + b"}"
    return encode(value)
