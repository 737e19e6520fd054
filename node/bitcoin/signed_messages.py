"""Messages signed with the key of an address: the "Bitcoin Signed Message" format, as LND and Electrum use it for SegWit.

A Taproot address signs with its internal key, as in LND.
"""

import base64
import re

import wallycore as wally

from node.bitcoin.scripts import OP_1, PUSH_32, p2wpkh
from node.crypto.hashes import hash256
from node.crypto.keys import public_key, recover, sign_recoverable

PREFIX = b"Bitcoin Signed Message:\n"
SIZE = 65
# The first byte is one of these plus the recovery id. BIP 137 adds 35 and 39 for SegWit, which hardware wallets use.
UNCOMPRESSED, COMPRESSED, LAST_HEADER = 27, 31, 42
HARDENED = 1 << 31

_RANGED_KEY = re.compile(r"([xt]prv\w+)((?:/\d+[h']?)*)/\*\)")


def sign(secret: bytes, message: bytes) -> str:
    signature = sign_recoverable(secret, _digest(message))
    return base64.b64encode(bytes([COMPRESSED + signature[64]]) + signature[:64]).decode()


def secret_in(descriptor: str, index: int, script: bytes) -> bytes | None:
    """The key for `script`, if a private descriptor of one ranged key has it at this index."""
    found = _RANGED_KEY.search(descriptor)
    if found is None:
        return None
    steps = [int(each.rstrip("h'")) + HARDENED * (each[-1] in "h'") for each in found[2].split("/")[1:]]
    root = wally.bip32_key_from_base58(found[1])
    key = wally.bip32_key_from_parent_path(root, [*steps, index], wally.BIP32_FLAG_KEY_PRIVATE)
    secret = bytes(wally.bip32_key_get_priv_key(key))
    return secret if script in scripts_of(public_key(secret)) else None


def signer(message: bytes, signature: str) -> bytes | None:
    """The public key, compressed or not as the signature says; None if this is no signature. Any message yields some key."""
    try:
        raw = base64.b64decode(signature, validate=True)
    except ValueError:
        return None
    if len(raw) != SIZE or not UNCOMPRESSED <= raw[0] <= LAST_HEADER:
        return None
    point = recover(_digest(message), raw[1:] + bytes([(raw[0] - UNCOMPRESSED) % 4]))
    return point if point is None or raw[0] >= COMPRESSED else bytes(wally.ec_public_key_decompress(point))


def scripts_of(point: bytes) -> list[bytes]:
    """The scripts that this key alone can spend: P2PKH, and if compressed, P2WPKH, nested P2WPKH and P2TR."""
    hashed = wally.WALLY_SCRIPT_HASH160
    legacy = bytes(wally.scriptpubkey_p2pkh_from_bytes(point, hashed))
    if len(point) != wally.EC_PUBLIC_KEY_LEN:
        return [legacy]
    nested = bytes(wally.scriptpubkey_p2sh_from_bytes(p2wpkh(point), hashed))
    taproot = OP_1 + PUSH_32 + bytes(wally.ec_public_key_bip341_tweak(point, None, 0))[1:]
    return [legacy, p2wpkh(point), nested, taproot]


def _digest(message: bytes) -> bytes:
    return hash256(b"".join(bytes(wally.varint_to_bytes(len(each))) + each for each in (PREFIX, message)))
