"""Macaroons in their V2 binary format: an identifier, caveats, and an HMAC chain that starts at a root key.

Any holder can add caveats, and nobody can remove them. `lncli` adds a timeout to each call. Error texts are
LND's.
"""

import hashlib
import hmac
import ipaddress
from datetime import datetime
from typing import NamedTuple

from lndapi.errors import MAX_NAME_LENGTH, request_error

VERSION = 2
END, LOCATION, NAME, SIGNATURE = 0, 1, 2, 6  # field types
MAX_SIZE = 16_000  # bytes: room for a permission for every call. A field's length then fits two bytes.


class Macaroon(NamedTuple):
    name: bytes  # the identifier
    caveats: tuple[bytes, ...]
    signature: bytes


class CaveatContext(NamedTuple):
    """The time and client address against which caveats are checked."""

    now_s: float
    host: str  # of the TCP connection; never from a header


def make(key: bytes, name: bytes) -> bytes:
    head = bytes([VERSION]) + _field(LOCATION, b"lnd") + _field(NAME, name)
    return head + bytes([END, END]) + _field(SIGNATURE, _signed(key, name, ()))


def read(data: bytes) -> Macaroon:
    """Parse a macaroon without verifying it. Raises LndError."""
    try:
        return _read(data)
    except (ValueError, IndexError) as error:
        raise request_error("cannot determine data format of binary-encoded macaroon") from error


def verify(found: Macaroon, key: bytes, caller: CaveatContext) -> None:
    """Check the signature and the caveats. Raises LndError."""
    if not hmac.compare_digest(_signed(key, found.name, found.caveats), found.signature):
        raise request_error("verification failed: signature mismatch after caveat verification")
    for caveat in found.caveats:
        text = caveat.decode(errors="replace")
        try:
            reason = _rejection_reason(text, caller)
        except ValueError:
            reason = "cannot parse its argument"
        if reason:
            raise request_error(f'caveat "{text[:MAX_NAME_LENGTH]}" not satisfied: {reason}')


def _signed(key: bytes, name: bytes, caveats: tuple[bytes, ...]) -> bytes:
    signature = hmac.digest(key, name, hashlib.sha256)
    for caveat in caveats:
        signature = hmac.digest(signature, caveat, hashlib.sha256)
    return signature


def _rejection_reason(caveat: str, caller: CaveatContext) -> str:
    """Why the caveat is not satisfied; empty if it is. Raises ValueError."""
    condition, _, argument = caveat.partition(" ")
    match condition:
        case "time-before":
            limit = datetime.fromisoformat(argument)
            if limit.tzinfo is None:
                raise ValueError(argument)
            return "" if caller.now_s < limit.timestamp() else "macaroon has expired"
        case "ipaddr":
            return "" if _ip(argument) == _ip(caller.host) else "macaroon locked to different IP address"
        case "iprange":
            is_within = _ip(caller.host) in ipaddress.ip_network(argument, strict=False)
            return "" if is_within else "macaroon locked to different IP range"
        case _:
            return "caveat not recognized"


def _ip(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """A listener on [::] sees IPv4 clients as ::ffff:a.b.c.d."""
    address = ipaddress.ip_address(text.partition("%")[0])
    return (address.ipv4_mapped if address.version == 6 else None) or address


def _field(kind: int, data: bytes) -> bytes:
    size = len(data)
    assert size < MAX_SIZE
    return bytes([kind, size] if size < 0x80 else [kind, size & 0x7F | 0x80, size >> 7]) + data


def _read(data: bytes) -> Macaroon:
    """Raises ValueError or IndexError for a malformed macaroon, or one with a third-party caveat."""
    if len(data) > MAX_SIZE or data[0] != VERSION:
        raise ValueError("no macaroon of ours")
    (name, *caveats), at = _sections(data, 1)
    kind, signature, at = _take(data, at)
    if kind != SIGNATURE or at != len(data):
        raise ValueError("it does not end with its signature")
    return Macaroon(name, tuple(caveats), signature)


def _sections(data: bytes, at: int) -> tuple[list[bytes], int]:
    """The identifiers of the sections, the macaroon's and then its caveats', and the offset after them."""
    names: list[bytes] = []
    while data[at] != END:
        name = None
        while data[at] != END:
            kind, value, at = _take(data, at)
            if kind == NAME:
                name = value
            elif kind != LOCATION:
                raise ValueError("a caveat for others")
        if name is None:
            raise ValueError("a section without a name")
        names.append(name)
        at += 1
    return names, at + 1


def _take(data: bytes, at: int) -> tuple[int, bytes, int]:
    """A field's kind and value, and where the next begins."""
    kind, size, at = data[at], data[at + 1], at + 2
    if size >= 0x80:  # a varint: seven bits a byte, the lowest first
        size, at = size & 0x7F | data[at] << 7, at + 1
    if at + size > len(data) or size >= MAX_SIZE:
        raise ValueError("it breaks off")
    return kind, data[at : at + size], at + size
