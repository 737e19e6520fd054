"""The justice kit that a watchtower stores, and the justice transaction that it builds from it, as LND defines both.

The kit has signatures but no transaction. Client and tower each derive it from the session's feerate and
LND's weight estimates, so these must not differ from LND's by one unit.
"""

from collections.abc import Sequence
from enum import IntEnum
from functools import cache
from hashlib import sha256
from struct import Struct as Layout

from msgspec import Struct

from node.bitcoin import scripts
from node.bitcoin.block import ChainTransaction, serialize_transaction
from node.bitcoin.transaction import SIGHASH_ALL, TxIn, TxOut, script_signature
from node.crypto import keys as secp
from node.crypto import xchacha
from node.crypto.hashes import hash160, hash256
from node.errors import MalformedMessage

HINT_SIZE = 16
VERSION = 2
# By the length of the script that is paid: P2WPKH, and P2WSH or P2TR. LND's towers know no other.
DUST_SAT = {22: 294, 34: 330}

_KIT = Layout(">B42s33s33sI64s33s64s")
BLOB_SIZE = xchacha.NONCE_SIZE + _KIT.size + xchacha.TAG_SIZE

_u32 = Layout("<I").pack
_output = Layout("<QB").pack
_SIGNED_HEAD, _SIGNED_TAIL = Layout("<I32s32s32sIB"), Layout("<QI32sII")  # around the script code
_hash_of_sequences = cache(hash256)  # there are four


class BlobType(IntEnum):
    """The kinds of session without a reward, other than taproot's."""

    LEGACY = 2  # to_remote is P2WPKH
    ANCHOR = 6  # to_remote has a delay of one block


# LND's estimates of the witnesses of to_local and to_remote. It keeps an old mistake of one byte for LEGACY.
_WITNESS_WEIGHTS = {BlobType.LEGACY: (156, 109), BlobType.ANCHOR: (157, 113)}


class JusticeKit(Struct, frozen=True):
    """Without a `to_remote_point`, the transaction spends only the breaching peer's balance."""

    sweep_script: bytes
    revocation_point: bytes
    delayed_point: bytes
    to_self_delay: int
    to_local_signature: bytes
    to_remote_point: bytes = b""
    to_remote_signature: bytes = b""


class JusticeInput(Struct, frozen=True):
    output_index: int
    sat: int
    script_code: bytes  # as BIP 143 signs it
    sequence: int = 0


class Justice(Struct, frozen=True):
    """A signed justice transaction."""

    tx: bytes
    to_local_index: int
    sat: int  # that it pays
    fee_sat: int


def hint_of(txid: bytes) -> bytes:
    return sha256(txid).digest()[:HINT_SIZE]


def encrypt(kit: JusticeKit, txid: bytes, nonce: bytes) -> bytes:
    """The blob, which only the revoked commitment's txid opens."""
    plain = _KIT.pack(
        len(kit.sweep_script),
        kit.sweep_script,
        kit.revocation_point,
        kit.delayed_point,
        kit.to_self_delay,
        kit.to_local_signature,
        kit.to_remote_point,
        kit.to_remote_signature,
    )
    return xchacha.encrypt(sha256(txid + txid).digest(), nonce, plain)


def decrypt(blob: bytes, txid: bytes) -> JusticeKit:
    """Raises MalformedMessage."""
    plain = xchacha.decrypt(sha256(txid + txid).digest(), blob)
    if plain is None or len(plain) != _KIT.size:
        raise MalformedMessage("the blob is not for this transaction")
    size, script, revocation, delayed, delay, signature, point, remote_signature = _KIT.unpack(plain)
    to_remote = (point, remote_signature) if point[0] in (2, 3) else ()
    return JusticeKit(script[:size], revocation, delayed, delay, signature, *to_remote)


