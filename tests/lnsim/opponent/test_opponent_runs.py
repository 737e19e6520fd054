"""The opponent's runs, and what their check blames on the node."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.opponent.chances import DECLINABLE, MissReason
from lnsim.opponent.forecast import draw_forecast_plan
from lnsim.opponent.plan import ChannelPlan, ForwardPlan, Move, OperatorAction, RunPlan, draw_plan
from lnsim.opponent.run import run_plan
from lnsim.peers.foreign.driver import find

EXPIRY_BLOCK, HTLC_SAT = 66, 900_000
PAYER = ChannelPlan(
    kind="anchors",
    is_opened_by_node=False,
    node_sat=0,
    feerate_per_kw=253,
    dust_limit_sat=546,
    to_self_delay=6,
    silence="offline",
)
CONFIRM = Move(kind="confirm", channel=0, first_block=EXPIRY_BLOCK, last_block=70)
TIMEOUT = Move(kind="claim", channel=0, first_block=0, last_block=70, bid_share=1.0)
OWED = RunPlan(
    seed=0,
    wallet="builtin",
    utxos_sat=(50_000_000,),
    cltv_delta=58,
    has_standby=False,
    has_tower=False,
    channels=(PAYER, replace(PAYER, node_sat=8_000_000, silence="none")),
    forwards=(ForwardPlan(source=0, target=1, sat=HTLC_SAT, expiry_block=8, outcome="fulfilled"),),
    feerates=((0, 20),),
    mempool_share=0.0,
    slow_share=1.0,
    actions=(),
    moves=(CONFIRM, TIMEOUT),
    last_block=70,
)
PUBLISH = Move(kind="publish", channel=0, first_block=30, last_block=60)
PIN = Move(kind="pin", channel=0, first_block=0, last_block=60, shape="size")
PINNED_BREACH = (replace(PUBLISH, commitment="first"), replace(PIN, shape="count"), CONFIRM, TIMEOUT)


def test_the_node_claims_an_htlc_that_nobody_contests():
    outcome = run_plan(OWED)
    assert (outcome.violations, outcome.excused) == ((), ())


def test_a_node_that_closes_too_late_is_robbed_and_blamed(monkeypatch):
    monkeypatch.setattr("node.channel.deadlines.CLOSE_FOR_FULFILLED_BLOCKS", -2)
    violation, foreseen, *_ = run_plan(OWED).violations
    assert "by its stored rows, the node does not close channel 0" in foreseen
    assert "lost a forward of 900,000 sat" in violation
    assert "no commitment of channel 0 was in the mempool" in violation


@pytest.mark.parametrize(
    ("excuse", "changes"),
    [
        (MissReason.FOREIGN_PIN, {"moves": PINNED_BREACH, "core_version": 30}),
        (MissReason.WALLET_OUTBID, {"utxos_sat": (1_000,)}),
        (MissReason.OUTAGE, {"actions": (OperatorAction(30, "outage"),)}),
    ],
)
def test_a_loss_that_no_node_can_prevent_is_excused_by_name(excuse, changes):
    outcome = run_plan(replace(OWED, **changes))
    assert outcome.violations == ()
    assert [(loss.sat, loss.excuse) for loss in outcome.excused] == [(HTLC_SAT, excuse)]


def test_on_core_31_package_rbf_replaces_a_pinned_commitment_without_our_anchor():
    outcome = run_plan(replace(OWED, moves=PINNED_BREACH, core_version=31))
    assert (outcome.violations, outcome.excused) == ((), ())


@pytest.mark.parametrize(
    ("why", "changes"),
    [
        ("has no anchors", {"channels": (replace(PAYER, kind="static_remotekey"), OWED.channels[1])}),
        ("the wallet could not pay", {"utxos_sat": (295,)}),
    ],
)
def test_a_loss_that_a_new_node_declines_is_not_excused(why, changes):
    (violation,) = run_plan(replace(OWED, **changes)).violations
    assert "could have declined" in violation
    assert why in violation
    outcome = run_plan(replace(OWED, is_new_node=True, **changes))
    assert (outcome.violations, outcome.declined) == ((), 1)


def test_a_cheaters_htlc_transaction_is_not_outbid_at_any_price():
    """The penalty on its output takes the same amount."""
    settled = replace(OWED.forwards[0], outcome="settled")
    held = replace(settled, sat=20_000, expiry_block=100, outcome="held")  # keeps the run going
    breach = replace(CONFIRM, first_block=69, commitment="any")  # draws the one with the settled HTLC
    timeout = replace(TIMEOUT, bid_share=0.45, budget_share=0.46)
    outcome = run_plan(replace(OWED, forwards=(settled, held), moves=(breach, timeout)))
    assert (outcome.violations, outcome.excused) == ((), ())
    assert any("what=htlc_penalty" in line for line in outcome.trace)


@pytest.mark.parametrize("commitment", ["the peer's", "ours"])
def test_a_batch_of_timeouts_is_outbid_although_its_fee_is_above_the_cap_of_each_htlc(commitment):
    batch = replace(TIMEOUT, kind="claim_all", bid_share=0.22, budget_share=0.23)
    if commitment == "ours":  # it confirms at the expiry, when fees fall
        changes = {"feerates": ((0, 20), (30, 3_000), (EXPIRY_BLOCK - 1, 20)), "moves": (batch,)}
    else:
        changes = {"moves": (PUBLISH, PIN, replace(CONFIRM, first_block=EXPIRY_BLOCK - 1), batch)}
    outcome = run_plan(replace(OWED, forwards=(replace(OWED.forwards[0], sat=200_000),) * 5, **changes))
    assert any("the move claim_all" in line for line in outcome.trace)
    assert (outcome.violations, outcome.excused) == ((), ())


def test_a_large_claim_does_not_pay_its_feerate_for_small_htlcs_that_the_peer_has_batched_with_it():
    forwards = (*OWED.forwards, *[replace(OWED.forwards[0], sat=1_200)] * 4)
    batch = replace(TIMEOUT, kind="claim_all", bid_share=0.0, budget_share=0.2)
    moves = (PUBLISH, replace(PIN, last_block=EXPIRY_BLOCK - 1), CONFIRM, batch)
    outcome = run_plan(replace(OWED, forwards=forwards, moves=moves, feerates=((0, 25),)))
    assert any("the move claim_all" in line for line in outcome.trace)
    assert outcome.violations == ()
    assert {loss.sat for loss in outcome.excused} <= {1_200}


def test_a_commitment_that_pays_a_low_estimate_gets_the_utxo_of_a_pinned_withdrawal():
    plan = replace(
        OWED,
        estimate_share=0.25,
        channels=(replace(PAYER, feerate_per_kw=1_500), OWED.channels[1]),
        actions=(OperatorAction(1, "withdraw"),),
        moves=(replace(PIN, channel=None, shape="count"), CONFIRM, TIMEOUT),
    )
    outcome = run_plan(plan)
    assert (outcome.violations, outcome.excused) == ((), ())


def test_a_child_that_is_cycled_out_of_a_shared_anchor_is_back_before_the_next_block():
    payer = replace(PAYER, kind="zero_fee_commitments")
    cycle = Move(kind="cycle", channel=0, first_block=0, last_block=EXPIRY_BLOCK)
    plan = replace(OWED, channels=(payer, OWED.channels[1]), moves=(PUBLISH, cycle, CONFIRM, TIMEOUT))
    outcome = run_plan(plan)
    assert any("the move cycle" in line for line in outcome.trace)
    assert (outcome.violations, outcome.excused) == ((), ())


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param(
            {
                "utxos_sat": (50_000_000, 25_000),
                "estimate_share": 0.1,
                "feerates": ((0, 20), (30, 3_000), (63, 20), (64, 100), (65, 40)),
            },
            id="after a missed block",
        ),
        pytest.param(
            {
                "utxos_sat": (50_000_000, 49_800),
                "estimate_share": 0.5,
                "feerates": ((0, 20), (30, 1_500), (64, 40)),
                "actions": (OperatorAction(65, "restart"),),
            },
            id="after a restart",
        ),
    ],
)
def test_a_claim_that_doubts_the_estimate_leaves_another_its_last_block(changes):
    """A spike delays the close until block 65 is the last for both claims.

    The batch of the large HTLCs uses up the small UTXO, and the small HTLC's claim has the large one.
    If the batch took that too, its version 3 change could not pay for the other claim in time.
    """
    (large,) = OWED.forwards
    plan = replace(
        OWED,
        channels=(replace(PAYER, kind="zero_fee_commitments"), OWED.channels[1]),
        forwards=(large, large, replace(large, sat=100_000)),
        moves=(TIMEOUT,),
        **changes,
    )
    outcome = run_plan(plan)
    assert (outcome.violations, outcome.excused) == ((), ())


@pytest.mark.parametrize("spike_sat_per_vbyte", [2_560, 4_000])
def test_an_urgent_claim_drops_a_parent_that_the_payee_evicts_before_the_last_block(spike_sat_per_vbyte):
    """The claim starts on the change of the other channel's HTLC-timeout. The higher spike leaves it no rise."""
    (owed,) = OWED.forwards
    last_block = EXPIRY_BLOCK - 1
    preimage_claim = Move(
        kind="claim",
        channel=1,
        first_block=last_block,
        last_block=last_block,
        chance=0.5,
        is_last_moment=True,
    )
    plan = replace(
        OWED,
        seed=1,  # the move skips its turn, and is made at the last moment
        utxos_sat=(50_000_000, *[120_000] * 12),
        channels=(replace(PAYER, feerate_per_kw=2_500), replace(OWED.channels[1], silence="mute")),
        forwards=(
            replace(owed, sat=2_000_000),
            replace(owed, sat=3_000_000, expiry_block=23, outcome="held"),
        ),
        feerates=((0, 1), (26, 8), (27, spike_sat_per_vbyte), (last_block, 20)),
        estimate_share=0.25,
        actions=(OperatorAction(26, "force_close"),),
        moves=(preimage_claim, replace(TIMEOUT, first_block=EXPIRY_BLOCK)),
        last_block=90,
    )
    outcome = run_plan(plan)
    moved = next(n for n, line in enumerate(outcome.trace) if "the move claim of channel 1" in line)
    assert "mined at 20 sat/vB" in outcome.trace[moved + 1]
    assert (outcome.violations, outcome.excused) == ((), ())


