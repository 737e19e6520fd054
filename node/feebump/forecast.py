"""Forecasts the fees and losses of force closes at one feerate, by simulating the fee planner.

The planner runs block by block on a copy of the wallet, and each channel closes at the height at which it really would.
Each fee bump that reaches the feerate confirms, and the feerate stays constant. Blocks in which nothing can change are
skipped. The generators yield to the event loop after each plan, and after each batch of channels.
"""

from collections.abc import Callable, Generator, Hashable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.channel.deadlines import (
    CLOSE_FOR_FULFILLED_BLOCKS,
    CLOSE_FOR_OFFERED_BLOCKS,
    CONFIRMATION_BLOCKS,
    REORGANISATION_BLOCKS,
)
from node.feebump import claim_fees
from node.feebump.claim_fees import LAST_BLOCKS, LAST_BUDGET_PERCENT, TARGETS, URGENT_BLOCKS, fee_sat
from node.feebump.fee_inputs import CandidateUtxo, ancestor_deficit_sat
from node.feebump.planner.caps import commitment_cap_sat
from node.feebump.planner.jobs import REACHED_PERCENT
from node.feebump.planner.model import (
    ANCHOR_SAT,
    CHILD_WEIGHT,
    DIRECT_SUCCESS_WEIGHT,
    DIRECT_TIMEOUT_WEIGHT,
    HTLC_TX_WEIGHT,
    HTLC_WEIGHT,
    TIMEOUT_SAVES_WEIGHT,
    WALLET_WEIGHT,
    ChannelExposure,
    CommitmentFeeRequest,
    DelayReason,
    HtlcAtStake,
    HtlcFeeRequest,
    Outpoint,
    PlannedBump,
    PlannerInput,
    PlannerUtxo,
    ReplaceableTx,
)
from node.feebump.planner.plan import plan
from node.feebump.planner.pool import CHANGE_SCRIPT, payable_sat

T = TypeVar("T")
Item = TypeVar("Item")
Work = Generator[None, None, T]

BATCH = 200  # channels
SWEEP_WEIGHT = 483  # BOLT 3, in a transaction with one P2WPKH output
MAX_GROUPS_TIMES_HTLCS, MIN_GROUPS = 400, 3  # up to 20 HTLCs keep their own heights
AMPLE_SAT = 21_000_000 * 100_000_000
DEPOSIT_STEP_SAT = 1_000
MARGIN_PERCENT = 105  # of the first that is tried: a tight wallet needs more inputs and smaller batches
USUAL_PERCENT = 125  # of the feerate: the most of a bump's fee that the first deposit allows for
MAX_DEPOSITS = 8  # that are tried, each a quarter larger


class ForecastHtlc(Struct, frozen=True, kw_only=True):
    """An HTLC that is ours to claim."""

    payment: Hashable  # the same for both HTLCs of a forward, whose amount can be lost only once
    sat: int
    deadline_height: int | None  # None: the timeout of our own payment
    locktime: int = 0  # 0: by its preimage
    is_claimed: bool = True  # else only its commitment has to confirm: the peer then reveals the preimage
    is_late: bool = False  # its preimage comes that way
    presigned_per_kw: int | None = None  # of its HTLC transaction, in our commitment without anchors
    presigned_fee_sat: int = 0
    advanced_blocks: int = 0  # by which `_coarsen_deadlines` has moved its heights

    @property
    def close_height(self) -> int:
        """At which we force-close for it while the peer is offline."""
        if self.locktime or self.deadline_height is None:
            return self.locktime + CLOSE_FOR_OFFERED_BLOCKS
        return self.deadline_height + REORGANISATION_BLOCKS - CLOSE_FOR_FULFILLED_BLOCKS


class ForecastClose(Struct, frozen=True, kw_only=True):
    channel_id: bytes
    is_ours: bool
    has_anchor: bool  # that we can spend
    is_zero_fee: bool = False  # its shared anchor counts in `fee_sat`
    is_confirmed: bool = False
    is_open: bool = False  # until its first HTLC makes us close it; without HTLCs it closes at once
    weight: int = 0
    fee_sat: int = 0
    opener_sat: int = 0  # the fee and the anchors, if we pay them
    balance_sat: int = 0  # our output
    offered_sat: int = 0
    dust_sat: int = 0  # our HTLCs without an output
    htlcs: tuple[ForecastHtlc, ...] = ()
    failing: tuple[HtlcAtStake, ...] = ()  # received, and get no preimage; our CPFP cannot know that
    splice: ReplaceableTx | None = None  # unconfirmed, and in conflict with the commitment


