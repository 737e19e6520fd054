"""Plans one fee bump within a budget: its inputs, its fee, and the transactions that it replaces."""

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TypeVar

from msgspec.structs import replace

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.bitcoin.transaction import MAX_TRUC_CHILD_WEIGHT, MAX_TRUC_WEIGHT
from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.onchain.claim_fees import (
    BARE_WEIGHT,
    INCREMENT_PER_KW,
    TARGETS,
    fee_sat,
    is_worth_bumping,
)
from node.channel.onchain.fee_inputs import (
    MAX_CHANGE_OUTPUTS,
    MAX_STANDARD_WEIGHT,
    MIN_SPLIT_SAT,
    CandidateUtxo,
    FeeInputSelection,
    FeeRequirement,
    better,
    net_sat,
    replacement_sat,
    select,
    spending,
    suffices,
)
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.wallet.planner.caps import ceiling_per_kw
from node.wallet.planner.jobs import NEAR_BLOCKS, BumpJob, of_htlcs, wanted_per_kw
from node.wallet.planner.model import (
    WALLET_WEIGHT,
    BumpObstacle,
    FeePlan,
    PlannedBump,
    PlannerInput,
    ReplaceableTx,
)
from node.wallet.planner.pool import (
    CHANGE_SCRIPT,
    MAX_CHAIN,
    MAX_NO_DEADLINE_CHAIN,
    MAX_URGENT_CHAIN,
    UtxoPool,
    ancestry,
)

MIN_STEP_PERCENT = 105  # of the last feerate, while the goal is out of reach
SLOW_CAP_PERCENT = 75  # of the cap, for raising a fee bump with heavy unconfirmed ancestors
MAX_VICTIMS = 10  # transactions of others that one bump replaces

T = TypeVar("T")
Found = tuple[FeeInputSelection, tuple[ReplaceableTx, ...]]  # with what it replaces
Victims = tuple[
    Sequence[ReplaceableTx], int
]  # transactions to replace, and the sats that this adds to the budget


