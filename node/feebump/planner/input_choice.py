"""Chooses one fee bump's inputs and fee, for a feerate, a budget and the transactions that it replaces."""

from collections.abc import Collection, Sequence
from operator import attrgetter

from msgspec.structs import replace

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.bitcoin.transaction import MAX_TRUC_CHILD_WEIGHT, MAX_TRUC_WEIGHT
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.feebump.claim_fees import INCREMENT_PER_KW, fee_sat
from node.feebump.fee_inputs import (
    CHANGE_WEIGHT,
    MAX_CHANGE_OUTPUTS,
    MAX_STANDARD_WEIGHT,
    MIN_SPLIT_SAT,
    CandidateUtxo,
    FeeInputSelection,
    FeeRequirement,
    better,
    replacement_sat,
    select,
    spending,
    suffices,
)
from node.feebump.planner.caps import ceiling_per_kw
from node.feebump.planner.draft import PlanDraft, max_chain
from node.feebump.planner.jobs import BumpJob, target_feerate_per_kw
from node.feebump.planner.model import WALLET_WEIGHT, ReplaceableTx
from node.feebump.planner.pool import ancestry

ROOM_FACTOR = 2  # times the estimate, which a first child's size should allow for
SLOW_CAP_PERCENT = 75  # of the cap, for raising a fee bump with heavy unconfirmed ancestors


