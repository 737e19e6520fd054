"""BIP 158 basic block filters: a Golomb-Rice coded set of the scripts that a block pays or spends from."""

from collections.abc import Collection, Iterator
from itertools import accumulate, groupby

import numpy as np
from numpy.typing import NDArray

from node.bitcoin.block import compact_size
from node.bitcoin.transaction import read_count
from node.errors import MalformedMessage

REMAINDER_BITS = 19  # P
FALSE_POSITIVE_ONE_IN = 784_931  # M
SIPHASH_START = (0x736F6D6570736575, 0x646F72616E646F6D, 0x6C7967656E657261, 0x7465646279746573)

Words = NDArray[np.uint64]


def matches(block_filter: bytes, block_hash: bytes, scripts: Collection[bytes]) -> bool:
    """Whether the block may pay or spend from one of the scripts. Raises MalformedMessage."""
    try:
        count, at = read_count(block_filter, 0)
    except IndexError:
        raise MalformedMessage("truncated block filter") from None
    return not set(_hash_scripts(block_hash, scripts, count)).isdisjoint(
        accumulate(_deltas(block_filter[at:], count))
    )


def build(block_hash: bytes, scripts: Collection[bytes]) -> bytes:
    """The filter of these distinct scripts."""
    values = sorted(_hash_scripts(block_hash, scripts, len(scripts)))
    deltas = (divmod(b - a, 1 << REMAINDER_BITS) for a, b in zip([0, *values], values, strict=False))
    bits = "".join(f"{'1' * quotient}0{remainder:0{REMAINDER_BITS}b}" for quotient, remainder in deltas)
    size = -(-len(bits) // 8)
    return compact_size(len(values)) + int(bits.ljust(8 * size, "0") or "0", 2).to_bytes(size, "big")


def _deltas(coded: bytes, count: int) -> Iterator[int]:
    bits, at = f"{int.from_bytes(coded, 'big'):0{8 * len(coded)}b}", 0
    for _ in range(count):
        zero = bits.find("0", at)
        end = zero + 1 + REMAINDER_BITS
        if zero < 0 or end > len(bits):
            raise MalformedMessage("truncated block filter")
        yield (zero - at) << REMAINDER_BITS | int(bits[zero:end], 2)
        at = end


def _hash_scripts(block_hash: bytes, scripts: Collection[bytes], count: int) -> Iterator[int]:
    span = count * FALSE_POSITIVE_ONE_IN
    for size, alike in groupby(sorted(scripts, key=len), len):
        tail = bytes(7 - size % 8) + bytes([size % 256])
        words = np.frombuffer(tail.join(alike) + tail, "<u8").reshape(-1, size // 8 + 1)
        yield from (each * span >> 64 for each in _siphash(block_hash, words).tolist())


def _siphash(key: bytes, words: Words) -> Words:
    """SipHash-2-4 of each row. The key differs for each block, so a rescan hashes all of its scripts for each."""
    halves = np.frombuffer(key[:16], "<u8")
    v = [np.full(len(words), start, np.uint64) ^ halves[n % 2] for n, start in enumerate(SIPHASH_START)]
    for word in words.T:
        v[3] ^= word
        _sip_rounds(v, 2)
        v[0] ^= word
    v[2] ^= 0xFF
    _sip_rounds(v, 4)
    hashes: Words = v[0] ^ v[1] ^ v[2] ^ v[3]
    return hashes


def _sip_rounds(v: list[Words], count: int) -> None:
    for a, b, by in ((0, 1, 13), (2, 3, 16), (0, 3, 21), (2, 1, 17)) * count:
        v[a] += v[b]
        v[b] = _rotate_left(v[b], by) ^ v[a]
        if b == 1:
            v[a] = _rotate_left(v[a], 32)


def _rotate_left(words: Words, by: int) -> Words:
    return words << np.uint64(by) | words >> np.uint64(64 - by)
