"""The fee planner: its rules one by one, and its invariants over seeded wallets and closes."""

import random
from collections import Counter
from itertools import count

import pytest
from msgspec.structs import replace

from node.errors import Refused
from node.feebump.claim_fees import TARGETS
from node.feebump.fee_inputs import CandidateUtxo
from node.feebump.planner import caps
from node.feebump.planner.model import (
    ANCHOR_SAT,
    CHILD_WEIGHT,
    HTLC_TX_WEIGHT,
    ChannelExposure,
    CommitmentFeeRequest,
    DelayReason,
    HtlcAtStake,
    HtlcFeeRequest,
    PlannerInput,
    PlannerUtxo,
    ReplaceableTx,
)
from node.feebump.planner.plan import plan
from node.feebump.planner.pool import payable_sat
from node.feebump.planner.refusals import MempoolRefusals

HEIGHT, SCRIPT = 1_000, b"\x00\x14" + bytes(20)
SEEDS = range(150)
_names = count()


def txid():
    return next(_names).to_bytes(32, "big")


def coin(sat, parent_vbytes=0):
    """Unconfirmed if it has a parent, which pays 1 sat/vB."""
    name = txid()
    utxo = CandidateUtxo((name, 0), sat, SCRIPT, 4 * parent_vbytes, parent_vbytes)
    return PlannerUtxo(utxo, 1, frozenset([name])) if parent_vbytes else PlannerUtxo(utxo)


def commitment(*stakes_sat, left=28, **more):
    more = {"is_ours": True, "balance_sat": 400_000, "fee_sat": 300} | more
    stakes = tuple(HtlcAtStake(sat, HEIGHT + left) for sat in stakes_sat)
    return CommitmentFeeRequest(outpoint=(txid(), 0), weight=1_124 + 172 * len(stakes), stakes=stakes, **more)


def zero_fee(request, **more):
    return replace(request, weight=request.weight - 348, fee_sat=0, anchor_sat=0, is_truc=True, **more)


def htlc(sat, left=28, **more):
    return HtlcFeeRequest(outpoint=(txid(), 2), sat=sat, deadline_height=left and HEIGHT + left, **more)


def at(sat_per_vbyte, *coins, **more):
    estimates = dict.fromkeys(TARGETS, 250 * sat_per_vbyte)
    return PlannerInput(height=HEIGHT, estimates=estimates, coins=coins, **more)


def spent(bump):
    return [each.outpoint for each in bump.selection.inputs]


def parent_of(bump):
    return None if bump.is_release else bump.commitment


def broadcast(planner_input, planned):
    """The situation once the mempool has the plan's bumps, worked out from their inputs and outputs alone."""
    requests = {each.outpoint: each for each in (*planner_input.commitments, *planner_input.htlcs)}
    coins = {each.utxo.outpoint: each for each in planner_input.coins}
    bids = {each.pending.txid: each.pending for each in requests.values() if each.pending}
    bids |= {each.txid: each for each in planner_input.withdrawals}
    real = {}
    for bump in planned.bumps:
        gone = {each.txid for each in bump.replaces}
        assert gone <= bids.keys(), "it replaces what is still there"
        gone |= {name for name, bid in bids.items() if any(c.ancestor_txids & gone for c in bid.inputs)}
        coins |= {each.utxo.outpoint: each for name in gone for each in bids.pop(name).inputs}
        coins = {outpoint: each for outpoint, each in coins.items() if not each.ancestor_txids & gone}
        inputs = tuple(coins.pop((real.get(name, name), n)) for name, n in spent(bump))
        name, chosen, parent = real.setdefault(bump.name, txid()), bump.selection, parent_of(bump)
        fee_sat = chosen.fee_sat + (parent.anchor_sat if parent else 0)
        parents = {each.utxo.outpoint[0]: each for each in inputs}.values()
        ancestors = frozenset().union(*(each.ancestor_txids for each in inputs))
        for each in ancestors & bids.keys():
            bids[each] = replace(bids[each], descendant_fee_sat=bids[each].descendant_fee_sat + fee_sat)
        bids[name] = ReplaceableTx(
            txid=name,
            inputs=inputs,
            fee_sat=fee_sat,
            weight=chosen.weight - (parent.weight if parent else 0),
            descendant_fee_sat=fee_sat,
            feerate_per_kw=chosen.feerate_per_kw,
        )
        weight = chosen.weight + sum(each.utxo.ancestor_weight for each in parents)
        fee_sat += sum(each.utxo.ancestor_fee_sat for each in parents) + (parent.fee_sat if parent else 0)
        for n, sat in enumerate(chosen.change_sat):
            depth = (2 if parent else 1) + sum(each.ancestors for each in parents)
            coins[name, n] = PlannerUtxo(
                CandidateUtxo((name, n), sat, SCRIPT, weight, fee_sat),
                depth,
                ancestors | {name},
                bump.is_truc,
            )
        for each in () if bump.is_release else bump.requests:
            requests[each.outpoint] = replace(each, pending=bids[name], last_per_kw=chosen.feerate_per_kw)
    now = [replace(each, pending=each.pending and bids.get(each.pending.txid)) for each in requests.values()]
    return replace(
        planner_input,
        coins=tuple(coins.values()),
        commitments=[each for each in now if isinstance(each, CommitmentFeeRequest)],
        htlcs=[each for each in now if isinstance(each, HtlcFeeRequest)],
        withdrawals=[each for each in planner_input.withdrawals if each.txid in bids],
    )


