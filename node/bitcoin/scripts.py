"""The output scripts of BOLT 3. The `holder` is the side whose commitment transaction has them."""

from functools import lru_cache
from hashlib import sha256

from msgspec import Struct

from node.crypto.hashes import hash160, ripemd160

OP_0 = b"\x00"
OP_1 = b"\x51"
OP_2 = b"\x52"
OP_16 = b"\x60"
OP_IF = b"\x63"
OP_NOTIF = b"\x64"
OP_ELSE = b"\x67"
OP_ENDIF = b"\x68"
OP_RETURN = b"\x6a"
OP_IFDUP = b"\x73"
OP_DROP = b"\x75"
OP_DUP = b"\x76"
OP_SWAP = b"\x7c"
OP_SIZE = b"\x82"
OP_EQUAL = b"\x87"
OP_EQUALVERIFY = b"\x88"
OP_HASH160 = b"\xa9"
OP_CHECKSIG = b"\xac"
OP_CHECKSIGVERIFY = b"\xad"
OP_CHECKMULTISIG = b"\xae"
OP_CHECKLOCKTIMEVERIFY = b"\xb1"
OP_CHECKSEQUENCEVERIFY = b"\xb2"
OP_PUSHDATA1 = 0x4C

PUSH_20, PUSH_32, PUSH_33 = b"\x14", b"\x20", b"\x21"
_P2WSH = OP_0 + PUSH_32
PAY_TO_ANCHOR = OP_1 + b"\x02\x4e\x73"  # P2A: anyone spends it, with an empty witness

# BOLT 2, shutdown: what an OP_RETURN may carry
MAX_OP_RETURN_DATA = 80
MIN_OP_RETURN_DATA = 6


# Cache size: an HTLC is in six commitments or more, and many share an expiry. About 250 bytes each.
MAX_KNOWN_HTLCS = 16_384

hash_in_script = lru_cache(maxsize=MAX_KNOWN_HTLCS)(ripemd160)  # of a payment hash


