"""`plan`: one decision for the whole wallet.

1. What has a deadline is granted the estimate, by value per fee, as far as the wallet reaches.
2. The rest of the wallet is shared among those by value: for the rise near a deadline, or for a bid below the estimate.
3. A job that has its grant and no UTXO replaces a lesser bid, or at last a withdrawal.
4. What has no deadline gets only UTXOs and sats that no HTLC may need.
"""

from collections.abc import Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.onchain.claim_fees import (
    BUDGET_PERCENT,
    FIRST_BID_FACTOR,
    INCREMENT_PER_KW,
    LAST_BLOCKS,
    TARGETS,
    fee_sat,
    is_urgent,
    is_worth_bumping,
)
from node.channel.onchain.fee_inputs import (
    Need,
    Selection,
    Utxo,
    better,
    net_sat,
    replacement_sat,
    select,
)
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.wallet.planner.jobs import NEAR_BLOCKS, Job, jobs_of, of_htlcs, wanted_per_kw
from node.wallet.planner.model import (
    ANCHOR_SAT,
    CHILD_WEIGHT,
    WALLET_WEIGHT,
    Bump,
    Coin,
    Commitment,
    Obstacle,
    Pending,
    Plan,
    Situation,
)
from node.wallet.planner.pool import Pool, ancestry

# Transactions in a mempool chain, which Bitcoin Core limits to 25:
MAX_URGENT_CHAIN, MAX_CHAIN, MAX_CALM_CHAIN = 25, 18, 10
# A wallet that cannot pay the estimate for a job:
SHARED_PERCENT = 90  # of its share is bid; the rest lets a last bid replace this one
MAX_SHORTFALL = 8  # times below the estimate; a lower bid would only tie up the UTXO
MIN_STEP_PERCENT = 105  # of the last bid
MAX_VICTIMS = 10  # transactions of others that one bump replaces
# What has no deadline leaves HTLCs enough for five times the estimate, and for at least:
HEADROOM_PER_KW = 25_000
MAX_KEPT_UTXOS = 4
REACHED_PERCENT = 98  # of the goal; the rest is rounding
CHANGE_SCRIPT = b"\x00\x14" + bytes(20)  # of planned change, which is P2WPKH


def plan(situation: Situation) -> Plan:
    return _Planner(situation).run()


def _pending(job: Job) -> Pending | None:
    return None if job.request is None else job.request.pending


def _without_bid(jobs: Sequence[Job]) -> int:
    return sum((bid := _pending(job)) is None or bid.is_rival for job in jobs)


def _reaches(feerate_per_kw: int, job: Job) -> bool:
    return feerate_per_kw * 100 >= job.goal_per_kw * REACHED_PERCENT