def test_what_has_no_deadline_leaves_the_only_utxo_to_htlcs_in_flight():
    idle = commitment()
    planned = plan(at(40, coin(100_000_000), commitments=[idle], exposures=[ChannelExposure(900_000, 3_000)]))
    assert (planned.bumps, planned.delay_reasons) == ([], {idle.outpoint: DelayReason.RESERVED})
    assert plan(at(40, coin(100_000_000), commitments=[idle])).bumps


def test_what_has_no_deadline_leaves_the_reserve_of_open_channels():
    timeouts = [htlc(900_000, None, locktime=900 + n) for n in range(10)]
    planned = plan(at(40, *(coin(25_000) for _ in range(4)), htlcs=timeouts, reserve_sat=50_000))
    assert len({name for bump in planned.bumps for name, _ in spent(bump) if len(name) == 32}) == 2
    assert 40_000 < sum(each.selection.fee_sat for each in planned.bumps) <= 50_000


@pytest.mark.parametrize(("wallet_sat", "is_bumped"), [(150_000, False), (170_000, True)])
def test_cpfp_without_a_deadline_leaves_enough_for_the_next_close(wallet_sat, is_bumped):
    assert (
        bool(plan(at(40, coin(wallet_sat), commitments=[commitment()], reserve_sat=10_000)).bumps)
        == is_bumped
    )


def test_a_deadline_takes_the_utxo_of_an_earlier_bid_without_one():
    before = at(40, only := coin(25_000), commitments=[commitment()])
    after = broadcast(before, plan(before))
    (bump,) = plan(replace(after, htlcs=[htlc(900_000)])).bumps
    assert (spent(bump), len(bump.replaces)) == ([only.utxo.outpoint], 1)
    assert bump.selection.feerate_per_kw >= 10_000


def test_the_utxo_with_the_cheapest_ancestors_is_taken():
    heavy, light = coin(9_000_000, 7_000), coin(200_000, 150)
    (bump,) = plan(at(20, heavy, light, htlcs=[htlc(900_000)])).bumps
    assert spent(bump) == [light.utxo.outpoint]


def test_a_replacement_changes_to_a_confirmed_utxo():
    before = at(40, coin(20_000, 7_000), commitments=[commitment(400_000, is_ours=False)])
    after, deposit = broadcast(before, plan(before)), coin(5_000_000)
    (bump,) = plan(replace(after, coins=(*after.coins, deposit))).bumps
    assert spent(bump) == [deposit.utxo.outpoint]
    assert bump.selection.feerate_per_kw >= 10_000


def test_a_child_leaves_enough_for_its_htlc_transaction():
    (bump,) = plan(
        at(20, coin(40_000), commitments=[commitment(5_000_000, left=14, last_per_kw=10**5)])
    ).bumps
    assert bump.selection.feerate_per_kw >= 5_000
    assert sum(bump.selection.change_sat) >= 20 * 276


def test_a_short_wallet_pays_the_estimate_for_the_most_value():
    small, large = commitment(*[9_000] * 30), commitment(900_000)
    planned = plan(at(20, coin(20_000), commitments=[small, large]))
    assert planned.bumps[0].commitment == large
    assert planned.bumps[0].selection.feerate_per_kw >= 5_000
    assert planned.delay_reasons == {small.outpoint: DelayReason.NO_FUNDS}


@pytest.mark.parametrize(
    ("left", "weight", "is_replaced"), [(13, 8_400, False), (12, 8_400, True), (99, 0, True)]
)
def test_a_withdrawal_is_replaced_in_the_last_blocks_or_once_it_is_evicted(left, weight, is_replaced):
    sent = ReplaceableTx(
        txid=txid(),
        inputs=(coin(300_000),),
        fee_sat=weight // 4,
        weight=weight,
        descendant_fee_sat=weight // 4,
    )
    planned = plan(at(20, commitments=[commitment(900_000, left=left)], withdrawals=[sent]))
    assert [each.replaces for each in planned.bumps if each.replaces] == [(sent,)] * is_replaced
    assert [each.is_release for each in planned.bumps if each.replaces] == [bool(weight)] * is_replaced
    assert not plan(at(20, commitments=[commitment()], withdrawals=[sent])).bumps


