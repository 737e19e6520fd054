"""Builds cooperative closing transactions (BOLT 3), for closing_signed and for option_simple_close."""

from collections.abc import Collection, Sequence
from enum import StrEnum

from msgspec import Struct

from node.bitcoin.commitment import CommitmentParams, signed_funding_spend
from node.bitcoin.fees import script_dust_sat
from node.bitcoin.scripts import funding_script, is_op_return
from node.bitcoin.transaction import (
    FINAL_SEQUENCE,
    REPLACEABLE_SEQUENCE,
    Transaction,
    TxIn,
    TxOut,
    sighash,
    txid_of,
)
from node.errors import PeerFault

# BOLT 3, appendix A: version, counts, funding input and locktime; marker, flag and the multisig witness
_FIXED_WEIGHT = 4 * (4 + 1 + 41 + 1 + 4) + 2 + 222
_OUTPUT_OVERHEAD_WEIGHT = 4 * (8 + 1)


class ClosingPayout(Struct, frozen=True):
    """One side's final balance and its shutdown script."""

    script: bytes
    balance_msat: int

    @property
    def balance_sat(self) -> int:
        # bolt3.legacy_close.whole_satoshis, bolt3.simple_close.whole_satoshis
        return self.balance_msat // 1000


class ClosingVariant(StrEnum):
    """Which outputs a simple close has; named as the TLVs that carry their signatures."""

    CLOSER_OUTPUT_ONLY = "closer_output_only"
    CLOSEE_OUTPUT_ONLY = "closee_output_only"
    CLOSER_AND_CLOSEE_OUTPUTS = "closer_and_closee_outputs"


class ClosingTransaction(Struct, frozen=True):
    """An unsigned closing transaction and its sighash."""

    tx: bytes
    txid: bytes
    sighash: bytes


def closing_weight(scripts: Collection[bytes]) -> int:
    """The maximum weight of a closing transaction that pays to these scripts."""
    return _FIXED_WEIGHT + sum(_OUTPUT_OVERHEAD_WEIGHT + 4 * len(script) for script in scripts)


def closing_transaction(
    side: CommitmentParams,
    holder: ClosingPayout,
    other: ClosingPayout,
    fee_sat: int,
    *,
    holder_output: bool = True,
) -> ClosingTransaction:
    """The transaction for closing_signed. The opener pays the fee, and the holder's dust limit applies.

    The holder may leave out its own output. PeerFault when the opener cannot pay, or nothing would be left.
    """
    # bolt3.legacy_close.opener_pays
    holder_sat = holder.balance_sat - (fee_sat if side.holder_is_opener else 0)
    other_sat = other.balance_sat - (0 if side.holder_is_opener else fee_sat)
    _check_fee(min(holder_sat, other_sat))
    paid = [TxOut(other_sat, other.script)]
    if holder_output:
        paid.append(TxOut(holder_sat, holder.script))
    # bolt3.legacy_close.dust
    return _closing(side, [output for output in paid if output.sat >= side.dust_limit_sat], FINAL_SEQUENCE, 0)


def simple_closing_transaction(
    side: CommitmentParams,
    variant: ClosingVariant,
    closer: ClosingPayout,
    closee: ClosingPayout,
    *,
    fee_sat: int,
    locktime: int,
) -> ClosingTransaction:
    """The transaction for closing_complete and closing_sig. The closer pays the fee.

    PeerFault when the closer cannot pay the fee.
    """
    _check_fee(closer.balance_sat - fee_sat)  # bolt2.closing_complete.fee
    paid = []
    if variant is not ClosingVariant.CLOSEE_OUTPUT_ONLY:
        paid.append(_simple_output(closer, fee_sat))  # bolt3.simple_close.closer_pays
    if variant is not ClosingVariant.CLOSER_OUTPUT_ONLY:
        paid.append(_simple_output(closee, 0))
    return _closing(side, paid, REPLACEABLE_SEQUENCE, locktime)


def offered_variants(
    closer: ClosingPayout, closee: ClosingPayout, fee_sat: int
) -> tuple[ClosingVariant, ...]:
    """The variants that a closer signs in closing_complete (BOLT 2); the lesser side leaves out its own dust."""
    if closer.balance_msat < closee.balance_msat:  # bolt2.closing_complete.our_lesser_part
        if _is_dust(_simple_output(closer, fee_sat)):
            return (ClosingVariant.CLOSEE_OUTPUT_ONLY,)
        return (ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS,)
    if _is_dust(_simple_output(closee, 0)):  # bolt2.closing_complete.our_greater_part
        return (ClosingVariant.CLOSER_OUTPUT_ONLY,)
    return ClosingVariant.CLOSER_OUTPUT_ONLY, ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS


def accepted_variant(closee: ClosingPayout, offered: Collection[ClosingVariant]) -> ClosingVariant:
    """The variant that the closee signs, out of those the closer signed; PeerFault when it is not there."""
    if _is_dust(_simple_output(closee, 0)):  # bolt2.closing_complete.variant
        chosen = ClosingVariant.CLOSER_OUTPUT_ONLY
    elif ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS in offered:
        chosen = ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS
    else:
        chosen = ClosingVariant.CLOSEE_OUTPUT_ONLY
    if chosen not in offered:  # bolt2.closing_complete.no_variant
        raise PeerFault(f"closing_complete lacks the signature for {chosen}")
    return chosen


def signed_closing(
    closing: ClosingTransaction, side: CommitmentParams, holder_signature: bytes, other_signature: bytes
) -> bytes:
    return signed_funding_spend(closing.tx, side, holder_signature, other_signature)


def _simple_output(payout: ClosingPayout, fee_sat: int) -> TxOut:
    # BOLT 3: an OP_RETURN gets nothing, so that its balance goes to the fee
    # bolt2.closing_complete.unspendable, bolt3.simple_close.unspendable
    sat = 0 if is_op_return(payout.script) else payout.balance_sat - fee_sat
    return TxOut(sat, payout.script)


def _is_dust(output: TxOut) -> bool:
    return output.sat < script_dust_sat(output.script)


def _check_fee(left_sat: int) -> None:
    if left_sat < 0:
        raise PeerFault("the closing fee exceeds the balance of the side that pays it")


def _closing(
    side: CommitmentParams, outputs: Sequence[TxOut], sequence: int, locktime: int
) -> ClosingTransaction:
    if not outputs:
        raise PeerFault("the closing transaction would have no output")
    tx = Transaction(
        version=2,
        inputs=(TxIn(side.funding_txid, side.funding_output_index, sequence),),
        outputs=tuple(sorted(outputs, key=lambda output: (output.sat, output.script))),
        locktime=locktime,
    ).serialize()
    script = funding_script(side.holder_funding_point, side.other_funding_point)
    return ClosingTransaction(tx, txid_of(tx), sighash(tx, 0, script, side.funding_sat))
