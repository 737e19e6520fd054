"""Divides the wallet's UTXOs among all pending fee bumps (docs/develop/fee-planner.md).

1. What has a deadline is granted the estimate, by value per fee, as far as the wallet reaches.
   Funds that are reserved for an HTLC go to no other job.
2. The rest of the wallet is shared among those by value: for the rise near a deadline, or for a bump below the estimate.
3. A job that has its grant and no UTXO replaces a lower-ranked bump or, as a last resort, a withdrawal.
4. What has no deadline gets only UTXOs and sats that no HTLC may need.

The child of the peer's zero-fee commitment needs no wallet where our output of that commitment can pay.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.feebump.claim_fees import (
    BUDGET_PERCENT,
    FIRST_FEERATE_FACTOR,
    INCREMENT_PER_KW,
    TARGETS,
    fee_sat,
)
from node.feebump.fee_inputs import net_sat
from node.feebump.planner.bump_builder import BumpBuilder
from node.feebump.planner.commitment_choice import ranked_by_channel
from node.feebump.planner.draft import PlanDraft
from node.feebump.planner.jobs import NEAR_BLOCKS, BumpJob, jobs_of, of_commitment, target_feerate_per_kw
from node.feebump.planner.model import (
    CHILD_WEIGHT,
    HTLC_TX_WEIGHT,
    ChannelExposure,
    CommitmentFeeRequest,
    DelayReason,
    FeePlan,
    PlannerInput,
    PlannerUtxo,
)
from node.feebump.planner.reservations import ReservedFunds

# A wallet that cannot pay the estimate for a job:
SHARED_PERCENT = 90  # of its share is spent; the rest pays for one last replacement
MAX_SHORTFALL = 8  # times below the estimate; a lower feerate would only tie up the UTXO
# Jobs without a deadline leave HTLCs enough for five times the estimate, and for at least:
HEADROOM_PER_KW = 25_000
MAX_KEPT_UTXOS = 4
CLOSE_WEIGHT = 1_296 + CHILD_WEIGHT + HTLC_TX_WEIGHT  # a commitment with one HTLC, and what follows it


def plan(planner_input: PlannerInput) -> FeePlan:
    """Plan with each channel's cheapest commitment, and take another where only that one can be paid for."""
    ranked = ranked_by_channel(planner_input)
    chosen = [commitments[0] for commitments in ranked]
    fee_plan = _plan_chosen(replace(planner_input, commitments=chosen))
    stuck = {
        n: others[0] for n, (first, *others) in enumerate(ranked) if others and _is_stuck(first, fee_plan)
    }
    if not stuck:
        return fee_plan
    trial = _plan_chosen(
        replace(planner_input, commitments=[stuck.get(n, first) for n, first in enumerate(chosen)])
    )
    served = {bump.requests[0].outpoint for bump in trial.bumps} - trial.delay_reasons.keys()
    better = {n: commitment for n, commitment in stuck.items() if commitment.outpoint in served}
    if not better or better == stuck:
        return trial if better else fee_plan
    return _plan_chosen(
        replace(planner_input, commitments=[better.get(n, first) for n, first in enumerate(chosen)])
    )


def _is_stuck(commitment: CommitmentFeeRequest, fee_plan: FeePlan) -> bool:
    """Whether it misses its goal, or gets none of the premium. A penalty is not given up for the premium."""
    if commitment.outpoint in fee_plan.delay_reasons:
        return True
    if commitment.is_revoked or commitment.outpoint not in fee_plan.due:
        return False
    return all(bump.requests[0].outpoint != commitment.outpoint for bump in fee_plan.bumps)