def test_a_tight_wallet_does_not_split_its_change():
    both = [commitment(800_000, 800_000, left=left, fee_sat=3_670) for left in (106, 128)]
    planned = plan(at(200, coin(360_000), commitments=both))
    assert [(len(each.selection.change_sat), each.selection.feerate_per_kw) for each in planned.bumps] == [
        (1, 50_000)
    ] * 2


def test_an_htlc_in_its_last_blocks_gets_what_is_saved_for_a_later_one():
    later, last = htlc(9_000_000, 100, locktime=HEIGHT + 44), htlc(200_000, 3)
    (bump,) = plan(at(100, coin(30_000), htlcs=[later, last])).bumps
    assert (bump.htlcs, bump.selection.feerate_per_kw >= 25_000) == ((last,), True)


def test_a_bid_that_its_ancestors_keep_below_the_estimate_stays_cheap_to_replace():
    before = at(80, coin(8_900_000, 2_100), htlcs=[htlc(287_000)])
    planned = plan(before)
    assert list(planned.delay_reasons.values()) == [DelayReason.NO_FUNDS]
    after = broadcast(before, planned)
    (bump,) = plan(replace(after, coins=(*after.coins, coin(1_000_000)))).bumps
    assert (bump.selection.feerate_per_kw >= 20_000, bump.selection.fee_sat < 60_000) == (True, True)


def test_the_rise_on_slow_ancestors_leaves_room_to_replace_the_withdrawal():
    sent = ReplaceableTx(
        txid=txid(), inputs=(coin(300_000),), fee_sat=2_100, weight=8_400, descendant_fee_sat=2_100
    )
    change = PlannerUtxo(
        CandidateUtxo((sent.txid, 0), 8_900_000, SCRIPT, 8_400, 2_100), 1, frozenset([sent.txid])
    )
    before = at(20, change, commitments=[commitment(287_000, left=1, last_per_kw=10**6)], withdrawals=[sent])
    after = broadcast(before, plan(before))
    after = replace(after, estimates=dict.fromkeys(TARGETS, 20_000))
    assert not plan(replace(after, height=HEIGHT - 12)).bumps
    (bump,) = plan(after).bumps
    assert sent.txid in [each.txid for each in bump.replaces]


@pytest.mark.parametrize(
    ("sat_per_vbyte", "least_sat", "most_sat"),
    [(50, 40_000, 60_000), (100, 10_000, 240_000 - 12 * 16_600), (125, 0, 10_000)],
)
def test_a_child_pays_only_for_htlcs_that_are_worth_claiming(sat_per_vbyte, least_sat, most_sat):
    (bump,) = plan(at(sat_per_vbyte, coin(10**7), commitments=[commitment(*[20_000] * 12)])).bumps
    assert least_sat <= bump.selection.fee_sat <= most_sat


def test_the_cheaper_commitment_is_confirmed_and_the_other_once_the_mempool_refuses():
    theirs = commitment(900_000, is_ours=False, channel_id=b"c")
    in_mempool = replace(rival(300), txid=theirs.outpoint[0], weight=theirs.weight, feerate_per_kw=253)
    ours = commitment(900_000, channel_id=b"c", pending=in_mempool)
    huge = replace(theirs, weight=40_000)
    for seen, chosen in ((theirs, theirs), (huge, ours), (replace(theirs, is_blocked=True), ours)):
        (bump,) = plan(at(40, coin(10**7), commitments=[seen, ours])).bumps
        assert bump.commitment == chosen


def both_commitments(sat_per_vbyte, weight=2_328, left=28, **of_theirs):
    """The peer's heavier one, which the mempool has at this feerate, and ours in its place."""
    more = {"left": left, "channel_id": b"c", "last_per_kw": 250 * sat_per_vbyte, "is_passed_over": True}
    fee_sat = weight * sat_per_vbyte // 4
    theirs = replace(
        commitment(2_000_000, is_ours=False, fee_sat=fee_sat, **more, **of_theirs), weight=weight
    )
    seen = replace(rival(fee_sat), txid=theirs.outpoint[0], weight=weight, feerate_per_kw=250 * sat_per_vbyte)
    return theirs, commitment(2_000_000, pending=seen, **more)


@pytest.mark.parametrize("left", [14, 10, 7, 3])
def test_the_premium_goes_to_the_peers_commitment_if_no_utxo_can_pay_for_ours(left):
    theirs, ours = both_commitments(10, left=left)
    (bump,) = plan(at(10, coin(5_000_000), commitments=[theirs, ours])).bumps
    assert bump.commitment == ours
    (bump,) = plan(at(10, coin(5_000_000, 150), commitments=[theirs, ours])).bumps
    assert bump.commitment == theirs
    assert bump.selection.feerate_per_kw >= 10_000


