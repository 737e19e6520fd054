"""BOLT 4 attribution data: each hop reports its hold time, and signs what it passes back to the origin.

A hop does not know how far it is from the last one, so it makes an HMAC for each of 20 distances. The data is 230 words
of 4 bytes: 20 hold times, then rows of 20, 19, ... 1 HMACs, the newest hop's first, each with the greatest distance first.
"""

import hmac
from array import array
from collections.abc import Sequence
from hashlib import sha256
from itertools import accumulate
from operator import itemgetter

from msgspec import Struct

from node.crypto.failures import wrap_failure
from node.crypto.onionkeys import onion_key, xor_stream

MAX_HOPS = 20
ATTRIBUTION_SIZE = 920
HOLD_UNIT_MS = 100

_WORD = 4
_MAX_HOLD = (1 << 32) - 1
_FULL_ROW = _WORD * MAX_HOPS  # the size of the hold times too
_STARTS = tuple(accumulate(range(_FULL_ROW, 0, -_WORD), initial=_FULL_ROW))  # of each row, and the end
_ROWS = tuple(map(slice, _STARTS, _STARTS[1:]))
# One hop further up, a row has lost its first HMAC, and the last row is gone.
_shifted_rows = itemgetter(*(slice(row.start + _WORD, row.stop) for row in _ROWS[:-1]))
_downstream_rows = itemgetter(*_ROWS[1:])
_DISTANCES = range(MAX_HOPS - 1, -1, -1)  # in the order of a row
_INNER_PAD, _OUTER_PAD = (bytes(byte ^ pad for byte in range(256)) for pad in (0x36, 0x5C))  # RFC 2104
_BLOCK = 64
_NO_ROWS = tuple(bytes(row.stop - row.start) for row in _ROWS[1:])


class Attribution(Struct, frozen=True):
    """What the origin can verify. Hop 0 is its peer."""

    hold_times_ms: tuple[int, ...] = ()  # of the hops before `broken_at`; a hop may report 0 for "unknown"
    # The first hop whose HMAC is wrong. It or the hop before changed the data, or it does not support attribution.
    broken_at: int | None = None


def attribute(shared_secret: bytes, hold_ms: int, downstream: bytes | None, packet: bytes = b"") -> bytes:
    """The data to send upstream. `packet`: a failure's return packet before this hop wrapped it."""
    hold = min(max(0, hold_ms) // HOLD_UNIT_MS, _MAX_HOLD).to_bytes(_WORD, "big")
    rows = _NO_ROWS if downstream is None else _shifted_rows(downstream)
    holds = (hold + (downstream or b"")[: _FULL_ROW - _WORD]).ljust(_FULL_ROW, b"\0")
    own = _hmacs(shared_secret, packet, _covered(holds, rows, _DISTANCES))
    return _obfuscated(shared_secret, b"".join((holds, own, *rows)))


def _covered(holds: bytes, rows: Sequence[bytes], distances: Sequence[int]) -> list[bytes]:
    """For each distance, the hold times and downstream HMACs that count. Those HMACs are one column of the rows."""
    table = array("I", b"".join([row.ljust(_FULL_ROW) for row in rows]))
    return [
        holds[: _WORD * (distance + 1)]
        + table[MAX_HOPS - 1 - distance : MAX_HOPS * distance : MAX_HOPS].tobytes()
        for distance in distances
    ]


def _hmacs(shared_secret: bytes, packet: bytes, covered: list[bytes]) -> bytes:
    """Truncated, of the packet followed by each of `covered`. They share the hashing of key and packet."""
    key = onion_key(b"um", shared_secret).ljust(_BLOCK, b"\0")
    new_inner, new_outer = (
        sha256(key.translate(_INNER_PAD) + packet).copy,
        sha256(key.translate(_OUTER_PAD)).copy,
    )
    macs = []
    for words in covered:
        inner, outer = new_inner(), new_outer()
        inner.update(words)
        outer.update(inner.digest())
        macs.append(outer.digest()[:_WORD])
    return b"".join(macs)


def verify(shared_secrets: Sequence[bytes], data: bytes, packet: bytes = b"") -> Attribution:
    """As the origin. `packet`: a failure's return packet as it arrived.

    A hop's HMACs are valid for any distance at or beyond that of the last hop that added data, so the route's length serves.
    """
    secrets = shared_secrets[:MAX_HOPS]
    hold_times_ms: list[int] = []
    for hop, secret in enumerate(secrets):
        data, packet = _obfuscated(secret, data), wrap_failure(secret, packet)
        holds, rows, distance = data[:_FULL_ROW], _downstream_rows(data), len(secrets) - 1 - hop
        start = _FULL_ROW + _WORD * (MAX_HOPS - 1 - distance)
        expected = _hmacs(secret, packet, _covered(holds, rows, (distance,)))
        if not hmac.compare_digest(expected, data[start : start + _WORD]):
            return Attribution(tuple(hold_times_ms), hop)
        hold_times_ms.append(int.from_bytes(holds[:_WORD], "big") * HOLD_UNIT_MS)
        # as it was one hop further down, with zeros for what has been dropped since
        data = bytes(_WORD).join((holds[_WORD:] + bytes(_WORD), *rows, b""))
    return Attribution(tuple(hold_times_ms))


def _obfuscated(shared_secret: bytes, data: bytes) -> bytes:
    return xor_stream(onion_key(b"ammagext", shared_secret), data)
