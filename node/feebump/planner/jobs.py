"""Groups fee requests into transactions, and ranks them by deadline and value per fee."""

from collections.abc import Hashable, Iterator, Sequence
from operator import attrgetter

from msgspec import Struct

from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.feebump.claim_fees import (
    BARE_WEIGHT,
    BUDGET_PERCENT,
    FIRST_FEERATE_FACTOR,
    INCREMENT_PER_KW,
    LAST_BLOCKS,
    LAST_BUDGET_PERCENT,
    MAX_BATCH_SIZE,
    MAX_FEERATE_PER_KW,
    TARGETS,
    URGENT_BLOCKS,
    cpfp_estimate_per_kw,
    cpfp_feerate_per_kw,
    curve_per_kw,
    fee_sat,
    htlc_estimate_per_kw,
    is_urgent,
)
from node.feebump.planner import caps
from node.feebump.planner.model import (
    HTLC_TX_WEIGHT,
    HTLC_WEIGHT,
    WALLET_WEIGHT,
    CommitmentFeeRequest,
    DelayReason,
    FeePlan,
    FeeRequest,
    HtlcFeeRequest,
    PlannerInput,
    ReplaceableTx,
)

MAX_VALUE_RATIO = 8  # within a batch: small HTLCs neither pay a large one's feerate nor hold it down
REACHED_PERCENT = 98  # of the goal; the rest is rounding
NEAR_BLOCKS = 144  # a later deadline leaves time for a deposit, and ranks below all nearer ones


class BumpJob(Struct, kw_only=True, gc=False):
    """One transaction. Without a `request` it cannot be broadcast yet, and the wallet saves for it."""

    request: FeeRequest | None = None  # the commitment, or the largest HTLC
    commitment: CommitmentFeeRequest | None = None
    htlcs: tuple[HtlcFeeRequest, ...] = ()  # the largest first
    pending_bump: ReplaceableTx | None = None  # our pending transaction in the mempool
    value_sat: int
    deadline_height: int | None
    weight: int  # with one UTXO and change, and a child's with its commitment
    parent_weight: int = 0  # the commitment's
    paid_sat: int = 0  # by the commitment and its anchor
    cap_sat: int
    max_fee_sat: int = 0  # for a commitment, the operator's feerate is paid whatever is at stake
    requested_per_kw: int = 0
    goal_per_kw: int  # the estimate, or the operator's feerate, as far as the cap allows
    need_sat: int  # from the wallet to reach that
    least_sat: int = 0  # ... for its largest HTLC alone
    later_weight: int = 0  # of the HTLC transaction that has to follow a child; its fee is in `need_sat`
    later_sat: int = 0  # that fee
    value_per_fee: float
    after: "BumpJob | None" = None  # useless unless that is paid for
    granted_sat: int = 0
    is_release: bool = False  # the payment to ourselves that comes before it
    is_urgent: bool
    is_last: bool = False  # it can be broadcast, and is in its last blocks
    is_doubting: bool = False  # its goal is above the estimate, which has missed a block
    is_truc: bool = False
    rival_child: ReplaceableTx | None = None  # another's, which confirms the commitment as well as ours would
    needs_confirmed: bool = False  # inputs: by version 3, or to replace a splice by package RBF

    def reaches(self, feerate_per_kw: int) -> bool:
        return feerate_per_kw * 100 >= self.goal_per_kw * REACHED_PERCENT


def jobs_of(planner_input: PlannerInput, plan: FeePlan) -> tuple[list[BumpJob], list[BumpJob]]:
    """The jobs with a deadline and those without, each in the order in which they get wallet funds."""
    jobs = [job for each in planner_input.commitments for job in of_commitment(each, planner_input)]
    jobs += [of_htlcs(each, planner_input) for each in _batches(planner_input, plan)]
    jobs.sort(key=attrgetter("value_per_fee"), reverse=True)
    near, far, idle = list[BumpJob](), list[BumpJob](), list[BumpJob]()
    for job in jobs:
        if job.deadline_height is None:
            idle.append(job)
        else:
            (near if job.deadline_height - planner_input.height <= NEAR_BLOCKS else far).append(job)
    # jobs that have time for a deposit or a lower feerate yield to a job in its last blocks
    end = max((n + 1 for n, job in enumerate(near) if job.is_last), default=0)
    near[:end] = sorted(near[:end], key=attrgetter("is_urgent"), reverse=True)
    return near + far, idle