@pytest.mark.parametrize(
    ("changes", "is_replaced"),
    [({}, False), ({"left": 3}, False), ({"is_blocked": True}, True), ({"weight": 84_000}, True)],
)
def test_a_revoked_commitment_is_replaced_only_if_cpfp_cannot_confirm_it(changes, is_replaced):
    theirs, ours = both_commitments(2, is_revoked=True, **changes)
    (bump,) = plan(at(60, coin(5_000_000), commitments=[ours, theirs])).bumps
    assert bump.commitment == (ours if is_replaced else theirs)


@pytest.mark.parametrize("left", [20, 7, 1])
@pytest.mark.parametrize(("sat_per_vbyte", "sat"), [(100, 28_000), (300, 80_000), (5_000, 1_400_000)])
def test_a_child_bids_below_an_estimate_that_may_be_wrong(sat_per_vbyte, sat, left):
    planner_input = at(
        sat_per_vbyte, coin(5_000_000), commitments=[commitment(sat, left=left, balance_sat=0)]
    )
    (bump,) = plan(planner_input).bumps
    chosen = bump.selection
    caps.check(bump, chosen.inputs, sum(chosen.change_sat), HEIGHT, planner_input.estimates)
    assert chosen.feerate_per_kw >= 5_000
    # a block that takes the child has room for the claim at the child's own feerate
    own_per_kw = min((chosen.fee_sat + ANCHOR_SAT) * 1_000 // CHILD_WEIGHT, 250_000)
    assert chosen.fee_sat + own_per_kw * HTLC_TX_WEIGHT // 1_000 <= sat * 0.95


@pytest.mark.parametrize(("left", "is_taken"), [(100, True), (28, False)])
def test_one_unconfirmed_utxo_is_cheaper_than_several_confirmed_but_too_risky_near_the_deadline(
    left, is_taken
):
    change = coin(1_000_000, 150)
    change = replace(change, utxo=replace(change.utxo, ancestor_fee_sat=150 * 40))
    small = [coin(8_000) for _ in range(8)]
    (bump,) = plan(at(40, change, *small, htlcs=[htlc(900_000, left)])).bumps
    assert (change.utxo in bump.selection.inputs) == is_taken


@pytest.mark.parametrize(("left", "utxos", "is_kept"), [(100, 8, True), (28, 8, False), (28, 1, True)])
def test_a_replacement_near_the_deadline_drops_its_unconfirmed_utxo_if_confirmed_ones_suffice(
    left, utxos, is_kept
):
    change = coin(1_000_000, 150)
    change = replace(change, utxo=replace(change.utxo, ancestor_fee_sat=150 * 100))
    before = at(20, change, htlcs=[htlc(900_000, left)])
    after, small = broadcast(before, plan(before)), [coin(8_000) for _ in range(utxos)]
    (bump,) = plan(at(40, *after.coins, *small, htlcs=after.htlcs)).bumps
    assert bump.replaces
    assert bump.selection.feerate_per_kw >= 10_000
    assert (change.utxo in bump.selection.inputs) == is_kept


@pytest.mark.parametrize(("sat_per_vbyte", "children"), [(1, 1), (10, 0)])
def test_the_peers_idle_commitment_is_raised_only_to_the_feerate_of_our_sweep(sat_per_vbyte, children):
    idle = commitment(is_ours=False, fee_sat=281 * sat_per_vbyte)
    bumps = plan(at(20, coin(5_000_000), commitments=[idle])).bumps
    assert [bump.selection.feerate_per_kw // 250 for bump in bumps] == [10] * children


@pytest.mark.parametrize(
    ("other_left", "has_seen_block", "is_replaced"), [(20, True, True), (2, True, False), (20, False, False)]
)
def test_a_claim_doubts_the_estimate_after_a_missed_block_and_spares_another_in_its_last_blocks(
    other_left, has_seen_block, is_replaced
):
    def paying_the_estimate(utxo_sat):
        return ReplaceableTx(
            txid=txid(),
            inputs=(coin(utxo_sat),),
            fee_sat=2_800,
            weight=HTLC_TX_WEIGHT,
            descendant_fee_sat=2_800,
            feerate_per_kw=2_540,
        )

    more = {"last_per_kw": 2_540, "is_passed_over": True}
    large = htlc(900_000, 3, pending=paying_the_estimate(3_100), **more)
    small = htlc(100_000, other_left, pending=paying_the_estimate(500_000), **more)
    bumps = plan(replace(at(10, htlcs=[large, small]), has_seen_block=has_seen_block)).bumps
    assert any(large in bump.htlcs and small.pending in bump.replaces for bump in bumps) == is_replaced


def test_an_absurd_estimate_counts_as_the_highest_feerate():
    planner_input = at(5_000, coin(5_000_000), commitments=[commitment(1_400_000, balance_sat=0)])
    (bump,) = plan(planner_input).bumps
    assert bump.selection.feerate_per_kw == 250_000


@pytest.mark.parametrize(("sat", "left"), [(28_000, 28), (600, 1)])
def test_a_commitment_with_htlcs_that_gets_no_child_has_an_obstacle(sat, left):
    request = commitment(sat, left=left, balance_sat=0, fee_sat=800)
    planned = plan(at(100, coin(5_000_000), commitments=[request]))
    assert (planned.bumps, planned.delay_reasons) == ([], {request.outpoint: DelayReason.TOO_EXPENSIVE})


def test_no_refused_transaction_is_planned_again():
    for seed in range(40):
        *_, (planner_input, _) = spike(seed, truc_share=0.2)
        planner_input, refusals, tried = (
            replace(planner_input, height=planner_input.height + 3),
            MempoolRefusals(),
            set(),
        )
        while bumps := plan(refusals.applied(planner_input)).bumps:
            bump = bumps[0]
            way = bump.requests[0].outpoint, bump.is_release, *spent(bump), *(tx.txid for tx in bump.replaces)
            assert (way, bump.selection.fee_sat) not in tried, seed
            tried.add((way, bump.selection.fee_sat))
            refusals.note(bump, planner_input)


def test_an_idle_child_is_replaced_where_its_change_would_cost_more():
    before = at(1, only := coin(10**7), commitments=[replace(commitment(), weight=30_000)])
    after = replace(broadcast(before, plan(before)), estimates=dict.fromkeys(TARGETS, 10_000))
    bump = plan(replace(after, htlcs=[htlc(5_000_000)])).bumps[0]
    assert (spent(bump), bump.selection.fee_sat < 20_000) == ([only.utxo.outpoint], True)


def rival(fee_sat):
    return ReplaceableTx(txid=txid(), fee_sat=fee_sat, weight=560, descendant_fee_sat=fee_sat, is_rival=True)


@pytest.mark.parametrize("wallet_sat", [[25_000, 10**8], [25_000] * 8])
def test_a_small_utxo_does_not_keep_a_rival_from_being_outbid(wallet_sat):
    for fee_sat in range(2_000, 36_000, 2_000):
        planner_input = at(10, *map(coin, wallet_sat), htlcs=[htlc(900_000, 3, pending=rival(fee_sat))])
        assert plan(planner_input).bumps, fee_sat


def test_a_small_utxo_does_not_keep_a_child_from_paying_for_the_funding():
    request = commitment(900_000, funding=coin(10**6, 1_000).utxo)
    (bump,) = plan(at(40, coin(25_000), coin(10**8), commitments=[request])).bumps
    assert bump.selection.feerate_per_kw >= 10_000


def test_the_check_accepts_the_least_that_outbids_any_rival():
    for fee_sat in range(1_000, 1_000_000, 9_000):
        planner_input = at(10, coin(10**8), htlcs=[htlc(5_000_000, 3, pending=rival(fee_sat))])
        (bump,) = plan(planner_input).bumps
        caps.check(
            bump, bump.selection.inputs, sum(bump.selection.change_sat), HEIGHT, planner_input.estimates
        )


def test_the_fee_that_a_fallback_reports_for_our_bid_is_not_paid_while_there_is_time():
    made_up = replace(rival(440_000), is_rival=False, is_doubted=True, weight=800)
    (bump,) = plan(at(4, coin(10**8), commitments=[commitment(900_000, left=500, pending=made_up)])).bumps
    assert bump.selection.fee_sat < 3_000


def test_an_htlc_in_its_last_blocks_comes_before_a_larger_stake_that_has_time():
    last = htlc(800_000, 2)
    planned = plan(at(200, coin(160_000), commitments=[commitment(3_000_000, left=140)], htlcs=[last]))
    assert (planned.bumps[0].htlcs, planned.bumps[0].selection.feerate_per_kw >= 50_000) == ((last,), True)


def test_a_transaction_that_cannot_be_broadcast_takes_no_utxo():
    blocked, other = commitment(900_000, is_blocked=True), commitment(50_000)
    assert [each.commitment for each in plan(at(20, coin(20_000), commitments=[blocked, other])).bumps] == [
        other
    ]


def test_the_check_before_a_broadcast_counts_what_is_paid_for_ancestors():
    planner_input = at(20, parent := coin(9_000_000, 7_000), htlcs=[htlc(900_000)])
    (bump,) = plan(planner_input).bumps
    caps.check(bump, [parent.utxo], 9_000_000 - 450_000, HEIGHT, planner_input.estimates)
    with pytest.raises(Refused, match="above its cap of 450000 sat"):
        caps.check(bump, [parent.utxo], 9_000_000 - 450_001, HEIGHT, planner_input.estimates)
    with pytest.raises(Refused, match="above its cap of 27"):
        caps.check(bump, [coin(9_000_000).utxo], 9_000_000 - 30_000, HEIGHT, planner_input.estimates)


def test_leaving_out_the_change_output_does_not_lift_the_feerate_above_its_cap():
    for sat in range(20_000, 32_000, 250):
        planner_input = at(20, coin(sat), htlcs=[htlc(5_000_000, 3)])
        (bump,) = plan(planner_input).bumps
        chosen = bump.selection
        assert chosen.fee_sat - 294 <= 5 * 20 * chosen.weight / 4 + 1, sat
        caps.check(bump, chosen.inputs, sum(chosen.change_sat), HEIGHT, planner_input.estimates)


def test_only_what_can_pay_counts_as_payable():
    coins = coin(20_000), coin(20_000, 2_000), coin(20_000, 100), coin(1_500)
    assert payable_sat([each.utxo for each in coins], 25 * 250) == 20_000 + 20_000 - 2_400


def drawn(draw, *, is_rich=False, truc_share=0):
    def amount(low, high):
        return int(10 ** draw.uniform(low, high))

    def left():
        return draw.choice([1, 5, 11, 20, 28, 50, 300])

    def wish():
        return {"requested_per_kw": amount(3, 5) if draw.random() < 0.1 and not is_rich else 0}

    commitments = [
        commitment(
            *(amount(3, 7) for _ in range(draw.choice([0, 0, 1, 4]))),
            left=left(),
            is_ours=draw.random() < 0.7,
            **wish(),
        )
        for _ in range(draw.randrange(8))
    ]
    htlcs = [
        htlc(
            amount(3, 7),
            draw.choice([None, left(), left()]),
            locktime=draw.choice([0, 0, 990, 1_010]),
            **wish(),
        )
        for _ in range(draw.randrange(12))
    ]
    if truc_share:
        commitments = [zero_fee(each) if draw.random() < truc_share else each for each in commitments]
        htlcs = [replace(each, is_truc=draw.random() < truc_share) for each in htlcs]
    coins = [coin(amount(3, 7), draw.choice([0, 0, 150, 7_000])) for _ in range(draw.randrange(6))]
    coins += [coin(10**9) for _ in range(20 * is_rich)]
    return at(
        2 + amount(0, 2.5),
        *coins,
        commitments=commitments,
        htlcs=htlcs,
        exposures=[ChannelExposure(amount(4, 7), 3_000) for _ in range(draw.choice([0, 0, 2]))],
        reserve_sat=draw.choice([0, 20_000]),
    )


def has_deadline(request):
    return bool(request.stakes if isinstance(request, CommitmentFeeRequest) else request.deadline_height)


def spike(seed, **how):
    """Each plan of six blocks that confirm nothing, while the estimate moves and deposits come."""
    draw = random.Random(seed)
    planner_input = drawn(draw, **how)
    for _ in range(6):
        for _ in range(12):
            yield planner_input, (planned := plan(planner_input))
            planner_input = broadcast(planner_input, planned)
            if not planned.bumps:
                break
        else:
            raise AssertionError(f"seed {seed}: its bids keep replacing each other")
        rate = max(253, int(min(planner_input.estimates.values()) * draw.choice([0.5, 1, 1.5, 3])))
        planner_input = replace(
            planner_input,
            height=planner_input.height + 1,
            estimates={target: rate * draw.choice([1, 1, 1, 1, 8]) for target in TARGETS},  # not monotonic
            coins=(*planner_input.coins, *[coin(200_000)] * (draw.random() < 0.2)),
        )


def test_every_plan_can_be_broadcast_and_keeps_to_the_caps():
    for seed in SEEDS:
        for planner_input, planned in spike(seed):  # `broadcast` fails on an input that is spent or unknown
            for bump in planned.bumps:
                chosen, parent = bump.selection, parent_of(bump)
                caps.check(
                    bump, chosen.inputs, sum(chosen.change_sat), planner_input.height, planner_input.estimates
                )
                assert min(chosen.change_sat, default=294) >= 294, seed
                fee_sat = chosen.fee_sat + (ANCHOR_SAT if parent else 0)
                weight = chosen.weight - (parent.weight if parent else 0)
                old = {each.utxo.outpoint for bid in bump.replaces for each in bid.inputs}
                assert not (parent and bump.replaces and not parent.pending), seed
                for bid in bump.replaces:
                    assert fee_sat >= bid.descendant_fee_sat + weight / 4, seed
                    assert fee_sat / weight > bid.fee_sat / bid.weight, seed
                    assert all(each.outpoint in old or not each.ancestor_weight for each in chosen.inputs), (
                        seed
                    )


def test_no_mempool_chain_grows_beyond_its_limit():
    planner_input = at(20, coin(10**9), commitments=[commitment(900_000) for _ in range(60)])
    after = broadcast(planner_input, plan(planner_input))
    bids = [each.pending for each in after.commitments if each.pending]
    descendants = Counter(name for bid in bids for each in bid.inputs for name in each.ancestor_txids)
    assert max(descendants.values()) == 24
    assert max(each.ancestors for each in after.coins) <= 25


def test_what_has_a_deadline_gets_as_much_as_if_nothing_else_was_there():
    def feerates(planner_input):
        bumps = plan(planner_input).bumps
        return {r.outpoint: b.selection.feerate_per_kw for b in bumps for r in b.requests if has_deadline(r)}

    for seed in SEEDS:
        planner_input = drawn(random.Random(seed))
        alone = replace(
            planner_input,
            commitments=list(filter(has_deadline, planner_input.commitments)),
            htlcs=list(filter(has_deadline, planner_input.htlcs)),
        )
        assert feerates(planner_input) == feerates(alone), seed


def test_nothing_without_a_deadline_descends_from_a_bid_with_one():
    for seed in SEEDS:
        for planner_input, _ in spike(seed):
            requests = [each for each in (*planner_input.commitments, *planner_input.htlcs) if each.pending]
            timed = {each.pending.txid for each in requests if has_deadline(each)}
            for each in requests:
                if not has_deadline(each):
                    assert not any(c.ancestor_txids & timed for c in each.pending.inputs), seed


def test_a_rich_wallet_lacks_nothing_and_pays_the_estimate_for_what_is_worth_it():
    for seed in SEEDS:
        planner_input = drawn(random.Random(seed), is_rich=True)
        planned, rate = plan(planner_input), planner_input.estimates[2]
        reached = {r.outpoint: b.selection.feerate_per_kw for b in planned.bumps for r in b.requests}
        assert not planned.lacking_sat, seed
        for each in planner_input.htlcs:
            if each.locktime <= HEIGHT and each.sat > 4 * rate:
                assert reached[each.outpoint] >= rate, seed
        for each in planner_input.commitments:
            if sum(stake.sat for stake in each.stakes) > 8 * rate:
                assert reached.get(each.outpoint, each.feerate_per_kw) >= rate, seed


# Zero-fee channels


def test_every_version_3_bump_keeps_to_the_limits_of_truc_and_to_the_caps():
    for seed in range(60):
        for planner_input, planned in spike(seed, truc_share=0.6):
            closed = {each.utxo.outpoint[0] for each in planner_input.coins if each.is_truc}
            for bump in planned.bumps:
                chosen, parent = bump.selection, parent_of(bump)
                caps.check(
                    bump, chosen.inputs, sum(chosen.change_sat), planner_input.height, planner_input.estimates
                )
                assert closed.isdisjoint(name for name, _ in spent(bump)), seed
                assert len({each.is_truc for each in bump.requests}) == 1, seed
                if bump.is_truc:
                    closed.add(bump.name)
                    assert not any(each.ancestor_weight for each in chosen.inputs), seed
                    assert chosen.weight - parent.weight <= 4_000 if parent else chosen.weight <= 40_000, seed


def test_a_child_of_many_small_utxos_stays_within_1_000_vbytes():
    request = zero_fee(commitment(900_000))
    (bump,) = plan(at(200, *(coin(15_000) for _ in range(40)), commitments=[request])).bumps
    assert 4_000 - 272 < bump.selection.weight - request.weight <= 4_000


def test_a_batch_of_htlcs_stays_within_10_000_vbytes_with_its_fee_inputs():
    # bolt5.general.truc_size
    legacy = b"\x76\xa9\x14" + bytes(20) + b"\x88\xac"
    coins = [PlannerUtxo(replace(coin(15_000).utxo, script=legacy)) for _ in range(80)]
    for is_truc in (False, True):
        bumps = plan(at(18, *coins, htlcs=[htlc(900_000, 100, is_truc=is_truc) for _ in range(114)])).bumps
        assert (max(each.selection.weight for each in bumps) <= 40_000) == is_truc
        assert all(each.selection.feerate_per_kw >= 4_500 for each in bumps)


def test_a_child_pays_for_the_weight_of_a_full_commitment():
    request = zero_fee(commitment(*[90_000] * 228, left=100))
    (bump,) = plan(at(50, coin(10**8), commitments=[request])).bumps
    change_weight = 124 * len(bump.selection.change_sat)
    assert bump.selection.fee_sat == pytest.approx(50 * (776 + 228 * 172 + 479 + change_weight) / 4, abs=1)


def test_one_utxo_is_split_for_the_closes_that_wait_for_it_to_confirm():
    requests = [zero_fee(commitment(900_000)) for _ in range(5)]
    planned = plan(at(20, coin(10**8), commitments=requests))
    assert [len(each.selection.change_sat) >= 4 for each in planned.bumps] == [True]
    assert (list(planned.delay_reasons.values()), planned.lacking_sat) == ([DelayReason.UNCONFIRMED] * 4, 0)


def test_a_larger_close_that_has_time_yields_the_only_utxo_to_one_in_its_last_blocks():
    before = at(20, only := coin(10**7), commitments=[zero_fee(commitment(9_000_000, left=100))])
    after, last = broadcast(before, plan(before)), htlc(900_000, 2, last_per_kw=20_000)
    (bump,) = plan(replace(after, htlcs=[last])).bumps
    assert (bump.htlcs, spent(bump)) == ((last,), [only.utxo.outpoint])


def test_a_payment_to_ourselves_frees_the_utxo_where_package_rbf_cannot():
    before = at(5, coin(300_000), commitments=[commitment()])
    after = replace(broadcast(before, plan(before)), estimates=dict.fromkeys(TARGETS, 10_000))
    victim = after.commitments[0].pending.txid
    for hindrance in ({}, {"is_in_mempool": True}, {"avoided": frozenset([victim])}):
        urgent = replace(after, commitments=[*after.commitments, zero_fee(commitment(900_000), **hindrance)])
        (bump,) = (planned := plan(urgent)).bumps
        assert ([each.txid for each in bump.replaces], bump.is_release) == ([victim], bool(hindrance))
        assert not plan(broadcast(urgent, planned)).bumps, "the child waits for that to confirm"


@pytest.mark.parametrize(("own_sat", "is_self_funded"), [(400_000, True), (5_000, False)])
def test_our_output_of_the_peers_commitment_pays_if_it_can(own_sat, is_self_funded):
    request = zero_fee(commitment(900_000, is_ours=False), own_output=coin(own_sat).utxo)
    (bump,) = plan(at(40, coin(10**6), commitments=[request], reserve_sat=10_000)).bumps
    assert (bump.is_self_funded, bump.selection.feerate_per_kw >= 10_000) == (is_self_funded, True)


@pytest.mark.parametrize(("rival_per_kw", "is_replaced"), [(10_000, False), (2_000, True)])
def test_a_conflicting_spend_of_the_funding_is_replaced_only_if_it_is_slow(rival_per_kw, is_replaced):
    splice = replace(rival(40_000), weight=40_000_000 // rival_per_kw, feerate_per_kw=rival_per_kw)
    bumps = plan(at(40, coin(10**6), commitments=[zero_fee(commitment(900_000), pending=splice)])).bumps
    assert [each.selection.fee_sat >= 40_000 + each.selection.weight / 4 for each in bumps] == [
        True
    ] * is_replaced


def test_a_zero_fee_commitment_waits_for_its_funding():
    request = zero_fee(commitment(900_000), funding=coin(10**6, 200).utxo)
    planned = plan(at(40, coin(10**6), commitments=[request]))
    assert (planned.bumps, planned.delay_reasons) == ([], {request.outpoint: DelayReason.FUNDING})


def test_our_output_of_the_peers_commitment_pays_when_others_have_taken_the_wallet():
    request = zero_fee(commitment(900_000, left=10, is_ours=False), own_output=coin(20_000).utxo)
    planner_input = at(40, coin(30_000), commitments=[zero_fee(commitment(9_000_000, left=10)), request])
    (bump,) = (each for each in plan(planner_input).bumps if each.commitment.outpoint == request.outpoint)
    assert (bump.is_self_funded, bump.selection.feerate_per_kw >= 10_000) == (True, True)
    assert not plan(planner_input).lacking_sat


def test_slow_change_is_confirmed_first_since_package_rbf_takes_no_unconfirmed_utxo():
    splice = replace(rival(500), weight=1_000, feerate_per_kw=500)
    planner_input = at(40, coin(10**6, 150), commitments=[commitment(900_000, pending=splice)])
    planned = plan(planner_input)
    assert [each.is_release for each in planned.bumps] == [True]
    assert not plan(broadcast(planner_input, planned)).bumps


@pytest.mark.parametrize(("sat", "is_kept"), [(50_000, True), (400, False)])
def test_idle_closes_leave_the_wallet_to_an_htlc_that_is_too_expensive_for_the_round(sat, is_kept):
    waiting = htlc(sat, left=60)
    planned = plan(at(100, coin(30_000), commitments=[commitment()], htlcs=[waiting]))
    assert planned.delay_reasons[waiting.outpoint] is DelayReason.TOO_EXPENSIVE
    assert (not planned.bumps) is is_kept
