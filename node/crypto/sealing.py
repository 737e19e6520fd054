"""Authenticated encryption, under a key from the seed, of data that others store for us."""

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from node.crypto.hashes import hkdf, hmac_sha256

SALT_SIZE = 32
SEAL_SIZE = SALT_SIZE + 16  # overhead of `seal`
NONCE = bytes(12)  # each key is used once


def seal(secret: bytes, data: bytes) -> bytes:
    """Encrypt with a key derived from the secret and the data, so no key is reused and no nonce is needed."""
    salt = hmac_sha256(hkdf(secret, b"salt"), data)
    # bolt1.peer_storage.our_seal
    return salt + ChaCha20Poly1305(hkdf(secret, b"seal" + salt)).encrypt(NONCE, data, None)


def unseal(secret: bytes, sealed: bytes) -> bytes | None:
    """The plaintext, or None unless it was encrypted with this secret and is unchanged."""
    salt, text = sealed[:SALT_SIZE], sealed[SALT_SIZE:]
    try:
        return ChaCha20Poly1305(hkdf(secret, b"seal" + salt)).decrypt(NONCE, text, None)
    except InvalidTag:
        return None