def _plan_chosen(planner_input: PlannerInput) -> FeePlan:
    self_funded = {
        each.outpoint: each for each in planner_input.commitments if _pays_for_itself(each, planner_input)
    }
    others = [each for each in planner_input.commitments if each.outpoint not in self_funded]
    fee_plan = _FeeAllocator(replace(planner_input, commitments=others)).run()
    served = {each.commitment.outpoint for each in fee_plan.bumps if each.commitment}
    for commitment in self_funded.values():
        own = _add_self_funded(commitment, planner_input, fee_plan)
        fee_plan.delay_reasons |= own.delay_reasons
        fee_plan.due |= own.due
        fee_plan.lacking_sat += own.lacking_sat
        fee_plan.idle_lacking_sat += own.idle_lacking_sat
    # the wallet looked better for these, but others may have taken its UTXOs
    for commitment in others:
        if commitment.own_output and commitment.stakes and commitment.outpoint not in served:
            own = _add_self_funded(commitment, planner_input, fee_plan)
            is_paid = own.bumps and not own.delay_reasons
            if is_paid and fee_plan.delay_reasons.pop(commitment.outpoint, None) is DelayReason.NO_FUNDS:
                fee_plan.lacking_sat -= own.needed_sat
    return fee_plan


def _add_self_funded(
    commitment: CommitmentFeeRequest, planner_input: PlannerInput, fee_plan: FeePlan
) -> FeePlan:
    """Plan a child that our output of the commitment pays for, and add it to `found`."""
    own = _FeeAllocator(_without_wallet(commitment, planner_input)).run()
    fee_plan.bumps += [replace(each, name=b"self-funded %d" % len(fee_plan.bumps)) for each in own.bumps]
    fee_plan.is_partial |= bool(own.bumps and commitment.pending and commitment.pending.inputs)
    return own


def _pays_for_itself(commitment: CommitmentFeeRequest, planner_input: PlannerInput) -> bool:
    """Whether our output covers the child's fee, or at least more of it than the wallet could."""
    if commitment.own_output is None:
        return False
    job, pending = next(of_commitment(commitment, planner_input)), commitment.pending
    max_fee_sat = fee_sat(target_feerate_per_kw(job, planner_input), job.weight) + (
        pending.descendant_fee_sat if pending else 0
    )
    if commitment.own_output.sat - DUST_P2WPKH_SAT >= min(max_fee_sat, job.max_fee_sat):
        return True
    coins = (*planner_input.coins, *(pending.inputs if pending else ()))
    return commitment.own_output.sat > sum(each.utxo.sat for each in coins if not each.is_truc)


def _without_wallet(commitment: CommitmentFeeRequest, planner_input: PlannerInput) -> PlannerInput:
    """The commitment alone, with our output of it in place of the wallet."""
    assert commitment.own_output is not None, "it pays for itself"
    return PlannerInput(
        height=planner_input.height,
        estimates=planner_input.estimates,
        coins=[PlannerUtxo(commitment.own_output)],
        commitments=[
            replace(commitment, pending=commitment.pending and replace(commitment.pending, inputs=()))
        ],
    )


