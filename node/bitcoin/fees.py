"""BOLT 3 fee calculation: commitment and HTLC fees, trimmed HTLCs and dust exposure."""

from collections.abc import Iterable
from functools import lru_cache

from msgspec import Struct

from node.bitcoin.formats import CommitmentFormat
from node.bitcoin.scripts import OP_0, is_op_return

HTLC_OUTPUT_WEIGHT = 172
MAX_KNOWN_COSTS = 4_096  # a forward looks up the same few values seven times

# A fee that rises trims more HTLCs of a channel without anchors. Dust is counted as if the feerate had
# already risen by a quarter, and to 10 sat per virtual byte at least, so that no update_fee surprises.
DUST_MARGIN_PERCENT = 25
DUST_MIN_FEERATE_PER_KW = 2530

# BOLT 3, dust limits: what Bitcoin Core relays, by the form of the output's script
DUST_P2PKH_SAT = 546
DUST_P2SH_SAT = 540
DUST_P2WPKH_SAT = 294
DUST_P2WSH_SAT = 330
DUST_WITNESS_SAT = 354


class HtlcOutput(Struct, frozen=True):
    """An HTLC as a commitment transaction sees it; `offered` by the holder of that commitment."""

    offered: bool
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int


def commitment_weight(form: CommitmentFormat, untrimmed_count: int) -> int:
    return form.weight + HTLC_OUTPUT_WEIGHT * untrimmed_count


def commitment_fee_sat(form: CommitmentFormat, feerate_per_kw: int, untrimmed_count: int) -> int:
    """The base fee, which the opener pays. Trimmed and rounded amounts go to fees on top of it."""
    return feerate_per_kw * commitment_weight(form, untrimmed_count) // 1000  # bolt3.fees.commitment


@lru_cache(maxsize=MAX_KNOWN_COSTS)
def opener_cost_sat(form: CommitmentFormat, feerate_per_kw: int, untrimmed_count: int) -> int:
    """The opener's total cost of a commitment: the base fee and both anchors."""
    return commitment_fee_sat(form, feerate_per_kw, untrimmed_count) + 2 * form.anchor_sat


def htlc_fee_sat(form: CommitmentFormat, feerate_per_kw: int, offered: bool) -> int:
    """The fee of an HTLC transaction; with anchors it is added when it is broadcast, not here."""
    # bolt3.fees.timeout, bolt3.fees.success
    return feerate_per_kw * (form.timeout_weight if offered else form.success_weight) // 1000


def trim_threshold_sat(
    dust_limit_sat: int, form: CommitmentFormat, feerate_per_kw: int, offered: bool
) -> int:
    """The smallest HTLC that gets an output."""
    return dust_limit_sat + htlc_fee_sat(form, feerate_per_kw, offered)


def is_trimmed(
    dust_limit_sat: int, form: CommitmentFormat, feerate_per_kw: int, offered: bool, amount_msat: int
) -> bool:
    """Whether the HTLC is too small for an output on the commitment of the side with this dust limit."""
    return amount_msat // 1000 < trim_threshold_sat(dust_limit_sat, form, feerate_per_kw, offered)


def untrimmed_count(
    dust_limit_sat: int, form: CommitmentFormat, feerate_per_kw: int, htlcs: Iterable[HtlcOutput]
) -> int:
    by_side = {
        offered: trim_threshold_sat(dust_limit_sat, form, feerate_per_kw, offered)
        for offered in (True, False)
    }
    return sum(htlc.amount_msat // 1000 >= by_side[htlc.offered] for htlc in htlcs)


def dust_feerate_per_kw(feerate_per_kw: int) -> int:
    """The feerate at which dust exposure is counted."""
    return max(DUST_MIN_FEERATE_PER_KW, feerate_per_kw * (100 + DUST_MARGIN_PERCENT) // 100)


def dust_exposure_msat(
    dust_limit_sat: int, form: CommitmentFormat, feerate_per_kw: int, htlcs: Iterable[HtlcOutput]
) -> int:
    """The total of the HTLCs that this commitment would trim if the feerate rose by the margin."""
    raised = dust_feerate_per_kw(feerate_per_kw)
    return sum(
        htlc.amount_msat
        for htlc in htlcs
        if is_trimmed(dust_limit_sat, form, raised, htlc.offered, htlc.amount_msat)
    )


def script_dust_sat(script: bytes) -> int:
    """Bitcoin Core's dust threshold for an output with this script."""
    if is_op_return(script):
        return 0
    match len(script), script[:1]:
        case 22, version if version == OP_0:
            return DUST_P2WPKH_SAT
        case 34, version if version == OP_0:
            return DUST_P2WSH_SAT
        case 23, b"\xa9":
            return DUST_P2SH_SAT
        case 25, b"\x76":
            return DUST_P2PKH_SAT
        case _:
            return DUST_WITNESS_SAT
