"""Sweep feerates: low while there is time, rising towards the output's value as its deadline nears.

The curve depends only on the deadline, so a restart or another leader computes the same feerate. `paced`
keeps a late first sweep from jumping to the end of the curve.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence

from node.channel.onchain.claims import ClaimableOutput
from node.channel.parameters import MIN_FEERATE_PER_KW

URGENT_BLOCKS = 36  # from here on the rate rises with every block
PREMIUM_GROWTH = 1.3  # of the premium over the estimate, with each block
NO_DEADLINE_FEERATE_PER_KW = 2_500  # 10 sat/vB: the cap for outputs that only we can spend
MAX_FEERATE_PER_KW = 250_000  # 1,000 sat/vB: a higher estimate is taken to be wrong
BUDGET_PERCENT = 50  # of the value, while there is time
LAST_BUDGET_PERCENT = 95  # at the deadline, where the alternative is losing it all
NO_DEADLINE_TARGET_BLOCKS = 144
TARGETS = (2, 6, 12, 24, NO_DEADLINE_TARGET_BLOCKS)  # confirmation targets of the estimates
PATIENT_TARGET_BLOCKS = 24  # for the timeout of an HTLC with no upstream HTLC
BUMP = 1.25  # a replacement pays at least this multiple of our last feerate
INCREMENT_PER_KW = 260  # ... and at least the incremental relay fee, with room for rounding to virtual bytes
# the first sweep pays at most this multiple of the next-block estimate
FIRST_FEERATE_FACTOR = 5
STEP_FACTOR = 4  # ... and the feerate grows by at most this factor per block
LAST_BLOCKS = 6  # before a deadline: from here on `LAST_BUDGET_PERCENT` holds
MAX_BATCH_SIZE = 50  # outputs per transaction: more save little, and signing them blocks the event loop
BARE_WEIGHT = 42  # a transaction without inputs and outputs
SIGNATURE_BYTES = 72  # at most, with a low S and its sighash flag


def feerate_per_kw(
    claim: ClaimableOutput, weight: int, height: int, estimates: Mapping[int, int]
) -> int | None:
    """The feerate for a sweep of this total weight; None if the output is not worth sweeping now."""
    if claim.deadline_height is None:
        wanted = claim_estimate_per_kw(claim, height, estimates)
        return wanted if affords(claim, weight, wanted) else None
    left = max(0, claim.deadline_height - height)
    start = claim_estimate_per_kw(claim, height, estimates)
    if left >= URGENT_BLOCKS:
        return start if affords(claim, weight, start) else None
    end = most_per_kw(claim, weight, height)
    if end < start:  # the estimate may be wrong, and an unconfirmed sweep costs nothing
        return end if end >= MIN_FEERATE_PER_KW else None
    return curve_per_kw(start, end, left)


def curve_per_kw(start_per_kw: int, end_per_kw: int, left_blocks: int) -> int:
    """The estimate, plus a share of the way to the cap that grows with each block, to all at the deadline."""
    if left_blocks >= URGENT_BLOCKS or start_per_kw >= end_per_kw:
        return start_per_kw
    return start_per_kw + int((end_per_kw - start_per_kw) / PREMIUM_GROWTH ** max(0, left_blocks))


def claim_estimate_per_kw(claim: ClaimableOutput, height: int, estimates: Mapping[int, int]) -> int:
    """The estimate for the time to the deadline, or a slow one if there is no deadline."""
    if claim.deadline_height is None and claim.htlc_id is None:
        return no_deadline_feerate_per_kw(estimates)
    return htlc_estimate_per_kw(claim.deadline_height, height, estimates)


def htlc_estimate_per_kw(deadline: int | None, height: int, estimates: Mapping[int, int]) -> int:
    """The estimate for an output that the peer can spend too."""
    target = PATIENT_TARGET_BLOCKS if deadline is None else _target(deadline - height)
    return min(estimates[target], MAX_FEERATE_PER_KW)


def paced(wanted: int, next_block_per_kw: int, last_per_kw: int, *, is_next_block: bool) -> int:
    """Limit the feerate's growth. After downtime, the curve alone would spend most of the value at once."""
    grown = last_per_kw * (STEP_FACTOR if is_next_block else 1)
    return min(wanted, max(FIRST_FEERATE_FACTOR * next_block_per_kw, grown))