@lru_cache(maxsize=MAX_KNOWN_HTLCS)
def number(value: int) -> bytes:
    """The shortest push of a number that is not negative."""
    if value == 0:
        return OP_0
    if value <= 16:
        return bytes((OP_1[0] + value - 1,))
    data = value.to_bytes(value.bit_length() // 8 + 1, "little")  # the highest bit is the sign
    return bytes((len(data),)) + data


def p2wsh(script: bytes) -> bytes:
    return _P2WSH + sha256(script).digest()


def p2wpkh(point: bytes) -> bytes:
    return OP_0 + PUSH_20 + hash160(point)


def funding_script(point: bytes, other: bytes) -> bytes:
    """The 2-of-2 funding script, with the keys in lexicographic order."""
    first, second = sorted((point, other))
    return b"".join((OP_2, PUSH_33, first, PUSH_33, second, OP_2, OP_CHECKMULTISIG))


def to_local(revocation_point: bytes, to_self_delay: int, delayed_point: bytes) -> bytes:
    """The script of to_local and of HTLC transactions' outputs: delayed, or spendable with the revocation key."""
    return b"".join(
        (
            *(OP_IF, PUSH_33, revocation_point),
            *(OP_ELSE, number(to_self_delay), OP_CHECKSEQUENCEVERIFY, OP_DROP, PUSH_33, delayed_point),
            *(OP_ENDIF, OP_CHECKSIG),
        )
    )


def to_remote_anchors(point: bytes) -> bytes:
    return b"".join((PUSH_33, point, OP_CHECKSIGVERIFY, OP_1, OP_CHECKSEQUENCEVERIFY))


def anchor(funding_point: bytes) -> bytes:
    """Spendable by its owner at once, and by anyone after 16 blocks."""
    return b"".join(
        (PUSH_33, funding_point, OP_CHECKSIG, OP_IFDUP, OP_NOTIF, OP_16, OP_CHECKSEQUENCEVERIFY, OP_ENDIF)
    )


def is_anchor_or_htlc(script: bytes) -> bool:
    """Whether a witness script is an anchor's or an HTLC's, of any channel."""
    is_htlc = script[:3] == OP_DUP + OP_HASH160 + PUSH_20 and script[23:27] == (
        OP_EQUAL + OP_IF + OP_CHECKSIG + OP_ELSE
    )
    return is_htlc or script == anchor(script[1:34])


class HtlcScriptTemplates(Struct, frozen=True):
    """The HTLC scripts of one commitment, with only payment hash and expiry left to fill in."""

    offered_head: bytes
    offered_tail: bytes
    received_head: bytes
    received_middle: bytes
    received_tail: bytes

    def offered(self, payment_hash: bytes) -> bytes:
        return self.offered_by(hash_in_script(payment_hash))

    def received(self, payment_hash: bytes, cltv_expiry: int) -> bytes:
        return self.received_by(hash_in_script(payment_hash), cltv_expiry)

    def offered_by(self, payment_hash160: bytes) -> bytes:
        """The offered HTLC script for the RIPEMD-160 of a payment hash."""
        return self.offered_head + payment_hash160 + self.offered_tail

    def received_by(self, payment_hash160: bytes, cltv_expiry: int) -> bytes:
        return b"".join(
            (
                self.received_head,
                payment_hash160,
                self.received_middle,
                number(cltv_expiry),
                self.received_tail,
            )
        )


def htlc_scripts(
    revocation_point: bytes, holder_htlc: bytes, other_htlc: bytes, *, is_delayed: bool
) -> HtlcScriptTemplates:
    """The HTLC script templates of a commitment. `is_delayed` adds the anchor format's one-block CSV."""
    head = b"".join(
        (
            *(OP_DUP, OP_HASH160, PUSH_20, hash160(revocation_point), OP_EQUAL),
            *(OP_IF, OP_CHECKSIG, OP_ELSE),
            *(PUSH_33, other_htlc, OP_SWAP, OP_SIZE, b"\x01\x20", OP_EQUAL),
        )
    )
    multisig = b"".join((OP_2, OP_SWAP, PUSH_33, holder_htlc, OP_2, OP_CHECKMULTISIG))
    delay = OP_1 + OP_CHECKSEQUENCEVERIFY + OP_DROP if is_delayed else b""
    end = OP_ENDIF + delay + OP_ENDIF
    return HtlcScriptTemplates(
        offered_head=b"".join((head, OP_NOTIF, OP_DROP, multisig, OP_ELSE, OP_HASH160, PUSH_20)),
        offered_tail=OP_EQUALVERIFY + OP_CHECKSIG + end,
        received_head=b"".join((head, OP_IF, OP_HASH160, PUSH_20)),
        received_middle=b"".join((OP_EQUALVERIFY, multisig, OP_ELSE, OP_DROP)),
        received_tail=OP_CHECKLOCKTIMEVERIFY + OP_DROP + OP_CHECKSIG + end,
    )


def is_p2wpkh(script: bytes) -> bool:
    return len(script) == 22 and script[:2] == b"\x00\x14"


def is_p2wsh(script: bytes) -> bool:
    return len(script) == 34 and script[:2] == b"\x00\x20"


def is_p2tr(script: bytes) -> bool:
    return len(script) == 34 and script[:2] == b"\x51\x20"


def is_standard_output(script: bytes) -> bool:
    """Whether Bitcoin Core relays an output with this script. Bare keys and bare multisig are left out."""
    is_p2pkh = len(script) == 25 and script[:3] == b"\x76\xa9\x14" and script[23:] == b"\x88\xac"
    is_p2sh = len(script) == 23 and script[:2] == b"\xa9\x14" and script[22:] == b"\x87"
    return is_p2pkh or is_p2sh or is_standard_shutdown_script(script, any_segwit=True, simple_close=True)


def is_op_return(script: bytes) -> bool:
    return script[:1] == OP_RETURN


def is_standard_shutdown_script(script: bytes, any_segwit: bool, simple_close: bool) -> bool:
    """BOLT 2, shutdown: the forms of scriptpubkey a peer may be paid to, by what was negotiated."""
    if script[:1] == OP_0:
        return (len(script), script[1:2]) in {(22, PUSH_20), (34, PUSH_32)}
    if is_op_return(script):
        return simple_close and _is_standard_op_return(script)
    return any_segwit and is_witness_program(script)


def is_witness_program(script: bytes) -> bool:
    """BIP 141: a version from 0 to 16, and one push of 2 to 40 bytes."""
    has_version = script[:1] == OP_0 or OP_1 <= script[:1] <= OP_16
    return 4 <= len(script) <= 42 and has_version and script[1] == len(script) - 2


def _is_standard_op_return(script: bytes) -> bool:
    """A single push, in the shortest of the two ways to write it."""
    if len(script) < 2:
        return False
    if script[1] < OP_PUSHDATA1:
        return MIN_OP_RETURN_DATA <= script[1] == len(script) - 2
    return (
        script[1] == OP_PUSHDATA1
        and OP_PUSHDATA1 <= len(script) - 3 <= MAX_OP_RETURN_DATA
        and script[2] == len(script) - 3
    )