class InputChooser:
    """Changes nothing in the draft."""

    def __init__(self, draft: PlanDraft) -> None:
        self._draft = draft
        self._highest_per_kw = max(draft.planner_input.estimates.values())

    def select(
        self, job: BumpJob, target_per_kw: int, budget_sat: int, replaced: Sequence[ReplaceableTx]
    ) -> FeeInputSelection | None:
        """Select the inputs and fee; None if nothing within the budget would be relayed."""
        is_capped = (
            job.htlcs or target_per_kw > job.requested_per_kw
        )  # else the operator's feerate is the cap
        if is_capped and budget_sat > job.max_fee_sat:
            budget_sat = job.max_fee_sat
        if budget_sat <= 0 or budget_sat + job.paid_sat < fee_sat(MIN_FEERATE_PER_KW, job.weight) - 1:
            return None
        requirement = self.requirement(job, target_per_kw, budget_sat, replaced)
        least_sat = replacement_sat(requirement, job.weight) if replaced else 0
        if least_sat > budget_sat:
            return None
        selection = self._inputs(job, requirement, replaced)
        if selection is not None and selection.ancestor_weight and target_per_kw > job.goal_per_kw:
            flatter_per_kw = min(
                target_per_kw,
                target_feerate_per_kw(job, self._draft.planner_input, selection.ancestor_weight),
            )
            if not self._draft.is_due(job, self._draft.current_per_kw(job), flatter_per_kw):
                return None
            if (
                selection.ancestor_weight > job.weight
            ):  # leave room to replace it by one without those ancestors
                budget_sat = min(budget_sat, job.cap_sat * SLOW_CAP_PERCENT // 100)
            requirement = replace(requirement, feerate_per_kw=flatter_per_kw, max_fee_sat=budget_sat)
            selection = select(requirement, selection.inputs, ())
        if selection is None or not replaced:
            return selection and self._with_room(job, requirement, selection)
        is_pressed = job.deadline_height is not None or job.requested_per_kw or job.pending_bump is None
        is_overpaid = not is_pressed and selection.feerate_per_kw > target_per_kw + INCREMENT_PER_KW
        if selection.weight != job.weight:
            least_sat = replacement_sat(requirement, selection.weight)
        return None if is_overpaid or selection.fee_sat < least_sat else selection

    def _with_room(
        self, job: BumpJob, requirement: FeeRequirement, selection: FeeInputSelection
    ) -> FeeInputSelection:
        """From many small UTXOs, a first child takes enough for a later bump: once pinned, it cannot grow."""
        commitment, draft = job.commitment, self._draft
        if commitment is None or job.is_release or not commitment.needs_child(self._highest_per_kw):
            return selection
        later = replace(
            requirement,
            feerate_per_kw=ROOM_FACTOR * self._highest_per_kw,
            paid_sat=commitment.fee_sat + commitment.anchor_sat,
            max_fee_sat=job.max_fee_sat,
        )
        largest = draft.pool.largest()
        if not largest or suffices(later, spending(later, (largest[-1],))):
            return selection
        wide = select(later, (), largest)
        spare_count = draft.pool.count // (2 * (1 + draft.waiting_jobs))
        if wide is None or not len(selection.inputs) < len(wide.inputs) <= spare_count:
            return selection
        found = spending(requirement, wide.inputs)
        return found if found and found.feerate_per_kw >= requirement.feerate_per_kw else selection

    def requirement(
        self, job: BumpJob, feerate_per_kw: int, max_fee_sat: int, replaced: Sequence[ReplaceableTx]
    ) -> FeeRequirement:
        parent = None if job.is_release else job.commitment
        funding = parent.funding if parent else None
        truc_weight = MAX_TRUC_CHILD_WEIGHT if parent else MAX_TRUC_WEIGHT  # bolt5.general.truc_size
        replaced_sat = replaced_per_kw = 0
        change_outputs = 1
        if replaced:  # RBF makes each output expensive, but evicted descendants need change to rebuild on
            is_parent = (
                job.pending_bump is not None
                and not (parent and parent.keeps_size)
                and job.pending_bump.descendant_fee_sat > job.pending_bump.fee_sat
            )
            change_outputs = MAX_CHANGE_OUTPUTS // 2 if is_parent else 1
            for each in replaced:
                replaced_per_kw = max(replaced_per_kw, each.weight and each.fee_sat * 1_000 // each.weight)
                if len(replaced) == 1 or ancestry(each.inputs).isdisjoint(other.txid for other in replaced):
                    replaced_sat += each.descendant_fee_sat
        elif (lacking := 1 + self._draft.waiting_jobs - (self._draft.pool.count or 1)) > 0:
            # each costs an output now, and perhaps one more input later
            change_outputs += min(
                lacking, self._draft.split_sat // (1 + fee_sat(feerate_per_kw, WALLET_WEIGHT))
            )
        return FeeRequirement(
            weight=job.weight - WALLET_WEIGHT,
            feerate_per_kw=feerate_per_kw,  # bolt5.failing.anchor
            max_fee_sat=max_fee_sat,
            paid_sat=job.paid_sat,
            replaced_fee_sat=replaced_sat,
            replaced_per_kw=replaced_per_kw,
            parent_weight=job.parent_weight,
            own_sat=parent.anchor_sat if parent else 0,
            is_package=parent is not None
            and not parent.is_in_mempool
            and bool(job.is_truc or job.rival_child),
            max_weight=truc_weight if job.is_truc else MAX_STANDARD_WEIGHT,
            needs_change=job.is_release or not job.htlcs,
            max_per_kw=ceiling_per_kw(job.htlcs, self._highest_per_kw) if job.htlcs else None,
            change_outputs=change_outputs,
            min_part_sat=max(MIN_SPLIT_SAT, job.need_sat),
            unconfirmed=(funding,) if funding else (),
        )

    def _inputs(
        self, job: BumpJob, requirement: FeeRequirement, replaced: Sequence[ReplaceableTx]
    ) -> FeeInputSelection | None:
        own, pool = job.pending_bump, self._draft.pool
        if own and len(replaced) == len(own.inputs) == 1 and not own.inputs[0].ancestors:
            selection = spending(requirement, (own.inputs[0].utxo,))
            if (
                selection and selection.change_sat and selection.change_sat[0] > DUST_P2WPKH_SAT
            ):  # more would not help
                return selection
        needed_sat = max(
            fee_sat(requirement.feerate_per_kw, job.weight) - job.paid_sat, requirement.replaced_fee_sat
        )
        free = pool.confirmed(min(needed_sat + needed_sat // 8, requirement.max_fee_sat) + DUST_P2WPKH_SAT)
        if own and job.commitment and job.deadline_height is not None and not job.is_release:
            selection = self._same_size(requirement, own, replaced, free)
            if job.commitment.keeps_size or (len(replaced) == 1 and suffices(requirement, selection)):
                return selection
        if len(free) == 1 and not replaced:  # the usual case
            selection = spending(requirement, (free[0],))
            if (
                selection
                and selection.feerate_per_kw >= requirement.feerate_per_kw
                and not selection.ancestor_weight
            ):
                return selection
        selection = self._inputs_from(job, requirement, replaced, free)
        if len(free) == 1 and (
            not suffices(requirement, selection) or (selection and selection.ancestor_weight)
        ):
            # that one was chosen by a guess, which leaves out RBF's feerate rule and an unconfirmed funding
            return better(
                requirement, selection, self._inputs_from(job, requirement, replaced, pool.largest())
            )
        return selection

    def _same_size(
        self,
        requirement: FeeRequirement,
        child: ReplaceableTx,
        replaced: Sequence[ReplaceableTx],
        free: Sequence[CandidateUtxo],
    ) -> FeeInputSelection | None:
        """Larger UTXOs in place of the child's own. A peer may have left no room in the cluster for more."""
        candidates = {
            *free,
            *self._draft.pool.largest(),
            *(coin.utxo for coin in child.inputs if not coin.ancestors),
        }
        victims = (
            [coin.utxo for coin in tx.inputs if not coin.ancestors]
            for tx in replaced
            if tx.txid != child.txid
        )
        kept = [max(utxos, key=attrgetter("sat")) for utxos in victims if utxos]
        bare_weight = requirement.weight - requirement.parent_weight + CHANGE_WEIGHT
        weight = max(child.weight, bare_weight + sum(coin.utxo.weight for coin in child.inputs))
        return select(
            replace(requirement, max_weight=weight), kept, sorted(candidates, key=attrgetter("outpoint"))
        )

    def _inputs_from(
        self,
        job: BumpJob,
        requirement: FeeRequirement,
        replaced: Sequence[ReplaceableTx],
        free: Sequence[CandidateUtxo],
    ) -> FeeInputSelection | None:
        own = job.pending_bump
        if replaced and replaced[0].is_rival:
            free = [*free, *(each.utxo for each in replaced[0].inputs)]
        if not replaced or all(each.is_rival for each in replaced):
            selection = select(requirement, (), free)
            if (
                selection is not None
                # an unconfirmed UTXO may be cheaper than several confirmed ones, but a peer may evict its parent
                and (len(selection.inputs) == 1 or job.is_urgent)
                and selection.feerate_per_kw >= requirement.feerate_per_kw
            ):
                return selection
            return better(
                requirement, selection, select(requirement, (), [*free, *self._unconfirmed_candidates(job)])
            )
        kept, unconfirmed, has_victims = list[CandidateUtxo](), list[CandidateUtxo](), False
        for each in replaced:
            confirmed = sorted((c.utxo for c in each.inputs if not c.ancestors), key=lambda utxo: -utxo.sat)
            if own is not None and each.txid == own.txid:
                kept += confirmed
                avoided = job.request.avoided if job.request and job.deadline_height else frozenset()
                unconfirmed = [
                    c.utxo for c in each.inputs if c.ancestors and c.utxo.outpoint[0] not in avoided
                ]
            elif not each.is_rival:
                kept, free, has_victims = [*kept, confirmed[0]], [*free, *confirmed[1:]], True
        # a replacement may add no unconfirmed input (BIP 125), but it may drop one for a better
        selection = select(requirement, kept, free)
        if (
            job.is_urgent  # a peer may evict an unconfirmed parent just before the last block
            and selection is not None
            and selection.feerate_per_kw >= requirement.feerate_per_kw
            and selection.fee_sat >= replacement_sat(requirement, selection.weight)
        ):
            return selection
        if unconfirmed and not has_victims:
            selection = better(requirement, selection, select(requirement, [*kept, *unconfirmed], free))
        return selection

    def _unconfirmed_candidates(self, job: BumpJob) -> list[CandidateUtxo]:
        assert job.request is not None, "the others are only saved for"
        if job.needs_confirmed:
            return []
        avoided: Collection[bytes] = job.request.avoided
        if job.deadline_height is None:  # a descendant would raise the price of each replacement
            avoided = self._draft.timed_txids.union(avoided) if avoided else self._draft.timed_txids
        return self._draft.pool.unconfirmed(max_chain(job), avoided)
