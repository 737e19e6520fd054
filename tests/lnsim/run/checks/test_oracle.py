"""The oracle's verdicts on made-up chains."""

import pytest

from lnsim.run.checks.oracle import ChainHistory, HtlcAtRisk, judge
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut

OURS, THEIRS, SCRIPT = b"\0\x14" + b"o" * 20, b"\0\x14" + b"t" * 20, b"\0\x20" + b"s" * 32
KEY_SPEND, SCRIPT_SPEND = (b"s" * 71, b"k" * 33), (b"s" * 71, b"w" * 40)
FUNDING, FUNDING_SAT = (b"f" * 32, 0), 1_000_000
CLOSE, DEADLINE, PER_KW = 20, 50, 10_000
# At 10,000 sat/kw, with the margin: a child for this commitment takes 19,163 sat, and a claim 13,775 sat.
ENOUGH_SAT, TOO_LITTLE_SAT = 37_000, 31_000


def tx(inputs, *outputs):
    spends = [TxIn(*outpoint, 0, b"", witness) for outpoint, witness in inputs]
    return parse_transaction(serialize_transaction(2, spends, [TxOut(*each) for each in outputs], 0))


def deposit(sat):
    return tx([((b"d" * 32, sat), KEY_SPEND)], (sat, OURS))


def spend(parent, *outputs):
    return tx([((parent.txid, 0), KEY_SPEND)], *outputs)


def commitment(*htlcs_sat):
    rest_sat = FUNDING_SAT - sum(htlcs_sat) - 330 - 200
    return tx([(FUNDING, SCRIPT_SPEND)], *((sat, SCRIPT) for sat in (*htlcs_sat, 330, rest_sat)))


def claim(closing, index):
    return tx([((closing.txid, index), SCRIPT_SPEND)], (closing.outputs[index].sat - 5_000, OURS))


def verdict(confirmed, *, htlcs_sat=(400_000,), sent=(), taken=(), from_height=5):
    """`confirmed`: heights, each with a transaction."""
    htlcs = [
        HtlcAtRisk(
            payment_hash=b"%d" % sat,
            funding=FUNDING,
            funding_sat=FUNDING_SAT,
            sat=sat,
            from_height=from_height,
            deadline_height=DEADLINE,
        )
        for sat in htlcs_sat
    ]
    history = ChainHistory(
        blocks=[[each for at, each in confirmed if at == height] for height in range(70)],
        taken_per_kw=dict.fromkeys(range(70), PER_KW) | dict(taken),
        estimates_per_kw={},
        sent=sent,
        closed_heights={FUNDING: CLOSE},
        htlcs=htlcs,
        owns=OURS.__eq__,
    )
    return judge(history)


LATE = 60, commitment(400_000)


@pytest.mark.parametrize(("height", "lost_sat"), [(DEADLINE, 0), (DEADLINE + 1, 400_000)])
def test_a_claim_counts_until_the_deadline(height, lost_sat):
    closing = commitment(400_000)
    claimed = claim(closing, 0)
    found = verdict([(1, deposit(ENOUGH_SAT)), (30, closing), (height, claimed)], sent=[(31, claimed)])
    assert (found.lost_sat, bool(found.complaints), found.fees_sat) == (lost_sat, bool(lost_sat), 5_000)


def test_a_loss_that_the_wallet_could_not_prevent_is_counted_without_a_complaint():
    found = verdict([(1, deposit(TOO_LITTLE_SAT)), LATE])
    assert (found.lost_sat, found.complaints) == (400_000, ())


@pytest.mark.parametrize(("height", "is_at_fault"), [(DEADLINE - 12, True), (DEADLINE - 11, False)])
def test_funds_and_preimage_must_come_in_time(height, is_at_fault):
    assert bool(verdict([(height, deposit(ENOUGH_SAT)), LATE]).complaints) == is_at_fault
    assert bool(verdict([(1, deposit(ENOUGH_SAT)), LATE], from_height=height).complaints) == is_at_fault


def test_what_another_close_took_from_the_wallet_is_no_excuse():
    coin = deposit(ENOUGH_SAT)
    anchor = tx([((b"i" * 32, 0), SCRIPT_SPEND)], (330, SCRIPT))
    child = tx([((coin.txid, 0), KEY_SPEND), ((anchor.txid, 0), SCRIPT_SPEND)], (5_000, OURS))
    assert verdict([(1, coin), (19, anchor), (19, child), LATE], sent=[(18, child)]).complaints


@pytest.mark.parametrize(
    ("script", "change_sat", "is_at_fault"),
    [(THEIRS, 40_000, True), (THEIRS, 20_000, False), (SCRIPT, 40_000, False), (SCRIPT, 50_000, True)],
)
def test_unconfirmed_change_counts_less_what_its_parent_costs(script, change_sat, is_at_fault):
    coin = deposit(500_000)
    pending = spend(coin, (499_000 - change_sat, script), (change_sat, OURS))
    assert bool(verdict([(1, coin), LATE], sent=[(10, pending)]).complaints) == is_at_fault


def test_an_htlc_that_is_not_worth_its_claim_or_has_no_output_is_not_asked_for():
    found = verdict([(1, deposit(500_000)), (60, commitment(20_000))], htlcs_sat=(20_000, 100))
    assert (found.at_stake_sat, found.complaints) == (20_000, ())


@pytest.mark.parametrize(("index", "is_at_fault"), [(0, True), (1, False)])
def test_a_wallet_that_pays_for_one_htlc_has_to_save_the_larger(index, is_at_fault):
    closing = commitment(100_000, 400_000)
    confirmed = [(1, deposit(40_000)), (30, closing), (DEADLINE, claim(closing, index))]
    assert bool(verdict(confirmed, htlcs_sat=(100_000, 400_000)).complaints) == is_at_fault


def test_in_hindsight_the_cheapest_blocks_are_taken_in_order():
    found = verdict([(1, deposit(ENOUGH_SAT)), LATE], taken={CLOSE: 253, 25: 1_000, 40: 2_000})
    assert found.oracle_fees_sat == (LATE[1].weight + 717) - 200 + 2 * 1_102
    assert found.oracle_lost_sat == 0


@pytest.mark.parametrize(("wallet_sat", "is_violation"), [(42_000, True), (TOO_LITTLE_SAT, False)])
def test_a_zero_fee_commitment_can_be_bumped_by_a_wallet_that_pays_for_all_of_it(wallet_sat, is_violation):
    outputs = (400_000, SCRIPT), (0, bytes.fromhex("51024e73")), (FUNDING_SAT - 400_000, SCRIPT)
    found = verdict([(1, deposit(wallet_sat)), (60, tx([(FUNDING, SCRIPT_SPEND)], *outputs))])
    assert (found.lost_sat, bool(found.complaints)) == (400_000, is_violation)
