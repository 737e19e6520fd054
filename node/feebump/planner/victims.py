"""Finds the transactions of ours that a job with a deadline may replace, to take their UTXOs."""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import TypeVar

from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.feebump.claim_fees import BARE_WEIGHT, fee_sat
from node.feebump.fee_inputs import FeeInputSelection
from node.feebump.planner.draft import PlanDraft
from node.feebump.planner.jobs import BumpJob
from node.feebump.planner.model import WALLET_WEIGHT, ReplaceableTx
from node.feebump.planner.pool import ancestry

MAX_VICTIMS = 10  # that one bump replaces

T = TypeVar("T")
# transactions to replace together, and the sats that this adds to the budget
Victims = tuple[Sequence[ReplaceableTx], int]


class VictimFinder:
    def __init__(self, draft: PlanDraft) -> None:
        self._draft = draft
        self._lesser = deque(reversed(draft.pending_bumps))
        self._idle_fees_sat = sum(
            pending_bump.fee_sat for job, pending_bump in draft.pending_bumps if job.deadline_height is None
        )

    def candidates(self, job: BumpJob, goal_budget_sat: int) -> Iterator[Victims]:
        """Yield transactions to replace for their UTXOs: fee bumps before withdrawals, and one before several."""
        assert job.deadline_height is not None, "what can wait replaces nothing but its own pending bump"
        assert job.request is not None, "the others are only saved for"
        lesser = (
            self.lesser_than(job)
            if goal_budget_sat + self._idle_fees_sat >= job.least_sat - job.later_sat
            else []
        )
        lesser.sort(
            key=lambda pair: (True, 0) if pair[0].deadline_height else (False, pair[1].descendant_fee_sat)
        )
        for some in _one_then_several(lesser):
            yield (
                [pending_bump for _, pending_bump in some],
                sum(b.fee_sat for other, b in some if other.deadline_height is None),
            )
        is_late = job.deadline_height - self._draft.height <= CONFIRMATION_BLOCKS
        withdrawals = [
            tx
            for tx in self._draft.planner_input.withdrawals
            if (is_late or tx.is_obsolete or not tx.weight)
            and self._is_free(tx)
            and tx.txid not in job.request.irreplaceable
        ]
        withdrawals.sort(key=lambda tx: (not tx.is_obsolete, bool(tx.weight), -_inputs_sat(tx)))
        largest = withdrawals[:MAX_VICTIMS]
        largest.sort(key=lambda tx: (not tx.is_obsolete, bool(tx.weight), tx.descendant_fee_sat))
        for victims in _one_then_several(largest):
            yield victims, sum(map(_inputs_sat, victims))

    def cheaper_than(self, job: BumpJob, selection: FeeInputSelection) -> list[Victims]:
        """The fee bumps without a deadline whose replacement costs less than the selection's ancestors and extra inputs."""
        if job.needs_confirmed:  # it would have to wait for a release
            return []
        overhead_sat = selection.fee_sat + job.paid_sat - fee_sat(selection.feerate_per_kw, job.weight)
        release_sat = fee_sat(job.goal_per_kw, BARE_WEIGHT + WALLET_WEIGHT) if job.commitment else 0
        idle = (
            pending_bump for other, pending_bump in self.lesser_than(job) if other.deadline_height is None
        )
        return [
            ([pending_bump], pending_bump.fee_sat)
            for pending_bump in sorted(idle, key=lambda pending_bump: pending_bump.descendant_fee_sat)
            if pending_bump.descendant_fee_sat + release_sat < overhead_sat
        ]

    def lesser_than(self, job: BumpJob) -> list[tuple[BumpJob, ReplaceableTx]]:
        """The lowest-ranked bumps that this job may replace. Those that no job can are dropped for good."""
        lesser, at = list[tuple[BumpJob, ReplaceableTx]](), 0
        while at < min(len(self._lesser), 4 * MAX_VICTIMS) and len(lesser) < MAX_VICTIMS:
            other, pending_bump = self._lesser[at]
            if not self._is_free(pending_bump):
                del self._lesser[at]
                continue
            is_refused = job.request is not None and pending_bump.txid in job.request.irreplaceable
            if other.request is not job.request and not is_refused and self._yields(other, pending_bump, job):
                lesser.append((other, pending_bump))
            at += 1
        return lesser

    def _yields(self, other: BumpJob, pending_bump: ReplaceableTx, job: BumpJob) -> bool:
        """Whether `other` gives up its UTXO. One that will confirm does so only for twice its value.

        Where version 3 or a pin rules out sharing a UTXO in a chain, a job that has time also yields to one that has none.
        """
        if job.is_doubting and other.is_last and other.reaches(pending_bump.feerate_per_kw):
            return False  # the estimate may be right after all
        is_lesser = 2 * other.value_sat <= job.value_sat or not other.reaches(pending_bump.feerate_per_kw)
        has_time = job.is_last and not other.is_urgent
        is_pinned = job.request is not None and not job.request.avoided.isdisjoint(
            {pending_bump.txid, *ancestry(pending_bump.inputs)}
        )
        is_exclusive = job.is_truc or other.is_truc or is_pinned
        return other.deadline_height is None or is_lesser or (has_time and is_exclusive)

    def _is_free(self, pending_bump: ReplaceableTx) -> bool:
        """Whether replacing it frees a confirmed UTXO, and harms no job of a higher rank."""
        is_needed = (
            pending_bump.txid in self._draft.settled_txids or pending_bump.txid in self._draft.extended_txids
        )
        return (
            not is_needed
            and not self._draft.is_evicted(pending_bump)
            and any(not c.ancestors for c in pending_bump.inputs)
        )


def _one_then_several(items: list[T]) -> Iterator[list[T]]:
    yield from ([item] for item in items)
    yield from (items[:count] for count in range(2, len(items) + 1))


def _inputs_sat(tx: ReplaceableTx) -> int:
    return sum(coin.utxo.sat for coin in tx.inputs)
