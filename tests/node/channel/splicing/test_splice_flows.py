"""Splices between two honest channels: the flows of BOLT 2's splicing tests, and an interruption after every message."""

import pytest
from channel_pair import ANCHORS, FEERATES, HEIGHT, ONION, STATIC
from msgspec.structs import replace
from splice_pair import COMMAND, SPLICING, SplicePair, confirm

from node.bitcoin.transaction import txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import fundings, limits
from node.channel.model import NEVER_SPLICED, ChannelLifecycle, decode
from node.wire import bolt1, bolt2, bolt7

BATCH = ["StartBatch", "CommitmentSigned", "CommitmentSigned"]


def said(pair, end):
    """What `end` has sent since the transcript was cleared, without channel_reestablish."""
    names = (line.removeprefix(f"{end.name}: ") for line in pair.transcript if line.startswith(end.name))
    return [name for name in names if name != "ChannelReestablish"]


def no_complaints(pair):
    return not any(end.sent(bolt1.Warning) or end.sent(bolt1.Error) for end in pair.ends)


# bolt2.splice_init.reply, bolt2.splice.our_shared_input, bolt2.splice.our_commitment, bolt2.splice.our_signature
# bolt2.splice.our_order, bolt2.splice.resume, bolt2.splice_locked.our_depth, bolt2.splice_locked.both
# bolt2.start_batch.our_size, bolt2.start_batch.group, bolt2.commitment_signed.our_batch
@pytest.mark.parametrize("kind", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
@pytest.mark.parametrize(
    ("name", "amount_sat"), [("alice", 500_000), ("alice", -200_000), ("bob", 70_000), ("bob", -300_000)]
)
def test_either_side_splices_in_or_out(kind, name, amount_sat):
    pair = SplicePair(kind)
    end = getattr(pair, name)
    other = pair.other(end)
    pair.pay(pair.alice, 1_234_567)  # fractions of a satoshi
    before_msat = end.channel.local_msat
    pair.transcript.clear()
    tx = pair.splice(end, amount_sat)
    assert said(pair, end)[:2] + said(pair, end)[-2:] == [
        "Stfu",
        "SpliceInit",
        "CommitmentSigned",
        "TxSignatures",
    ]
    assert pair.transcript[-2:] == [f"{other.name}: TxSignatures", f"{end.name}: TxSignatures"]
    assert other.published("splice") == [tx]
    pair.assert_healthy()

    pair.transcript.clear()
    pair.add(end)
    pair.settle()
    assert said(pair, end) == ["UpdateAddHtlc", *BATCH, "RevokeAndAck"]
    assert said(pair, other) == ["RevokeAndAck", *BATCH]
    pair.mine(tx, blocks=2)
    assert not end.outbox, "two confirmations are too few"
    pair.mine(blocks=1)
    pair.settle()
    fee_sat = 0 if amount_sat > 0 else end.channel.splicing.current.shared.local_fee_sat
    assert end.channel.local_msat == before_msat + (amount_sat - fee_sat) * 1_000 - 10_000_000
    assert other.channel.funding_sat == 1_000_000 + amount_sat - fee_sat
    assert [(e.previous.sat, e.funding.info.txid) for e in end.told(fx.FundingChanged)] == [
        (1_000_000, txid_of(tx))
    ]
    assert end.channel.splicing.former_short_channel_ids == ((HEIGHT + 1) << 40 | 7 << 16,)

    pair.transcript.clear()
    pair.pay(other, seed=2)
    assert "StartBatch" not in said(pair, end)
    pair.assert_healthy()
    assert no_complaints(pair)


def test_replacements_and_updates_that_cross_splice_locked():  # bolt2.commitment_signed.batch_obsolete
    pair = SplicePair()
    alice, bob = pair.ends
    pair.splice(alice, 100_000)
    second = pair.splice(alice, 150_000, 1_500, is_rbf=True)
    third = pair.splice(bob, 0, 3_000, is_rbf=True)
    assert [each.splice.shared.parameters.local_sat for each in alice.candidates] == [
        100_000,
        150_000,
        150_000,
    ]
    pair.pay(bob)
    assert alice.sent(bolt2.StartBatch)[-1].batch_size == 4
    pair.mine(blocks=1)
    assert alice.published("splice")[-1] == third

    pair.mine(second)
    pair.add(alice, seed=2)
    alice.do(ev.SignCommitment())
    pair.flush(alice)
    assert not bob.candidates, "Bob has locked, and ignores three of the signatures"
    assert alice.candidates
    pair.settle()
    pair.assert_healthy()
    assert alice.channel.funding.txid == txid_of(second)
    pair.lock(pair.splice(bob, -50_000))
    pair.assert_healthy()
    assert no_complaints(pair)


def test_a_disconnection_with_one_commitment_signed():  # bolt2.channel_reestablish.unknown_funding, bolt2.tx_abort.echo
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.CommitmentSigned)
    pair.bounce()
    assert [said(pair, end) for end in pair.ends] == [["TxAbort"]] * 2
    assert pair.alice.told(fx.ReleaseContribution) == [fx.ReleaseContribution(pair.alice.reply.value)]
    pair.pay(pair.alice)
    assert [end.channel.splicing for end in pair.ends] == [NEVER_SPLICED] * 2
    pair.assert_healthy()


