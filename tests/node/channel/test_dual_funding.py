"""Dual-funded opens in the pure core: honest flows, RBF, a cut after every message, and bad peers."""

from itertools import count

import pytest
from dual_pair import FEATURES, HEIGHT, DualPair, changing
from msgspec.structs import replace

from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import parse, txid_of, weight
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.admission import AdmissionRules
from node.channel.dual.attempts import ask_wallet
from node.channel.dual.model import FundingParams
from node.channel.dual.rbf import MAX_SIGNED
from node.channel.model import ChannelLifecycle
from node.channel.static_backup import backup_of
from node.crypto.hashes import sha256
from node.wire import bolt1, bolt2
from node.wire.features import ChannelType

# the accepter's contribution and UTXO: it has no input, signs first, or signs second
SHAPES = [(0, 0), (200_000, 3_000_000), (200_000, 9_000_000)]


def opened(*shape, **changes):
    pair = DualPair(*shape, **changes)
    pair.run()
    return pair


def attempts(side):
    return side.ch.dual.previous


def bump(side, feerate_per_kw=2_000):
    return side.do(ev.BumpFunding(7, feerate_per_kw, 50_000))


@pytest.mark.parametrize("shape", SHAPES)
def test_an_open_gives_each_side_its_contribution(shape):
    pair = opened(*shape, push_msat=1_500)
    a, b = pair.sides
    (offer,), (answer,), (tx,) = a.sent(bolt2.OpenChannel2), b.sent(bolt2.AcceptChannel2), attempts(a)

    pair.confirm(tx)

    pair.check_usable()
    assert (a.ch.local_msat, b.ch.local_msat) == (1_000_000_000 - 1_500, shape[0] * 1_000 + 1_500)
    # bolt2.open_channel2.channel_id, bolt2.accept_channel2.our_fields, bolt2.open_channel2.our_fields
    assert answer.temporary_channel_id == sha256(bytes(33) + offer.revocation_basepoint)
    assert a.ch.channel_id == sha256(
        b"".join(sorted((offer.revocation_basepoint, answer.revocation_basepoint)))
    )
    assert (offer.funding_feerate_perkw, offer.channel_type) == (1_000, answer.channel_type)
    assert a.ch.remote.channel_reserve_sat == (1_000_000 + shape[0]) // 100  # bolt2.open_channel2.reserve
    assert a.ch.minimum_depth == (3 if shape[0] else 2)
    (published,) = a.told(fx.PublishTx)  # bolt2.dual_tx_signatures.publish
    assert all(each.witness for each in parse(published.tx).inputs)
    assert b.told(fx.PublishTx) == ([published] if shape[0] else [])
    assert a.told(fx.CommandReply) == [fx.CommandReply(1, value=tx.txid)]
    assert backup_of(b.ch, 1, "").channel_id == a.ch.channel_id
    # bolt2.open_channel2.confirmed
    assert [each.request.requires_confirmed for each in b.told(fx.Contribute)] == [False] * bool(shape[0])
    assert a.ch.dual.peer_requires_confirmed is bool(shape[0])


def test_a_funding_that_gets_deep_during_a_failover_is_locked_in_the_adopted_session():
    pair = opened()
    for side in pair.sides:
        side.confirm(attempts(pair.a)[0], depth=1)
    pair.b.do(ev.NewBlock(HEIGHT + 3))

    for event in (ev.NodeStarted(HEIGHT + 3), ev.SessionHeld(), ev.NewBlock(HEIGHT + 3)):
        pair.a.do(event)
    pair.a.outbox.clear()  # there was no session to send on
    pair.a.do(ev.SessionAdopted())

    pair.run()
    pair.check_usable()


@pytest.mark.parametrize("kind", [ChannelType(False), ChannelType(True), ChannelType(False, zero_fee=True)])
def test_every_commitment_format_can_be_dual_funded(kind):
    pair = opened(type=kind)
    pair.confirm(attempts(pair.a)[0])
    pair.check_usable()
    assert pair.b.ch.type == kind