def target_feerate_per_kw(job: BumpJob, planner_input: PlannerInput, ancestor_weight: int = 0) -> int:
    """The goal, and more as the deadline nears. The rise spends the cap, so slow ancestors flatten it."""
    request, height, estimates = job.request, planner_input.height, planner_input.estimates
    assert request is not None, "only what can be broadcast has a feerate"
    deadline, weight = job.deadline_height, job.weight + ancestor_weight
    if job.commitment:
        feerate_per_kw = cpfp_feerate_per_kw(job.value_sat, deadline, weight, height, estimates)
    else:
        is_evicted = request.pending is None and request.last_per_kw
        if not (job.is_urgent or is_evicted):
            return job.goal_per_kw
        max_per_kw = min(job.cap_sat * 1_000 // weight, MAX_FEERATE_PER_KW)
        feerate_per_kw = (
            job.goal_per_kw
            if deadline is None
            else curve_per_kw(job.goal_per_kw, max_per_kw, deadline - height)
        )
        if is_evicted:  # that must not reset the feerate
            feerate_per_kw = max(feerate_per_kw, min(max_per_kw, request.last_per_kw))
    if feerate_per_kw > FIRST_FEERATE_FACTOR * estimates[TARGETS[0]]:
        feerate_per_kw = min(
            feerate_per_kw, caps.ceiling_per_kw(job.htlcs or (request,), max(estimates.values()))
        )
    return max(feerate_per_kw, job.goal_per_kw)


def of_commitment(commitment: CommitmentFeeRequest, planner_input: PlannerInput) -> Iterator[BumpJob]:
    """A commitment's jobs: its child with the largest HTLC's claim, then a provision for the rest."""
    deadline = min((each.deadline_height for each in commitment.stakes), default=None)
    estimate_per_kw = cpfp_estimate_per_kw(deadline, planner_input.height, planner_input.estimates)
    weight, paid_sat = commitment.weight + commitment.child_weight, commitment.fee_sat + commitment.anchor_sat
    requested_per_kw, cap_sat = (
        commitment.requested_per_kw,
        caps.commitment_cap_sat(commitment, planner_input.estimates[TARGETS[0]], planner_input.height),
    )
    goal_per_kw = max(requested_per_kw, min(estimate_per_kw, (cap_sat + paid_sat) * 1_000 // weight))
    child_sat = (
        0 if commitment.feerate_per_kw >= goal_per_kw else max(0, fee_sat(goal_per_kw, weight) - paid_sat)
    )
    pending = commitment.pending
    pending_bump = None if pending is None or pending.is_rival else pending
    rival_child = pending if pending and pending.is_rival and not pending.is_doubted else None
    child_sat = max(child_sat, pending_bump.fee_sat - commitment.anchor_sat if pending_bump else 0)
    if rival_child is not None and rival_child.feerate_per_kw < goal_per_kw:
        rbf_sat = rival_child.descendant_fee_sat + fee_sat(INCREMENT_PER_KW, weight)
        child_sat = max(child_sat, rbf_sat if rbf_sat <= cap_sat else 0)
    value_sat, claim_sat = sum(each.sat for each in commitment.stakes), fee_sat(estimate_per_kw, HTLC_WEIGHT)
    least_value_sat = claim_sat * 100 // LAST_BUDGET_PERCENT
    worth = sorted(
        each.sat for each in commitment.stakes if each.sat > least_value_sat and commitment.is_ours
    )
    later_weight = HTLC_TX_WEIGHT if worth else 0
    need_sat = child_sat + fee_sat(goal_per_kw, later_weight)
    others = worth[:-1]
    value_per_fee = max(
        (value_sat or commitment.balance_sat) / (1 + need_sat + len(others) * claim_sat),
        max(worth, default=0) / (1 + need_sat),
    )
    child = BumpJob(
        request=commitment,
        commitment=commitment,
        pending_bump=pending_bump,
        parent_weight=commitment.weight,
        value_sat=value_sat,
        deadline_height=deadline,
        weight=weight,
        paid_sat=paid_sat,
        cap_sat=cap_sat,
        requested_per_kw=requested_per_kw,
        goal_per_kw=goal_per_kw,
        need_sat=need_sat,
        least_sat=need_sat,
        later_weight=later_weight,
        later_sat=fee_sat(goal_per_kw, later_weight),
        max_fee_sat=max(cap_sat, fee_sat(requested_per_kw, weight)),
        value_per_fee=value_per_fee,
        is_urgent=is_urgent(deadline, planner_input.height),
        # it has to leave time for what spends it
        is_last=deadline is not None and deadline - planner_input.height <= CONFIRMATION_BLOCKS,
        is_truc=commitment.is_truc,
        rival_child=rival_child,
        needs_confirmed=commitment.is_truc or commitment.is_withheld or rival_child is not None,
    )
    yield child
    if others:
        yield BumpJob(
            value_sat=sum(others),
            deadline_height=deadline,
            weight=len(others) * HTLC_WEIGHT,
            cap_sat=sum(others) * BUDGET_PERCENT // 100,
            goal_per_kw=estimate_per_kw,
            need_sat=len(others) * claim_sat,
            value_per_fee=min(value_per_fee, sum(others) / (len(others) * claim_sat)),
            after=child,
            is_urgent=child.is_urgent,
        )


def of_htlcs(htlcs: Sequence[HtlcFeeRequest], planner_input: PlannerInput) -> BumpJob:
    first, height = htlcs[0], planner_input.height
    value_sat, weight, requested_per_kw, deadline = 0, BARE_WEIGHT + WALLET_WEIGHT, 0, None
    for each in htlcs:
        value_sat += each.sat
        weight += each.weight
        if each.requested_per_kw:
            requested_per_kw = max(requested_per_kw, each.requested_per_kw)
        if each.deadline_height is not None and (deadline is None or each.deadline_height < deadline):
            deadline = each.deadline_height
    cap_sat = caps.htlcs_cap_sat(htlcs, height)
    estimate_per_kw = htlc_estimate_per_kw(deadline, height, planner_input.estimates)
    goal_per_kw = min(
        max(requested_per_kw, estimate_per_kw) if requested_per_kw else estimate_per_kw,
        cap_sat * 1_000 // weight,
    )
    need_sat = fee_sat(goal_per_kw, weight)
    pending_bump = None if first.pending is None or first.pending.is_rival else first.pending
    if pending_bump is not None and pending_bump.fee_sat > need_sat:
        need_sat = min(cap_sat, pending_bump.fee_sat)
    job = BumpJob(
        htlcs=tuple(htlcs),
        pending_bump=pending_bump,
        max_fee_sat=cap_sat,
        value_sat=value_sat,
        deadline_height=deadline,
        weight=weight,
        cap_sat=cap_sat,
        requested_per_kw=requested_per_kw,
        goal_per_kw=goal_per_kw,
        need_sat=need_sat,
        least_sat=fee_sat(goal_per_kw, BARE_WEIGHT + first.weight + WALLET_WEIGHT),
        value_per_fee=value_sat / (1 + need_sat),
        is_urgent=is_urgent(deadline, height),
    )
    if first.locktime <= height:
        job.request = first
        job.is_last = deadline is not None and deadline - height <= LAST_BLOCKS
        job.is_truc = job.needs_confirmed = first.is_truc
    return job


def _batches(planner_input: PlannerInput, plan: FeePlan) -> list[list[HtlcFeeRequest]]:
    """Batch HTLC transactions with the same locktime. The peer signed only one input and output of each."""
    batches, last = list[list[HtlcFeeRequest]](), dict[Hashable, list[HtlcFeeRequest]]()
    key: Hashable
    height, deadlines = planner_input.height, {each.deadline_height for each in planner_input.htlcs}
    markets = {each: htlc_estimate_per_kw(each, height, planner_input.estimates) for each in deadlines}
    horizons = {each: _horizon(each, height) for each in deadlines}
    for htlc in sorted(planner_input.htlcs, key=attrgetter("sat"), reverse=True):
        pending, deadline = htlc.pending, htlc.deadline_height
        if pending is not None and not pending.is_rival:
            batch = last.get(key := pending.txid)
        else:
            if not _is_worth_claiming(htlc, markets[deadline], height):
                plan.delay_reasons[htlc.outpoint] = DelayReason.TOO_EXPENSIVE
                continue
            batch = last.get(key := _kind(htlc, horizons[deadline]))
            if batch and (len(batch) >= MAX_BATCH_SIZE or htlc.sat * MAX_VALUE_RATIO < batch[0].sat):
                batch = None
        if batch is None:
            batches.append(batch := [])
            last[key] = batch
        batch.append(htlc)
    return batches


def _is_worth_claiming(htlc: HtlcFeeRequest, market_per_kw: int, height: int) -> bool:
    """Whether to claim it. Near the deadline we try below the estimate, which may be wrong."""
    weight = BARE_WEIGHT + htlc.weight + WALLET_WEIGHT
    if market_per_kw * weight <= htlc.sat * BUDGET_PERCENT * 10:
        return True
    is_pressing = is_urgent(htlc.deadline_height, height) or bool(htlc.requested_per_kw)
    return is_pressing and fee_sat(MIN_FEERATE_PER_KW, weight) <= caps.htlcs_cap_sat((htlc,), height)


def _horizon(deadline: int | None, height: int) -> int | None:
    """The order of magnitude of the time left. A batch has only one, since its first deadline sets the feerate."""
    return None if deadline is None else (max(0, deadline - height) // URGENT_BLOCKS).bit_length()


def _kind(htlc: HtlcFeeRequest, horizon: int | None) -> Hashable:
    """The batching key. A peer can evict a batch by spending one input, so contested HTLCs stay apart.

    Those that one transaction of the peer spends stay together: its fee may be above the cap of each.
    """
    if htlc.pending is not None:
        return htlc.pending.txid, htlc.locktime, htlc.is_blocked, htlc.is_truc
    is_contested = htlc.locktime or horizon == 0
    # the peer's signature covers the version too
    return htlc.locktime, horizon, htlc.outpoint[0] if is_contested else b"", htlc.is_blocked, htlc.is_truc
