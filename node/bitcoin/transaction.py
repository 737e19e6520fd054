"""Bitcoin transactions as immutable values, on libwally. Txids are in internal byte order, as on the wire."""

from collections.abc import Sequence
from functools import lru_cache
from struct import error as StructError  # noqa: N812 - the module's own name says nothing here
from struct import unpack_from
from typing import Any

import wallycore
from msgspec import Struct

from node.errors import MalformedMessage

SIGHASH_ALL = wallycore.WALLY_SIGHASH_ALL
# BOLT 3: the sighash type for the counterparty's HTLC transactions with anchors, so that it can add fees
SIGHASH_SINGLE_ANYONECANPAY = wallycore.WALLY_SIGHASH_SINGLE | wallycore.WALLY_SIGHASH_ANYONECANPAY

# BIP 431: a version 3 (TRUC) transaction has at most one unconfirmed parent or child, also of version 3
TRUC_VERSION = 3
MAX_TRUC_WEIGHT, MAX_TRUC_CHILD_WEIGHT = 40_000, 4_000

FINAL_SEQUENCE = 0xFFFFFFFF
REPLACEABLE_SEQUENCE = 0xFFFFFFFD

# Cache size. A peer may claim hundreds of HTLCs in one 400 kB transaction, and each HTLC looks it up.
MAX_KNOWN = 8

_WITH_WITNESS = wallycore.WALLY_TX_FLAG_USE_WITNESS


class TxIn(Struct, frozen=True, gc=False):
    txid: bytes
    vout: int
    sequence: int = FINAL_SEQUENCE
    script_sig: bytes = b""
    witness: tuple[bytes, ...] = ()

    @property
    def outpoint(self) -> tuple[bytes, int]:
        return self.txid, self.vout


class TxOut(Struct, frozen=True, gc=False):
    sat: int
    script: bytes


class Transaction(Struct, frozen=True, gc=False):
    version: int
    inputs: tuple[TxIn, ...]
    outputs: tuple[TxOut, ...]
    locktime: int

    def serialize(self) -> bytes:
        tx = wallycore.tx_init(self.version, self.locktime, len(self.inputs), len(self.outputs))
        for spent in self.inputs:
            witness = _witness_stack(spent.witness) if spent.witness else None
            script = spent.script_sig or None
            wallycore.tx_add_raw_input(tx, spent.txid, spent.vout, spent.sequence, script, witness, 0)
        for output in self.outputs:
            wallycore.tx_add_raw_output(tx, output.sat, output.script, 0)
        return bytes(wallycore.tx_to_bytes(tx, _WITH_WITNESS))


@lru_cache(maxsize=MAX_KNOWN)
def parse(data: bytes) -> Transaction:
    """Parse a serialized transaction. Raises MalformedMessage."""
    _load(
        data
    )  # only to validate: libwally hands out witness items one call at a time, and there may be millions
    return read_transaction(data, 0)[0]


def read_transaction(raw: bytes, start: int) -> tuple[Transaction, int, int]:
    """The transaction at `start`, the offset at which its outputs end, and its end. Raises MalformedMessage.

    Consensus limits counts and lengths by the block's weight alone, so the only limit here is the length of `raw`.
    Time and memory are linear in it.
    """
    try:
        has_witness = raw[start + 4] == 0 and raw[start + 5] == 1
        bare, at = _inputs(raw, start + (6 if has_witness else 4))
        outputs, outputs_end = _outputs(raw, at)
        at, inputs = outputs_end, []
        for fields in bare:
            witness, at = _witness(raw, at) if has_witness else ((), at)
            inputs.append(TxIn(*fields, witness))
        version, locktime = unpack_from("<I", raw, start)[0], unpack_from("<I", raw, at)[0]
    except (StructError, IndexError):
        raise MalformedMessage("truncated transaction") from None
    return Transaction(version, tuple(inputs), outputs, locktime), outputs_end, at + 4


def read_count(raw: bytes, at: int) -> tuple[int, int]:
    """A CompactSize count of items or bytes, and the offset after it. Raises IndexError where they can't fit."""
    first = raw[at]
    if first < 0xFD:
        return first, at + 1
    end = at + 1 + {0xFD: 2, 0xFE: 4, 0xFF: 8}[first]
    number = int.from_bytes(raw[at + 1 : end], "little")
    if number > len(raw) - end:
        raise IndexError
    return number, end


