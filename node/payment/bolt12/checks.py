"""Checks that the readers of offers, invoice requests and invoices share. Each raises MalformedMessage."""

from node.crypto.keys import is_valid_point
from node.errors import MalformedMessage
from node.payment import blinded_path
from node.payment.bolt12 import records
from node.wire.blinding import BlindedPath
from node.wire.features import Features

BITCOIN = bytes.fromhex("6fe28c0ab6f1b372c1a6a246ae63f74f931e8365e15a089c68d6190000000000")
NO_FEATURES = Features()


def check_types(stream: bytes, ranges: records.Ranges) -> None:
    if (number := records.first_outside(stream, ranges)) is not None:
        raise MalformedMessage(f"TLV type {number} does not belong in it")


def check_features(field: str, features: bytes | None, known: Features = NO_FEATURES) -> None:
    if (bit := unknown_even_bit(features, known)) is not None:
        raise MalformedMessage(f"{field} requires feature bit {bit}, which this node does not support")


def unknown_even_bit(features: bytes | None, known: Features = NO_FEATURES) -> int | None:
    """The lowest unknown even bit. Uses masks, since the sender chooses the number of bits."""
    even = int.from_bytes(b"\x55" * len(features or b""), "big")
    unknown = Features.from_bytes(features or b"").bits & even & ~(known.bits | known.bits >> 1)
    return (unknown & -unknown).bit_length() - 1 if unknown else None


def check_point(field: str, point: bytes | None) -> None:
    if point is not None and not is_valid_point(point):
        raise MalformedMessage(f"{field} is not a valid public key")


def check_paths(field: str, paths: tuple[BlindedPath, ...] | None) -> None:
    """The codec has refused a path without hops."""
    if paths is not None and not paths:
        raise MalformedMessage(f"{field} is empty")
    if not all(map(blinded_path.is_valid, paths or ())):
        raise MalformedMessage(f"{field} has an invalid public key")
