"""Chooses which of a channel's commitments to confirm: the peer's by CPFP, or ours in its place by package RBF."""

from collections.abc import Hashable

from node.feebump.claim_fees import INCREMENT_PER_KW, fee_sat
from node.feebump.planner.jobs import of_commitment, target_feerate_per_kw
from node.feebump.planner.model import CommitmentFeeRequest, PlannerInput


def ranked_by_channel(planner_input: PlannerInput) -> list[list[CommitmentFeeRequest]]:
    """Each channel's commitments: a revoked one first, else the cheapest.

    Those that the mempool refuses are left out, if any remains.
    """
    by_channel: dict[Hashable, list[CommitmentFeeRequest]] = {}
    for commitment in planner_input.commitments:
        by_channel.setdefault(commitment.channel_id or commitment.outpoint, []).append(commitment)
    return [_rank_commitments(commitments, planner_input) for commitments in by_channel.values()]


def _rank_commitments(
    commitments: list[CommitmentFeeRequest], planner_input: PlannerInput
) -> list[CommitmentFeeRequest]:
    possible = [commitment for commitment in commitments if not commitment.is_blocked]
    if len(possible) < 2:
        return possible or commitments[:1]
    jobs = [next(of_commitment(commitment, planner_input)) for commitment in possible]
    feerate_per_kw = max(target_feerate_per_kw(job, planner_input) for job in jobs)
    ranked = sorted(possible, key=lambda commitment: _cost_sat(commitment, feerate_per_kw))
    # The penalty is worth more than any saving. But a revoked commitment that is too heavy for its cap to reach the
    # estimate would only keep ours out until the HTLCs expire.
    goal_per_kw = max(job.goal_per_kw for job in jobs)
    if any(job.commitment and job.commitment.is_revoked and job.goal_per_kw >= goal_per_kw for job in jobs):
        ranked.sort(key=lambda commitment: not commitment.is_revoked)
    return ranked


def _cost_sat(commitment: CommitmentFeeRequest, feerate_per_kw: int) -> int:
    """The fees to confirm it and to claim its HTLCs at this feerate. What a peer that opened pays counts too."""
    weight = commitment.weight + commitment.child_weight
    package_sat = fee_sat(feerate_per_kw, weight)
    if (rival := commitment.pending) is not None and rival.is_rival:
        package_sat = max(package_sat, rival.descendant_fee_sat + fee_sat(INCREMENT_PER_KW, weight))
    claims_weight = commitment.claims_base_weight + sum(map(commitment.claim_weight, commitment.stakes))
    return package_sat + fee_sat(feerate_per_kw, claims_weight)