@lru_cache(maxsize=MAX_KNOWN)
def txid_of(data: bytes) -> bytes:
    return bytes(wallycore.tx_get_txid(_load(data)))


def weight(data: bytes) -> int:
    return int(wallycore.tx_get_weight(_load(data)))


def sighash(data: bytes, index: int, script: bytes, amount_sat: int, kind: int = SIGHASH_ALL) -> bytes:
    """The BIP 143 sighash of input `index`, which spends a version 0 witness output of `amount_sat`."""
    digest = wallycore.tx_get_btc_signature_hash(_load(data), index, script, amount_sat, kind, _WITH_WITNESS)
    return bytes(digest)


def with_witness(data: bytes, index: int, witness: Sequence[bytes]) -> bytes:
    """The transaction with the witness of one input put in."""
    tx = _load(data)
    wallycore.tx_set_input_witness(tx, index, _witness_stack(witness))
    return bytes(wallycore.tx_to_bytes(tx, _WITH_WITNESS))


def serialize_witness(items: Sequence[bytes]) -> bytes:
    """One input's witness, as it is in a transaction."""
    return bytes(wallycore.tx_witness_stack_to_bytes(_witness_stack(items)))


def parse_witness(data: bytes) -> tuple[bytes, ...]:
    """The reverse of `serialize_witness`. Raises MalformedMessage."""
    try:
        items, end = _witness(data, 0)
    except IndexError:
        raise MalformedMessage("truncated witness") from None
    if end != len(data):
        raise MalformedMessage("not exactly one witness")
    return items


def script_signature(signature: bytes, kind: int = SIGHASH_ALL) -> bytes:
    """Convert a compact signature to DER, with the sighash type appended."""
    return bytes(wallycore.ec_sig_to_der(signature)) + bytes((kind,))


def compact_signature(item: bytes) -> bytes:
    """The reverse of `script_signature`, with a low S; empty for an item that is no signature."""
    try:
        return bytes(wallycore.ec_sig_normalize(wallycore.ec_sig_from_der(item[:-1])))
    except ValueError:
        return b""


def multisig_witness(script: bytes, signatures: dict[bytes, bytes]) -> tuple[bytes, ...]:
    """The witness of a two-of-two: compact signatures by point, placed in the order of the points."""
    ordered = (script_signature(signatures[point]) for point in sorted(signatures))
    return b"", *ordered, script


def _inputs(raw: bytes, at: int) -> tuple[list[tuple[bytes, int, int, bytes]], int]:
    count, at = read_count(raw, at)
    inputs = []
    for _ in range(count):
        spent, vout = raw[at : at + 32], unpack_from("<I", raw, at + 32)[0]
        length, at = read_count(raw, at + 36)
        inputs.append((spent, vout, unpack_from("<I", raw, at + length)[0], raw[at : at + length]))
        at += length + 4
    return inputs, at


def _outputs(raw: bytes, at: int) -> tuple[tuple[TxOut, ...], int]:
    count, at = read_count(raw, at)
    outputs = []
    for _ in range(count):
        sat = unpack_from("<q", raw, at)[0]
        length, at = read_count(raw, at + 8)
        outputs.append(TxOut(sat, raw[at : at + length]))
        at += length
    return tuple(outputs), at


def _witness(raw: bytes, at: int) -> tuple[tuple[bytes, ...], int]:
    """Read one input's witness. A truncated item fails the next read, since the locktime always follows."""
    count, at = read_count(raw, at)
    items = []
    for _ in range(count):
        length = raw[at]
        if length < 0xFD:  # inline, since a block can hold four million items
            at += 1
        else:
            length, at = read_count(raw, at)
        items.append(raw[at : at + length])
        at += length
    return tuple(items), at


def _load(data: bytes) -> Any:
    try:
        tx = wallycore.tx_from_bytes(data, _WITH_WITNESS)
        # libwally stops reading at the end of the transaction, whatever follows
        if wallycore.tx_get_length(tx, _WITH_WITNESS) != len(data):
            raise MalformedMessage("not exactly one transaction")
    except ValueError as error:
        raise MalformedMessage("not a transaction") from error
    return tx


def _witness_stack(items: Sequence[bytes]) -> Any:
    stack = wallycore.tx_witness_stack_init(len(items))
    for item in items:
        wallycore.tx_witness_stack_add(stack, item)
    return stack