def test_a_forward_is_not_failed_upstream_before_the_force_close_that_an_outage_has_delayed():
    assert run_plan(draw_plan(767)).violations == ()


def test_an_htlc_is_claimed_again_after_reorgs():
    outcome = run_plan(replace(OWED, moves=(replace(TIMEOUT, kind="reorg"), *OWED.moves)))
    assert any("a reorg empties" in line for line in outcome.trace)
    assert (outcome.violations, outcome.excused) == ((), ())


def test_the_manual_lists_exactly_the_attacks_that_are_excused():
    page = (Path(__file__).parents[3] / "docs/operate/mempool-attacks.md").read_text()
    rows = [line.split("|")[1].strip() for line in page.splitlines() if line.startswith("| ")]
    assert rows[1:] == [obstacle.value for obstacle in MissReason if obstacle not in DECLINABLE]


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(30, id="a commitment without our anchor"),
        pytest.param(33, id="a pinned idle close holds the only UTXO"),
        pytest.param(28, id="a timeout with a high fee"),
        pytest.param(40, id="CPFP for HTLCs that are not worth claiming"),
    ],
)
def test_a_seed_that_cost_release_0_4_0_money_is_clean(seed):
    assert run_plan(draw_plan(seed)).violations == ()


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(404, id="an urgent child spends the change of another channel's HTLC-timeout"),
        pytest.param(87, id="a UTXO is freed for a child that takes others"),
        pytest.param(635, id="two batches each pay to replace one rival"),
    ],
)
def test_a_seed_that_found_a_needless_risk_or_fee_is_clean(seed):
    assert run_plan(draw_plan(seed)).violations == ()