# bolt2.channel_reestablish.our_next_funding, bolt2.channel_reestablish.next_funding
@pytest.mark.parametrize("by_number", [False, True], ids=["by flag", "by commitment number"])
def test_a_disconnection_with_both_commitment_signed(by_number):
    pair = SplicePair()
    pair.pay(pair.alice)
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.CommitmentSigned)
    pair.deliver(pair.alice)  # her tx_complete
    pair.disconnect()
    pair.transcript.clear()
    pair.reconnect()
    asked = pair.alice.sent(bolt2.ChannelReestablish)[-1]
    assert asked.next_funding == bolt2.NextFunding(pair.alice.reply.value, 1)
    if by_number:
        unflagged = bolt2.NextFunding(pair.alice.reply.value, 0)
        pair.alter(
            pair.alice, next_commitment_number=asked.next_commitment_number - 1, next_funding=unflagged
        )
    pair.settle()
    assert [said(pair, end) for end in pair.ends] == [["CommitmentSigned", "TxSignatures"]] * 2
    pair.assert_healthy()


def test_a_disconnection_with_one_tx_signatures():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    pair.deliver(pair.bob)  # his commitment_signed
    pair.bounce()
    assert [said(pair, end) for end in pair.ends] == [["TxSignatures"]] * 2
    pair.assert_healthy()


@pytest.mark.parametrize("with_updates", [False, True])
def test_a_disconnection_with_both_tx_signatures(with_updates):
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.TxSignatures)
    if with_updates:
        pair.add(pair.alice)
        pair.alice.do(ev.SignCommitment())
    pair.bounce()
    assert pair.alice.sent(bolt2.ChannelReestablish)[-1].next_funding is None
    assert said(pair, pair.alice) == [
        "TxSignatures",
        *["UpdateAddHtlc", *BATCH, "RevokeAndAck"] * with_updates,
    ]
    assert pair.bob.published("splice")
    pair.assert_healthy()


@pytest.mark.parametrize(
    ("from_alice", "from_bob", "alice_says", "bob_says"),
    [
        (1, 0, ["UpdateAddHtlc", *BATCH, "RevokeAndAck"], ["RevokeAndAck", *BATCH]),
        (3, 0, ["UpdateAddHtlc", *BATCH, "RevokeAndAck"], ["RevokeAndAck", *BATCH]),
        (4, 0, ["RevokeAndAck"], ["RevokeAndAck", *BATCH]),
        (4, 1, ["RevokeAndAck"], BATCH),
    ],
)
def test_a_disconnection_within_batches(from_alice, from_bob, alice_says, bob_says):
    pair = SplicePair()
    pair.pay(pair.bob, seed=2)
    pair.splice(pair.alice, 100_000)
    pair.add(pair.alice)
    for end, count in ((pair.alice, from_alice), (pair.bob, from_bob)):
        end.do(ev.SignCommitment())
        for _ in range(count):
            pair.deliver(end)
    pair.bounce()
    assert [said(pair, end) for end in pair.ends] == [alice_says, bob_says]
    pair.assert_healthy()


