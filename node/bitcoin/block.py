"""Parses and serializes Bitcoin blocks and transactions."""

from collections.abc import Sequence
from struct import unpack_from

from msgspec import Struct

from node.bitcoin.transaction import TxIn, TxOut, read_count, read_transaction
from node.crypto.hashes import hash256
from node.errors import MalformedMessage

HEADER_SIZE = 80


class ChainTransaction(Struct, frozen=True, gc=False):
    """A transaction with its bytes and both its hashes (internal byte order)."""

    raw: bytes
    txid: bytes
    wtxid: bytes
    version: int
    inputs: tuple[TxIn, ...]
    outputs: tuple[TxOut, ...]
    locktime: int
    weight: int

    @property
    def vsize(self) -> int:
        return (self.weight + 3) // 4


class Block(Struct, frozen=True, gc=False):
    """A parsed block: its header and transactions."""

    hash: bytes
    previous: bytes
    time_s: int
    header: bytes
    transactions: tuple[ChainTransaction, ...]


class IncrementalBlockParser:
    """Parses a block a few transactions at a time, because a full one takes a quarter of a second."""

    def __init__(self, raw: bytes) -> None:
        self._raw = raw
        self._at = 0
        self._left = 0
        self._transactions: list[ChainTransaction] = []

    def read(self, most: int) -> Block | None:
        """Parse this many more transactions, and return the block once it is complete. Raises MalformedMessage."""
        raw = self._raw
        if not self._at:
            try:
                self._left, self._at = read_count(raw, HEADER_SIZE)
            except IndexError:
                raise MalformedMessage("truncated block") from None
        for _ in range(min(most, self._left)):
            tx, self._at = _transaction(raw, self._at)
            self._transactions.append(tx)
        self._left -= min(most, self._left)
        if self._left:
            return None
        if self._at != len(raw):
            raise MalformedMessage("bytes behind the block")
        header, txs = raw[:HEADER_SIZE], tuple(self._transactions)
        return Block(hash256(header), header[4:36], unpack_from("<I", header, 68)[0], header, txs)


def parse_block(raw: bytes) -> Block:
    """Parse a serialized block; raises MalformedMessage."""
    block = IncrementalBlockParser(raw).read(len(raw))
    assert block is not None, "it has fewer transactions than bytes"
    return block


def parse_transaction(raw: bytes) -> ChainTransaction:
    """Parse a serialized transaction; raises MalformedMessage."""
    tx, at = _transaction(raw, 0)
    if at != len(raw):
        raise MalformedMessage("bytes behind the transaction")
    return tx


def serialize_transaction(
    version: int, inputs: Sequence[TxIn], outputs: Sequence[TxOut], locktime: int
) -> bytes:
    """The transaction's bytes, in the witness form where an input has a witness."""
    body = _serialize_body(inputs, outputs)
    head, tail = version.to_bytes(4, "little"), locktime.to_bytes(4, "little")
    if not any(i.witness for i in inputs):
        return head + body + tail
    witness = b"".join(
        compact_size(len(i.witness)) + b"".join(compact_size(len(item)) + item for item in i.witness)
        for i in inputs
    )
    return head + b"\x00\x01" + body + witness + tail


def compact_size(number: int) -> bytes:
    """Bitcoin's variable-length count."""
    if number < 0xFD:
        return bytes([number])
    if number <= 0xFFFF:
        return b"\xfd" + number.to_bytes(2, "little")
    if number <= 0xFFFFFFFF:
        return b"\xfe" + number.to_bytes(4, "little")
    return b"\xff" + number.to_bytes(8, "little")


def _serialize_body(inputs: Sequence[TxIn], outputs: Sequence[TxOut]) -> bytes:
    parts = [compact_size(len(inputs))]
    for i in inputs:
        parts += [i.txid, i.vout.to_bytes(4, "little"), compact_size(len(i.script_sig)), i.script_sig]
        parts.append(i.sequence.to_bytes(4, "little"))
    parts.append(compact_size(len(outputs)))
    for o in outputs:
        parts += [o.sat.to_bytes(8, "little", signed=True), compact_size(len(o.script)), o.script]
    return b"".join(parts)


def _transaction(raw: bytes, start: int) -> tuple[ChainTransaction, int]:
    tx, outputs_end, end = read_transaction(raw, start)
    whole = raw[start:end]
    has_witness = whole[4:6] == b"\x00\x01"
    stripped = whole[:4] + raw[start + 6 : outputs_end] + whole[-4:] if has_witness else whole
    txid = hash256(stripped)
    wtxid = hash256(whole) if has_witness else txid
    weight = 3 * len(stripped) + len(whole)
    return ChainTransaction(whole, txid, wtxid, tx.version, tx.inputs, tx.outputs, tx.locktime, weight), end
