"""Protobuf's binary encoding, for gRPC."""

from typing import TypeVar

from google.protobuf.message import DecodeError, Message

from lndapi.errors import invalid

M = TypeVar("M", bound=Message)


def encode(message: Message) -> bytes:
    return message.SerializeToString()


def decode(cls: type[M], data: bytes) -> M:
    """Raises LndError."""
    try:
        return cls.FromString(data)
    except DecodeError as error:
        raise invalid(f"the request is not a valid {cls.DESCRIPTOR.full_name}") from error