def test_disconnections_around_splice_locked():
    # bolt2.channel_reestablish.our_funding_locked, bolt2.channel_reestablish.funding_locked
    pair = SplicePair()
    alice, bob = pair.ends
    first = alice.channel.funding.txid
    tx = pair.splice(alice, 100_000)
    pair.mine(tx, ends=[alice])
    pair.bounce()
    named = [end.sent(bolt2.ChannelReestablish)[-1].my_current_funding_locked for end in pair.ends]
    assert named == [bolt2.NextFunding(txid_of(tx), 0), bolt2.NextFunding(first, 0)]
    pair.mine(tx, ends=[bob])
    assert bob.channel.funding.txid == txid_of(tx)
    pair.add(alice)
    alice.do(ev.SignCommitment())
    pair.bounce()
    assert said(pair, alice) == ["UpdateAddHtlc", "CommitmentSigned", "RevokeAndAck"]
    pair.assert_healthy()


@pytest.mark.parametrize("is_told", [True, False], ids=["with splice_locked", "without"])
def test_a_splice_that_locks_between_the_two_channel_reestablish(is_told):
    pair = SplicePair()
    tx = pair.splice(pair.alice, 100_000)
    pair.disconnect()
    pair.mine(tx, ends=[pair.alice])
    pair.reconnect()
    pair.mine(tx, ends=[pair.bob])
    pair.deliver(pair.alice)
    assert pair.bob.sent(bolt2.SpliceLocked)
    if not is_told:
        pair.bob.outbox.pop()
    pair.pay(pair.bob)
    pair.assert_healthy()
    assert pair.alice.channel.funding.txid == txid_of(tx)


def story(pair):
    """A splice and its RBF with HTLCs in flight. It yields wherever both sides have to come to rest."""
    alice, bob = pair.ends
    pair.add(alice, seed=1)
    yield
    pair.add(bob, seed=2)
    pair.start(alice, 300_000)
    yield
    if not alice.candidates:
        pair.start(alice, 300_000)
        yield
    pair.fulfill(bob, 0, seed=1)
    pair.start(bob, -20_000, 2_000, is_rbf=True)
    yield
    pair.mine(alice.candidates[-1].splice.tx, blocks=6)
    yield


def interrupted_story(how, after_messages):
    pair = SplicePair(announce=True)
    count = 0
    for _ in story(pair):
        start = len(pair.transcript)
        pair.settle(until=lambda: count + len(pair.transcript) - start == after_messages)  # noqa: B023 - used at once
        if count + len(pair.transcript) - start == after_messages:
            after_messages = -1
            if how != "disconnect":
                getattr(pair, how).restart()
            pair.disconnect()
            pair.reconnect()
            pair.settle()
        count += len(pair.transcript) - start
        pair.assert_healthy()
    for end in pair.ends:
        assert end.channel.splicing.index == 1
        assert end.told(fx.AnnounceChannel)[-1].message.short_channel_id == end.channel.short_channel_id
    assert no_complaints(pair)
    return after_messages == -1


@pytest.mark.parametrize("how", ["disconnect", "alice", "bob"])
def test_an_interruption_after_every_message(how):  # bolt2.stfu.disconnection
    messages = 0
    while interrupted_story(how, messages):
        messages += 1
    assert messages > 50


def test_no_session_is_adopted_within_a_splice():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    while pair.alice.outbox or pair.bob.outbox:
        assert pair.alice.channel.is_quiet is bool(pair.alice.published("splice"))
        assert decode(pair.alice.stored).is_quiet is pair.alice.channel.is_quiet
        pair.deliver(pair.alice if pair.alice.outbox else pair.bob)
        assert (
            decode(pair.bob.stored).is_quiet
            is pair.bob.channel.is_quiet
            is bool(pair.bob.published("splice"))
        )
    pair.add(pair.alice)
    pair.until(pair.bob, bolt2.StartBatch)
    pair.deliver(pair.bob)
    pair.deliver(pair.bob)
    assert not pair.alice.channel.is_quiet