class ForecastWallet(Struct, frozen=True, kw_only=True):
    coins: Sequence[PlannerUtxo]
    exposures: Sequence[ChannelExposure] = ()  # of the channels that stay open
    reserve_sat: int = 0  # likewise
    full_reserve_sat: int = 0  # of all channels, while some have yet to close


class CloseCost(Struct):
    """The fees and losses of one force close. Mutable."""

    commitment_sat: int = 0
    cpfp_sat: int = 0
    htlc_fee_sat: int = 0
    sweep_sat: int = 0
    wallet_sat: int = 0  # of those fees
    lost_sat: int = 0
    # nothing in it has a deadline, and it confirms only when fees fall:
    is_waiting: bool = False
    waiting_fee_sat: int = 0  # the most that its CPFP then costs

    @property
    def fee_sat(self) -> int:
        return self.commitment_sat + self.cpfp_sat + self.htlc_fee_sat + self.sweep_sat


class ForceCloseForecast(Struct, frozen=True, kw_only=True):
    costs: dict[bytes, CloseCost]  # by channel id
    unavoidable_sat: int  # of the loss: no deposit helps
    deposit_sat: int
    fee_sat: int
    lost_sat: int


def forecast(
    closes: Sequence[ForecastClose], wallet: ForecastWallet, height: int, feerate_per_kw: int
) -> Work[ForceCloseForecast]:
    closes = yield from _coarsen_deadlines(closes, height)

    def with_deposit(sat: int) -> _ForecastSimulation:
        coins = (
            [*wallet.coins, PlannerUtxo(CandidateUtxo((b"deposit", 0), sat, CHANGE_SCRIPT))]
            if sat
            else wallet.coins
        )
        return _ForecastSimulation(closes, replace(wallet, coins=coins), height, feerate_per_kw)

    costs = yield from with_deposit(0).run()
    fees_sat = sum((yield from _each(attrgetter("fee_sat"), costs.values())))
    result = partial(ForceCloseForecast, costs=costs, fee_sat=fees_sat, lost_sat=_lost_sat(costs))
    if _lost_sat(costs) == (dust_sat := sum(map(attrgetter("dust_sat"), closes))):
        return result(unavoidable_sat=dust_sat, deposit_sat=0)
    ample = with_deposit(AMPLE_SAT)
    unavoidable_sat = min(_lost_sat(costs), _lost_sat((yield from ample.run())))
    deposit_sat = 0
    if _lost_sat(costs) > unavoidable_sat:
        has_sat = payable_sat((each.utxo for each in wallet.coins), feerate_per_kw)
        deposit_sat = max(0, ample.needed_sat * MARGIN_PERCENT // 100 - has_sat) + fee_sat(
            feerate_per_kw, WALLET_WEIGHT
        )
        for _ in range(MAX_DEPOSITS):
            deposit_sat += -deposit_sat % DEPOSIT_STEP_SAT
            if _lost_sat((yield from with_deposit(deposit_sat).run())) <= unavoidable_sat:
                break
            deposit_sat += max(deposit_sat, ample.needed_sat // 2) // 4
    return result(unavoidable_sat=unavoidable_sat, deposit_sat=deposit_sat)


def _lost_sat(costs: dict[bytes, CloseCost]) -> int:
    return sum(map(attrgetter("lost_sat"), costs.values()))


def _each(work: Callable[[Item], T], items: Iterable[Item]) -> Work[list[T]]:
    """As `map`, with a pause after each batch."""
    results = []
    for item in items:
        results.append(work(item))
        if len(results) % BATCH == 0:
            yield
    return results


def _coarsen_deadlines(closes: Sequence[ForecastClose], height: int) -> Work[Sequence[ForecastClose]]:
    """Bound the number of plans: many HTLCs come due in a few groups, each with its earliest.

    An HTLC keeps its time between close and deadline. Closes that coincide cost no less than closes apart.
    """
    htlcs = list(chain.from_iterable(map(attrgetter("htlcs"), closes)))
    heights = sorted({htlc.close_height for htlc in htlcs if htlc.close_height > height})
    groups = max(MIN_GROUPS, MAX_GROUPS_TIMES_HTLCS // (len(htlcs) or 1))
    if len(heights) <= groups:
        return closes
    size = -(-len(heights) // groups)
    advances = {due_height: due_height - heights[n - n % size] for n, due_height in enumerate(heights)}

    def advanced(htlc: ForecastHtlc) -> ForecastHtlc:
        blocks = advances.get(htlc.close_height, 0)
        return replace(
            htlc,
            deadline_height=htlc.deadline_height and htlc.deadline_height - blocks,
            locktime=htlc.locktime and htlc.locktime - blocks,
            advanced_blocks=blocks,
        )

    return (yield from _each(lambda close: replace(close, htlcs=tuple(map(advanced, close.htlcs))), closes))


def _close_height(close: ForecastClose) -> int:
    return min((htlc.close_height for htlc in close.htlcs), default=0) if close.is_open else 0


def _exposure(close: ForecastClose) -> ChannelExposure:
    amounts_sat = [htlc.sat for htlc in close.htlcs if htlc.deadline_height]
    return ChannelExposure(sum(amounts_sat), close.weight + CHILD_WEIGHT + len(amounts_sat) * HTLC_TX_WEIGHT)


class _ForecastSimulation:
    def __init__(
        self, closes: Sequence[ForecastClose], wallet: ForecastWallet, height: int, feerate_per_kw: int
    ) -> None:
        self._closes: dict[bytes, ForecastClose] = {}
        self._wallet = wallet
        self._height = height
        self._feerate_per_kw = feerate_per_kw
        self._coins = {each.utxo.outpoint: each for each in wallet.coins}
        self._costs: dict[bytes, CloseCost] = {}
        self._unconfirmed: dict[bytes, CommitmentFeeRequest] = {}  # by channel id
        self._commitments: dict[bytes, CommitmentFeeRequest] = {}  # those of them that CPFP may confirm
        self._late: dict[Hashable, tuple[ForecastClose, int]] = {}  # by payment, until its preimage comes
        self._htlcs: dict[Outpoint, HtlcFeeRequest] = {}  # unclaimed, by channel id and position
        self._lost_payments = set[Hashable]()
        self._plans = 0
        self._open = list(closes)  # the next to close is the last
        self._exposures: dict[bytes, ChannelExposure] = {}
        self.needed_sat = 0  # from the wallet, for what has a deadline

    def run(self) -> Work[dict[bytes, CloseCost]]:
        yield from _each(self._add, self._open)
        heights = yield from _each(_close_height, self._open)
        order = sorted(range(len(heights)), key=heights.__getitem__, reverse=True)
        self._open = list(map(self._open.__getitem__, order))
        while True:
            yield from self._close_what_is_due()
            self._drop_expired()
            if (yield from self._block()):
                continue
            later = (height for height in self._turning_points() if height > self._height)
            if (height := min(later, default=None)) is None:
                break
            self._height = height
        yield from _each(self._account_for_stuck_close, self._unconfirmed)
        for name, position in self._htlcs:
            self._lose(self._closes[name], self._closes[name].htlcs[position])
        return self._costs

    def _add(self, close: ForecastClose) -> None:
        self._closes[close.channel_id] = close
        self._costs[close.channel_id] = CloseCost(close.opener_sat, lost_sat=close.dust_sat)
        self._late |= {due.payment: (close, n) for n, due in enumerate(close.htlcs) if due.is_late}
        if close.has_anchor:
            self._exposures[close.channel_id] = _exposure(close)

    def _close_what_is_due(self) -> Work[None]:
        due = []
        while self._open and _close_height(self._open[-1]) <= self._height:
            due.append(close := self._open.pop())
            self._exposures.pop(close.channel_id, None)
            self._request(close)
            if len(due) % BATCH == 0:
                yield
        yield from _each(self._confirm_without_child, due)

    def _confirm_without_child(self, close: ForecastClose) -> None:
        if close.is_confirmed or self._needs_no_child(close):
            self._confirm(close)

    def _has_expired(self, deadline_height: int | None) -> bool:
        return deadline_height is not None and self._height >= deadline_height + REORGANISATION_BLOCKS

    def _drop_expired(self) -> None:
        for channel_id, position in [
            key for key, h in self._htlcs.items() if self._has_expired(h.deadline_height)
        ]:
            del self._htlcs[channel_id, position]
            self._lose(self._closes[channel_id], self._closes[channel_id].htlcs[position])
        for channel_id, commitment in list(self._commitments.items()):
            if commitment.stakes and all(self._has_expired(h.deadline_height) for h in commitment.stakes):
                del self._commitments[channel_id]

    def _turning_points(self) -> Iterator[int]:
        """The heights at which the planner may confirm something that it cannot now."""
        yield from map(_close_height, self._open[-1:])
        for htlc in self._htlcs.values():
            yield htlc.locktime
            if htlc.deadline_height is not None:
                yield from (htlc.deadline_height - URGENT_BLOCKS + 1, htlc.deadline_height - LAST_BLOCKS)
        for commitment in self._commitments.values():
            yield from (stake.deadline_height - CONFIRMATION_BLOCKS for stake in commitment.stakes)

    def _reaches(self, feerate_per_kw: int) -> bool:
        return feerate_per_kw * 100 >= self._feerate_per_kw * REACHED_PERCENT

    def _slow_splice(self, close: ForecastClose) -> ReplaceableTx | None:
        return None if close.splice is None or self._reaches(close.splice.feerate_per_kw) else close.splice

    def _needs_no_child(self, close: ForecastClose) -> bool:
        splice = self._slow_splice(close)
        if splice and close.fee_sat < splice.fee_sat + fee_sat(claim_fees.INCREMENT_PER_KW, close.weight):
            return False
        return self._reaches(close.fee_sat * 1_000 // close.weight)

    def _known_htlcs(self, close: ForecastClose) -> list[tuple[int, ForecastHtlc]]:
        return [(n, h) for n, h in enumerate(close.htlcs) if not (h.is_late and h.payment in self._late)]

    def _request(self, close: ForecastClose) -> None:
        """Rebuild the commitment's CPFP request, whenever its HTLCs or their deadlines change."""
        is_pinnable = close.is_ours and close.has_anchor and not close.is_zero_fee
        forecast_htlcs = close.htlcs if is_pinnable else (due for _, due in self._known_htlcs(close))
        has_own_output = close.is_zero_fee and not close.is_ours and close.balance_sat > 0
        own_output = CandidateUtxo((close.channel_id, -2), close.balance_sat, CHANGE_SCRIPT)
        commitment = self._unconfirmed[close.channel_id] = CommitmentFeeRequest(
            outpoint=(close.channel_id, -1),
            pending=self._slow_splice(close),
            weight=close.weight,
            fee_sat=close.fee_sat,
            is_ours=close.is_ours,
            balance_sat=close.balance_sat + close.offered_sat,
            stakes=close.failing
            + tuple(
                HtlcAtStake(h.sat, h.deadline_height, bool(h.locktime))
                for h in forecast_htlcs
                if h.deadline_height
            ),
            is_truc=close.is_zero_fee,
            anchor_sat=0 if close.is_zero_fee else ANCHOR_SAT,
            own_output=own_output if has_own_output else None,
        )
        if close.is_confirmed:  # it has no weight
            return
        most_sat = (
            commitment_cap_sat(commitment, self._feerate_per_kw, self._height)
            + close.fee_sat
            + commitment.anchor_sat
        )
        weight = close.weight + commitment.child_weight
        is_in_reach = commitment.stakes or self._reaches(most_sat * 1_000 // weight)
        if close.has_anchor and is_in_reach:
            self._commitments[close.channel_id] = commitment

    def _account_for_stuck_close(self, channel_id: bytes) -> None:
        close, commitment, cost = (
            self._closes[channel_id],
            self._unconfirmed[channel_id],
            self._costs[channel_id],
        )
        cost.is_waiting = not commitment.stakes
        cost.waiting_fee_sat = (
            commitment_cap_sat(commitment, self._feerate_per_kw, self._height)
            if cost.is_waiting and close.has_anchor
            else 0
        )
        self._sweep(close, close.balance_sat)
        for _, each in self._known_htlcs(close):
            self._lose(close, each)

    def _confirm(self, close: ForecastClose) -> None:
        del self._unconfirmed[close.channel_id]
        self._commitments.pop(close.channel_id, None)
        self._sweep(close, close.balance_sat)
        upstreams = {}
        for position, due in self._known_htlcs(close):
            if due.is_claimed:
                self._claim(close, position)
            elif late := self._late.pop(due.payment, None):
                if late[0].channel_id in self._unconfirmed:
                    upstreams[late[0].channel_id] = late[0]
                elif all(late[0] is not other for other in self._open):
                    self._claim(*late)
        for upstream in upstreams.values():
            self._request(upstream)

    def _claim(self, close: ForecastClose, position: int) -> None:
        due = close.htlcs[position]
        if self._has_expired(due.deadline_height):
            self._lose(close, due)
        elif due.presigned_per_kw is not None:
            self._claim_presigned(close, due, due.presigned_per_kw)
        elif not close.is_ours:
            self._claim_directly(close, due)
        else:
            htlc = HtlcFeeRequest(
                outpoint=(close.channel_id, position),
                sat=due.sat,
                deadline_height=due.deadline_height,
                weight=HTLC_WEIGHT - (TIMEOUT_SAVES_WEIGHT if due.locktime else 0),
                locktime=due.locktime,
                is_truc=close.is_zero_fee,
            )
            self._htlcs[htlc.outpoint] = htlc

    def _batched_apart(self, htlc: HtlcFeeRequest) -> HtlcFeeRequest:
        """Timeouts that `_coarsen_deadlines` has moved to one height still have locktimes of their own."""
        if not 0 < htlc.locktime <= self._height:
            return htlc
        channel_id, position = htlc.outpoint
        return replace(
            htlc, locktime=-htlc.locktime - self._closes[channel_id].htlcs[position].advanced_blocks
        )

    def _claim_presigned(self, close: ForecastClose, due: ForecastHtlc, feerate_per_kw: int) -> None:
        if due.deadline_height and not self._reaches(feerate_per_kw):
            self._lose(close, due)
        else:
            self._costs[close.channel_id].htlc_fee_sat += due.presigned_fee_sat
            self._sweep(close, due.sat - due.presigned_fee_sat)

    def _claim_directly(self, close: ForecastClose, due: ForecastHtlc) -> None:
        """Claim an HTLC on the peer's commitment. The fee comes from the output, by the sweeper's curve."""
        weight, feerate_per_kw = (
            DIRECT_TIMEOUT_WEIGHT if due.locktime else DIRECT_SUCCESS_WEIGHT,
            self._feerate_per_kw,
        )
        if fee_sat(feerate_per_kw, weight) * 100 > due.sat * LAST_BUDGET_PERCENT:
            self._lose(close, due)
            return
        if due.deadline_height:
            left_blocks = due.deadline_height - max(self._height, due.locktime)
            most = min(due.sat * claim_fees.BUDGET_PERCENT * 10 // weight, claim_fees.MAX_FEERATE_PER_KW)
            feerate_per_kw = min(
                claim_fees.curve_per_kw(feerate_per_kw, most, left_blocks),
                claim_fees.FIRST_FEERATE_FACTOR * feerate_per_kw,
            )
        self._costs[close.channel_id].htlc_fee_sat += fee_sat(feerate_per_kw, weight)

    def _sweep(self, close: ForecastClose, sat: int) -> None:
        """Add the fee of a sweep without a deadline, which waits for a low feerate."""
        feerate_per_kw = min(self._feerate_per_kw, claim_fees.NO_DEADLINE_FEERATE_PER_KW)
        self._costs[close.channel_id].sweep_sat += min(sat, fee_sat(feerate_per_kw, SWEEP_WEIGHT))

    def _lose(self, close: ForecastClose, due: ForecastHtlc) -> None:
        if due.deadline_height and due.payment not in self._lost_payments:
            self._lost_payments.add(due.payment)
            self._costs[close.channel_id].lost_sat += due.sat

    def _block(self) -> Work[bool]:
        """Plan, and mine what pays the feerate. Returns whether a block has changed anything."""
        if not self._commitments and all(htlc.locktime > self._height for htlc in self._htlcs.values()):
            return False
        wallet = self._wallet
        fee_plan = plan(
            PlannerInput(
                height=self._height,
                estimates=dict.fromkeys(TARGETS, self._feerate_per_kw),
                coins=list(self._coins.values()),
                commitments=list(self._commitments.values()),
                htlcs=list(map(self._batched_apart, self._htlcs.values())),
                exposures=[*wallet.exposures, *self._exposures.values()],
                reserve_sat=wallet.full_reserve_sat if self._open else wallet.reserve_sat,
            )
        )
        mined = self._mined_bumps(fee_plan.bumps)
        yield
        if not mined and not (
            DelayReason.UNCONFIRMED in fee_plan.delay_reasons.values() and self._may_settle()
        ):
            return False
        self._height += 1
        self._connect(mined)
        return True

    def _may_settle(self) -> bool:
        """Whether the next block confirms a UTXO of the wallet."""
        utxos = (each.utxo for each in self._coins.values() if each.ancestors)
        return any(not ancestor_deficit_sat(each, self._feerate_per_kw) for each in utxos)

    def _mined_bumps(self, bumps: Sequence[PlannedBump]) -> list[PlannedBump]:
        """The bumps that pay enough to confirm, with their ancestors, parents first."""
        mined, parents = [], set[bytes]()
        for bump in reversed(bumps):
            if bump.name in parents or self._reaches(bump.selection.feerate_per_kw):
                mined.append(bump)
                parents.update(each.outpoint[0] for each in bump.selection.inputs)
        return mined[::-1]

    def _connect(self, bumps: Iterable[PlannedBump]) -> None:
        for bump in bumps:
            chosen = bump.selection
            self._pay(bump, chosen.fee_sat)
            if bump.is_self_funded:  # its change is not counted on, since the peer may pay in our place
                continue
            for utxo in chosen.inputs:
                del self._coins[utxo.outpoint]
            for n, sat in enumerate(chosen.change_sat):
                self._coins[bump.name, n] = PlannerUtxo(CandidateUtxo((bump.name, n), sat, CHANGE_SCRIPT))
            if bump.commitment.stakes if bump.commitment else bump.htlcs[0].deadline_height:
                self.needed_sat += min(chosen.fee_sat, self._usual_fee_sat(bump))
        self._plans += 1
        coins = (self._utxo_after_block(each) for each in self._coins.values())
        self._coins = {each.utxo.outpoint: each for each in coins}

    def _usual_fee_sat(self, bump: PlannedBump) -> int:
        """Without the premium of the last blocks, which a tight wallet does not pay."""
        weight = bump.selection.weight + bump.selection.ancestor_weight
        rbf_sat = sum(tx.fee_sat + fee_sat(claim_fees.INCREMENT_PER_KW, weight) for tx in bump.replaces)
        return max(rbf_sat, fee_sat(self._feerate_per_kw * USUAL_PERCENT // 100, weight))

    def _utxo_after_block(self, coin: PlannerUtxo) -> PlannerUtxo:
        """The UTXO after a block. A confirmed one is renamed, since every plan uses the same names."""
        utxo = coin.utxo
        if ancestor_deficit_sat(utxo, self._feerate_per_kw):
            return coin
        return PlannerUtxo(
            CandidateUtxo(
                (b"%d %s" % (self._plans, utxo.outpoint[0]), utxo.outpoint[1]), utxo.sat, utxo.script
            )
        )

    def _pay(self, bump: PlannedBump, paid_sat: int) -> None:
        if bump.commitment is not None or bump.is_release:
            close = self._closes[bump.requests[0].outpoint[0]]
            self._costs[close.channel_id].cpfp_sat += paid_sat
            self._costs[close.channel_id].wallet_sat += 0 if bump.is_self_funded else paid_sat
            if not bump.is_release:
                self._confirm(close)
            return
        for position, htlc in enumerate(bump.htlcs):
            close, share_sat = self._closes[htlc.outpoint[0]], (paid_sat + position) // len(bump.htlcs)
            del self._htlcs[htlc.outpoint]
            self._costs[close.channel_id].htlc_fee_sat += share_sat
            self._costs[close.channel_id].wallet_sat += share_sat
            self._sweep(close, htlc.sat)