class BumpBuilder:
    """Plans the fee bumps of one plan. Jobs are served in the order of their rank."""

    def __init__(self, situation: PlannerInput, jobs: Sequence[BumpJob], plan: FeePlan) -> None:
        self._situation, self._height, self._plan = situation, situation.height, plan
        self._highest_per_kw = max(situation.estimates.values())
        self.bids = [(job, job.bid) for job in jobs if job.bid]
        chained = [(job, bid, names) for job, bid in self.bids if (names := ancestry(bid.inputs))]
        self.pool = UtxoPool(situation.coins, (bid for _, bid, _ in chained), situation.estimates[TARGETS[0]])
        self.waiting = 0  # transactions that will want a UTXO, for which change is split
        self.split_sat = 0  # what the job may spend on that
        self.shortage = BumpObstacle.NO_FUNDS  # why a job gets too little
        self._lifted_per_kw: dict[bytes, int] = {}  # by txid: the best package among its descendants
        self._needed_txids = set[bytes]()  # ancestors of fee bumps with a deadline
        for job, bid, names in chained:
            if job.deadline_height is not None:
                self._needed_txids |= names
            for name in names:
                self._lifted_per_kw[name] = max(self._lifted_per_kw.get(name, 0), bid.feerate_per_kw)
        self._calm_fees_sat = sum(bid.fee_sat for job, bid in self.bids if job.deadline_height is None)
        self._timed_txids = {bid.txid for job, bid in self.bids if job.deadline_height is not None}
        self._settled_txids = set[bytes]()  # higher-ranked fee bumps that will confirm, and their ancestors
        self._extended_txids = set[bytes]()  # have planned descendants
        self._lesser = deque(reversed(self.bids))
        self._may_await = any(job.needs_confirmed or (job.request and job.request.avoided) for job in jobs)
        self._awaited_sat = 0  # of the unconfirmed UTXOs: what jobs wait for
        self._is_awaiting = False  # the job that is being served is one of those

    def serve(self, job: BumpJob, budget_sat: int, most_sat: int, least_per_kw: int) -> tuple[int, int]:
        """Plan the job's fee bump. Returns its fee, and the value of its wallet inputs.

        `most_sat` may be spent only to reach the goal. Below `least_per_kw`, a batch drops its smallest
        HTLCs.
        """
        self.waiting -= job.bid is None
        self._is_awaiting = False
        if chosen := self._serve(job, budget_sat, most_sat, least_per_kw):
            return chosen.fee_sat, chosen.fee_sat + sum(chosen.change_sat)
        if (bid := job.bid) is None or self._is_evicted(bid):
            return 0, 0
        if job.reaches(bid.feerate_per_kw):
            self._settled_txids |= {bid.txid, *ancestry(bid.inputs)}
        return bid.fee_sat, sum(each.utxo.sat for each in bid.inputs)

    def _serve(
        self, job: BumpJob, budget_sat: int, most_sat: int, least_per_kw: int
    ) -> FeeInputSelection | None:
        request, bid = job.request, job.bid
        assert request is not None, "the others are only saved for"
        if request.is_truc and job.commitment and job.commitment.funding:
            self._plan.obstacles[request.outpoint] = (
                BumpObstacle.FUNDING
            )  # version 3 has one unconfirmed parent
            return None
        if request.is_blocked or (bid and job.deadline_height is None and bid.txid in self._needed_txids):
            return None
        if bid is not None and self._is_evicted(bid):
            self._plan.is_partial = True
            return None
        if request.pending is not None and request.pending.txid in self._extended_txids:
            self._plan.is_partial = True  # a planned bump spends its change, and so pays for it
            return None
        known = self._known_per_kw(job)
        if bid is None and self._is_hopeless(job, most_sat) and not job.reaches(known):
            self._await_utxo(job, job.goal_per_kw, most_sat)
            self._note_short(job, None)
            return None
        if not self._is_due(job, known, wanted := wanted_per_kw(job, self._situation)):
            return None
        part, found = job, self._best(job, known, wanted, budget_sat, most_sat)
        if found is not None and found[0].feerate_per_kw >= wanted:
            self._add(job, *found)
            return found[0]
        while len(part.htlcs) > 1 and (reached := found[0].feerate_per_kw if found else 0) < least_per_kw:
            if not found:  # a replacement may be out of reach for all, and not for fewer
                reached = min(least_per_kw // 2, most_sat * 1_000 // part.weight)
            part = of_htlcs(part.htlcs[: max(1, len(part.htlcs) * reached // least_per_kw)], self._situation)
            found = self._best(part, known, wanted_per_kw(part, self._situation), budget_sat, most_sat)
        if found is not None and not self._is_gain(job, known, found[0].feerate_per_kw):
            found = None
        if not job.reaches(known) and (
            part is not job or not found or not job.reaches(found[0].feerate_per_kw)
        ):
            self._note_short(job, found[0] if found and part is job else None)
        elif part is not job:  # its transaction will confirm as it is
            return None
        if found is not None:
            self._add(part, *found)
        return found[0] if found else None

    # whether to bump

    def _is_hopeless(self, job: BumpJob, most_sat: int) -> bool:
        """Whether a first bump cannot be funded. In a large spike this saves most jobs a futile search."""
        if most_sat > 0 and not self.pool.is_empty(self._max_chain(job)):
            return False
        if most_sat > 0 and job.request and job.request.pending and job.request.pending.inputs:
            return False
        return job.deadline_height is None or next(self._replacement_candidates(job, most_sat), None) is None

    def _known_per_kw(self, job: BumpJob) -> int:
        """The current feerate, without a new bump."""
        alone = job.commitment.feerate_per_kw if job.commitment else 0
        if (bid := job.bid) is None:
            if job.rival_child is None:
                return alone
            # the commitment's own fee is of no use while a conflict keeps it out of the mempool
            is_kept_out = job.commitment and not job.commitment.is_in_mempool
            return max(0 if is_kept_out else alone, job.rival_child.feerate_per_kw)
        return max(alone, bid.feerate_per_kw, self._lifted_per_kw.get(bid.txid, 0))

    def _is_due(self, job: BumpJob, known: int, wanted: int) -> bool:
        if job.bid is None and job.rival_child is None:
            return wanted > known
        is_near = job.deadline_height is not None and job.deadline_height - self._height <= NEAR_BLOCKS
        is_behind = (is_near or job.wished_per_kw > known) and not job.reaches(known)
        return is_behind or is_worth_bumping(known, wanted)  # bolt5.failing.raise_fee

    def _is_gain(self, job: BumpJob, known: int, reached: int) -> bool:
        """Whether the new feerate justifies a replacement.

        A small step must reach the goal, or each plan would pay for one more replacement.
        """
        if (job.bid is None and job.rival_child is None) or job.reaches(known):
            return self._is_due(job, known, reached)
        return job.reaches(reached) or reached * 100 >= known * MIN_STEP_PERCENT

    def _note_short(self, job: BumpJob, chosen: FeeInputSelection | None) -> None:
        assert job.request is not None, "the others are only saved for"
        bid, rival = job.bid, None if job.bid else job.request.pending
        paid_sat = chosen.fee_sat if chosen else bid.fee_sat if bid else 0
        inputs = chosen.inputs if chosen else [each.utxo for each in bid.inputs] if bid else ()
        is_capped = paid_sat + fee_sat(INCREMENT_PER_KW, job.weight) >= job.cap_sat and not job.wished_per_kw
        if is_capped and not any(each.ancestor_weight for each in inputs):
            return
        obstacle = self.shortage
        if rival and replacement_sat(self._need(job, 0, 0, (rival,)), job.weight) > job.cap_sat:
            obstacle = BumpObstacle.OUTBID
        elif self._is_awaiting:
            obstacle = BumpObstacle.UNCONFIRMED
        elif job.deadline_height is not None or job.htlcs or (job.is_truc and not (rival or bid or chosen)):
            self._plan.lacking_sat += job.need_sat
        for each in job.htlcs or (job.request,):
            self._plan.obstacles[each.outpoint] = obstacle

    # what to replace

    def _best(self, job: BumpJob, known: int, wanted: int, budget_sat: int, most_sat: int) -> Found | None:
        pending = job.request.pending if job.request else None
        own = () if pending is None else (pending,)
        is_doubted = pending is not None and pending.is_doubted
        # a fallback bitcoind's figures for our own transaction are trusted only when time is short
        is_believed = not (is_doubted and job.bid) or job.wished_per_kw or job.is_urgent
        chosen = self._select(job, wanted, budget_sat, own) if is_believed else None
        if chosen is None and pending is not None and is_doubted:  # the other bitcoinds may take it
            own = (replace(pending, fee_sat=0, weight=0, descendant_fee_sat=0),)
            chosen = self._select(job, wanted, budget_sat, own)
        if chosen and chosen.ancestor_weight and job.deadline_height is not None and not job.reaches(known):
            cheaper = self._replacing(job, most_sat, own, self._cheaper_than_ancestors(job, chosen))
            if cheaper is not None:
                return cheaper
        if (chosen and job.reaches(chosen.feerate_per_kw)) or job.reaches(known):
            return None if chosen is None else (chosen, own)
        if most_sat > budget_sat or wanted > job.goal_per_kw:
            chosen = self._select(job, job.goal_per_kw, most_sat, own) or chosen
        if not (chosen and job.reaches(chosen.feerate_per_kw)):
            if job.deadline_height is None:
                self._await_utxo(job, wanted, most_sat)
                return None if chosen is None else (chosen, own)
            if (
                job.parent_weight
                and not job.is_truc
                and not own
                and self._confirm_utxo(job, wanted, most_sat)
            ):
                return None
            if found := self._with_other_utxos(job, wanted, most_sat, own):
                return found
            low_sat = 2 * fee_sat(job.goal_per_kw, job.weight)
            if chosen and chosen.ancestor_weight and chosen.fee_sat > low_sat and not job.is_last:
                # it misses the estimate anyway, and a replacement on a better UTXO would have to pay as much
                chosen = self._select(job, job.goal_per_kw, low_sat, own)
            if chosen and not all(map(self.pool.has, chosen.inputs)) and not own:  # a release has taken it
                return None
        return None if chosen is None else (chosen, own)

    def _with_other_utxos(
        self, job: BumpJob, wanted: int, most_sat: int, own: tuple[ReplaceableTx, ...]
    ) -> Found | None:
        """Where the free UTXOs fall short: wait for some to confirm, or take those of another transaction."""
        has_time = not (job.htlcs and job.is_last)
        if has_time and self._await_utxo(job, wanted, most_sat):
            return None
        # lifting the change of a fee bump would pay for that bump too, and take a block
        may_lift = job.needs_confirmed and has_time and not self._lesser_than(job)
        if may_lift and self._confirm_utxo(job, wanted, most_sat):
            return None
        replacement = self._replacing(job, most_sat, own, self._replacement_candidates(job, most_sat))
        if replacement is not None or self._is_awaiting:
            return replacement
        if not self._await_utxo(job, wanted, most_sat) and job.needs_confirmed and not may_lift:
            self._confirm_utxo(job, wanted, most_sat)
        return None

    def _cheaper_than_ancestors(self, job: BumpJob, chosen: FeeInputSelection) -> list[Victims]:
        """The fee bumps without a deadline whose replacement costs less than the selection pays for its ancestors."""
        if job.is_truc:
            return []
        ancestors_sat = chosen.fee_sat + job.paid_sat - fee_sat(chosen.feerate_per_kw, chosen.weight)
        release_sat = fee_sat(job.goal_per_kw, BARE_WEIGHT + WALLET_WEIGHT) if job.commitment else 0
        idle = (bid for other, bid in self._lesser_than(job) if other.deadline_height is None)
        return [
            ([bid], bid.fee_sat)
            for bid in sorted(idle, key=lambda bid: bid.descendant_fee_sat)
            if bid.descendant_fee_sat + release_sat < ancestors_sat
        ]

    def _replacing(
        self, job: BumpJob, most_sat: int, own: tuple[ReplaceableTx, ...], candidates: Iterable[Victims]
    ) -> Found | None:
        """Take the UTXOs of the first candidate that suffices."""
        for victims, freed_sat in candidates:
            if job.parent_weight and not job.bid and not _may_replace(job, victims):
                found = self._after_release(job, min(most_sat + freed_sat, job.most_sat), victims)
                if found or self._is_awaiting:
                    return None if found is None else (found, ())
                continue
            found = self._select(job, job.goal_per_kw, most_sat + freed_sat, (*own, *victims))
            if found is not None and job.reaches(found.feerate_per_kw):
                return found, (*own, *victims)
        return None

    def _await_utxo(self, job: BumpJob, wanted: int, most_sat: int) -> bool:
        """Whether to wait for UTXOs that the job may not spend now, and that will confirm soon."""
        if self._may_await and not self._is_awaiting and most_sat >= max(1, job.least_sat - job.later_sat):
            refused = job.request.avoided if job.request and job.deadline_height else frozenset()
            coins = (
                coin
                for coin in self.pool.confirming()
                if job.needs_confirmed or coin.is_truc or not refused.isdisjoint(coin.ancestor_txids)
            )
            utxos = (
                each.utxo for each in coins if job.bid is None or job.bid.txid not in each.ancestor_txids
            )
            soon = (each for each in utxos if not is_worth_bumping(_ancestor_per_kw(each), wanted))
            soon_sat = sum(max(0, net_sat(replace(each, ancestor_weight=0), wanted)) for each in soon)
            need_sat = job.need_sat - job.later_sat
            self._is_awaiting = soon_sat > self._awaited_sat + need_sat
            self._awaited_sat += need_sat if self._is_awaiting else 0
        return self._is_awaiting

    def _confirm_utxo(self, job: BumpJob, wanted: int, most_sat: int) -> bool:
        """Before Bitcoin Core 30, a commitment below the mempool's minimum fee needs a child with confirmed UTXOs.

        Once its child was rejected, and at once if it needs those, a payment to ourselves lifts their parents by CPFP.
        Returns whether it planned one.
        """
        assert job.request is not None, "the others are only saved for"
        avoided, pinned = job.request.avoided, job.request.pinned
        if job.needs_confirmed:
            utxos = self.pool.unconfirmed(self._max_chain(job), avoided)
            utxos = [each for each in utxos if is_worth_bumping(_ancestor_per_kw(each), wanted)]
        else:
            utxos = self.pool.unconfirmed(self._max_chain(job), pinned) if avoided else []
            utxos = [each for each in utxos if each.outpoint[0] in avoided]
        if not utxos:
            return False
        known = max(map(_ancestor_per_kw, utxos))
        if not is_worth_bumping(known, wanted):  # they confirm soon
            return False
        release, budget_sat = (
            _release_for(job),
            min(job.most_sat, (most_sat - job.need_sat + job.later_sat) // 2),
        )
        chosen = select(replace(self._need(release, wanted, budget_sat, ()), change_outputs=1), (), utxos)
        if (
            chosen is None
            or not job.reaches(chosen.feerate_per_kw)
            or not is_worth_bumping(known, chosen.feerate_per_kw)
            or (job.needs_confirmed and not self._is_worth_release(job, chosen))
        ):
            return False
        self._add(release, chosen, ())
        self._is_awaiting = job.needs_confirmed
        return True

    def _is_worth_release(self, job: BumpJob, release: FeeInputSelection) -> bool:
        """Whether its change will pay for the job, and the next plan will wait for that."""
        wanted = wanted_per_kw(job, self._situation)
        is_enough = release.change_sat[0] > job.least_sat - job.later_sat + fee_sat(wanted, WALLET_WEIGHT)
        return is_enough and not is_worth_bumping(release.feerate_per_kw, wanted)

    def _after_release(
        self, job: BumpJob, budget_sat: int, victims: Sequence[ReplaceableTx]
    ) -> FeeInputSelection | None:
        """Plan a self-payment that replaces the victims, and a child that spends it, if both can be paid.

        A first child cannot replace them itself: its anchor is a new unconfirmed input (BIP 125). A child that
        needs confirmed UTXOs follows only once the self-payment has confirmed.
        """
        release = _release_for(job)
        rate = wanted_per_kw(job, self._situation) if job.needs_confirmed else job.goal_per_kw
        first = self._select(release, rate, budget_sat, victims)
        if first is None or first.feerate_per_kw < job.goal_per_kw:
            return None
        if job.needs_confirmed:
            if self._is_worth_release(job, first):
                self._add(release, first, tuple(victims))
                self._is_awaiting = True
            return None
        name, need = self._next_name(), self._need(job, job.goal_per_kw, budget_sat - first.fee_sat, ())
        change = CandidateUtxo((name, 0), first.change_sat[0], CHANGE_SCRIPT, first.weight, first.fee_sat)
        child = select(need, [change], [each for each in self.pool.largest() if each not in first.inputs])
        if (
            child is None
            or not job.reaches(child.feerate_per_kw)
            or child.feerate_per_kw <= self._known_per_kw(job)
        ):
            return None
        self._add(release, first, tuple(victims))
        self.pool.sort()
        return child

    def _replacement_candidates(self, job: BumpJob, most_sat: int) -> Iterator[Victims]:
        """Yield transactions to replace for their UTXOs: fee bumps before withdrawals, and one before several."""
        assert job.deadline_height is not None, "what can wait replaces nothing but its own bid"
        assert job.request is not None, "the others are only saved for"
        lesser = (
            self._lesser_than(job) if most_sat + self._calm_fees_sat >= job.least_sat - job.later_sat else []
        )
        lesser.sort(
            key=lambda pair: (True, 0) if pair[0].deadline_height else (False, pair[1].descendant_fee_sat)
        )
        for some in _one_then_several(lesser):
            yield (
                [bid for _, bid in some],
                sum(b.fee_sat for other, b in some if other.deadline_height is None),
            )
        is_late = job.deadline_height - self._height <= CONFIRMATION_BLOCKS
        withdrawals = [
            tx
            for tx in self._situation.withdrawals
            if (is_late or tx.is_obsolete or not tx.weight)
            and self._is_free(tx)
            and tx.txid not in job.request.irreplaceable
        ]
        withdrawals.sort(key=lambda tx: (not tx.is_obsolete, bool(tx.weight), -_inputs_sat(tx)))
        largest = withdrawals[:MAX_VICTIMS]
        largest.sort(key=lambda tx: (not tx.is_obsolete, bool(tx.weight), tx.descendant_fee_sat))
        for victims in _one_then_several(largest):
            yield victims, sum(map(_inputs_sat, victims))

    def _lesser_than(self, job: BumpJob) -> list[tuple[BumpJob, ReplaceableTx]]:
        """The lowest-ranked bumps that this job may replace. Those that no job can are dropped for good."""
        found, at = list[tuple[BumpJob, ReplaceableTx]](), 0
        while at < min(len(self._lesser), 4 * MAX_VICTIMS) and len(found) < MAX_VICTIMS:
            other, bid = self._lesser[at]
            if not self._is_free(bid):
                del self._lesser[at]
                continue
            is_refused = job.request is not None and bid.txid in job.request.irreplaceable
            if other.request is not job.request and not is_refused and self._yields(other, bid, job):
                found.append((other, bid))
            at += 1
        return found

    def _yields(self, other: BumpJob, bid: ReplaceableTx, job: BumpJob) -> bool:
        """Whether `other` gives up its UTXO. One that will confirm does so only for twice its value.

        Where version 3 or a pin rules out sharing a UTXO in a chain, a job that has time also yields to one that has none.
        """
        is_lesser = 2 * other.value_sat <= job.value_sat or not other.reaches(bid.feerate_per_kw)
        has_time = job.is_last and not other.is_urgent
        is_pinned = job.request is not None and not job.request.avoided.isdisjoint(
            {bid.txid, *ancestry(bid.inputs)}
        )
        is_exclusive = job.is_truc or other.is_truc or is_pinned
        return other.deadline_height is None or is_lesser or (has_time and is_exclusive)

    def _is_free(self, bid: ReplaceableTx) -> bool:
        """Whether replacing it frees a confirmed UTXO, and harms no job of a higher rank."""
        is_needed = bid.txid in self._settled_txids or bid.txid in self._extended_txids
        return not is_needed and not self._is_evicted(bid) and any(not c.ancestors for c in bid.inputs)

    def _is_evicted(self, bid: ReplaceableTx) -> bool:
        evicted = self.pool.evicted
        return bid.txid in evicted or not evicted.isdisjoint(ancestry(bid.inputs))

    # inputs and fee

    def _need(
        self, job: BumpJob, feerate_per_kw: int, max_fee_sat: int, replaced: Sequence[ReplaceableTx]
    ) -> FeeRequirement:
        parent = None if job.is_release else job.commitment
        funding = parent.funding if parent else None
        truc_weight = MAX_TRUC_CHILD_WEIGHT if parent else MAX_TRUC_WEIGHT  # bolt5.general.truc_size
        replaced_sat = replaced_per_kw = 0
        change_outputs = 1
        if replaced:  # RBF makes each output expensive, but evicted descendants need change to rebuild on
            is_parent = job.bid is not None and job.bid.descendant_fee_sat > job.bid.fee_sat
            change_outputs = MAX_CHANGE_OUTPUTS // 2 if is_parent else 1
            for each in replaced:
                replaced_per_kw = max(replaced_per_kw, each.weight and each.fee_sat * 1_000 // each.weight)
                if len(replaced) == 1 or ancestry(each.inputs).isdisjoint(other.txid for other in replaced):
                    replaced_sat += each.descendant_fee_sat
        elif (lacking := 1 + self.waiting - (self.pool.count or 1)) > 0:
            # each costs an output now, and perhaps one more input later
            change_outputs += min(lacking, self.split_sat // (1 + fee_sat(feerate_per_kw, WALLET_WEIGHT)))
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

    def _select(
        self, job: BumpJob, wanted: int, budget_sat: int, replaced: Sequence[ReplaceableTx]
    ) -> FeeInputSelection | None:
        """Select the inputs and fee; None if nothing within the budget would be relayed."""
        is_capped = job.htlcs or wanted > job.wished_per_kw  # else the operator's feerate is the cap
        if is_capped and budget_sat > job.most_sat:
            budget_sat = job.most_sat
        if budget_sat <= 0 or budget_sat + job.paid_sat < fee_sat(MIN_FEERATE_PER_KW, job.weight) - 1:
            return None
        need = self._need(job, wanted, budget_sat, replaced)
        least_sat = replacement_sat(need, job.weight) if replaced else 0
        if least_sat > budget_sat:
            return None
        chosen = self._inputs(job, need, replaced)
        if chosen is not None and chosen.ancestor_weight and wanted > job.goal_per_kw:
            flatter = min(wanted, wanted_per_kw(job, self._situation, chosen.ancestor_weight))
            if not self._is_due(job, self._known_per_kw(job), flatter):
                return None
            if chosen.ancestor_weight > job.weight:  # leave room to replace it by one without those ancestors
                budget_sat = min(budget_sat, job.cap_sat * SLOW_CAP_PERCENT // 100)
            need = replace(need, feerate_per_kw=flatter, max_fee_sat=budget_sat)
            chosen = select(need, chosen.inputs, ())
        if chosen is None or not replaced:
            return chosen
        is_pressed = job.deadline_height is not None or job.wished_per_kw or job.bid is None
        is_dear = not is_pressed and chosen.feerate_per_kw > wanted + INCREMENT_PER_KW
        if chosen.weight != job.weight:
            least_sat = replacement_sat(need, chosen.weight)
        return None if is_dear or chosen.fee_sat < least_sat else chosen

    def _inputs(
        self, job: BumpJob, need: FeeRequirement, replaced: Sequence[ReplaceableTx]
    ) -> FeeInputSelection | None:
        own, pool = job.bid, self.pool
        if own and len(replaced) == len(own.inputs) == 1 and not own.inputs[0].ancestors:
            chosen = spending(need, (own.inputs[0].utxo,))
            if chosen and chosen.change_sat and chosen.change_sat[0] > DUST_P2WPKH_SAT:  # more would not help
                return chosen
        wanted_sat = max(fee_sat(need.feerate_per_kw, job.weight) - job.paid_sat, need.replaced_fee_sat)
        free = pool.confirmed(min(wanted_sat + wanted_sat // 8, need.max_fee_sat) + DUST_P2WPKH_SAT)
        if len(free) == 1 and not replaced:  # the usual case
            chosen = spending(need, (free[0],))
            if chosen and chosen.feerate_per_kw >= need.feerate_per_kw and not chosen.ancestor_weight:
                return chosen
        chosen = self._inputs_from(job, need, replaced, free)
        if len(free) == 1 and (not suffices(need, chosen) or (chosen and chosen.ancestor_weight)):
            # that one was chosen by a guess, which leaves out RBF's feerate rule and an unconfirmed funding
            return better(need, chosen, self._inputs_from(job, need, replaced, pool.largest()))
        return chosen

    def _inputs_from(
        self,
        job: BumpJob,
        need: FeeRequirement,
        replaced: Sequence[ReplaceableTx],
        free: Sequence[CandidateUtxo],
    ) -> FeeInputSelection | None:
        own = job.bid
        if replaced and replaced[0].is_rival:
            free = [*free, *(each.utxo for each in replaced[0].inputs)]
        if not replaced or all(each.is_rival for each in replaced):
            chosen = select(need, (), free)
            if (
                chosen is not None
                and len(chosen.inputs) == 1
                and chosen.feerate_per_kw >= need.feerate_per_kw
            ):
                return chosen
            return better(need, chosen, select(need, (), [*free, *self._unconfirmed(job)]))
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
        chosen = select(need, kept, free)
        if unconfirmed and not has_victims:
            chosen = better(need, chosen, select(need, [*kept, *unconfirmed], free))
        return chosen

    def _max_chain(self, job: BumpJob) -> int:
        if job.deadline_height is None:
            return MAX_NO_DEADLINE_CHAIN
        return MAX_URGENT_CHAIN if job.is_urgent else MAX_CHAIN

    def _unconfirmed(self, job: BumpJob) -> list[CandidateUtxo]:
        assert job.request is not None, "the others are only saved for"
        if job.needs_confirmed:
            return []
        avoided: Collection[bytes] = job.request.avoided
        if job.deadline_height is None:  # a descendant would raise the price of each replacement
            avoided = self._timed_txids.union(avoided) if avoided else self._timed_txids
        return self.pool.unconfirmed(self._max_chain(job), avoided)

    def _next_name(self) -> bytes:
        return b"planned %d" % len(self._plan.bumps)

    def _add(self, job: BumpJob, chosen: FeeInputSelection, replaced: tuple[ReplaceableTx, ...]) -> None:
        pool, held = self.pool, {}
        for each in replaced:
            pool.evicted.add(each.txid)
            for coin in each.inputs:
                held[coin.utxo.outpoint] = coin
            if each is not job.bid or each.descendant_fee_sat > each.fee_sat:
                self._plan.is_partial = True
        coins = [held.pop(u.outpoint) if u.outpoint in held else pool.take(u.outpoint) for u in chosen.inputs]
        if held:
            self._plan.is_partial = True
        bump = PlannedBump(
            name=self._next_name(),
            commitment=job.commitment,
            htlcs=job.htlcs,
            is_release=job.is_release,
            selection=chosen,
            replaces=replaced,
        )
        names = ancestry(coins)
        self._extended_txids |= names
        if job.deadline_height is not None:
            self._timed_txids.add(bump.name)
        pool.add(bump, coins, names)
        self._plan.bumps.append(bump)


def _one_then_several(items: list[T]) -> Iterator[list[T]]:
    yield from ([item] for item in items)
    yield from (items[:count] for count in range(2, len(items) + 1))


def _inputs_sat(tx: ReplaceableTx) -> int:
    return sum(coin.utxo.sat for coin in tx.inputs)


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


def _may_replace(job: BumpJob, victims: Sequence[ReplaceableTx]) -> bool:
    """Whether a first child can replace them itself: the mempool lacks them, or package RBF may take it."""
    request = job.commitment
    assert request is not None, "it is a child"
    is_package = request.pending is not None or (request.is_truc and not request.is_in_mempool)
    return all(not each.weight or (is_package and each.txid not in request.avoided) for each in victims)


def _ancestor_per_kw(utxo: CandidateUtxo) -> int:
    return utxo.ancestor_fee_sat * 1_000 // utxo.ancestor_weight