class _FeeAllocator:
    def __init__(self, planner_input: PlannerInput) -> None:
        self._planner_input, self._height = planner_input, planner_input.height
        self._next_block_per_kw = planner_input.estimates[TARGETS[0]]
        self._headroom_per_kw = max(HEADROOM_PER_KW, FIRST_FEERATE_FACTOR * self._next_block_per_kw)
        self._plan = FeePlan()
        self._timed, self._untimed = jobs_of(planner_input, self._plan)
        jobs = (*self._timed, *self._untimed)
        self._draft = PlanDraft(planner_input, jobs, self._plan)
        self._builder = BumpBuilder(self._draft, jobs)
        self._reserved = ReservedFunds(planner_input.reservations)
        self._kept_sat = self._kept_utxos = 0  # withheld from jobs without a deadline

    def run(self) -> FeePlan:
        self._plan_timed()
        if self._untimed:
            self._plan_untimed()
        return self._plan

    # with a deadline

    def _plan_timed(self) -> None:
        self._draft.waiting_jobs = sum(job.pending_bump is None for job in self._timed) + bool(
            self._planner_input.reserve_sat
        )
        spare_sat = self._grant(max(0, self._wallet_sat() - self._reserved.total_sat))
        exposed_sat = sum(
            fee_sat(self._next_block_per_kw, each.weight) for each in self._planner_input.exposures
        )
        value_sat = sum(job.value_sat for job in self._timed if job.request is not None)
        for job in self._timed:
            assert job.deadline_height is not None, "the others have no deadline"
            inputs_sat = 0
            if job.request is not None:
                # open channels may close next, but a certain loss comes first
                shared_sat = spare_sat if job.is_last else max(spare_sat - exposed_sat, spare_sat // 2)
                share_sat = shared_sat * job.value_sat // value_sat
                value_sat -= job.value_sat
                own_sat = max(0, job.granted_sat - job.later_sat) if job.later_sat else job.granted_sat
                more_sat = self._reserved.cpfp_sat(job)
                paid_sat, inputs_sat = self._serve_timed(
                    job, own_sat, share_sat + more_sat, spare_sat + more_sat
                )
                spare_sat = max(0, spare_sat + own_sat - paid_sat)
            elif job.granted_sat < job.need_sat and job.deadline_height - self._height <= NEAR_BLOCKS:
                self._plan.lacking_sat += job.need_sat
            if self._untimed:
                self._keep_for(job, inputs_sat)
        for job in self._timed:  # last, since these would confirm as they are
            more_sat = self._reserved.cpfp_sat(job)
            spare_sat -= max(0, self._builder.add_first_child(job, spare_sat + more_sat) - more_sat)

    def _keep_for(self, job: BumpJob, inputs_sat: int) -> None:
        """Reserve what its later bumps may need, besides the inputs that it has."""
        max_fee_sat = min(job.value_sat, fee_sat(self._headroom_per_kw, job.weight + job.later_weight))
        if max_fee_sat > inputs_sat:
            self._kept_sat += max_fee_sat - inputs_sat
            self._kept_utxos += job.after is None

    def _wallet_sat(self) -> int:
        """The wallet's funds as if no bump with a deadline were pending, less uneconomical UTXOs."""
        pending_bumps = [job.pending_bump for job in self._timed if job.pending_bump]
        rivals = (each.pending for each in self._planner_input.commitments if each.stakes)
        pending_bumps += [each for each in rivals if each and each.is_rival and each.inputs]  # our splices
        txids, coins = (
            {pending_bump.txid for pending_bump in pending_bumps},
            (*self._planner_input.coins, *(c for pending_bump in pending_bumps for c in pending_bump.inputs)),
        )
        utxos = [each.utxo for each in coins if each.ancestor_txids.isdisjoint(txids)]
        feerate_per_kw = min((job.goal_per_kw for job in self._timed), default=0)
        worth = (
            each.sat
            for each in utxos
            if (each.sat > feerate_per_kw and not each.ancestor_weight) or net_sat(each, feerate_per_kw) > 0
        )
        return sum(worth) or sum(each.sat for each in utxos)

    def _grant(self, left_sat: int) -> int:
        """Grant each job with a deadline its fee at the estimate, in rank order. Returns the unreserved sats left."""
        for job in self._timed:
            self._plan.needed_sat += job.need_sat
            first = job.after or job
            if first.request is not None and first.request.is_blocked:
                continue
            most_sat = left_sat + self._reserved.available_sat(job)
            if job.least_sat <= most_sat and (job.after is None or first.granted_sat >= first.need_sat):
                job.granted_sat = min(job.need_sat, most_sat)
                left_sat -= self._reserved.take(job, job.granted_sat)
        return left_sat

    def _serve_timed(self, job: BumpJob, own_sat: int, share_sat: int, spare_sat: int) -> tuple[int, int]:
        if not job.granted_sat and job.is_last:
            share_sat = spare_sat
        self._draft.split_sat = spare_sat // 4
        budget_sat = own_sat + share_sat * job.weight // (job.weight + job.later_weight)
        if job.granted_sat >= job.need_sat or job.is_last or (job.htlcs and job.htlcs[0].is_rejected):
            max_fee_sat = own_sat + spare_sat if job.granted_sat >= job.least_sat else budget_sat
            return self._builder.serve(job, budget_sat, max_fee_sat, job.goal_per_kw)
        # fees may fall in time, so all its HTLCs share what there is
        least_per_kw = min(job.goal_per_kw, max(INCREMENT_PER_KW, job.goal_per_kw // MAX_SHORTFALL))
        least_sat = min(own_sat + spare_sat, fee_sat(least_per_kw, job.weight) - job.paid_sat)
        budget_sat = max(budget_sat * SHARED_PERCENT // 100, least_sat)
        return self._builder.serve(job, budget_sat, budget_sat, least_per_kw)

    # without a deadline

    def _plan_untimed(self) -> None:
        pool = self._draft.pool
        for each in (*self._planner_input.exposures, *self._postponed_htlcs()):
            self._kept_sat += min(
                each.sat * BUDGET_PERCENT // 100, fee_sat(self._headroom_per_kw, each.weight)
            )
            self._kept_utxos += 1
        self._kept_sat = max(self._kept_sat, self._reserved.total_sat)
        self._draft.waiting_jobs += sum(job.pending_bump is None for job in self._untimed)
        self._builder.shortage = (
            DelayReason.RESERVED
            if self._kept_sat or self._planner_input.reserve_sat
            else DelayReason.NO_FUNDS
        )
        kept = pool.covering(self._kept_sat, min(self._kept_utxos, MAX_KEPT_UTXOS))
        for utxo in kept or ():
            pool.take(utxo.outpoint)
        jobs = [job for job in self._untimed if job.request is not None]
        # the operator's feerate was checked against the anchor reserve when it was given
        self._serve_untimed([job for job in jobs if job.requested_per_kw], None if kept is None else pool.sat)
        reserve_sat = max(0, self._planner_input.reserve_sat - sum(each.sat for each in kept or ()))
        free_sat, reserve = pool.sat - reserve_sat, pool.covering(reserve_sat, 0) or []
        if len(reserve) < pool.count:  # else its change is split, and the next HTLC may replace the fee bump
            for utxo in reserve:
                pool.take(utxo.outpoint)
        self._serve_untimed(
            [job for job in jobs if not job.requested_per_kw], None if kept is None else free_sat
        )

    def _postponed_htlcs(self) -> list[ChannelExposure]:
        """The HTLCs that have no job until fees fall or their deadline nears."""
        least_sat = fee_sat(MIN_FEERATE_PER_KW, HTLC_TX_WEIGHT) * 100 // BUDGET_PERCENT
        planned = {each.outpoint for job in self._timed for each in job.htlcs}
        return [
            ChannelExposure(each.sat, HTLC_TX_WEIGHT)
            for each in self._planner_input.htlcs
            if each.deadline_height is not None and each.outpoint not in planned and each.sat >= least_sat
        ]

    def _serve_untimed(self, jobs: Sequence[BumpJob], free_sat: int | None) -> None:
        """Serve jobs without a deadline. `free_sat` is None if the HTLCs may need the whole wallet."""
        reserve_sat = self._planner_input.reserve_sat
        # CPFP of a keyed anchor only saves time, so it also leaves enough for an HTLC that is yet to come
        next_close_sat = reserve_sat and fee_sat(FIRST_FEERATE_FACTOR * self._next_block_per_kw, CLOSE_WEIGHT)
        for job in jobs:
            before_sat = job.pending_bump.fee_sat if job.pending_bump else 0
            kept_sat = (
                0
                if job.htlcs or job.requested_per_kw or job.is_truc
                else max(0, next_close_sat - reserve_sat)
            )
            budget_sat = 0 if free_sat is None else max(0, free_sat - kept_sat) + before_sat
            self._draft.split_sat = budget_sat // 4
            paid_sat, _ = self._builder.serve(job, budget_sat, budget_sat, job.goal_per_kw // MAX_SHORTFALL)
            if free_sat is not None:
                free_sat -= paid_sat - before_sat
