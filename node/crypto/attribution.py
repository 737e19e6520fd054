"""BOLT 4 attribution data: each hop reports its hold time, and signs what it passes back to the origin.

A hop does not know how far it is from the last one, so it makes an HMAC for each of 20 distances. The data is 230 words
of 4 bytes: 20 hold times, then rows of 20, 19, ... 1 HMACs, the newest hop's first, each with the greatest distance first.
"""

import hmac
import struct
from collections.abc import Sequence
from hashlib import sha256
from itertools import accumulate
from operator import itemgetter

from msgspec import Struct

from node.crypto.failures import wrap_failure
from node.crypto.hashes import hmac_sha256
from node.crypto.onionkeys import onion_key, xor_stream

MAX_HOPS = 20
ATTRIBUTION_SIZE = 920
HOLD_UNIT_MS = 100

_WORD = 4
_MAX_HOLD = (1 << 32) - 1
_WORDS = struct.Struct("4s" * (ATTRIBUTION_SIZE // _WORD))
_ZERO = bytes(_WORD)
_ROWS = tuple(accumulate(range(MAX_HOPS, 1, -1), initial=MAX_HOPS))  # where each begins
_DISTANCES = range(MAX_HOPS - 1, -1, -1)  # in the order of a row
_INNER_PAD, _OUTER_PAD = (bytes(byte ^ pad for byte in range(256)) for pad in (0x36, 0x5C))  # RFC 2104
_BLOCK = 64


def _place(hop: int, distance: int) -> int:
    """Of the HMAC by the hop that is `hop` further down, for that distance from the last one."""
    return _ROWS[hop] + MAX_HOPS - 1 - hop - distance


def _covered(distance: int) -> tuple[int, ...]:
    """The words that the newest hop's HMAC for this distance covers."""
    return (*range(distance + 1), *(_place(hop, distance - hop) for hop in range(1, distance + 1)))


# For each word, where it was one hop further down; the new hop's own words have no such place.
_ORIGINS = {hop + 1: hop for hop in range(MAX_HOPS - 1)} | {
    _place(hop + 1, distance): _place(hop, distance)
    for hop in range(MAX_HOPS - 1)
    for distance in range(MAX_HOPS - 1 - hop)
}
_PLACES = range(ATTRIBUTION_SIZE // _WORD)
# These index the words with one more appended: the new hold time, or zeros.
_shifted = itemgetter(*(_ORIGINS.get(place, -1) for place in _PLACES))
_unshifted = itemgetter(*({old: new for new, old in _ORIGINS.items()}.get(place, -1) for place in _PLACES))
_all_covered = itemgetter(*(place for distance in _DISTANCES for place in _covered(distance)))
_ENDS = tuple(accumulate((_WORD * len(_covered(distance)) for distance in _DISTANCES), initial=0))
_SPANS = tuple(map(slice, _ENDS, _ENDS[1:]))
_ZEROS = tuple(bytes(2 * _WORD * distance) for distance in _DISTANCES)


class Attribution(Struct, frozen=True):
    """What the origin can verify. Hop 0 is its peer."""

    hold_times_ms: tuple[int, ...] = ()  # of the hops before `broken_at`; a hop may report 0 for "unknown"
    # The first hop whose HMAC is wrong. It or the hop before changed the data, or it does not support attribution.
    broken_at: int | None = None


def attribute(shared_secret: bytes, hold_ms: int, downstream: bytes | None, packet: bytes = b"") -> bytes:
    """The data to send upstream. `packet`: a failure's return packet before this hop wrapped it."""
    hold = min(max(0, hold_ms) // HOLD_UNIT_MS, _MAX_HOLD).to_bytes(_WORD, "big")
    if downstream is None:
        data, covered = hold.ljust(ATTRIBUTION_SIZE, b"\0"), [hold + zeros for zeros in _ZEROS]
    else:
        words = _shifted((*_WORDS.unpack(downstream), hold))
        data, joined = b"".join(words), b"".join(_all_covered(words))
        covered = [joined[span] for span in _SPANS]
    row = _hmacs(onion_key(b"um", shared_secret), packet, covered)
    return _obfuscated(shared_secret, data[: _WORD * _ROWS[0]] + row + data[_WORD * _ROWS[1] :])


def _hmacs(key: bytes, packet: bytes, covered: list[bytes]) -> bytes:
    """Truncated, of the packet followed by each of `covered`. They share the hashing of key and packet."""
    key = key.ljust(_BLOCK, b"\0")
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
        words = _WORDS.unpack(_obfuscated(secret, data))
        packet = packet and wrap_failure(secret, packet)
        distance = len(secrets) - 1 - hop
        covered = b"".join(words[place] for place in _covered(distance))
        expected = hmac_sha256(onion_key(b"um", secret), packet + covered)[:_WORD]
        if not hmac.compare_digest(expected, words[_place(0, distance)]):
            return Attribution(tuple(hold_times_ms), hop)
        hold_times_ms.append(int.from_bytes(words[0], "big") * HOLD_UNIT_MS)
        data = b"".join(_unshifted((*words, _ZERO)))
    return Attribution(tuple(hold_times_ms))


def _obfuscated(shared_secret: bytes, data: bytes) -> bytes:
    return xor_stream(onion_key(b"ammagext", shared_secret), data)
