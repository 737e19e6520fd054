"""BOLT 4 error onions: creates, wraps and decrypts failure packets."""

import hmac
from collections.abc import Sequence

from node.crypto.hashes import hmac_sha256
from node.crypto.onionkeys import onion_key, xor_stream

# BOLT 4, erring node: the length of message plus padding, so that the size reveals nothing
PADDED_LENGTH = 256
# BOLT 4, origin node: always decrypt this many times, so that timing does not reveal the route's length
MAX_ROUTE_HOPS = 27

_HMAC_LENGTH = 32
_DUMMY_SECRETS = (bytes(32),) * MAX_ROUTE_HOPS


def build_failure(shared_secret: bytes, failure_message: bytes) -> bytes:
    """The return packet of the erring node, its own layer included."""
    padding = bytes(max(0, PADDED_LENGTH - len(failure_message)))  # bolt4.errors.padding
    body = b"".join(
        (
            len(failure_message).to_bytes(2, "big"),
            failure_message,
            len(padding).to_bytes(2, "big"),
            padding,
        )
    )
    return wrap_failure(shared_secret, hmac_sha256(onion_key(b"um", shared_secret), body) + body)


def wrap_failure(shared_secret: bytes, packet: bytes) -> bytes:
    """Add this hop's layer to a packet on its way back."""
    return xor_stream(onion_key(b"ammag", shared_secret), packet)


def unwrap_failure(shared_secrets: Sequence[bytes], packet: bytes) -> tuple[int, bytes] | None:
    """The index of the failing hop (0 is the first) and its message. None if no hop's HMAC matches."""
    found = None
    # bolt4.errors.rounds
    for index, secret in enumerate((*shared_secrets, *_DUMMY_SECRETS)[:MAX_ROUTE_HOPS]):
        packet = wrap_failure(secret, packet)
        body = packet[_HMAC_LENGTH:]
        expected = hmac_sha256(onion_key(b"um", secret), body)
        genuine = hmac.compare_digest(expected, packet[:_HMAC_LENGTH])
        if genuine and found is None and index < len(shared_secrets):
            found = index, body[2 : 2 + int.from_bytes(body[:2], "big")]
    return found
