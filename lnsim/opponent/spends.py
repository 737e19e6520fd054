"""Builds and signs the opponent's transactions."""

from collections.abc import Sequence

from msgspec import Struct

from lnsim.chain.model import Outpoint
from node.bitcoin.scripts import OP_1, p2wsh
from node.bitcoin.transaction import (
    REPLACEABLE_SEQUENCE,
    Transaction,
    TxIn,
    TxOut,
    script_signature,
    sighash,
    with_witness,
)
from node.crypto import keys as secp

OPPONENT_SCRIPT = p2wsh(OP_1)  # of its wallet; nobody else in a run looks for outputs that need no key
PADDING = TxOut(330, OPPONENT_SCRIPT)
PADDING_VBYTES = 43


class Spendable(Struct, frozen=True, kw_only=True):
    """An output that the opponent can spend, and how."""

    outpoint: Outpoint
    sat: int
    secret: bytes = b""  # empty: no signature is needed
    script_code: bytes = b""
    before: tuple[bytes, ...] = ()  # witness items before the signature
    after: tuple[bytes, ...] = ()
    sequence: int = REPLACEABLE_SEQUENCE
    locktime: int = 0
    version: int = 2
    pays: TxOut | None = None  # the output that the node has signed for
    is_fixed: bool = False  # the node has signed the whole transaction, with its fee


def wallet_output(outpoint: Outpoint, sat: int) -> Spendable:
    return Spendable(outpoint=outpoint, sat=sat, after=(OP_1,))


def build(
    inputs: Sequence[Spendable], fee_sat: int, *, version: int = 2, outputs: Sequence[TxOut] = ()
) -> bytes:
    """A signed transaction. Its outputs are those that the node signed for, the change, and `outputs`."""
    signed_for = [spendable.pays for spendable in inputs if spendable.pays]
    change_sat = sum(spendable.sat for spendable in inputs) - sum(out.sat for out in (*signed_for, *outputs))
    change = () if inputs[0].is_fixed else (TxOut(change_sat - fee_sat, OPPONENT_SCRIPT),)
    raw = Transaction(
        max(version, *(spendable.version for spendable in inputs)),
        tuple(TxIn(*spendable.outpoint, spendable.sequence, witness=spendable.after) for spendable in inputs),
        (*signed_for, *change, *outputs),
        max(spendable.locktime for spendable in inputs),
    ).serialize()
    for index, spendable in enumerate(inputs):
        if spendable.secret:
            digest = sighash(raw, index, spendable.script_code, spendable.sat)
            signature = script_signature(secp.sign(spendable.secret, digest))
            raw = with_witness(raw, index, (*spendable.before, signature, *spendable.after))
    return raw
