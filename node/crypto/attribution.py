"""BOLT 4 attribution data: per-hop hold times and HMACs, which the payer verifies.

A hop does not know how far it is from the last one, so it makes an HMAC for each of 20 distances. The data is 230 words
of 4 bytes: 20 hold times, then rows of 20, 19, ... 1 HMACs, the newest hop's first, each with the greatest distance first.
"""

import hmac
from collections.abc import Iterable, Sequence
from itertools import accumulate
from operator import itemgetter

import numpy as np
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC
from msgspec import Struct

from node.crypto.failures import wrap_failure
from node.crypto.onionkeys import onion_key, xor_stream

MAX_HOPS = 20
ATTRIBUTION_SIZE = 920
HOLD_UNIT_MS = 100

_WORD = 4
_WORDS = np.dtype(np.uint32)  # only moved about, so their byte order does not matter
_MAX_HOLD = (1 << 32) - 1
_NO_DATA = bytes(ATTRIBUTION_SIZE)
_SHA256 = SHA256()

# Positions, in words. Every forward passes here, so the words are gathered by table, in one call each time.
*_ROW_STARTS, _END = accumulate(range(MAX_HOPS, 0, -1), initial=MAX_HOPS)
_OWN_ROW = slice(_ROW_STARTS[0], _ROW_STARTS[1])
# Where each word moves at a hop: hold times and rows shift by one, and each row loses its first HMAC.
_MOVES = {hop: hop + 1 for hop in range(MAX_HOPS - 1)} | {
    _ROW_STARTS[row - 1] + 1 + column: _ROW_STARTS[row] + column
    for row in range(1, MAX_HOPS)
    for column in range(MAX_HOPS - row)
}
_MOVES_BACK = {after: before for before, after in _MOVES.items()}
# A word without a source is read from the position after the data.
_UPSTREAM = np.array([_MOVES_BACK.get(word, _END) for word in range(_END)])
_DOWNSTREAM = np.array([_MOVES.get(word, _END) for word in range(_END)])
# What each HMAC of the own row covers: the hold times up to its distance, and the same column of the later rows.
_COVERED = [
    np.array([*range(MAX_HOPS - column), *(start + column for start in _ROW_STARTS[1 : MAX_HOPS - column])])
    for column in range(MAX_HOPS)
]
_ALL_COVERED = np.concatenate(_COVERED)
_CUTS = tuple(accumulate((_WORD * len(words) for words in _COVERED), initial=0))
_by_column = itemgetter(*map(slice, _CUTS, _CUTS[1:]))


class VerifiedAttribution(Struct, frozen=True):
    """The hold times that the payer could verify, and the first hop whose HMAC is bad. Hop 0 is its peer."""

    hold_times_ms: tuple[int, ...] = ()  # of the hops before `broken_at`; a hop may report 0 for "unknown"
    # The first hop whose HMAC is wrong. It or the hop before changed the data, or it does not support attribution.
    broken_at: int | None = None


def attribute(shared_secret: bytes, hold_ms: int, downstream: bytes | None, packet: bytes = b"") -> bytes:
    """The data to send upstream. `packet`: a failure's return packet, or a fulfillment_payload, before this hop wrapped it."""
    hold = min(max(0, hold_ms) // HOLD_UNIT_MS, _MAX_HOLD).to_bytes(_WORD, "big")
    words = np.frombuffer((downstream or _NO_DATA) + hold, _WORDS)[_UPSTREAM]
    macs = _hmacs(shared_secret, packet, _by_column(words[_ALL_COVERED].tobytes()))
    words[_OWN_ROW] = np.frombuffer(macs, _WORDS)[:: SHA256.digest_size // _WORD]
    return _obfuscate(shared_secret, words.tobytes())


def _hmacs(shared_secret: bytes, packet: bytes, covered: Iterable[bytes]) -> bytes:
    """The untruncated HMACs of the packet followed by each of `covered`. Key and packet are hashed once."""
    shared = HMAC(onion_key(b"um", shared_secret), _SHA256)
    shared.update(packet)
    macs = []
    for words in covered:
        mac = shared.copy()
        mac.update(words)
        macs.append(mac.finalize())
    return b"".join(macs)


def verify(
    shared_secrets: Sequence[bytes], data: bytes, packet: bytes = b"", *, is_fulfill: bool = False
) -> VerifiedAttribution:
    """Verify attribution data as the payer. `packet`: the failure packet or fulfillment_payload, as it arrived.

    A hop's HMACs are valid for any distance at or beyond that of the last hop that added data, so the route's length serves.
    """
    secrets = shared_secrets[:MAX_HOPS]
    hold_times_ms: list[int] = []
    for hop, secret in enumerate(secrets):
        if is_fulfill and hop == len(shared_secrets) - 1:
            packet = b""  # the payee's HMACs do not cover its own payload
        data, packet = _obfuscate(secret, data), wrap_failure(secret, packet)
        words, column = np.frombuffer(data + bytes(_WORD), _WORDS), MAX_HOPS - len(secrets) + hop
        expected = _hmacs(secret, packet, (words[_COVERED[column]].tobytes(),))[:_WORD]
        if not hmac.compare_digest(expected, words[_OWN_ROW][column].tobytes()):
            return VerifiedAttribution(tuple(hold_times_ms), hop)
        hold_times_ms.append(int.from_bytes(data[:_WORD], "big") * HOLD_UNIT_MS)
        data = words[_DOWNSTREAM].tobytes()  # with zeros for what has been dropped since
    return VerifiedAttribution(tuple(hold_times_ms))


def _obfuscate(shared_secret: bytes, data: bytes) -> bytes:
    return xor_stream(onion_key(b"ammagext", shared_secret), data)
