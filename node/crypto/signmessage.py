"""Signs and verifies messages with the node key, in the format of LND's `signmessage`."""

from node.crypto.hashes import hash256, sha256
from node.crypto.keys import recover, sign_recoverable
from node.errors import Invalid

PREFIX = b"Lightning Signed Message:"
COMPRESSED = 31  # the first byte: 27, and 4 for a compressed key, and the recovery id
ZBASE32 = "ybndrfg8ejkmcpqxot1uwisza345h769"  # as Zooko ordered the letters
SIZE = 65
DIGEST_SIZE = 32
INVOICE_PREFIXES = (b"lnbc", b"lntb", b"lnsb")  # of every network


def sign_node_message(secret: bytes, text: str | bytes, *, single_hash: bool = False) -> str:
    signature = sign_recoverable(secret, (sha256 if single_hash else hash256)(_add_prefix(text)))
    number = int.from_bytes(bytes([COMPRESSED + signature[64]]) + signature[:64], "big")
    return "".join(ZBASE32[number >> shift & 31] for shift in range(8 * SIZE - 5, -1, -5))


def recover_signer(text: str | bytes, signature: str) -> bytes | None:
    """The node id that signed this text, or None for an invalid signature."""
    digits = [ZBASE32.find(letter) for letter in signature]
    if len(digits) != 8 * SIZE // 5 or -1 in digits:
        return None
    number = 0
    for digit in digits:
        number = number << 5 | digit
    raw = number.to_bytes(SIZE, "big")
    if not 0 <= raw[0] - COMPRESSED <= 3:
        return None
    return recover(hash256(_add_prefix(text)), raw[1:] + bytes([raw[0] - COMPRESSED]))


def _add_prefix(text: str | bytes) -> bytes:
    return PREFIX + (text.encode() if isinstance(text, str) else text)


def sign_raw_message(secret: bytes, message: bytes) -> bytes:
    """The recoverable ECDSA signature of its SHA-256. Raises Invalid where that would pass for something else.

    Gossip and transactions are signed by their double SHA-256, which is the SHA-256 of 32 bytes. A BOLT 11 invoice is
    signed by the SHA-256 of a text that begins with its prefix. BOLT 12 uses Schnorr signatures.
    """
    if len(message) == DIGEST_SIZE:
        raise Invalid(
            "message: has 32 bytes, so it could be the hash of gossip or of a transaction; sign what was hashed, or add a byte"
        )
    if message.lower().startswith(INVOICE_PREFIXES):
        raise Invalid(
            "message: begins like a BOLT 11 invoice, which its signature would forge; put a prefix before it"
        )
    return sign_recoverable(secret, sha256(message))