# bolt2.stfu.our_updates, bolt2.stfu.our_initiator, bolt2.stfu.our_once, bolt2.stfu.reply, bolt2.stfu.our_silence
def test_quiescence_waits_for_updates_and_holds_back_new_ones():  # bolt2.splice_init.our_quiescence
    pair = SplicePair()
    alice, bob = pair.ends
    held, removed = pair.add(alice, seed=1), pair.add(alice, seed=2)
    pair.settle()
    pair.fulfill(bob, removed, seed=2)
    pair.add(alice, seed=3)
    pair.start(alice, -100_000)
    assert not alice.sent(bolt2.Stfu)
    pair.until(alice, bolt2.SpliceInit)
    assert [[each.initiator for each in end.sent(bolt2.Stfu)] for end in pair.ends] == [[1], [0]]

    pair.fulfill(bob, held, seed=1)
    assert alice.do(ev.ProposeFeerate(3_000)) == ()
    assert "paused" in bob.do(ev.Add(1, 1_000_000, bytes(32), HEIGHT + 200, ONION))[0].error
    assert not bob.outbox
    pair.settle()
    assert [each.htlc_id for each in alice.told(fx.HtlcFulfilled)] == [removed, held]
    assert len(alice.candidates) == 1
    pair.assert_healthy()


def test_a_splice_with_different_commitment_numbers():
    pair = SplicePair()
    for seed in (1, 2):
        pair.add(pair.alice, seed=seed)
        pair.alice.do(ev.SignCommitment())
        pair.flush(pair.alice)
        pair.flush(pair.bob)
    pair.splice(pair.bob, 100_000)
    assert (pair.alice.channel.local_commit.number, pair.alice.channel.remote_commit.number) == (1, 2)
    pair.assert_healthy()


def test_the_opener_wins_a_tie():  # bolt2.stfu.tie
    pair = SplicePair()
    pair.start(pair.bob, 50_000)
    pair.splice(pair.alice, 100_000)
    assert "same time" in pair.bob.reply.error
    assert pair.bob.told(fx.ReleaseContribution)
    pair.assert_healthy()


def test_a_slow_wallet_signs_before_our_commitment_signed():
    pair = SplicePair()
    pair.alice.is_slow = True
    pair.start(pair.alice, 100_000)
    pair.settle()
    assert not pair.alice.sent(bolt2.CommitmentSigned)
    pair.alice.sign(pair.alice.told(fx.SignContribution)[0].tx)
    pair.settle()
    assert pair.alice.reply.error is None
    pair.assert_healthy()


def test_a_wallet_that_fails_aborts_the_splice():
    pair = SplicePair()
    pair.alice.is_slow = True
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.CommitmentSigned)  # it will cross her tx_abort
    pair.alice.do(ev.ContributionFailed("the wallet is locked"))
    pair.flush(pair.bob)
    pair.settle()
    tx = pair.alice.told(fx.SignContribution)[0].tx
    pair.alice.sign(tx)
    assert pair.alice.reply.error == "the wallet is locked"
    assert b"locked" not in pair.alice.sent(bolt2.TxAbort)[0].data
    assert pair.alice.told(fx.ReleaseContribution) == [fx.ReleaseContribution(tx.txid)]
    pair.assert_healthy()
    assert no_complaints(pair)


def test_a_candidate_that_confirms_during_a_replacement():
    pair = SplicePair()
    first = pair.splice(pair.alice, 100_000)
    pair.start(pair.alice, 100_000, 2_000, is_rbf=True)
    pair.until(pair.bob, bolt2.TxAckRbf)
    pair.lock(first)
    pair.pay(pair.bob)
    pair.assert_healthy()
    assert no_complaints(pair)


def test_a_candidate_that_confirms_before_the_channel_is_quiescent():  # bolt2.splice_rbf.locked
    pair = SplicePair()
    first = pair.splice(pair.alice, 100_000)
    pair.start(pair.alice, 100_000, 2_000, is_rbf=True)
    pair.lock(first)
    assert pair.alice.reply.error == "the splice has confirmed already"
    pair.assert_healthy()


def test_different_candidates_do_not_lock():  # bolt2.splice_locked.different
    pair = SplicePair()
    first, second = pair.splice(pair.alice, 100_000), pair.splice(pair.alice, 100_000, 2_000, is_rbf=True)
    pair.mine(first, ends=[pair.alice])
    pair.mine(second, ends=[pair.bob])
    pair.pay(pair.alice)
    assert len(pair.bob.candidates) == 2
    pair.alice.do(ev.FundingUnconfirmed(pair.alice.candidates[0].outpoint))
    confirm(pair.alice, second, pair.height + 1)
    pair.settle()
    assert pair.alice.channel.funding.txid == pair.bob.channel.funding.txid == txid_of(second)


