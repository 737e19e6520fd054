"""A fee plan in the making: its bumps so far, the UTXOs left, and what it means for the pending bumps."""

from collections.abc import Sequence

from node.feebump.claim_fees import TARGETS, is_worth_bumping
from node.feebump.fee_inputs import FeeInputSelection
from node.feebump.planner.jobs import NEAR_BLOCKS, BumpJob
from node.feebump.planner.model import FeePlan, PlannedBump, PlannerInput, ReplaceableTx
from node.feebump.planner.pool import MAX_CHAIN, MAX_NO_DEADLINE_CHAIN, MAX_URGENT_CHAIN, UtxoPool, ancestry

MIN_STEP_PERCENT = 105  # of the last feerate, while the goal is out of reach


class PlanDraft:
    """Mutable, within one plan."""

    def __init__(self, planner_input: PlannerInput, jobs: Sequence[BumpJob], plan: FeePlan) -> None:
        self.planner_input, self.height, self.plan = planner_input, planner_input.height, plan
        self.pending_bumps = [
            (job, job.pending_bump) for job in jobs if job.pending_bump
        ]  # the highest rank first
        chained = [
            (job, pending_bump, txids)
            for job, pending_bump in self.pending_bumps
            if (txids := ancestry(pending_bump.inputs))
        ]
        self.pool = UtxoPool(
            planner_input.coins,
            (pending_bump for _, pending_bump, _ in chained),
            planner_input.estimates[TARGETS[0]],
        )
        self.waiting_jobs = 0  # that will want a UTXO, for which change is split
        self.split_sat = 0  # what the job that is being served may spend on that
        self.timed_txids = {
            pending_bump.txid for job, pending_bump in self.pending_bumps if job.deadline_height is not None
        }
        self.needed_txids = set[bytes]()  # ancestors of fee bumps with a deadline
        self.settled_txids = set[bytes]()  # higher-ranked fee bumps that will confirm, and their ancestors
        self.extended_txids = set[bytes]()  # have planned descendants
        self._lifted_per_kw: dict[bytes, int] = {}  # by txid: the best package among its descendants
        for job, pending_bump, txids in chained:
            if job.deadline_height is not None:
                self.needed_txids |= txids
            for name in txids:
                self._lifted_per_kw[name] = max(self._lifted_per_kw.get(name, 0), pending_bump.feerate_per_kw)

    def current_per_kw(self, job: BumpJob) -> int:
        """The current feerate, without a new bump."""
        alone = job.commitment.feerate_per_kw if job.commitment else 0
        if (pending_bump := job.pending_bump) is None:
            if job.rival_child is None:
                return alone
            # the commitment's own fee is of no use while a conflict keeps it out of the mempool
            is_kept_out = job.commitment and not job.commitment.is_in_mempool
            return max(0 if is_kept_out else alone, job.rival_child.feerate_per_kw)
        return max(alone, pending_bump.feerate_per_kw, self._lifted_per_kw.get(pending_bump.txid, 0))

    def is_due(self, job: BumpJob, current_per_kw: int, target_per_kw: int) -> bool:
        if job.pending_bump is None and job.rival_child is None:
            return target_per_kw > current_per_kw
        is_near = job.deadline_height is not None and job.deadline_height - self.height <= NEAR_BLOCKS
        is_behind = (is_near or job.requested_per_kw > current_per_kw) and not job.reaches(current_per_kw)
        return is_behind or is_worth_bumping(current_per_kw, target_per_kw)  # bolt5.failing.raise_fee

    def is_gain(self, job: BumpJob, current_per_kw: int, reached_per_kw: int) -> bool:
        """Whether the new feerate justifies a replacement.

        A small step must reach the goal, or each plan would pay for one more replacement.
        """
        if (job.pending_bump is None and job.rival_child is None) or job.reaches(current_per_kw):
            return self.is_due(job, current_per_kw, reached_per_kw)
        return job.reaches(reached_per_kw) or reached_per_kw * 100 >= current_per_kw * MIN_STEP_PERCENT

    def is_evicted(self, pending_bump: ReplaceableTx) -> bool:
        evicted = self.pool.evicted
        return pending_bump.txid in evicted or not evicted.isdisjoint(ancestry(pending_bump.inputs))

    def next_name(self) -> bytes:
        return b"planned %d" % len(self.plan.bumps)

    def add(self, job: BumpJob, selection: FeeInputSelection, replaced: tuple[ReplaceableTx, ...]) -> None:
        pool, held = self.pool, {}
        for tx in replaced:
            pool.evicted.add(tx.txid)
            for coin in tx.inputs:
                held[coin.utxo.outpoint] = coin
            if tx is not job.pending_bump or tx.descendant_fee_sat > tx.fee_sat:
                self.plan.is_partial = True
        coins = [
            held.pop(u.outpoint) if u.outpoint in held else pool.take(u.outpoint) for u in selection.inputs
        ]
        if held:
            self.plan.is_partial = True
        bump = PlannedBump(
            name=self.next_name(),
            commitment=job.commitment,
            htlcs=job.htlcs,
            is_release=job.is_release,
            selection=selection,
            replaces=replaced,
        )
        txids = ancestry(coins)
        self.extended_txids |= txids
        if job.deadline_height is not None:
            self.timed_txids.add(bump.name)
        pool.add(bump, coins, txids)
        self.plan.bumps.append(bump)


def max_chain(job: BumpJob) -> int:
    """The longest mempool chain that the job may be part of."""
    if job.deadline_height is None:
        return MAX_NO_DEADLINE_CHAIN
    return MAX_URGENT_CHAIN if job.is_urgent else MAX_CHAIN
