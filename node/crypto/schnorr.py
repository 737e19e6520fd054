"""BIP 340: tagged hashes and Schnorr signatures. Points are compressed, and their parity is ignored."""

from coincurve import PrivateKey, PublicKeyXOnly

from node.crypto.hashes import sha256


def tagged_hash(tag: bytes, data: bytes) -> bytes:
    return sha256(2 * sha256(tag) + data)


def sign(secret: bytes, digest: bytes) -> bytes:
    """Without auxiliary randomness, so the same input has the same signature."""
    return PrivateKey(secret).sign_schnorr(digest, bytes(32))


def verify(point: bytes, digest: bytes, signature: bytes) -> bool:
    """False also for a malformed point or signature."""
    try:
        return PublicKeyXOnly(point[1:]).verify(signature, digest)
    except ValueError:
        return False