@pytest.mark.parametrize("reveals", [False, True])
def test_a_forward_that_was_failed_upstream_is_won_in_the_race_for_its_output(reveals):
    plan = draw_plan(782)
    moves = tuple(move for move in plan.moves if move.kind != "reveal")
    if reveals:
        reveal = Move(kind="reveal", channel=0, first_block=88, last_block=93)
        moves = (replace(reveal, kind="resume"), reveal, *moves)
    outcome = run_plan(replace(plan, moves=moves))
    assert (outcome.violations, outcome.excused) == ((), ())
    assert not any("money_lost" in line for line in outcome.trace)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(4, id="the peer's older commitment has fulfilled HTLCs"),
        pytest.param(98, id="an idle zero-fee close does not speed up the sweeps"),
    ],
)
def test_the_advised_deposit_loses_nothing_and_costs_what_was_forecast(seed):
    outcome = run_plan(draw_forecast_plan(seed))
    assert any("the operator deposits" in line for line in outcome.trace)
    assert (outcome.violations, outcome.excused) == ((), ())


def test_a_forecast_that_is_too_low_is_blamed(monkeypatch):
    monkeypatch.setattr("node.feebump.forecast.DIRECT_SUCCESS_WEIGHT", 10)
    assert any("the forecast was" in violation for violation in run_plan(draw_forecast_plan(4)).violations)


def test_a_seed_repeats_exactly():
    assert run_plan(draw_plan(1)) == run_plan(draw_plan(1))


@pytest.mark.parametrize("on_core", [False, True])
def test_explore_runs_the_opponents_seeds(on_core, tmp_path, monkeypatch):
    if on_core and not find("bitcoind"):
        pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
    monkeypatch.chdir(tmp_path)
    words = ["explore", "--opponent", "--seeds", "3", "--jobs", "1", "--json", *["--core"] * on_core]
    result = CliRunner().invoke(app, words)
    assert result.exit_code == 0, result.output
    summary = json.loads(result.stdout)
    assert (summary["seeds"], summary["broken"]) == (3, [])


@pytest.mark.parametrize("words", [["--core"], ["--postgres"], ["--forecast"], ["--opponent", "smoke"]])
def test_options_that_do_not_go_together_are_refused(words):
    result = CliRunner().invoke(app, ["explore", *words])
    assert result.exit_code == 2
    assert "--opponent" in result.output
