"""The first two acts of BOLT 8: whoever answers correctly has the node's key. No session is opened."""

import hashlib
import socket

from coincurve import PrivateKey
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

ACT_SIZE = 50
NONCE = bytes(12)


def is_node(stream: socket.socket, node_id: bytes, ephemeral: PrivateKey | None = None) -> bool:
    """Raises OSError."""
    ephemeral = ephemeral or PrivateKey()
    ours = ephemeral.public_key.format()
    chaining_key = _hash(b"Noise_XK_secp256k1_ChaChaPoly_SHA256")
    digest = _hash(_hash(_hash(chaining_key + b"lightning") + node_id) + ours)
    chaining_key, cipher = _mix(chaining_key, ephemeral.ecdh(node_id))
    tag = cipher.encrypt(NONCE, b"", digest)
    stream.sendall(b"\0" + ours + tag)
    with stream.makefile("rb") as reader:
        act_two = reader.read(ACT_SIZE)
    if len(act_two) < ACT_SIZE or act_two[0] != 0:
        return False
    theirs = act_two[1:34]
    try:
        _, cipher = _mix(chaining_key, ephemeral.ecdh(theirs))
        cipher.decrypt(NONCE, act_two[34:], _hash(_hash(digest + tag) + theirs))
    except (ValueError, InvalidTag):
        return False
    return True


def _hash(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def _mix(chaining_key: bytes, secret: bytes) -> tuple[bytes, ChaCha20Poly1305]:
    keys = HKDF(hashes.SHA256(), 64, chaining_key, b"").derive(secret)
    return keys[:32], ChaCha20Poly1305(keys[32:])