def is_urgent(deadline_height: int | None, height: int) -> bool:
    return deadline_height is not None and deadline_height - height < URGENT_BLOCKS


def is_worth_bumping(known_per_kw: int, wanted_per_kw: int) -> bool:
    return wanted_per_kw >= int(known_per_kw * BUMP) and wanted_per_kw >= known_per_kw + INCREMENT_PER_KW


def no_deadline_feerate_per_kw(estimates: Mapping[int, int]) -> int:
    """The feerate for an output that only we can spend."""
    return min(estimates[NO_DEADLINE_TARGET_BLOCKS], NO_DEADLINE_FEERATE_PER_KW)


def most_per_kw(claim: ClaimableOutput, weight: int, height: int) -> int:
    """The highest feerate at this height.

    It is capped because a peer that drives up our fee may be a miner.
    """
    return min(budget_per_kw(claim, weight, height), MAX_FEERATE_PER_KW)


def budget_per_kw(claim: ClaimableOutput, weight: int, height: int) -> int:
    """The feerate that spends the output's whole budget. Only what RBF requires goes beyond `most_per_kw`."""
    is_last = claim.deadline_height is not None and claim.deadline_height - height <= LAST_BLOCKS
    return claim.sat * (LAST_BUDGET_PERCENT if is_last else BUDGET_PERCENT) * 10 // weight


def rbf_limit_per_kw(claim: ClaimableOutput, weight: int, height: int) -> int:
    """The highest feerate of a replacement. Losing to a cheater's HTLC transaction only delays the penalty."""
    return (most_per_kw if claim.has_second_penalty else budget_per_kw)(claim, weight, height)


def hard_limit_per_kw(sat: int, weight: int) -> int:
    """The feerate that is never exceeded, even if the operator asks for more."""
    return sat * LAST_BUDGET_PERCENT * 10 // weight


def cpfp_estimate_per_kw(deadline: int | None, height: int, estimates: Mapping[int, int]) -> int:
    """The estimate for a commitment: the last blocks are left for what spends it."""
    target = NO_DEADLINE_TARGET_BLOCKS if deadline is None else _target(deadline - height - LAST_BLOCKS)
    return min(estimates[target], MAX_FEERATE_PER_KW)


def cpfp_feerate_per_kw(
    at_stake_sat: int, deadline: int | None, weight: int, height: int, estimates: Mapping[int, int]
) -> int:
    """The package feerate of an unconfirmed commitment and its CPFP child, of `weight` together.

    An estimate may be wrong: when little time is left, the rate rises up to half of what is at stake.
    """
    start = cpfp_estimate_per_kw(deadline, height, estimates)
    if deadline is None:
        return start
    end = min(at_stake_sat * BUDGET_PERCENT * 10 // weight, MAX_FEERATE_PER_KW)
    return curve_per_kw(start, end, deadline - height - LAST_BLOCKS)


def _target(blocks: int) -> int:
    """The largest confirmation target within this many blocks, or else the smallest."""
    return TARGETS[bisect_right(TARGETS, blocks, 1) - 1]


def affords(claim: ClaimableOutput, weight: int, feerate_per_kw: int) -> bool:
    """Whether the fee is within the output's normal budget, BUDGET_PERCENT of its value."""
    return feerate_per_kw * weight // 1_000 <= claim.sat * BUDGET_PERCENT // 100


def fee_sat(feerate_per_kw: int, weight: int) -> int:
    return (feerate_per_kw * weight + 999) // 1_000


def input_weight(claim: ClaimableOutput) -> int:
    """The maximum weight of the claim's input, with its witness."""
    sizes = [SIGNATURE_BYTES, *map(len, claim.items), max(len(claim.script), 33)]  # P2WPKH ends with a key
    if claim.pays is not None:
        sizes += [0, SIGNATURE_BYTES]
    return 4 * 41 + 1 + sum(1 + size for size in sizes)


def sweep_weight(claims: Sequence[ClaimableOutput]) -> int:
    """The weight of a transaction that sweeps these claims to one P2WPKH output."""
    return BARE_WEIGHT + sum(map(input_weight, claims)) + 4 * 31