def check_no_signature_is_forgotten(pair):
    """Whoever has sent tx_signatures for wallet inputs keeps them reserved, and has a commitment. Nobody else does."""
    for side in pair.sides:
        signed = {each.txid for each in side.sent(bolt2.TxSignatures) if each.witnesses}
        assert side.reserved == signed
        assert signed <= {name for name, _ in (side.ch.funding_outpoints if side.ch else ())}


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("restarted", ["", "a", "b", "ab"])
def test_an_open_is_cut_after_every_message(shape, restarted):
    # bolt2.dual_reestablish.our_next_funding, bolt2.dual_reestablish.next_funding
    # bolt2.dual_commitment_signed.ours, bolt2.dual_tx_signatures.remember
    for moves in count():
        pair = DualPair(*shape)
        is_over = pair.run(moves)
        must_open = all(side.sent(bolt2.CommitmentSigned) for side in pair.sides)
        pair.reconnect([getattr(pair, name) for name in restarted])
        pair.run()
        if must_open:
            assert pair.a.told(fx.PublishTx)
            check_no_signature_is_forgotten(pair)
            pair.confirm(attempts(pair.a)[0])
            pair.check_usable()
        else:
            assert (pair.a.ch, pair.b.ch) == (None, None)
            assert not any(side.sent(bolt2.TxSignatures) or side.reserved - {b""} for side in pair.sides)
        if is_over:
            break


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize(("bumper", "restarted"), [("a", ""), ("a", "ab"), ("b", "a"), ("b", "b")])
def test_an_rbf_is_cut_after_every_message(shape, bumper, restarted):  # bolt2.dual_reestablish.unknown
    for moves in count():
        pair = opened(*shape[:1], shape[1] or 1_000_000)
        bump(getattr(pair, bumper))
        is_over = pair.run(moves)
        must_replace = all(len(side.sent(bolt2.CommitmentSigned)) == 2 for side in pair.sides)
        pair.reconnect([getattr(pair, name) for name in restarted])
        pair.run()
        assert [len(attempts(side)) for side in pair.sides] == [1 + must_replace] * 2
        assert pair.a.ch.is_quiet
        check_no_signature_is_forgotten(pair)
        pair.confirm(attempts(pair.a)[-1])
        pair.check_usable()
        if is_over:
            break


@pytest.mark.parametrize("winner", [0, 1, 2])
def test_any_attempt_may_confirm(winner):
    pair = opened()
    for side, feerate_per_kw in ((pair.a, 2_000), (pair.b, 3_000)):
        bump(side, feerate_per_kw)
        pair.run()
    txs = attempts(pair.a)
    # bolt2.tx_init_rbf.answer, bolt2.tx_init_rbf.our_contribution, bolt2.tx_init_rbf.our_conflict
    assert pair.b.sent(bolt2.TxAckRbf) == [bolt2.TxAckRbf(pair.a.ch.channel_id, 200_000)]
    assert pair.a.told(fx.Contribute)[-1].request.previous == txs[:2]
    assert txid_of(pair.a.told(fx.PublishTx)[-1].tx) == txs[2].txid

    pair.confirm(txs[winner])

    pair.check_usable()
    assert pair.a.ch.funding.txid == txs[winner].txid
    pair.a.do(ev.NewBlock(HEIGHT + 100))
    assert (pair.a.ch.dual, len(pair.a.ch.funding_outpoints)) == (None, 1)


def test_the_peer_does_not_choose_the_depth_of_an_open_that_we_have_replaced():
    """A reorg could confirm the other attempt, on which the first update revokes our commitment."""
    pair = opened(0, 0)
    bump(pair.a)
    pair.run()
    pair.a.confirm(attempts(pair.a)[1], depth=pair.b.ch.minimum_depth)
    assert not pair.a.sent(bolt2.ChannelReady)
    pair.confirm(attempts(pair.a)[1])
    pair.check_usable()


def test_a_force_close_follows_the_attempt_that_confirms():
    pair = opened()
    bump(pair.a)
    pair.run()
    first = attempts(pair.a)[0]
    pair.b.do(ev.StartForceClose(9, "test"))

    (published,) = [each for each in pair.b.confirm(first) if isinstance(each, fx.PublishTx)]

    assert parse(published.tx).inputs[0].txid == first.txid


def test_a_confirmation_ends_an_rbf_attempt():  # bolt2.tx_init_rbf.abandon, bolt2.tx_init_rbf.ready
    for moves in count():
        pair = opened()
        bump(pair.a)
        is_over = pair.run(moves)
        pair.confirm(attempts(pair.a)[0])
        pair.check_usable()
        check_no_signature_is_forgotten(pair)
        assert [each.command_id for each in pair.a.told(fx.CommandReply)] == [1, 7]
        assert "has confirmed" in bump(pair.a, 9_000)[0].error
        if is_over:
            break


def test_we_pay_the_whole_replacement_if_the_peer_withdraws():
    pair = opened()
    pair.b.ch = replace(pair.b.ch, dual=replace(pair.b.ch.dual, terms=FundingParams()))
    bump(pair.a, 1_300)
    pair.run()
    first, second = attempts(pair.a)
    assert second.fee_sat >= first.fee_sat + 253 * weight(pair.a.told(fx.PublishTx)[-1].tx) // 1_000
    pair.confirm(second)
    assert pair.a.ch.is_usable
    assert (pair.a.ch.local_msat, pair.a.ch.remote_msat) == (1_000_000_000, 0)


