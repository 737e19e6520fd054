"""BOLT 4 route blinding: the keys of a blinded path, and the data that its creator encrypts for each hop."""

from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import Struct

from node.crypto.hashes import sha256
from node.crypto.keys import ecdh, mul_secrets, public_key, tweak_mul_point
from node.crypto.onionkeys import onion_key
from node.errors import MalformedMessage

_NONCE = bytes(12)  # each key is used once


class BlindedHopKeys(Struct, frozen=True):
    """The secrets that a hop of a blinded path derives from its path key."""

    path_key: bytes
    shared_secret: bytes
    onion_secret: bytes  # the secret of its blinded node id

    def decrypt(self, encrypted: bytes) -> bytes:
        """Raises MalformedMessage."""
        try:
            return _cipher(self.shared_secret).decrypt(_NONCE, encrypted, None)
        except InvalidTag:
            raise MalformedMessage("encrypted_recipient_data does not decrypt") from None

    def next_path_key(self) -> bytes:
        return tweak_mul_point(self.path_key, sha256(self.path_key + self.shared_secret))


def unblind(node_secret: bytes, path_key: bytes) -> BlindedHopKeys:
    """Raises MalformedMessage if the path key is not on the curve."""
    try:
        shared_secret = ecdh(node_secret, path_key)
    except ValueError:
        raise MalformedMessage("path_key is not on the curve") from None
    return BlindedHopKeys(path_key, shared_secret, mul_secrets(node_secret, _tweak(shared_secret)))


def blind(session_key: bytes, hops: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Each (node id, data) as (blinded node id, encrypted data). The first path key is the session key's point."""
    blinded = []
    for node_id, data in hops:
        shared_secret = ecdh(session_key, node_id)
        encrypted = _cipher(shared_secret).encrypt(_NONCE, data, None)
        blinded.append((tweak_mul_point(node_id, _tweak(shared_secret)), encrypted))
        session_key = mul_secrets(session_key, sha256(public_key(session_key) + shared_secret))
    return blinded


def _tweak(shared_secret: bytes) -> bytes:
    return onion_key(b"blinded_node_id", shared_secret)


def _cipher(shared_secret: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(onion_key(b"rho", shared_secret))