def test_the_peer_cannot_bump_away_our_splice_or_make_it_dearer():
    pair = SplicePair()
    pair.splice(pair.alice, -100_000)
    pair.start(pair.bob, 0, 20_000, is_rbf=True)
    pair.settle()
    assert "does not cover" in pair.bob.reply.error
    pair.splice(pair.bob, 0, 4_000, is_rbf=True)
    first, second = (each.splice.shared for each in pair.alice.candidates)
    assert (first.local_outputs, first.local_fee_sat) == (second.local_outputs, second.local_fee_sat)


def test_limits_hold_on_every_funding():
    pair = SplicePair()
    alice, bob = pair.ends
    pair.splice(bob, -300_000)
    most_msat = limits.spendable_msat(bob.channel, bob.policy)
    assert most_msat == (100_000 - bob.candidates[0].splice.shared.local_fee_sat - 10_000) * 1_000
    assert most_msat <= limits.receivable_msat(alice.channel) < 100_000_000
    assert "reserve" in bob.do(ev.Add(1, most_msat + 1, bytes(32), HEIGHT + 200, ONION))[0].error
    pair.pay(bob, most_msat)
    pair.assert_healthy()


def test_update_fee_while_a_splice_is_pending():
    pair = SplicePair()
    pair.splice(pair.alice, -570_000)
    assert pair.alice.do(ev.ProposeFeerate(20_000)) == (), "affordable on the present funding only"
    pair.alice.do(ev.ProposeFeerate(4_000))
    pair.settle()
    assert pair.bob.candidates[0].local_commit.feerate_per_kw == 4_000
    pair.assert_healthy()


def test_a_reserve_that_rises_above_the_openers_balance_does_not_block_payments_to_it():
    pair = SplicePair(push_msat=970_000_000)
    pair.lock(pair.splice(pair.bob, 9_000_000))
    assert (
        pair.alice.channel.remote.channel_reserve_sat == pair.bob.channel.local.channel_reserve_sat == 100_000
    )
    assert limits.spendable_msat(pair.alice.channel, pair.alice.policy) == 0
    pair.pay(pair.bob, 500_000_000)
    pair.pay(pair.alice, 100_000_000, seed=2)
    pair.assert_healthy()


# bolt7.announcement_signatures.splice, bolt2.channel_reestablish.announcement
def test_a_locked_splice_is_announced():
    pair = SplicePair(announce=True)
    alice, bob = pair.ends
    old = alice.sent(bolt7.AnnouncementSignatures)[0]
    pair.lock(pair.splice(alice, 100_000))
    assert len(bob.told(fx.AnnounceChannel)) == 1
    assert bob.get(old) == ()
    pair.mine()
    pair.deliver(alice)
    pair.bounce()
    flags = [
        end.sent(bolt2.ChannelReestablish)[-1].my_current_funding_locked.retransmit_flags for end in pair.ends
    ]
    assert flags == [1, 0]
    assert alice.told(fx.AnnounceChannel)[1] == bob.told(fx.AnnounceChannel)[1]
    assert alice.told(fx.AnnounceChannel)[1].message.short_channel_id == alice.channel.short_channel_id
    assert "ChannelReady" not in said(pair, alice)
    assert no_complaints(pair)


def test_a_close_waits_for_the_lock():  # bolt2.shutdown.our_splice, bolt2.splice_init.shutdown
    pair = SplicePair()
    alice, bob = pair.ends
    tx = pair.splice(alice, 100_000)
    assert "splice" in alice.do(ev.StartMutualClose(7, b"", FEERATES))[0].error
    bob.get(bolt2.Shutdown(bob.channel.channel_id, alice.channel.shutdown_script))
    assert not bob.outbox
    pair.mine(tx)
    pair.settle()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.CLOSING] * 2
    assert txid_of(tx) in alice.published("mutual close")[0]
    assert pair.start(alice, 100_000)[0].error


