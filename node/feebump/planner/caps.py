"""Caps on the cost of a fee bump (docs/operate/force-closes.md), checked again before broadcast."""

from collections.abc import Iterable, Mapping, Sequence

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.channel.deadlines import CLOSE_BLOCKS
from node.channel.onchain.claims import ClaimableOutput
from node.errors import Refused
from node.feebump.claim_fees import (
    BUDGET_PERCENT,
    INCREMENT_PER_KW,
    LAST_BLOCKS,
    LAST_BUDGET_PERCENT,
    MAX_FEERATE_PER_KW,
    NO_DEADLINE_FEERATE_PER_KW,
    TARGETS,
    fee_sat,
    paced,
)
from node.feebump.fee_inputs import CHANGE_WEIGHT, CandidateUtxo, ancestor_deficit_sat
from node.feebump.planner.model import CommitmentFeeRequest, FeeRequest, HtlcFeeRequest, PlannedBump

# Where only our balance waits, CPFP saves time and nothing else:
NO_DEADLINE_BUDGET_PERCENT, MAX_NO_DEADLINE_FEE_SAT = 5, 10_000
MIN_ZERO_FEE_CAP_PER_KW = (
    500  # our own zero-fee commitment gets this without a balance, or the close never ends
)


def commitment_cap_sat(commitment: CommitmentFeeRequest, next_block_per_kw: int, height: int) -> int:
    """The cap on a commitment's CPFP fee. Zero after a data loss, since the stakes are unknown."""
    idle_sat = min(commitment.balance_sat * NO_DEADLINE_BUDGET_PERCENT // 100, MAX_NO_DEADLINE_FEE_SAT)
    if commitment.is_truc:
        idle_sat = max(idle_sat, _zero_fee_cap_sat(commitment))
    elif not (commitment.stakes or commitment.is_ours or commitment.is_revoked):
        idle_sat = min(idle_sat, _peers_idle_cap_sat(commitment))
    budget_sat = sum(each.sat for each in commitment.stakes) * BUDGET_PERCENT // 100
    is_late = any(stake.deadline_height - height <= CLOSE_BLOCKS for stake in commitment.stakes)
    claims_per_kw = min(next_block_per_kw, MAX_FEERATE_PER_KW)
    return max(idle_sat, _break_even_sat(commitment, budget_sat, claims_per_kw, is_late=is_late))


def _break_even_sat(
    commitment: CommitmentFeeRequest, budget_sat: int, next_block_per_kw: int, *, is_late: bool
) -> int:
    """The highest CPFP fee within the budget at whose feerate the HTLCs still pay for the child and their own claims.

    A higher feerate leaves fewer HTLCs worth claiming, so each number of the most valuable ones is tried. Their claims
    cost at least the estimate: a child below it is mined too, if the peer pays for the commitment. But the estimate may
    be wrong, so when it is late they cost at most the child's own feerate: no block that needs more takes the child.
    """
    package_weight, paid_sat = (
        commitment.weight + commitment.child_weight,
        commitment.fee_sat + commitment.anchor_sat,
    )
    claims = [
        (stake.sat * LAST_BUDGET_PERCENT / 100, commitment.claim_weight(stake)) for stake in commitment.stakes
    ]
    claims.sort(key=lambda claim: claim[0] / claim[1], reverse=True)
    value_sat, claims_weight, best_sat = 0.0, commitment.claims_base_weight, 0.0
    for sat, claim_weight in claims:
        value_sat, claims_weight = value_sat + sat, claims_weight + claim_weight
        sat_per_weight = min(sat / claim_weight, (value_sat + paid_sat) / (package_weight + claims_weight))
        net_sat = value_sat - fee_sat(next_block_per_kw, claims_weight)
        if is_late:
            own_sat_per_weight = min(
                sat / claim_weight, value_sat / (commitment.child_weight + claims_weight)
            )
            net_sat = max(net_sat, own_sat_per_weight * commitment.child_weight - commitment.anchor_sat)
        best_sat = max(best_sat, min(sat_per_weight * package_weight - paid_sat, net_sat))
        if best_sat >= budget_sat:
            return budget_sat
    return int(best_sat)


def _peers_idle_cap_sat(commitment: CommitmentFeeRequest) -> int:
    """The sweep of our balance waits for a low feerate, and no delay has to begin. A faster child gains nothing."""
    if commitment.feerate_per_kw >= NO_DEADLINE_FEERATE_PER_KW:
        return 0
    weight, paid_sat = commitment.weight + commitment.child_weight, commitment.fee_sat + commitment.anchor_sat
    if (funding := commitment.funding) is not None:
        paid_sat -= ancestor_deficit_sat(funding, NO_DEADLINE_FEERATE_PER_KW)
    return max(0, fee_sat(NO_DEADLINE_FEERATE_PER_KW, weight) - paid_sat)


def _zero_fee_cap_sat(commitment: CommitmentFeeRequest) -> int:
    """It never confirms without a child, so that is worth as much as a sweep of our balance."""
    weight = commitment.weight + commitment.child_weight
    sweep_sat = min(
        commitment.balance_sat * BUDGET_PERCENT // 100, fee_sat(NO_DEADLINE_FEERATE_PER_KW, weight)
    )
    return max(sweep_sat, fee_sat(MIN_ZERO_FEE_CAP_PER_KW, weight) if commitment.is_ours else 0)


def htlcs_cap_sat(htlcs: Iterable[HtlcFeeRequest], height: int) -> int:
    hundredths = 0
    for each in htlcs:
        hundredths += each.sat * _percent(
            each.deadline_height, height, is_requested=each.requested_per_kw > 0
        )
    return hundredths // 100


def _percent(deadline_height: int | None, height: int, *, is_requested: bool) -> int:
    is_last = deadline_height is not None and deadline_height - height <= LAST_BLOCKS
    return LAST_BUDGET_PERCENT if is_last or is_requested else BUDGET_PERCENT


def ceiling_per_kw(requests: Sequence[FeeRequest], estimate_per_kw: int) -> int:
    """The highest package feerate. It starts near the highest estimate, and grows with each missed block."""
    last = requests[0] if len(requests) == 1 else max(requests, key=lambda each: each.last_per_kw)
    return paced(MAX_FEERATE_PER_KW, estimate_per_kw, last.last_per_kw, is_next_block=last.is_passed_over)


def check(
    bump: PlannedBump,
    inputs: Sequence[CandidateUtxo],
    change_sat: int,
    height: int,
    estimates: Mapping[int, int],
) -> None:
    """Raises Refused where a transaction with these wallet inputs and this much change costs more than a cap.

    What it pays for its commitment and for unconfirmed ancestors counts towards its own caps.
    """
    paid_sat, weight = sum(each.sat for each in inputs) - change_sat, bump.selection.weight
    commitment, requested_per_kw = bump.commitment, max(each.requested_per_kw for each in bump.requests)
    unconfirmed = [*inputs, commitment.funding] if commitment and commitment.funding else inputs
    package_weight = weight + sum({each.outpoint[0]: each.ancestor_weight for each in unconfirmed}.values())
    rbf_sat = 0
    if bump.replaces:
        weight += 0 if change_sat else CHANGE_WEIGHT  # the inputs may suffice for RBF only without change
        feerates_per_kw = (each.fee_sat * 1_000 // each.weight for each in bump.replaces if each.weight)
        evicted_sat = sum(each.descendant_fee_sat for each in bump.replaces)
        rbf_sat = max(evicted_sat, fee_sat(max(feerates_per_kw, default=0) + 1, weight + 4)) + fee_sat(
            INCREMENT_PER_KW, weight
        )
    feerate_per_kw = max(requested_per_kw, ceiling_per_kw(bump.requests, max(estimates.values())))
    cap_sat = max(fee_sat(feerate_per_kw, package_weight), rbf_sat) + DUST_P2WPKH_SAT
    if commitment is None:
        cap_sat = min(cap_sat, htlcs_cap_sat(bump.htlcs, height))
    else:
        requested_fee_sat = (
            requested_per_kw and max(fee_sat(requested_per_kw, package_weight), rbf_sat) + DUST_P2WPKH_SAT
        )
        cap_sat = min(
            cap_sat, max(commitment_cap_sat(commitment, estimates[TARGETS[0]], height), requested_fee_sat)
        )
    _check(paid_sat, cap_sat)


def check_sweep(claims: Sequence[ClaimableOutput], paid_sat: int, height: int, *, is_requested: bool) -> None:
    """As `check`, for a sweep that pays its fee out of what it claims."""
    hundredths = sum(
        each.sat * _percent(each.deadline_height, height, is_requested=is_requested) for each in claims
    )
    _check(paid_sat, hundredths // 100 + len(claims))  # each is rounded up


def _check(paid_sat: int, cap_sat: int) -> None:
    if paid_sat > cap_sat:
        raise Refused(f"a fee of {paid_sat} sat is above its cap of {cap_sat} sat, and is not broadcast")
