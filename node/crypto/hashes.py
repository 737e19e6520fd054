"""The hashes of the BOLTs."""

from hashlib import sha256 as _sha256

import wallycore
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

_BLOCK_SIZE = 64
_INNER_PAD, _OUTER_PAD = (bytes(byte ^ pad for byte in range(256)) for pad in (0x36, 0x5C))


def sha256(data: bytes) -> bytes:
    return _sha256(data).digest()


def hash256(data: bytes) -> bytes:
    """SHA-256 twice, as transaction ids and signature hashes are made."""
    return _sha256(_sha256(data).digest()).digest()


def ripemd160(data: bytes) -> bytes:
    # hashlib has it only where OpenSSL carries its legacy provider, and slower
    return bytes(wallycore.ripemd160(data))


def hash160(data: bytes) -> bytes:
    return bytes(wallycore.hash160(data))


def hmac_sha256(key: bytes, data: bytes) -> bytes:
    """RFC 2104. `hmac.digest` has OpenSSL look the algorithm up at every call, which takes longer than the hashing."""
    block = (key if len(key) <= _BLOCK_SIZE else sha256(key)).ljust(_BLOCK_SIZE, b"\0")
    return _sha256(
        block.translate(_OUTER_PAD) + _sha256(block.translate(_INNER_PAD) + data).digest()
    ).digest()


def hkdf(secret: bytes, info: bytes, length: int = 32) -> bytes:
    """RFC 5869 with SHA-256 and no salt: independent keys out of one strong secret."""
    return HKDF(algorithm=SHA256(), length=length, salt=None, info=info).derive(secret)