def test_a_shutdown_that_crosses_stfu():
    pair = SplicePair()
    pair.bob.do(ev.StartMutualClose(7, b"", FEERATES))
    pair.start(pair.alice, 100_000)
    pair.deliver(pair.bob)
    assert pair.alice.told(fx.DisconnectPeer)
    assert pair.alice.reply.error
    pair.bounce()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.CLOSING] * 2


def zero_conf_pair():
    pair = SplicePair()
    for end in pair.ends:
        end.channel = replace(end.channel, minimum_depth=0)
    return pair


def test_zero_conf_splices_lock_at_once_and_can_be_chained():
    # bolt2.splice_locked.our_zero_conf, bolt2.splice_rbf.zero_conf
    pair = zero_conf_pair()
    txs = [pair.splice(pair.alice, 100_000) for _ in range(5)]
    pair.pay(pair.alice, 900_000_000)
    assert pair.bob.channel.funding_sat == 1_500_000
    assert "unconfirmed" in pair.start(pair.alice, 100_000)[0].error
    assert "zero-conf" in pair.start(pair.alice, 100_000, 2_000, is_rbf=True)[0].error
    assert pair.bob.do(ev.NewBlock(pair.height + 1)) == tuple(fx.PublishTx(tx, "splice") for tx in txs)


def test_the_opener_of_a_zero_conf_channel_waits_for_a_splice_without_change():
    """Once a fee spike has evicted it, nothing could get it or a commitment on it into the mempool."""
    pair = zero_conf_pair()
    alice, first = pair.alice, pair.alice.channel.funding.txid
    tx = pair.splice(alice, -100_000)
    pair.pay(alice)
    assert alice.channel.funding.txid == first
    pair.lock(tx)


def test_the_opener_of_a_zero_conf_channel_does_not_trust_the_peers_splice():
    pair = zero_conf_pair()
    tx = pair.splice(pair.bob, 100_000)
    assert pair.bob.sent(bolt2.SpliceLocked)
    assert not pair.alice.sent(bolt2.SpliceLocked)
    pair.lock(tx)


@pytest.mark.parametrize(
    ("amount_sat", "feerate_per_kw", "words"),
    [
        (-590_000, 1_000, "reserve and fees"),  # bolt2.splice.our_reserve
        (-500, 1_000, "dust"),
        (-10_000, 100, "at least 253"),
        (16_000_000, 1_000, "large_channel"),
    ],
)
def test_a_bad_request_is_refused_without_a_message(amount_sat, feerate_per_kw, words):
    pair = SplicePair(features=replace(SPLICING, large_channel=False))
    (reply,) = pair.start(pair.alice, amount_sat, feerate_per_kw)
    assert reply.command_id == COMMAND
    assert words in reply.error


def test_a_request_at_a_bad_time_is_refused():
    # bolt2.stfu.our_feature, bolt2.splice_init.our_turn, bolt2.splice_init.unlocked
    pair = SplicePair(features=replace(SPLICING, splice=False))
    assert "not negotiated" in pair.start(pair.alice, 1_000)[0].error
    pair = SplicePair()
    assert "no pending splice" in pair.start(pair.alice, 1_000, is_rbf=True)[0].error
    pair.start(pair.alice, 1_000)
    assert "being negotiated" in pair.start(pair.alice, 1_000)[0].error
    pair.settle()
    assert "not locked" in pair.start(pair.bob, 1_000)[0].error
    assert "at least 1041" in pair.start(pair.alice, 1_000, 1_040, is_rbf=True)[0].error
    pair.disconnect()
    assert "offline" in pair.start(pair.alice, 1_000, 2_000, is_rbf=True)[0].error


@pytest.mark.parametrize("amount_sat", [100_000, -100_000])
def test_a_splice_keeps_the_millisatoshis_of_both_balances(amount_sat):
    pair = SplicePair()
    htlc_id = pair.add(pair.alice, 1_234_567)
    pair.settle()
    pair.fulfill(pair.bob, htlc_id)
    pair.settle()
    pair.splice(pair.alice, amount_sat)
    spliced = [each for end in pair.ends for each in fundings.on_candidates(end.channel)]
    assert [each.local_msat % 1_000 for each in spliced] == [433, 567]
