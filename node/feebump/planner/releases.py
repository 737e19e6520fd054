"""Gets a UTXO for a job that cannot spend it now: by waiting, or by a release, which is a payment to the wallet itself."""

from collections.abc import Sequence

from msgspec.structs import replace

from node.feebump.claim_fees import BARE_WEIGHT, fee_sat, is_worth_bumping
from node.feebump.fee_inputs import CandidateUtxo, FeeInputSelection, net_sat, select
from node.feebump.planner.draft import PlanDraft, max_chain
from node.feebump.planner.input_choice import InputChooser
from node.feebump.planner.jobs import BumpJob, target_feerate_per_kw
from node.feebump.planner.model import WALLET_WEIGHT, ReplaceableTx
from node.feebump.planner.pool import CHANGE_SCRIPT


class ReleasePlanner:
    def __init__(self, draft: PlanDraft, inputs: InputChooser, jobs: Sequence[BumpJob]) -> None:
        self._draft = draft
        self._inputs = inputs
        self._may_await = any(job.needs_confirmed or (job.request and job.request.avoided) for job in jobs)
        self._awaited_sat = 0  # of the unconfirmed UTXOs: what jobs wait for
        self.is_awaiting = False  # the job that is being served is one of those

    def await_utxo(self, job: BumpJob, target_per_kw: int, goal_budget_sat: int) -> bool:
        """Whether to wait for UTXOs that the job may not spend now, and that will confirm soon."""
        if (
            self._may_await
            and not self.is_awaiting
            and goal_budget_sat >= max(1, job.least_sat - job.later_sat)
        ):
            refused = job.request.avoided if job.request and job.deadline_height else frozenset()
            coins = (
                coin
                for coin in self._draft.pool.confirming()
                if job.needs_confirmed or coin.is_truc or not refused.isdisjoint(coin.ancestor_txids)
            )
            utxos = (
                coin.utxo
                for coin in coins
                if job.pending_bump is None or job.pending_bump.txid not in coin.ancestor_txids
            )
            soon = (utxo for utxo in utxos if not is_worth_bumping(_ancestor_per_kw(utxo), target_per_kw))
            soon_sat = sum(max(0, net_sat(replace(utxo, ancestor_weight=0), target_per_kw)) for utxo in soon)
            need_sat = job.need_sat - job.later_sat
            self.is_awaiting = soon_sat > self._awaited_sat + need_sat
            self._awaited_sat += need_sat if self.is_awaiting else 0
        return self.is_awaiting

    def confirm_utxo(self, job: BumpJob, target_per_kw: int, goal_budget_sat: int) -> bool:
        """Before Bitcoin Core 30, a commitment below the mempool's minimum fee needs a child with confirmed UTXOs.

        Once its child was rejected, and at once if it needs those, a payment to ourselves lifts their parents by CPFP.
        Returns whether it planned one.
        """
        assert job.request is not None, "the others are only saved for"
        avoided, pinned = job.request.avoided, job.request.pinned
        if job.needs_confirmed:
            utxos = self._draft.pool.unconfirmed(max_chain(job), avoided)
            utxos = [utxo for utxo in utxos if is_worth_bumping(_ancestor_per_kw(utxo), target_per_kw)]
        else:
            utxos = self._draft.pool.unconfirmed(max_chain(job), pinned) if avoided else []
            utxos = [utxo for utxo in utxos if utxo.outpoint[0] in avoided]
        if not utxos:
            return False
        current_per_kw = max(map(_ancestor_per_kw, utxos))
        if not is_worth_bumping(current_per_kw, target_per_kw):  # they confirm soon
            return False
        release, budget_sat = (
            _release_for(job),
            min(job.max_fee_sat, (goal_budget_sat - job.need_sat + job.later_sat) // 2),
        )
        selection = select(
            replace(self._inputs.requirement(release, target_per_kw, budget_sat, ()), change_outputs=1),
            (),
            utxos,
        )
        if (
            selection is None
            or not job.reaches(selection.feerate_per_kw)
            or not is_worth_bumping(current_per_kw, selection.feerate_per_kw)
            or (job.needs_confirmed and not self._is_worth_release(job, selection))
        ):
            return False
        self._draft.add(release, selection, ())
        self.is_awaiting = job.needs_confirmed
        return True

    def child_after_release(
        self, job: BumpJob, budget_sat: int, victims: Sequence[ReplaceableTx]
    ) -> FeeInputSelection | None:
        """Plan a self-payment that replaces the victims, and a child that spends it, if both can be paid.

        A first child cannot replace them itself: its anchor is a new unconfirmed input (BIP 125). A child that
        needs confirmed UTXOs follows only once the self-payment has confirmed.
        """
        release = _release_for(job)
        feerate_per_kw = (
            target_feerate_per_kw(job, self._draft.planner_input) if job.needs_confirmed else job.goal_per_kw
        )
        first = self._inputs.select(release, feerate_per_kw, budget_sat, victims)
        if first is None or first.feerate_per_kw < job.goal_per_kw:
            return None
        if job.needs_confirmed:
            if self._is_worth_release(job, first):
                self._draft.add(release, first, tuple(victims))
                self.is_awaiting = True
            return None
        name, requirement = (
            self._draft.next_name(),
            self._inputs.requirement(job, job.goal_per_kw, budget_sat - first.fee_sat, ()),
        )
        change = CandidateUtxo((name, 0), first.change_sat[0], CHANGE_SCRIPT, first.weight, first.fee_sat)
        child = select(
            requirement, [change], [utxo for utxo in self._draft.pool.largest() if utxo not in first.inputs]
        )
        if (
            child is None
            or not job.reaches(child.feerate_per_kw)
            or child.feerate_per_kw <= self._draft.current_per_kw(job)
        ):
            return None
        self._draft.add(release, first, tuple(victims))
        self._draft.pool.sort()
        return child

    def _is_worth_release(self, job: BumpJob, release: FeeInputSelection) -> bool:
        """Whether its change will pay for the job, and the next plan will wait for that."""
        target_per_kw = target_feerate_per_kw(job, self._draft.planner_input)
        is_enough = release.change_sat[0] > job.least_sat - job.later_sat + fee_sat(
            target_per_kw, WALLET_WEIGHT
        )
        return is_enough and not is_worth_bumping(release.feerate_per_kw, target_per_kw)


def _release_for(job: BumpJob) -> BumpJob:
    return replace(
        job,
        weight=BARE_WEIGHT + WALLET_WEIGHT,
        paid_sat=0,
        parent_weight=0,
        is_release=True,
        is_truc=False,
        rival_child=None,
        needs_confirmed=False,
    )


def _ancestor_per_kw(utxo: CandidateUtxo) -> int:
    return utxo.ancestor_fee_sat * 1_000 // utxo.ancestor_weight
