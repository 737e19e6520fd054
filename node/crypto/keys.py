"""ECDSA, ECDH and point arithmetic on secp256k1, as thin calls into libsecp256k1.

Points are 33 compressed bytes, secrets and digests 32, and signatures 64 (compact, low S). Verification
reports bad data by its return value; the other functions raise ValueError. Only the cache of parsed points is
shared between calls, so any thread may call.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from coincurve._libsecp256k1 import ffi, lib
from coincurve.context import GLOBAL_CONTEXT

# Parsing a point costs a square root, an eighth of a verification. Room for every node of the public
# network (some 17 thousand) and the HTLC keys of the busiest channels; about 250 bytes each.
MAX_PARSED_POINTS = 32_768

_CONTEXT = GLOBAL_CONTEXT.ctx
_NULL = ffi.NULL
_POINT = ffi.typeof("secp256k1_pubkey *")
_SIGNATURE = ffi.typeof("secp256k1_ecdsa_signature *")
_RECOVERABLE = ffi.typeof("secp256k1_ecdsa_recoverable_signature *")
_BYTES_32 = ffi.typeof("unsigned char[32]")
_BYTES_33 = ffi.typeof("unsigned char[33]")
_BYTES_64 = ffi.typeof("unsigned char[64]")
_SIZE = ffi.typeof("size_t *")

_new, _buffer = ffi.new, ffi.buffer
_parse_signature = lib.secp256k1_ecdsa_signature_parse_compact
_verify_signature = lib.secp256k1_ecdsa_verify
_sign = lib.secp256k1_ecdsa_sign
_serialize_signature = lib.secp256k1_ecdsa_signature_serialize_compact


def is_valid_point(point: bytes) -> bool:
    return _parsed(point) is not None


def is_valid_secret(secret: bytes) -> bool:
    return len(secret) == 32 and bool(lib.secp256k1_ec_seckey_verify(_CONTEXT, secret))


def public_key(secret: bytes) -> bytes:
    point = _new(_POINT)
    _must(len(secret) == 32 and lib.secp256k1_ec_pubkey_create(_CONTEXT, point, secret))
    return _serialize_point(point)


def verify(point: bytes, digest: bytes, signature: bytes) -> bool:
    """Whether `signature` is a low-S signature of `digest` by `point`. False for malformed input."""
    return _are_signed(_parsed(point), ((digest, signature),))


def verify_once(point: bytes, digest: bytes, signature: bytes) -> bool:
    """`verify` for a key that is used once. It bypasses the cache of parsed points."""
    return _are_signed(_parse(point), ((digest, signature),))


def verify_all(point: bytes, signed: Iterable[tuple[bytes, bytes]]) -> bool:
    """`verify` for each (digest, signature)."""
    return _are_signed(_parsed(point), signed)


def _are_signed(key: Any | None, signed: Iterable[tuple[bytes, bytes]]) -> bool:
    parsed = _new(_SIGNATURE)
    for digest, signature in signed:
        if key is None or len(digest) != 32 or len(signature) != 64:
            return False
        # libsecp256k1 refuses a high S by itself
        if not (
            _parse_signature(_CONTEXT, parsed, signature) and _verify_signature(_CONTEXT, parsed, digest, key)
        ):
            return False
    return True


def sign(secret: bytes, digest: bytes) -> bytes:
    """The RFC 6979 signature, low S, compact."""
    return sign_all(secret, (digest,))[0]


def sign_all(secret: bytes, digests: Iterable[bytes]) -> tuple[bytes, ...]:
    """`sign` for each digest."""
    signature, out, signatures = _new(_SIGNATURE), _new(_BYTES_64), []
    compact = _buffer(out)
    for digest in digests:
        _must(len(secret) == len(digest) == 32 and _sign(_CONTEXT, signature, digest, secret, _NULL, _NULL))
        _serialize_signature(_CONTEXT, out, signature)  # bolt3.signatures.compact
        signatures.append(compact[:])
    return tuple(signatures)


def sign_recoverable(secret: bytes, digest: bytes) -> bytes:
    """65 bytes: the compact signature, then the recovery id, as BOLT 11 carries it."""
    signature, out, recovery_id = _new(_RECOVERABLE), _new(_BYTES_64), ffi.new("int *")
    _must(
        len(secret) == 32
        and len(digest) == 32
        and lib.secp256k1_ecdsa_sign_recoverable(_CONTEXT, signature, digest, secret, _NULL, _NULL)
    )
    lib.secp256k1_ecdsa_recoverable_signature_serialize_compact(_CONTEXT, out, recovery_id, signature)
    return bytes(_buffer(out)) + bytes((recovery_id[0],))


def recover(digest: bytes, signature: bytes) -> bytes | None:
    """The point that made this 65-byte signature, or None when there is none."""
    if len(digest) != 32 or len(signature) != 65 or signature[64] > 3:
        return None
    parsed, point = _new(_RECOVERABLE), _new(_POINT)
    found = lib.secp256k1_ecdsa_recoverable_signature_parse_compact(
        _CONTEXT, parsed, signature, signature[64]
    ) and lib.secp256k1_ecdsa_recover(_CONTEXT, point, parsed, digest)
    return _serialize_point(point) if found else None


def ecdh(secret: bytes, point: bytes) -> bytes:
    """SHA-256 of the compressed shared point."""
    out = _new(_BYTES_32)
    key = _parsed(point)
    _must(
        key is not None and len(secret) == 32 and lib.secp256k1_ecdh(_CONTEXT, out, key, secret, _NULL, _NULL)
    )
    return bytes(_buffer(out))


def tweak_add_point(point: bytes, scalar: bytes) -> bytes:
    """The sum of a point and scalar * G."""
    # libsecp256k1's own tweak multiplies the point by one on the way: an eighth slower, measured
    key, tweak = _parsed(point), _new(_POINT)
    _must(key is not None and len(scalar) == 32 and lib.secp256k1_ec_pubkey_create(_CONTEXT, tweak, scalar))
    return _serialize_point(_sum(key, tweak))


def tweak_mul_point(point: bytes, scalar: bytes) -> bytes:
    """The product of a scalar and a point."""
    return _serialize_point(_product(point, scalar))


def add_points(a: bytes, b: bytes) -> bytes:
    return _serialize_point(_sum(_parsed(a), _parsed(b)))


def add_products(a: bytes, x: bytes, b: bytes, y: bytes) -> bytes:
    """The point x * a + y * b."""
    return _serialize_point(_sum(_product(a, x), _product(b, y)))


def add_product_and_public_key(a: bytes, x: bytes, secret: bytes) -> bytes:
    """The point x * a + secret * G. Multiplying G takes half the time of multiplying another point."""
    key = _new(_POINT)
    _must(len(secret) == 32 and lib.secp256k1_ec_pubkey_create(_CONTEXT, key, secret))
    return _serialize_point(_sum(_product(a, x), key))


def add_secrets(a: bytes, b: bytes) -> bytes:
    return _tweaked_secret(lib.secp256k1_ec_seckey_tweak_add, a, b)


def mul_secrets(a: bytes, b: bytes) -> bytes:
    return _tweaked_secret(lib.secp256k1_ec_seckey_tweak_mul, a, b)


def _tweaked_secret(tweak: Any, secret: bytes, scalar: bytes) -> bytes:
    out = _new(_BYTES_32, secret)
    _must(len(secret) == 32 and len(scalar) == 32 and tweak(_CONTEXT, out, scalar))
    return bytes(_buffer(out))


def _parse(point: bytes) -> Any | None:
    if len(point) != 33:
        return None
    key = _new(_POINT)
    return key if lib.secp256k1_ec_pubkey_parse(_CONTEXT, key, point, 33) else None


# shared by all callers: to be read, never changed
_parsed = lru_cache(maxsize=MAX_PARSED_POINTS)(_parse)


def _product(point: bytes, scalar: bytes) -> Any:
    key = _parsed(point)
    _must(key is not None and len(scalar) == 32)
    product = _new(_POINT, key[0])  # type: ignore[index]  # _must refuses None
    _must(lib.secp256k1_ec_pubkey_tweak_mul(_CONTEXT, product, scalar))
    return product


def _sum(a: Any, b: Any) -> Any:
    total = _new(_POINT)
    _must(a is not None and b is not None and lib.secp256k1_ec_pubkey_combine(_CONTEXT, total, (a, b), 2))
    return total


def _serialize_point(point: Any) -> bytes:
    out, size = _new(_BYTES_33), _new(_SIZE, 33)
    lib.secp256k1_ec_pubkey_serialize(_CONTEXT, out, size, point, lib.SECP256K1_EC_COMPRESSED)
    return bytes(_buffer(out))


def _must(done: object) -> None:
    """Raise ValueError for an invalid point or secret: our own bug, unless a peer's key came unchecked, as to
    `ecdh`.
    """
    if not done:
        raise ValueError("invalid point, secret or scalar")