def test_we_outbid_a_replacement_whose_fee_the_peer_paid_without_a_contribution():
    pair = opened(0)
    bump(pair.b, 1_500)
    pair.run()
    bump(pair.a, 1_800)
    pair.run()
    _, theirs, ours = attempts(pair.a)
    assert theirs.remote_inputs
    assert not ours.remote_inputs
    assert ours.fee_sat > theirs.fee_sat


def test_replacements_have_limits():
    pair = opened(0)
    assert "at least 1253" in bump(pair.a, 1_100)[0].error
    for step in range(MAX_SIGNED - 1):
        bump(pair.a, 2_000 + 500 * step)
        pair.run()
    endless = bolt2.TxInitRbf(pair.a.ch.channel_id, HEIGHT, 50_000, 1_000_000)
    pair.b.do(ev.MessageReceived(endless))
    assert b"are the limit" in pair.b.sent(bolt2.TxAbort)[0].data


@pytest.mark.parametrize(
    ("changes", "why"),
    [({"feerate": 1_040}, "below 1041"), ({"funding_output_contribution": 999_999}, "within 1000000"),
     ({"funding_output_contribution": -5}, "within"), ({"locktime": HEIGHT + 2}, "future")],
)  # fmt: skip
def test_a_bad_replacement_is_aborted_and_the_channel_goes_on(changes, why):
    pair = opened()
    pair.tamper_a = changing(bolt2.TxInitRbf, **changes)
    bump(pair.a)
    pair.run()
    assert why in pair.a.told(fx.CommandReply)[-1].error
    assert [len(side.sent(bolt2.TxAbort)) for side in pair.sides] == [1, 1]  # bolt2.tx_abort.echo
    check_no_signature_is_forgotten(pair)
    pair.confirm(attempts(pair.a)[0])
    pair.check_usable()


@pytest.mark.parametrize(
    ("sat", "why"), [(899_999, "minimum of 900000"), (1_100_001, "maximum of 1100000"), (1_000_000, None)]
)
def test_a_replacement_cannot_move_past_the_admission_rules(sat, why):
    pair = opened(0)
    rules = AdmissionRules(min_channel_sat=900_000, max_channel_sat=1_100_000)
    pair.b.policy = replace(pair.b.policy, admission=rules)
    pair.tamper_a = changing(bolt2.TxInitRbf, funding_output_contribution=sat)
    bump(pair.a)
    pair.run()
    error = pair.a.told(fx.CommandReply)[-1].error
    assert why in error if why else error is None


@pytest.mark.parametrize(
    ("kind", "changes", "why"),
    [
        (bolt2.AcceptChannel2, {"channel_type": None}, "channel_type"),  # bolt2.accept_channel2.as_version_1
        (bolt2.AcceptChannel2, {"funding_satoshis": 1 << 60}, "larger than"),
        (bolt2.AcceptChannel2, {"funding_satoshis": 900_000}, "funding output"),
        (bolt2.CommitmentSigned, {"signature": bytes(64)}, "signature"),
        (
            bolt2.CommitmentSigned,
            {"htlc_signatures": (bytes(64),)},
            "no HTLCs",
        ),  # bolt2.dual_commitment_signed.htlcs
        (bolt2.TxSignatures, {"witnesses": (b"\1\1\1",)}, "witness"),
    ],
)
def test_we_sign_nothing_for_a_bad_accepter(kind, changes, why):  # bolt2.tx_abort.forget
    pair = DualPair()
    pair.tamper = changing(kind, **changes)
    pair.run()
    (reply,) = pair.a.told(fx.CommandReply)
    assert why in reply.error or "sat short" in reply.error
    assert (pair.a.ch, pair.a.sent(bolt2.TxSignatures), pair.a.reserved) == (None, [], set())


@pytest.mark.parametrize(
    "changes",
    # bolt2.open_channel2.as_version_1, bolt2.open_channel2.feerate
    [
        {"channel_type": None},
        {"funding_feerate_perkw": 252},
        {"to_self_delay": 5_000},
        {"push_msat": 1 << 40},
    ],
)
def test_a_bad_offer_is_refused(changes):
    pair = DualPair()
    pair.tamper_a = changing(bolt2.OpenChannel2, **changes)
    pair.run()
    assert pair.b.sent(bolt1.Error)
    assert (pair.a.ch, pair.b.ch, pair.b.reserved) == (None, None, set())


def test_we_do_not_sign_first_for_an_unlisted_peer():
    pair = opened(may_sign_first=False)
    assert (pair.b.ch, pair.b.reserved, pair.b.sent(bolt2.TxSignatures)) == (None, set(), [])
    assert opened(200_000, 9_000_000, may_sign_first=False).b.told(fx.PublishTx)


