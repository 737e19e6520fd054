"""XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha), which `cryptography` lacks, from its ChaCha20."""

from struct import Struct

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.ciphers.algorithms import ChaCha20

NONCE_SIZE, TAG_SIZE = 24, 16

_CONSTANT = b"expand 32-byte k"
_WORDS = Struct("<8I")
_BLOCK = bytes(64)


def encrypt(key: bytes, nonce: bytes, data: bytes) -> bytes:
    """The nonce, the ciphertext and the tag."""
    return nonce + ChaCha20Poly1305(hchacha20(key, nonce[:16])).encrypt(bytes(4) + nonce[16:], data, None)


def decrypt(key: bytes, sealed: bytes) -> bytes | None:
    """The reverse of `encrypt`; None for another key or changed bytes."""
    if len(sealed) < NONCE_SIZE + TAG_SIZE:
        return None
    cipher = ChaCha20Poly1305(hchacha20(key, sealed[:16]))
    try:
        return cipher.decrypt(bytes(4) + sealed[16:NONCE_SIZE], sealed[NONCE_SIZE:], None)
    except InvalidTag:
        return None


def hchacha20(key: bytes, nonce: bytes) -> bytes:
    """The first and last row of a ChaCha20 block, before the initial state is added to it."""
    block = Cipher(ChaCha20(key, nonce), None).encryptor().update(_BLOCK)
    added, initial = _WORDS.unpack(block[:16] + block[48:]), _WORDS.unpack(_CONSTANT + nonce)
    return _WORDS.pack(*[(word - part) & 0xFFFFFFFF for word, part in zip(added, initial, strict=True)])