class _Planner:
    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._height, self._next_block_per_kw = situation.height, situation.estimates[TARGETS[0]]
        self._plan = Plan()
        self._timed, self._calm = jobs_of(situation, self._plan)
        jobs = (*self._timed, *self._calm)
        self._bids = [(job, bid) for job in jobs if (bid := _pending(job)) and not bid.is_rival]
        self._pool = Pool(situation.coins, (bid for _, bid in self._bids), self._next_block_per_kw)
        self._waiting = _without_bid(self._timed) + bool(situation.reserve_sat)  # will want a UTXO
        self._lifted_per_kw: dict[bytes, int] = {}  # by txid: the best package among its descendants
        for _, bid in self._bids:
            for name in ancestry(bid.inputs):
                self._lifted_per_kw[name] = max(self._lifted_per_kw.get(name, 0), bid.feerate_per_kw)
        self._timed_txids = {bid.txid for job, bid in self._bids if job.deadline_height is not None}
        self._needed_txids = set[bytes]()  # bids with a deadline that are settled, and their ancestors
        self._extended_txids = set[bytes]()  # have planned descendants
        self._lesser = [each for each in reversed(self._bids) if any(not c.ancestors for c in each[1].inputs)]
        self._kept_sat = self._kept_utxos = 0  # from what has no deadline

    def run(self) -> Plan:
        self._plan_timed()
        if self._calm:
            self._plan_calm()
        return self._plan

    # with a deadline

    def _plan_timed(self) -> None:
        spare_sat = self._grant(self._wallet_sat())
        exposed_sat = sum(fee_sat(self._next_block_per_kw, each.weight) for each in self._situation.exposures)
        value_sat = sum(job.value_sat for job in self._timed if job.request is not None)
        headroom_per_kw = self._headroom_per_kw()
        for job in self._timed:
            assert job.deadline_height is not None, "the others are calm"
            inputs_sat = 0
            if job.request is not None:
                # open channels may close next, but a certain loss comes first
                shared_sat = spare_sat if self._is_last(job) else max(spare_sat - exposed_sat, spare_sat // 2)
                share_sat = shared_sat * job.value_sat // value_sat
                value_sat -= job.value_sat
                paid_sat, inputs_sat = self._serve_timed(job, share_sat, spare_sat)
                spare_sat = max(0, spare_sat + max(0, job.granted_sat - job.later_sat) - paid_sat)
            elif job.granted_sat < job.need_sat and job.deadline_height - self._height <= NEAR_BLOCKS:
                self._plan.lacking_sat += job.need_sat
            most_sat = min(job.value_sat, fee_sat(headroom_per_kw, job.weight + job.later_weight))
            if most_sat > inputs_sat:
                self._kept_sat += most_sat - inputs_sat
                self._kept_utxos += job.after is None

    def _wallet_sat(self) -> int:
        """As if no bid was out, since each can be replaced. Without UTXOs that cost more than they bring."""
        names = {bid.txid for _, bid in self._bids}
        coins = (*self._situation.coins, *(coin for _, bid in self._bids for coin in bid.inputs))
        utxos = [each.utxo for each in coins if each.ancestor_txids.isdisjoint(names)]
        rate = min((job.goal_per_kw for job in self._timed), default=0)
        return sum(each.sat for each in utxos if net_sat(each, rate) > 0) or sum(each.sat for each in utxos)

    def _grant(self, left_sat: int) -> int:
        """Returns what is left."""
        for job in self._timed:
            self._plan.needed_sat += job.need_sat
            first = job.after or job
            if first.request is not None and first.request.is_blocked:
                continue
            if job.least_sat <= left_sat and (job.after is None or first.granted_sat >= first.need_sat):
                job.granted_sat = min(job.need_sat, left_sat)
                left_sat -= job.granted_sat
        return left_sat

    def _headroom_per_kw(self) -> int:
        return max(HEADROOM_PER_KW, FIRST_BID_FACTOR * self._next_block_per_kw)

    def _is_last(self, job: Job) -> bool:
        """A commitment has to leave time for what spends it."""
        blocks = LAST_BLOCKS if job.htlcs else CONFIRMATION_BLOCKS
        return job.deadline_height is not None and job.deadline_height - self._height <= blocks

    def _serve_timed(self, job: Job, share_sat: int, spare_sat: int) -> tuple[int, int]:
        """What its bid pays afterwards, and what its inputs hold."""
        own_sat = max(0, job.granted_sat - job.later_sat)
        if not job.granted_sat and self._is_last(job):
            share_sat = spare_sat
        budget_sat = own_sat + share_sat * job.weight // (job.weight + job.later_weight)
        if job.granted_sat >= job.need_sat or self._is_last(job) or (job.htlcs and job.htlcs[0].is_rejected):
            most_sat = own_sat + spare_sat if job.granted_sat >= job.least_sat else budget_sat
            bump = self._serve(job, budget_sat, most_sat, job.goal_per_kw)
        else:  # fees may fall in time, so all its HTLCs share what there is
            least_per_kw = min(job.goal_per_kw, max(INCREMENT_PER_KW, job.goal_per_kw // MAX_SHORTFALL))
            least_sat = min(own_sat + spare_sat, fee_sat(least_per_kw, job.weight) - job.paid_sat)
            budget_sat = max(budget_sat * SHARED_PERCENT // 100, least_sat)
            bump = self._serve(job, budget_sat, budget_sat, least_per_kw)
        if bump is not None:
            return bump.selection.fee_sat, sum(each.sat for each in bump.selection.inputs)
        if (bid := _pending(job)) is None or bid.is_rival or self._is_evicted(bid):
            return 0, 0
        self._needed_txids |= {bid.txid, *ancestry(bid.inputs)}
        return bid.fee_sat, sum(each.utxo.sat for each in bid.inputs)

    # without one

    def _plan_calm(self) -> None:
        rate, pool = self._headroom_per_kw(), self._pool
        self._waiting += _without_bid(self._calm)
        for each in self._situation.exposures:
            self._kept_sat += min(each.sat * BUDGET_PERCENT // 100, fee_sat(rate, each.weight))
            self._kept_utxos += 1
        kept = pool.covering(self._kept_sat, min(self._kept_utxos, MAX_KEPT_UTXOS))
        for utxo in kept or ():
            pool.take(utxo.outpoint)
        jobs = [job for job in self._calm if job.request is not None]
        # the operator's feerate was checked against the anchor reserve when it was given
        self._serve_calm([job for job in jobs if job.wished_per_kw], None if kept is None else pool.sat)
        reserve_sat = max(0, self._situation.reserve_sat - sum(each.sat for each in kept or ()))
        free_sat, reserve = pool.sat - reserve_sat, pool.covering(reserve_sat, 0) or []
        if len(reserve) < len(pool):  # else its change is split, and the next HTLC may replace the bid
            for utxo in reserve:
                pool.take(utxo.outpoint)
        self._serve_calm([job for job in jobs if not job.wished_per_kw], None if kept is None else free_sat)

    def _serve_calm(self, jobs: Sequence[Job], free_sat: int | None) -> None:
        """`free_sat`: None where the HTLCs may need all that there is."""
        for job in jobs:
            bid = _pending(job)
            if bid is not None and bid.txid in self._needed_txids:
                continue
            paid_sat = bid.fee_sat if bid and not bid.is_rival else 0
            budget_sat = 0 if free_sat is None else max(0, free_sat) + paid_sat
            bump = self._serve(job, budget_sat, budget_sat, job.goal_per_kw // MAX_SHORTFALL)
            if bump is not None and free_sat is not None:
                free_sat -= bump.selection.fee_sat - paid_sat

    # one transaction

    def _is_evicted(self, bid: Pending) -> bool:
        evicted = self._pool.evicted
        return bid.txid in evicted or any(not c.ancestor_txids.isdisjoint(evicted) for c in bid.inputs)

    def _serve(self, job: Job, budget_sat: int, most_sat: int, least_per_kw: int) -> Bump | None:
        """`most_sat`: only to reach the goal. Below `least_per_kw` a batch leaves out its smallest HTLCs."""
        request, bid = job.request, _pending(job)
        assert request is not None, "the others are only saved for"
        self._waiting -= bid is None or bid.is_rival
        if request.is_blocked:
            return None
        if bid is not None and (self._is_evicted(bid) or bid.txid in self._extended_txids):
            self._plan.is_partial = True
            return None
        known = self._known_per_kw(job)
        if not self._is_due(job, known, wanted := wanted_per_kw(job, self._situation)):
            return None
        part, found = job, self._bid(job, wanted, budget_sat, most_sat)
        while len(part.htlcs) > 1 and (reached := found[0].feerate_per_kw if found else 0) < least_per_kw:
            if not found:  # a replacement may be out of reach for all, and not for fewer
                reached = min(least_per_kw // 2, most_sat * 1_000 // part.weight)
            count = max(1, len(part.htlcs) * reached // least_per_kw)
            part = of_htlcs(part.htlcs[:count], self._situation)
            found = self._bid(part, wanted_per_kw(part, self._situation), budget_sat, most_sat)
        if found is not None and not self._is_gain(job, known, found[0].feerate_per_kw):
            found = None
        if part is not job or not _reaches(found[0].feerate_per_kw if found else known, job):
            self._note_short(job, found[0] if found and part is job else None)
        return None if found is None else self._add(part, *found)

    def _known_per_kw(self, job: Job) -> int:
        """What miners get without a new bid."""
        request, bid = job.request, _pending(job)
        alone = request.feerate_per_kw if isinstance(request, Commitment) else 0
        if bid is None or bid.is_rival:
            return alone
        return max(alone, bid.feerate_per_kw, self._lifted_per_kw.get(bid.txid, 0))

    def _is_due(self, job: Job, known: int, wanted: int) -> bool:
        bid = _pending(job)
        if bid is None or bid.is_rival:
            return wanted > known
        is_behind = is_urgent(job.deadline_height, self._height) and not _reaches(known, job)
        return is_behind or is_worth_bumping(known, wanted)  # bolt5.failing.raise_fee

    def _is_gain(self, job: Job, known: int, reached: int) -> bool:
        """A small step is none unless it reaches the goal, or each plan would pay for one more replacement."""
        if _reaches(known, job) or (bid := _pending(job)) is None or bid.is_rival:
            return self._is_due(job, known, reached)
        return _reaches(reached, job) or reached * 100 >= known * MIN_STEP_PERCENT

    def _note_short(self, job: Job, chosen: Selection | None) -> None:
        bid, is_timed = _pending(job), job.deadline_height is not None
        paid_sat = chosen.fee_sat if chosen else bid.fee_sat if bid and not bid.is_rival else 0
        inputs = chosen.inputs if chosen else [each.utxo for each in bid.inputs] if bid else ()
        is_capped = paid_sat + fee_sat(INCREMENT_PER_KW, job.weight) >= job.cap_sat and not job.wished_per_kw
        if is_capped and not any(each.ancestor_weight for each in inputs):
            return
        if bid and bid.is_rival and replacement_sat(self._need(job, 0, 0, (bid,)), job.weight) > job.cap_sat:
            obstacle = Obstacle.OUTBID
        else:
            obstacle = Obstacle.NO_FUNDS if is_timed or not self._kept_sat else Obstacle.RESERVED
            self._plan.lacking_sat += job.need_sat if is_timed or job.htlcs else 0
        for each in job.htlcs or filter(None, [job.request]):
            self._plan.obstacles[each.outpoint] = obstacle

    def _bid(
        self, job: Job, wanted: int, budget_sat: int, most_sat: int
    ) -> tuple[Selection, tuple[Pending, ...]] | None:
        """The best inputs and fee, and what that replaces."""
        bid = _pending(job)
        own = () if bid is None else (bid,)
        chosen = self._select(job, wanted, budget_sat, own)
        if chosen is None and bid is not None and bid.is_doubted:  # the other bitcoinds may take it
            own = (replace(bid, fee_sat=0, weight=0, descendant_fee_sat=0),)
            chosen = self._select(job, wanted, budget_sat, own)
        if _reaches(max(chosen.feerate_per_kw if chosen else 0, self._known_per_kw(job)), job):
            return None if chosen is None else (chosen, own)
        if most_sat > budget_sat:
            chosen = self._select(job, job.goal_per_kw, most_sat, own) or chosen
        if job.deadline_height is not None and not (chosen and _reaches(chosen.feerate_per_kw, job)):
            for victims, freed_sat in self._victims(job, most_sat):
                found = self._select(job, job.goal_per_kw, most_sat + freed_sat, (*own, *victims))
                if found is not None and _reaches(found.feerate_per_kw, job):
                    return found, (*own, *victims)
        return None if chosen is None else (chosen, own)

    def _victims(self, job: Job, most_sat: int) -> Iterator[tuple[Sequence[Pending], int]]:
        """What it could replace for their UTXOs, the least harmful first; and what that adds to its budget."""
        assert job.deadline_height is not None, "what can wait replaces nothing but its own bid"
        lesser: list[Pending] = []
        if most_sat >= job.least_sat - job.later_sat:
            lesser = [
                bid
                for other, bid in islice(self._lesser, 4 * MAX_VICTIMS)
                if other.request is not job.request and self._yields(other, bid, job)
            ][:MAX_VICTIMS]
        for count, bid in enumerate(lesser, 1):
            yield (bid,), 0
            if count > 1:
                yield lesser[:count], 0
        is_late = job.deadline_height - self._height <= CONFIRMATION_BLOCKS
        withdrawals = [
            each
            for each in self._situation.withdrawals
            if (is_late or not each.weight) and self._is_replaceable(each)
        ]
        withdrawals.sort(key=lambda each: (bool(each.weight), -sum(c.utxo.sat for c in each.inputs)))
        for count, each in enumerate(withdrawals[:MAX_VICTIMS], 1):
            for victims in ([each], withdrawals[:count])[:count]:
                yield victims, sum(coin.utxo.sat for one in victims for coin in one.inputs)

    def _is_replaceable(self, bid: Pending) -> bool:
        is_needed = bid.txid in self._needed_txids or bid.txid in self._extended_txids
        return not is_needed and not self._is_evicted(bid) and any(not c.ancestors for c in bid.inputs)

    def _yields(self, other: Job, bid: Pending, job: Job) -> bool:
        """A bid that will confirm gives way only to twice its value, so that two never take turns."""
        is_lesser = 2 * other.value_sat <= job.value_sat or not _reaches(bid.feerate_per_kw, other)
        return (other.deadline_height is None or is_lesser) and self._is_replaceable(bid)

    def _need(self, job: Job, feerate_per_kw: int, max_fee_sat: int, replaced: Sequence[Pending]) -> Need:
        request = job.request
        funding = request.funding if isinstance(request, Commitment) else None
        replaced_sat = replaced_per_kw = 0
        if replaced:
            names = {each.txid for each in replaced}
            replaced_sat = sum(e.descendant_fee_sat for e in replaced if names.isdisjoint(ancestry(e.inputs)))
            replaced_per_kw = max(each.weight and each.fee_sat * 1_000 // each.weight for each in replaced)
        return Need(
            weight=job.weight - WALLET_WEIGHT,
            feerate_per_kw=feerate_per_kw,  # bolt5.failing.anchor
            max_fee_sat=max_fee_sat,
            paid_sat=job.paid_sat,
            replaced_fee_sat=replaced_sat,
            replaced_per_kw=replaced_per_kw,
            parent_weight=0 if job.htlcs else job.weight - CHILD_WEIGHT,
            own_sat=0 if job.htlcs else ANCHOR_SAT,
            needs_change=not job.htlcs,
            change_outputs=max(1, 2 + self._waiting - max(1, len(self._pool))),
            unconfirmed=(funding,) if funding else (),
        )

    def _select(
        self, job: Job, wanted: int, budget_sat: int, replaced: Sequence[Pending]
    ) -> Selection | None:
        """None where nothing within the budget would be relayed."""
        if job.htlcs or wanted > job.wished_per_kw:  # else the operator's feerate is the cap
            wished_sat = 0 if job.htlcs else fee_sat(job.wished_per_kw, job.weight)
            budget_sat = min(budget_sat, max(job.cap_sat, wished_sat))
        if budget_sat + job.paid_sat < fee_sat(MIN_FEERATE_PER_KW, job.weight) - 1:
            return None
        need = self._need(job, wanted, budget_sat, replaced)
        if replaced and replacement_sat(need, job.weight) > budget_sat:
            return None
        chosen = self._inputs(job, need, replaced)
        if chosen is not None and chosen.ancestor_weight and wanted > job.goal_per_kw:
            flatter = min(wanted, wanted_per_kw(job, self._situation, chosen.ancestor_weight))
            if not self._is_due(job, self._known_per_kw(job), flatter):
                return None
            need = replace(need, feerate_per_kw=flatter)
            chosen = select(need, chosen.inputs, ())
        if chosen is None or chosen.fee_sat < replacement_sat(need, chosen.weight):
            return None
        is_pressed = job.deadline_height is not None or job.wished_per_kw or any(e.is_rival for e in replaced)
        if not is_pressed and chosen.feerate_per_kw > wanted + INCREMENT_PER_KW and replaced:
            return None
        return chosen

    def _inputs(self, job: Job, need: Need, replaced: Sequence[Pending]) -> Selection | None:
        assert job.request is not None, "the others are only saved for"
        own, pool = job.request.pending, self._pool
        wanted_sat = max(fee_sat(need.feerate_per_kw, job.weight) - job.paid_sat, need.replaced_fee_sat)
        free = pool.confirmed(min(wanted_sat + wanted_sat // 8, need.max_fee_sat) + DUST_P2WPKH_SAT)
        if all(each.is_rival for each in replaced):
            chosen = select(need, (), free)
            if (
                chosen is not None
                and len(chosen.inputs) == 1
                and chosen.feerate_per_kw >= need.feerate_per_kw
            ):
                return chosen
            return better(need, chosen, select(need, (), [*pool.largest(), *self._unconfirmed(job)]))
        kept, unconfirmed, has_victims = list[Utxo](), list[Utxo](), False
        for each in replaced:
            confirmed = sorted((c.utxo for c in each.inputs if not c.ancestors), key=lambda utxo: -utxo.sat)
            if own is not None and each.txid == own.txid:
                kept += confirmed
                unconfirmed = [coin.utxo for coin in each.inputs if coin.ancestors]
            else:
                kept, free, has_victims = [*kept, confirmed[0]], [*free, *confirmed[1:]], True
        # a replacement may add no unconfirmed input (BIP 125), but it may drop one for a better
        chosen = select(need, kept, free)
        if unconfirmed and not has_victims:
            chosen = better(need, chosen, select(need, [*kept, *unconfirmed], free))
        return chosen

    def _unconfirmed(self, job: Job) -> list[Utxo]:
        assert job.request is not None, "the others are only saved for"
        avoided = job.request.avoided
        if job.deadline_height is None:  # a descendant would raise the price of each replacement
            return self._pool.unconfirmed(MAX_CALM_CHAIN, self._timed_txids | avoided)
        is_pressed = is_urgent(job.deadline_height, self._height)
        return self._pool.unconfirmed(MAX_URGENT_CHAIN if is_pressed else MAX_CHAIN, avoided)

    def _add(self, job: Job, chosen: Selection, replaced: tuple[Pending, ...]) -> Bump:
        request, pool = job.request, self._pool
        name = b"planned %d" % len(self._plan.bumps)
        held = {coin.utxo.outpoint: coin for each in replaced for coin in each.inputs}
        coins = [pool.take(each.outpoint) or held.pop(each.outpoint) for each in chosen.inputs]
        if replaced:
            pool.evicted.update(each.txid for each in replaced)
            is_alone = len(replaced) == 1 and replaced[0].descendant_fee_sat == replaced[0].fee_sat
            self._plan.is_partial |= bool(held) or not is_alone
        names = ancestry(coins)
        self._extended_txids |= names
        if job.deadline_height is not None:
            self._timed_txids.add(name)
            self._needed_txids |= names
        commitment = request if isinstance(request, Commitment) else None
        weight, paid_sat, ancestors = chosen.weight, chosen.fee_sat + job.paid_sat, 1 if job.htlcs else 2
        for coin in {each.utxo.outpoint[0]: each for each in coins if each.ancestors}.values():
            weight, paid_sat = weight + coin.utxo.ancestor_weight, paid_sat + coin.utxo.ancestor_fee_sat
            ancestors += coin.ancestors
        with_own = names | {name}
        change = [
            Coin(Utxo((name, n), sat, CHANGE_SCRIPT, weight, paid_sat), ancestors, with_own)
            for n, sat in enumerate(chosen.change_sat)
        ]
        pool.add(names, change)
        bump = Bump(name=name, commitment=commitment, htlcs=job.htlcs, selection=chosen, replaces=replaced)
        self._plan.bumps.append(bump)
        return bump