@pytest.mark.parametrize("is_listed", [True, False])
def test_an_opener_that_waits_out_of_turn_gets_our_signatures_only_if_listed(is_listed):
    pair = DualPair(200_000, 9_000_000, may_sign_first=is_listed)
    pair.tamper_a = lambda message: None if isinstance(message, bolt2.TxSignatures) else message
    pair.run()
    assert not pair.b.sent(bolt2.TxSignatures)
    pair.b.do(ev.SignFundingEarly())
    assert bool(pair.b.sent(bolt2.TxSignatures)) is is_listed


def test_an_unlisted_peer_cannot_hide_an_invalid_witness_in_a_script():
    pair = DualPair(200_000, 9_000_000, may_sign_first=False)
    pair.a.wallet.script = p2wsh(b"\0")
    pair.a.wallet.sign = lambda _: ((b"\0",),)
    pair.run()
    assert b"key inputs" in pair.b.sent(bolt2.TxAbort)[0].data
    assert (pair.b.sent(bolt2.TxSignatures), pair.b.reserved) == ([], set())


def test_we_contribute_nothing_under_a_locktime_or_without_funds():
    pair = DualPair()
    pair.tamper_a = changing(bolt2.OpenChannel2, locktime=HEIGHT + 2)
    pair.run(1)
    assert pair.b.sent(bolt2.AcceptChannel2)[0].funding_satoshis == 0
    pair = DualPair()
    pair.run(1)
    pair.b.answers[0] = ev.ContributionFailed("insufficient funds")
    pair.run()
    assert (pair.b.ch.contributed_sat, pair.a.ch.funding_sat) == (0, 1_000_000)


def test_what_we_have_signed_is_kept_until_it_is_double_spent():  # bolt2.tx_abort.signed, bolt2.tx_abort.text
    pair = DualPair()
    pair.tamper_a = lambda m: (
        bolt2.TxAbort(m.channel_id, b"\x1b[2J") if isinstance(m, bolt2.TxSignatures) else m
    )
    pair.run()
    b, (tx,) = pair.b, attempts(pair.b)
    b.do(ev.AbandonOpening("others wait"))
    b.do(ev.NewBlock(HEIGHT + 3_000))
    assert (b.ch.phase, b.reserved) == (ChannelLifecycle.FUNDING_CONFIRMED, {tx.txid})
    assert backup_of(b.ch, 1, "") is not None

    b.do(ev.SharedTxDoubleSpent(tx.txid))

    assert b.ch.phase is ChannelLifecycle.CLOSED
    other = DualPair()
    other.a.do(ev.MessageReceived(bolt2.TxAbort(other.a.ch.channel_id, b"\x1b[2J")))
    assert other.a.told(fx.CommandReply)[0].error.endswith("?[2J")


def test_one_double_spent_attempt_does_not_end_the_channel():
    pair = opened()
    bump(pair.a)
    pair.run()
    for event in (ev.FundingConflictConfirmed(), ev.SharedTxDoubleSpent(attempts(pair.a)[1].txid)):
        pair.a.do(event)
    pair.confirm(attempts(pair.a)[0])
    pair.check_usable()


def test_a_zero_conf_open_has_only_the_openers_inputs_and_no_rbf():  # bolt2.dual_tx_signatures.late
    pair = opened(zero_conf=True, is_trusted=True)
    pair.check_usable()
    assert pair.b.ch.contributed_sat == 0
    assert bump(pair.a)[0].error
    (again,) = pair.b.sent(bolt2.TxSignatures)
    assert pair.a.do(ev.MessageReceived(replace(again, witnesses=(b"x",)))) == ()


@pytest.mark.parametrize("is_zero_conf", [False, True])
def test_chosen_utxos_of_a_zero_conf_open_must_be_confirmed(is_zero_conf):
    kind = ChannelType(True, scid_alias=True, zero_conf=is_zero_conf)
    pair = DualPair(0, 0, is_trusted=is_zero_conf, type=kind)
    pair.run(2)
    dual = pair.a.ch.dual
    ch = replace(pair.a.ch, dual=replace(dual, terms=replace(dual.terms, coins=((bytes(32), 0),))))
    assert ask_wallet(ch).request.min_confirmations == int(is_zero_conf)


def test_the_earlier_form_of_reestablish_asks_for_the_commitment_by_its_number():
    pair = DualPair()
    pair.tamper = lambda m: None if isinstance(m, bolt2.CommitmentSigned | bolt2.TxSignatures) else m
    pair.run()
    pair.tamper = lambda m: m
    flagless = bolt2.NextFunding(pair.a.ch.dual.attempt.signing.tx.txid, 0)
    pair.tamper_a = changing(bolt2.ChannelReestablish, next_commitment_number=0, next_funding=flagless)
    pair.reconnect()
    pair.run()
    assert pair.a.told(fx.PublishTx)
    assert pair.a.ch.features == FEATURES
