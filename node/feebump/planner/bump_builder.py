"""Plans one job's fee bump, by the first way that reaches its goal (docs/develop/fee-planner.md, "Which UTXO").

The ways are free UTXOs, waiting for some, a release, and replacing other transactions of ours. If none reaches the
goal, the job gets the highest feerate that its budget buys, and a `DelayReason`.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from node.feebump.claim_fees import INCREMENT_PER_KW, TARGETS, cpfp_estimate_per_kw, fee_sat
from node.feebump.fee_inputs import CandidateUtxo, FeeInputSelection, replacement_sat
from node.feebump.planner.draft import PlanDraft, max_chain
from node.feebump.planner.input_choice import InputChooser
from node.feebump.planner.jobs import BumpJob, of_htlcs, target_feerate_per_kw
from node.feebump.planner.model import DelayReason, ReplaceableTx
from node.feebump.planner.pool import ancestry
from node.feebump.planner.releases import ReleasePlanner
from node.feebump.planner.victims import VictimFinder, Victims

DOUBT_FACTOR = 2  # of a feerate that pays the estimate and has missed a block
MIN_CHILD_PER_KW = 500  # at less, the anchor alone would pay

Funded = tuple[FeeInputSelection, tuple[ReplaceableTx, ...]]  # a bump's inputs and fee, and what it replaces


class BumpBuilder:
    """Jobs are served in the order of their rank."""

    def __init__(self, draft: PlanDraft, jobs: Sequence[BumpJob]) -> None:
        self._draft = draft
        self._inputs = InputChooser(draft)
        self._victims = VictimFinder(draft)
        self._releases = ReleasePlanner(draft, self._inputs, jobs)
        self.shortage = DelayReason.NO_FUNDS  # why a job gets too little

    def serve(
        self, job: BumpJob, budget_sat: int, goal_budget_sat: int, least_per_kw: int
    ) -> tuple[int, int]:
        """Plan the job's fee bump. Returns its fee, and the value of its wallet inputs.

        `budget_sat` may pay the premium, and `goal_budget_sat` only the goal.
        Below `least_per_kw`, a batch drops its smallest HTLCs.
        """
        self._draft.waiting_jobs -= job.pending_bump is None
        self._releases.is_awaiting = False
        if selection := self._serve(job, budget_sat, goal_budget_sat, least_per_kw):
            return selection.fee_sat, selection.fee_sat + sum(selection.change_sat)
        if (pending_bump := job.pending_bump) is None or self._draft.is_evicted(pending_bump):
            self._note_too_expensive(job)
            return 0, 0
        if job.reaches(pending_bump.feerate_per_kw):
            self._draft.settled_txids |= {pending_bump.txid, *ancestry(pending_bump.inputs)}
        return pending_bump.fee_sat, sum(each.utxo.sat for each in pending_bump.inputs)

    def add_first_child(self, job: BumpJob, budget_sat: int) -> int:
        """Give a commitment that pays enough by itself a child, before the peer can pin it. Returns the fee."""
        commitment, estimates = job.commitment, self._draft.planner_input.estimates
        if (
            commitment is None
            or commitment.pending
            or commitment.is_blocked
            or commitment.outpoint in self._draft.plan.due
        ):
            return 0
        if not commitment.needs_child(estimates[TARGETS[0]]):
            return 0
        # it pays for its own weight, whatever feerate the peer has given the commitment
        feerate_per_kw = max(MIN_CHILD_PER_KW, min(estimates[TARGETS[0]], commitment.feerate_per_kw))
        paid_sat = fee_sat(feerate_per_kw, commitment.weight) + commitment.anchor_sat
        selection = self._inputs.select(replace(job, paid_sat=paid_sat), feerate_per_kw, budget_sat, ())
        if selection is None or selection.feerate_per_kw < feerate_per_kw:
            return 0
        # later bumps rise from the feerate at which the commitment waits
        self._draft.add(
            job, replace(selection, feerate_per_kw=max(feerate_per_kw, commitment.feerate_per_kw)), ()
        )
        return selection.fee_sat

    def _serve(
        self, job: BumpJob, budget_sat: int, goal_budget_sat: int, least_per_kw: int
    ) -> FeeInputSelection | None:
        draft = self._draft
        if not self._may_bump(job):
            return None
        current_per_kw = draft.current_per_kw(job)
        is_behind = not job.reaches(current_per_kw)
        if job.pending_bump is None and self._is_hopeless(job, goal_budget_sat) and is_behind:
            self._releases.await_utxo(job, job.goal_per_kw, goal_budget_sat)
            self._note_short(job, None)
            return None
        target_per_kw = target_feerate_per_kw(job, draft.planner_input)
        if not draft.is_due(job, current_per_kw, target_per_kw):
            return self._move_to_confirmed(job, current_per_kw, budget_sat)
        if job.commitment:
            draft.plan.due.add(job.commitment.outpoint)
        part, funded = job, self._first_way(job, current_per_kw, target_per_kw, budget_sat, goal_budget_sat)
        if funded is not None and funded[0].feerate_per_kw >= target_per_kw:
            draft.add(job, *funded)
            return funded[0]
        is_stalled = not is_behind and not draft.is_gain(job, current_per_kw, _feerate_per_kw(funded))
        may_doubt = is_stalled and draft.planner_input.has_seen_block
        if may_doubt and (doubting := _doubting_estimate(job, current_per_kw, target_per_kw)):
            return self._serve(doubting, budget_sat, goal_budget_sat, 0)
        while len(part.htlcs) > 1 and (reached_per_kw := _feerate_per_kw(funded)) < least_per_kw:
            if not funded:  # a replacement may be out of reach for all, and not for fewer
                reached_per_kw = min(least_per_kw // 2, goal_budget_sat * 1_000 // part.weight)
            count = max(1, len(part.htlcs) * reached_per_kw // least_per_kw)
            part = of_htlcs(part.htlcs[:count], draft.planner_input)
            target_per_kw = target_feerate_per_kw(part, draft.planner_input)
            funded = self._first_way(part, current_per_kw, target_per_kw, budget_sat, goal_budget_sat)
        if funded is not None and not draft.is_gain(job, current_per_kw, funded[0].feerate_per_kw):
            funded = None
        if is_behind and (part is not job or not job.reaches(_feerate_per_kw(funded))):
            self._note_short(job, funded[0] if funded and part is job else None)
        elif part is not job:  # its transaction will confirm as it is
            return None
        if funded is not None:
            draft.add(part, *funded)
        return funded[0] if funded else None

    def _move_to_confirmed(
        self, job: BumpJob, current_per_kw: int, budget_sat: int
    ) -> FeeInputSelection | None:
        """In its last blocks, replace a fee bump whose unconfirmed parent a peer could evict just before a block."""
        pending = job.pending_bump
        if pending is None or not job.is_last or not any(coin.ancestors for coin in pending.inputs):
            return None
        if pending.is_doubted or pending.descendant_fee_sat > pending.fee_sat:  # its descendants move first
            return None
        selection = self._inputs.select(job, current_per_kw, budget_sat, (pending,))
        if selection is None or selection.feerate_per_kw < current_per_kw:
            return None
        if any(utxo.ancestor_weight for utxo in selection.inputs):
            return None
        self._draft.add(job, selection, (pending,))
        return selection

    def _may_bump(self, job: BumpJob) -> bool:
        draft, request, pending_bump = self._draft, job.request, job.pending_bump
        assert request is not None, "the others are only saved for"
        if (
            request.is_truc and job.commitment and job.commitment.funding
        ):  # it may have one unconfirmed parent
            draft.plan.delay_reasons[request.outpoint] = DelayReason.FUNDING
            return False
        is_needed = pending_bump and job.deadline_height is None and pending_bump.txid in draft.needed_txids
        if request.is_blocked or is_needed:
            return False
        # a planned bump that spends its change pays for it
        is_extended = request.pending is not None and request.pending.txid in draft.extended_txids
        # its rival may be replaced already: a second replacement would pay that price again
        is_rival_evicted = job.htlcs and request.pending and request.pending.txid in draft.pool.evicted
        if is_extended or is_rival_evicted or (pending_bump is not None and draft.is_evicted(pending_bump)):
            draft.plan.is_partial = True
            return False
        return True

    def _is_hopeless(self, job: BumpJob, goal_budget_sat: int) -> bool:
        """Whether a first bump cannot be funded. In a large spike this saves most jobs a futile search."""
        if goal_budget_sat > 0 and not self._draft.pool.is_empty(max_chain(job)):
            return False
        if goal_budget_sat > 0 and job.request and job.request.pending and job.request.pending.inputs:
            return False
        return (
            job.deadline_height is None or next(self._victims.candidates(job, goal_budget_sat), None) is None
        )

    def _first_way(
        self, job: BumpJob, current_per_kw: int, target_per_kw: int, budget_sat: int, goal_budget_sat: int
    ) -> Funded | None:
        pending = job.request.pending if job.request else None
        own = () if pending is None else (pending,)
        is_doubted = pending is not None and pending.is_doubted
        # a fallback bitcoind's figures for our own transaction are trusted only when time is short
        is_believed = not (is_doubted and job.pending_bump) or job.requested_per_kw or job.is_urgent
        selection = self._inputs.select(job, target_per_kw, budget_sat, own) if is_believed else None
        if selection is None and pending is not None and is_doubted:  # the other bitcoinds may take it
            own = (replace(pending, fee_sat=0, weight=0, descendant_fee_sat=0),)
            selection = self._inputs.select(job, target_per_kw, budget_sat, own)
        has_overhead = selection and (selection.ancestor_weight or len(selection.inputs) > 1)
        if selection and has_overhead and job.deadline_height is not None and not job.reaches(current_per_kw):
            cheaper = self._replacing(job, goal_budget_sat, own, self._victims.cheaper_than(job, selection))
            if cheaper is not None:
                return cheaper
        if (selection and job.reaches(selection.feerate_per_kw)) or job.reaches(current_per_kw):
            return None if selection is None else (selection, own)
        if goal_budget_sat > budget_sat or target_per_kw > job.goal_per_kw:
            selection = self._inputs.select(job, job.goal_per_kw, goal_budget_sat, own) or selection
        if selection and job.reaches(selection.feerate_per_kw):
            return selection, own
        if job.deadline_height is None:
            self._releases.await_utxo(job, target_per_kw, goal_budget_sat)
            return None if selection is None else (selection, own)
        is_first_keyed_child = job.parent_weight and not job.is_truc and not own
        if is_first_keyed_child and self._releases.confirm_utxo(job, target_per_kw, goal_budget_sat):
            return None
        funded = self._with_other_utxos(job, target_per_kw, goal_budget_sat, own)
        return funded if funded or selection is None else self._below_goal(job, selection, own)

    def _below_goal(
        self, job: BumpJob, best: FeeInputSelection, own: tuple[ReplaceableTx, ...]
    ) -> Funded | None:
        """What to broadcast although it misses the goal, since fees may fall."""
        selection: FeeInputSelection | None = best
        low_sat = 2 * fee_sat(job.goal_per_kw, job.weight)
        if best.ancestor_weight and best.fee_sat > low_sat and not job.is_last:
            # a replacement on a better UTXO would have to pay as much
            selection = self._inputs.select(job, job.goal_per_kw, low_sat, own)
        if selection is None or not (own or all(map(self._draft.pool.has, selection.inputs))):
            return None  # a release has taken its UTXO
        return selection, own

    def _with_other_utxos(
        self, job: BumpJob, target_per_kw: int, goal_budget_sat: int, own: tuple[ReplaceableTx, ...]
    ) -> Funded | None:
        """Where the free UTXOs fall short: wait for some to confirm, or take those of another transaction."""
        has_time = not (job.htlcs and job.is_last)
        if has_time and self._releases.await_utxo(job, target_per_kw, goal_budget_sat):
            return None
        # lifting the change of a fee bump would pay for that bump too, and take a block
        may_lift = job.needs_confirmed and has_time and not self._victims.lesser_than(job)
        if may_lift and self._releases.confirm_utxo(job, target_per_kw, goal_budget_sat):
            return None
        replacement = self._replacing(
            job, goal_budget_sat, own, self._victims.candidates(job, goal_budget_sat)
        )
        if replacement is not None or self._releases.is_awaiting:
            return replacement
        if (
            not self._releases.await_utxo(job, target_per_kw, goal_budget_sat)
            and job.needs_confirmed
            and not may_lift
        ):
            self._releases.confirm_utxo(job, target_per_kw, goal_budget_sat)
        return None

    def _replacing(
        self,
        job: BumpJob,
        goal_budget_sat: int,
        own: tuple[ReplaceableTx, ...],
        candidates: Iterable[Victims],
    ) -> Funded | None:
        """Take the UTXOs of the first candidate that suffices."""
        for victims, freed_sat in candidates:
            if job.parent_weight and not job.pending_bump and not _may_replace(job, victims):
                funded = self._releases.child_after_release(
                    job, min(goal_budget_sat + freed_sat, job.max_fee_sat), victims
                )
                if funded or self._releases.is_awaiting:
                    return None if funded is None else (funded, ())
                continue
            funded = self._inputs.select(job, job.goal_per_kw, goal_budget_sat + freed_sat, (*own, *victims))
            if funded is not None and job.reaches(funded.feerate_per_kw):
                return funded, (*own, *victims)
        return None

    def _note_too_expensive(self, job: BumpJob) -> None:
        """A low cap lowers the goal too, so a commitment can reach that and have no child to confirm it."""
        draft, commitment = self._draft, job.commitment
        if commitment is None or commitment.is_blocked or job.deadline_height is None or job.pending_bump:
            return
        estimate_per_kw = cpfp_estimate_per_kw(
            job.deadline_height, draft.height, draft.planner_input.estimates
        )
        if job.goal_per_kw < estimate_per_kw and draft.current_per_kw(job) < estimate_per_kw:
            draft.plan.delay_reasons.setdefault(commitment.outpoint, DelayReason.TOO_EXPENSIVE)

    def _note_short(self, job: BumpJob, selection: FeeInputSelection | None) -> None:
        assert job.request is not None, "the others are only saved for"
        pending_bump, rival = job.pending_bump, None if job.pending_bump else job.request.pending
        paid_sat, inputs = 0, list[CandidateUtxo]()
        if selection is not None:
            paid_sat, inputs = selection.fee_sat, list(selection.inputs)
        elif pending_bump is not None:
            paid_sat, inputs = pending_bump.fee_sat, [coin.utxo for coin in pending_bump.inputs]
        is_capped = (
            paid_sat + fee_sat(INCREMENT_PER_KW, job.weight) >= job.cap_sat and not job.requested_per_kw
        )
        if is_capped and not any(each.ancestor_weight for each in inputs):
            return
        delay_reason = self.shortage
        if rival and replacement_sat(self._inputs.requirement(job, 0, 0, (rival,)), job.weight) > job.cap_sat:
            delay_reason = DelayReason.OUTBID
        elif self._releases.is_awaiting:
            delay_reason = DelayReason.UNCONFIRMED
        elif job.deadline_height is not None or job.htlcs:
            self._draft.plan.lacking_sat += job.need_sat
        elif job.is_truc and not (rival or pending_bump or selection):
            self._draft.plan.lacking_sat += job.need_sat
            self._draft.plan.idle_lacking_sat += job.need_sat
        for each in job.htlcs or (job.request,):
            self._draft.plan.delay_reasons[each.outpoint] = delay_reason


def _feerate_per_kw(funded: Funded | None) -> int:
    return funded[0].feerate_per_kw if funded else 0


def _doubting_estimate(job: BumpJob, current_per_kw: int, target_per_kw: int) -> BumpJob | None:
    """The job with a higher goal, if it pays the estimate and still misses one of its last blocks.

    Only a goal justifies a release or the replacement of another transaction.
    """
    if not (job.is_last and job.request and job.request.is_passed_over):
        return None
    capped_per_kw = (job.cap_sat + job.paid_sat) * 1_000 // job.weight
    goal_per_kw = min(target_per_kw, capped_per_kw, DOUBT_FACTOR * current_per_kw)
    doubting = replace(job, goal_per_kw=goal_per_kw, is_doubting=True)
    return None if doubting.reaches(current_per_kw) else doubting


def _may_replace(job: BumpJob, victims: Sequence[ReplaceableTx]) -> bool:
    """Whether a first child can replace them itself: the mempool lacks them, or package RBF may take it."""
    request = job.commitment
    assert request is not None, "it is a child"
    is_package = request.pending is not None or (request.is_truc and not request.is_in_mempool)
    return all(not each.weight or (is_package and each.txid not in request.avoided) for each in victims)