def swept(
    inputs: Sequence[JusticeInput], script: bytes, blob_type: BlobType, feerate_per_kw: int
) -> TxOut | None:
    """The transaction's one output; None if the fee would leave dust. `inputs`: to_local, then to_remote."""
    bare_bytes = 4 + 1 + 41 * len(inputs) + 1 + 9 + len(script) + 4
    weight = 4 * bare_bytes + 2 + sum(_WITNESS_WEIGHTS[blob_type][: len(inputs)])
    sat = sum([each.sat for each in inputs]) - feerate_per_kw * weight // 1_000
    return TxOut(sat, script) if sat >= DUST_SAT[len(script)] else None


def sighash(txid: bytes, inputs: Sequence[JusticeInput], signed: JusticeInput, output: TxOut) -> bytes:
    """BIP 143. `inputs` are in the transaction's order. A backend needs it for every revocation."""
    outpoints = sequences = b""
    for each in inputs:
        outpoints += txid + _u32(each.output_index)
        sequences += _u32(each.sequence)
    head = _SIGNED_HEAD.pack(
        VERSION,
        hash256(outpoints),
        _hash_of_sequences(sequences),
        txid,
        signed.output_index,
        len(signed.script_code),
    )
    paid = hash256(_output(output.sat, len(output.script)) + output.script)
    return hash256(
        head + signed.script_code + _SIGNED_TAIL.pack(signed.sat, signed.sequence, paid, 0, SIGHASH_ALL)
    )


def justice(kit: JusticeKit, breach: ChainTransaction, blob_type: BlobType, feerate_per_kw: int) -> Justice:
    """Raises MalformedMessage unless the kit's signatures spend outputs of this commitment."""
    if len(kit.sweep_script) not in DUST_SAT:
        raise MalformedMessage(f"the kit pays a script of {len(kit.sweep_script)} bytes")
    script = scripts.to_local(kit.revocation_point, kit.to_self_delay, kit.delayed_point)
    to_local = _input(breach, scripts.p2wsh(script), script)
    signers: dict[JusticeInput, tuple[bytes, bytes, tuple[bytes, ...]]] = {
        to_local: (kit.revocation_point, kit.to_local_signature, (b"\x01", script))
    }
    if point := kit.to_remote_point:
        if blob_type is BlobType.ANCHOR:
            last = scripts.to_remote_anchors(point)
            to_remote = _input(breach, scripts.p2wsh(last), last, sequence=1)
        else:
            last, to_remote = point, _input(breach, scripts.p2wpkh(point), _p2pkh(point))
        signers[to_remote] = point, kit.to_remote_signature, (last,)
    if (output := swept(list(signers), kit.sweep_script, blob_type, feerate_per_kw)) is None:
        raise MalformedMessage("the session's fee leaves only dust")
    inputs, signed = sorted(signers, key=lambda each: each.output_index), []  # BIP 69
    for each in inputs:
        signer, signature, items = signers[each]
        if not secp.verify_once(signer, sighash(breach.txid, inputs, each, output), signature):
            raise MalformedMessage("the kit's signature is invalid")
        witness = (script_signature(signature), *items)
        signed.append(TxIn(breach.txid, each.output_index, each.sequence, witness=witness))
    tx = serialize_transaction(VERSION, signed, [output], 0)
    return Justice(tx, to_local.output_index, output.sat, sum(each.sat for each in inputs) - output.sat)


def _input(breach: ChainTransaction, paid: bytes, script_code: bytes, sequence: int = 0) -> JusticeInput:
    for index, output in enumerate(breach.outputs):
        if output.script == paid:
            return JusticeInput(index, output.sat, script_code, sequence)
    raise MalformedMessage("the commitment lacks an output of the kit")


def _p2pkh(point: bytes) -> bytes:
    head = scripts.OP_DUP + scripts.OP_HASH160 + scripts.PUSH_20
    return head + hash160(point) + scripts.OP_EQUALVERIFY + scripts.OP_CHECKSIG
