"""A signed splice that does not simply confirm: each state has an exit, and nothing is revoked without a commitment on it."""

import pytest
from channel_pair import FEERATES, HEIGHT, ONION
from msgspec.structs import replace
from splice_pair import SplicePair, confirm

from node.bitcoin.transaction import txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import fundings, limits
from node.channel.availability import Availability, availability
from node.channel.interactive import construction
from node.channel.interactive.model import MAX_STRAY_ECHOES, NegotiationFailed
from node.channel.model import ZERO_CONF_BLOCKS, ChannelLifecycle
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.channel.splicing import requests, signatures
from node.channel.splicing.negotiation import (
    MAX_REPLACEMENTS,
    MAX_RESERVED_BLOCKS,
    MAX_TIMEOUTS,
    REPLACE_AFTER_BLOCKS,
)
from node.channel.splicing.outcomes import FORCE_CLOSE_BLOCKS, MIN_CONFLICT_DEPTH
from node.channel.splicing.quiescence import may_last
from node.wire import bolt1, bolt2
from node.wire.codec import decode, encode

IN_AND_OUT = pytest.mark.parametrize("amount_sat", [100_000, -100_000], ids=["in", "out"])


def disown(pair, amount_sat, feerate_per_kw=1_000, *, is_rbf=False):
    """Alice's tx_abort crosses Bob's tx_signatures. Returns the transaction, which she could still publish."""
    alice, bob = pair.ends
    pair.start(alice, amount_sat, feerate_per_kw, is_rbf=is_rbf)
    pair.until(bob, bolt2.TxSignatures)
    pair.deliver(bob)  # his commitment_signed
    before, known = alice.channel, len(alice.outbox)
    alice.get(bob.sent(bolt2.TxSignatures)[-1])
    alice.channel = before
    while len(alice.outbox) > known:
        alice.outbox.pop()
    alice.do(ev.AbandonSplice("its user has cancelled it"))
    pair.settle()
    assert bob.channel.is_stalled
    assert availability(bob.channel, 0.0) is Availability.GONE
    return alice.published("splice")[-1]


def conflict(pair, ends, blocks):
    """The next block double-spends the newest candidate."""
    for end in ends:
        end.do(ev.SpliceConflicted(end.candidates[-1].outpoint, pair.height + 1))
    pair.mine(blocks=blocks)
    pair.settle()


def assert_works(pair):
    pair.pay(pair.alice, seed=11)
    pair.pay(pair.bob, seed=12)
    pair.assert_healthy()


@IN_AND_OUT
def test_a_disowned_splice_is_replaced(amount_sat):
    pair = SplicePair()
    held = pair.add(pair.alice)
    pair.settle()
    disown(pair, amount_sat)
    pair.fulfill(pair.bob, held)
    pair.bounce()
    assert "TxAbort" not in str(pair.transcript), "he does not ask for it again"
    pair.mine(blocks=REPLACE_AFTER_BLOCKS - 1)
    assert not pair.bob.outbox
    pair.mine(blocks=1)
    pair.settle()
    assert pair.bob.channel.is_stalled
    assert not pair.bob.sent(bolt2.UpdateFulfillHtlc)
    pair.lock(pair.bob.published("splice")[-1])
    assert [each.htlc_id for each in pair.alice.told(fx.HtlcFulfilled)] == [held]
    assert 0 < 410_000_000 - pair.bob.channel.local_msat < 1_000_000, "he has paid its fee"
    assert_works(pair)


def test_a_peer_cannot_make_us_pay_for_replacements_without_end():
    pair = SplicePair()
    for _ in range(MAX_REPLACEMENTS):
        disown(pair, -10_000)
        pair.mine(blocks=REPLACE_AFTER_BLOCKS)
        pair.settle()
        pair.lock(pair.bob.published("splice")[-1])
    disown(pair, -10_000)
    pair.mine(blocks=FORCE_CLOSE_BLOCKS - 1)
    assert not pair.bob.outbox
    pair.mine(blocks=1)
    assert "our signed splice" in pair.bob.channel.failure


@pytest.mark.parametrize("name", ["alice", "bob"])
def test_any_new_splice_replaces_a_disowned_one(name):
    pair = SplicePair()
    disown(pair, -100_000)
    pair.lock(pair.splice(getattr(pair, name), 50_000))
    assert_works(pair)


def test_a_disowned_rbf_ends_when_the_splice_before_it_locks():
    pair = SplicePair()
    first = pair.splice(pair.alice, -100_000)
    disown(pair, -100_000, 2_000, is_rbf=True)
    pair.add(pair.alice)
    pair.until(pair.bob, bolt1.Warning)
    assert not pair.bob.sent(bolt2.RevokeAndAck)
    pair.disconnect()
    pair.mine(first)
    pair.bounce()
    pair.assert_healthy()
    assert len(pair.bob.told(fx.HtlcLockedIn)) == 1


@IN_AND_OUT
def test_a_disowned_splice_that_confirms_is_one_that_we_can_close(amount_sat):
    pair = SplicePair()
    tx = disown(pair, amount_sat)
    pair.mine(tx, ends=[pair.bob])
    pair.bob.do(ev.StartForceClose(1, "by hand"))
    assert txid_of(tx) in pair.bob.published("commitment")[-1]


@pytest.mark.parametrize("name", ["alice", "bob"])
def test_a_disowned_splice_does_not_block_a_cooperative_close(name):
    pair = SplicePair()
    tx = disown(pair, -100_000)
    getattr(pair, name).do(ev.StartMutualClose(7, b"", FEERATES))
    pair.settle()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.CLOSING] * 2
    confirm(pair.bob, tx, pair.height + 1)
    assert txid_of(tx) in pair.bob.published("commitment")[-1]


def test_a_double_spend_ends_the_stall_only_once_it_is_deep():
    pair = SplicePair()
    bob = pair.bob
    disown(pair, 100_000)
    outpoint = bob.candidates[0].outpoint
    conflict(pair, [bob], MIN_CONFLICT_DEPTH - 1)
    bob.do(ev.SpliceConflicted(outpoint, 0))
    pair.mine(blocks=1)
    assert bob.channel.is_stalled
    conflict(pair, [bob], MIN_CONFLICT_DEPTH)
    assert_works(pair)
    assert outpoint in bob.channel.funding_outpoints
    pair.mine(blocks=IRREVOCABLE_BLOCKS)
    assert outpoint not in bob.channel.funding_outpoints


def test_a_double_spend_is_proved_again_after_a_restart():
    pair = SplicePair()
    disown(pair, 100_000)
    conflict(pair, [pair.bob], 1)
    pair.bob.do(ev.NodeStarted(pair.height))
    pair.mine(blocks=MIN_CONFLICT_DEPTH)
    assert pair.bob.channel.is_stalled


def test_a_splice_that_release_0_4_stored_as_disowned():
    pair = SplicePair()
    bob = pair.bob
    disown(pair, 100_000)
    (funding,) = bob.candidates
    ch = fundings.with_splice(
        bob.channel, funding, replace(funding.splice, is_aborted=False, stalled_height=0)
    )
    bob.channel = replace(ch, splicing=replace(ch.splicing, disowned_txid=funding.info.txid))
    bob.do(ev.NodeStarted(pair.height))
    assert bob.candidates[0].splice.is_disowned


def test_a_peer_that_goes_on_without_a_splice_that_nothing_can_void():
    pair = SplicePair()
    disown(pair, -100_000)
    pair.add(pair.alice)
    pair.until(pair.bob, bolt1.Error)
    assert pair.bob.published("commitment")
    assert not pair.bob.sent(bolt2.RevokeAndAck)


def test_a_peer_that_aborts_and_still_signs_for_the_splice():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.TxSignatures)
    pair.alice.outbox.clear()
    pair.bob.get(bolt2.TxAbort(pair.bob.channel.channel_id, b""))
    pair.bob.outbox.clear()
    assert pair.bob.channel.is_stalled
    assert_works(pair)
    pair.bounce()
    assert pair.bob.channel.is_usable


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_peer_that_aborts_at_a_reconnection_is_asked_whether_it_has_the_splice(is_kept):
    pair = SplicePair()
    alice, bob = pair.ends
    before = alice.channel
    pair.start(alice, 100_000)
    pair.until(alice, bolt2.TxSignatures)
    if not is_kept:
        alice.channel = before
    pair.disconnect()
    pair.reconnect()
    pair.deliver(bob)
    if is_kept:  # tx_abort in place of her tx_signatures, and she takes the echo for one
        alice.outbox[-1] = encode(bolt2.TxAbort(before.channel_id, b""))
        alice.channel = replace(alice.channel, echoed_aborts=1)
    pair.settle()
    assert len(bob.sent(bolt2.TxInitRbf)) == 1
    assert (bob.channel.is_usable, bob.channel.quiescence) == (is_kept, None)
    if is_kept:
        assert_works(pair)


def test_no_update_follows_a_reconnection_until_the_peer_shows_that_it_has_the_splice():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    pair.disconnect()
    pair.mine(blocks=2 * FORCE_CLOSE_BLOCKS)
    pair.alice.do(ev.SpliceAttemptDoubleSpent(pair.bob.candidates[0].info.txid))  # she has withdrawn it
    pair.reconnect()
    pair.deliver(pair.alice)
    assert "paused" in pair.bob.do(ev.Add(1, 1_000_000, bytes(32), pair.height + 200, ONION))[0].error
    pair.settle()
    assert_works(pair)


def test_a_double_spent_splice_blocks_neither_payments_nor_a_close():
    pair = SplicePair()
    pair.splice(pair.alice, 100_000)
    conflict(pair, pair.ends, MIN_CONFLICT_DEPTH)
    assert_works(pair)
    assert pair.bob.sent(bolt2.StartBatch), "the peer may still expect a signature for it"
    assert pair.bob.do(ev.NewBlock(pair.height)) == ()
    pair.bob.do(ev.StartMutualClose(7, b"", FEERATES))
    pair.settle()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.CLOSING] * 2


def test_the_peer_may_stop_signing_for_a_double_spent_splice():
    pair = SplicePair()
    pair.splice(pair.alice, 100_000)
    conflict(pair, pair.ends, MIN_CONFLICT_DEPTH)
    pair.alice.channel = replace(
        pair.alice.channel, splicing=replace(pair.alice.channel.splicing, candidates=())
    )
    assert_works(pair)


def test_an_echo_of_a_stray_tx_abort_does_not_go_back_and_forth():  # bolt2.tx_abort.echo
    pair = SplicePair()
    for count in (1, 2):
        pair.alice.get(bolt2.TxAbort(pair.alice.channel.channel_id, b""))
        pair.settle(until=lambda: len(pair.transcript) > 20)
        assert [len(end.sent(bolt2.TxAbort)) for end in pair.ends] == [count] * 2
        pair.bounce()


def test_a_peer_that_aborts_several_times_gets_its_echoes_up_to_a_limit():
    pair = SplicePair()
    for _ in range(2 * MAX_STRAY_ECHOES):
        pair.alice.get(bolt2.TxAbort(pair.alice.channel.channel_id, b"requested by user"))
    assert len(pair.alice.sent(bolt2.TxAbort)) == MAX_STRAY_ECHOES


@pytest.mark.parametrize("has_htlc", [False, True])
def test_only_the_peers_splice_without_htlcs_may_take_long(has_htlc):  # bolt2.stfu.timeout
    pair = SplicePair()
    if has_htlc:
        pair.add(pair.bob)
        pair.settle()
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    assert [may_last(end.channel) for end in pair.ends] == [False, not has_htlc]


def add_a_large_input(pair):
    """Alice has accepted Bob's proposal. She adds so much that he signs first, and does not check the result."""
    alice, bob = pair.ends
    attempt = alice.channel.splicing.attempt
    hers = alice.wallet.contribute(0, 2_000, is_initiator=False, sat=50_000_000)
    state, _ = construction.start(attempt.construction.parameters, hers, bytes(32), ())
    tx = None
    while tx is None:
        pair.flush(alice)
        message = decode(bob.outbox.popleft())
        if isinstance(message, bolt2.TxAbort):
            alice.get(message)
            return
        state, reply, tx = construction.receive(state, message)
        if reply is not None:
            alice.outbox.append(encode(reply))
    attempt = replace(attempt, construction=None, contribution=hers)
    alice.channel, effects = signatures.begin(alice.channel, attempt, tx, alice.keys)
    alice.take((fx.StoreChannel(), *effects))


def abort_and_acknowledge(pair):
    """Alice's tx_signatures are replaced by tx_abort, and she goes on signing commitments for the splice."""
    pair.until(pair.alice, bolt2.TxSignatures)
    pair.alice.outbox.clear()
    pair.bob.get(bolt2.TxAbort(pair.bob.channel.channel_id, b""))
    pair.bob.outbox.clear()
    pair.pay(pair.alice)


def test_the_peers_rbf_does_not_join_the_amount_of_one_splice_to_the_outputs_of_another():
    pair = SplicePair()
    alice, bob = pair.ends
    pair.start(bob, -200_000)
    pair.until(alice, bolt2.SpliceAck)
    add_a_large_input(pair)
    abort_and_acknowledge(pair)
    pair.start(bob, -10_000, 2_000, is_rbf=True)
    pair.until(alice, bolt2.TxAckRbf)
    add_a_large_input(pair)
    pair.until(bob, bolt2.TxSignatures)
    bob.outbox.pop()
    alice.do(ev.AbandonSplice("she disowns it"))
    pair.settle()
    assert bob.candidates[1].splice.is_disowned
    pair.start(alice, 100_000, 4_000, is_rbf=True)
    pair.settle()
    assert [funding.splice.shared.local_fee_sat for funding in bob.candidates[2:]] == []
    assert "that you aborted" in alice.reply.error


def test_our_fee_in_the_peers_rbf_is_at_most_what_we_agreed_to():
    pair = SplicePair()
    pair.splice(pair.bob, -100_000)
    signed = pair.bob.candidates[0].splice.shared
    parameters = replace(signed.parameters, is_initiator=False, locktime=1)
    requests.check_transaction(pair.bob.channel, replace(signed, parameters=parameters))
    dearer = replace(parameters, local_sat=parameters.local_sat - 1)
    with pytest.raises(NegotiationFailed, match="agreed to pay"):
        requests.check_transaction(pair.bob.channel, replace(signed, parameters=dearer))


def test_late_tx_signatures_do_not_let_the_peer_add_to_our_splice_in():
    """It would make us sign first, disown the splice, and ask for our inputs again under its own splice's amount."""
    pair = SplicePair()
    alice, bob = pair.ends
    pair.start(alice, -50_000)
    abort_and_acknowledge(pair)
    late = alice.sent(bolt2.TxSignatures)[-1]
    pair.start(bob, 300_000, 2_000, is_rbf=True)
    pair.until(bob, bolt2.TxAddInput)
    bob.get(late)
    add_a_large_input(pair)
    pair.settle()
    assert len(bob.sent(bolt2.TxSignatures)) == 1
    assert "no inputs or outputs of the peer" in bob.reply.error
    pair.assert_healthy()


def withdraw_and_get_signatures(pair):
    """Bob signs first, and only once Alice has withdrawn her splice-in."""
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    pair.alice.do(ev.WithdrawSplice("its order has expired"))
    pair.settle()
    assert not pair.alice.sent(bolt2.TxSignatures)
    assert pair.alice.channel.is_stalled
    return pair.bob.candidates[0].info.txid


def time_out(pair):
    for _ in range(MAX_TIMEOUTS):
        pair.alice.do(ev.QuiescenceTimedOut())
        pair.bounce()


@pytest.mark.parametrize("is_online", [False, True])
def test_a_withdrawn_splice_is_signed_only_once_it_cannot_confirm(is_online):
    pair = SplicePair()
    alice = pair.alice
    splice_txid = withdraw_and_get_signatures(pair)
    pair.mine(blocks=MAX_RESERVED_BLOCKS - 1)
    time_out(pair)
    alice.do(ev.SpliceAttemptDoubleSpent(bytes(32)))
    assert not alice.sent(bolt2.TxSignatures)
    assert not alice.sent(bolt2.TxAbort), "a peer that has signed may fail the channel for it"
    if not is_online:
        pair.disconnect()
    alice.do(ev.SpliceAttemptDoubleSpent(splice_txid))
    if not is_online:
        pair.reconnect()
    pair.settle()
    assert not alice.channel.splicing.contribution.inputs, "the peer's RBF does not get them"
    assert_works(pair)


def test_a_withdrawn_splice_that_is_never_double_spent_is_aborted():
    pair = SplicePair()
    withdraw_and_get_signatures(pair)
    pair.mine(blocks=MAX_RESERVED_BLOCKS)
    time_out(pair)
    assert pair.alice.sent(bolt2.TxAbort)
    assert not pair.alice.sent(bolt2.TxSignatures)
    assert pair.alice.channel.splicing.attempt is None


def zero_conf_pair(*, is_confirmed=True):
    pair = SplicePair()
    for end in pair.ends:
        funding = end.channel.funding if is_confirmed else replace(end.channel.funding, height=0)
        end.channel = replace(end.channel, minimum_depth=0, funding=funding)
    pair.bob.policy = replace(pair.bob.policy, zero_conf_peers=frozenset({pair.bob.channel.remote_node_id}))
    return pair


def distrust(end):
    end.policy = replace(end.policy, zero_conf_peers=frozenset())


@IN_AND_OUT
def test_trust_is_decided_for_each_splice(amount_sat):
    pair = zero_conf_pair()
    distrust(pair.bob)
    tx = pair.splice(pair.alice, amount_sat)
    pair.bounce()
    assert not pair.bob.channel.splicing.lock_sent
    pair.lock(tx)


def test_nothing_is_forwarded_against_an_unconfirmed_splice_once_trust_has_ended():
    pair = zero_conf_pair()
    tx = pair.splice(pair.alice, 100_000)
    distrust(pair.bob)
    pair.add(pair.alice)
    pair.mine(tx)
    pair.settle(until=lambda: pair.bob.channel.received)
    assert not pair.bob.channel.received[0].must_fail
    pair.bob.do(ev.FundingUnconfirmed())
    pair.add(pair.alice, seed=2)
    pair.settle()
    assert pair.bob.channel.received[1].must_fail


def test_a_locked_splice_that_is_double_spent_closes_the_channel_at_once():
    pair = zero_conf_pair()
    pair.splice(pair.alice, 100_000)
    pair.bob.do(ev.SpliceConflicted(pair.bob.channel.funding.outpoint, pair.height + 1))
    assert "double-spent" in pair.bob.channel.failure


def test_a_withdrawn_splice_is_not_locked_at_once():
    pair = zero_conf_pair()
    pair.alice.do(ev.SpliceAttemptDoubleSpent(withdraw_and_get_signatures(pair)))
    pair.settle()
    assert not pair.alice.sent(bolt2.SpliceLocked)
    assert_works(pair)


def test_a_splice_does_not_restart_the_limit_on_an_unconfirmed_funding():
    pair = zero_conf_pair(is_confirmed=False)
    pair.mine(blocks=ZERO_CONF_BLOCKS - 1 - pair.bob.channel.unconfirmed_blocks)
    pair.splice(pair.alice, 100_000)
    assert (pair.bob.channel.splicing.index, pair.bob.channel.is_funding_overdue) == (1, False)
    pair.mine(blocks=1)
    assert [end.channel.is_funding_overdue for end in pair.ends] == [True, True]


@pytest.mark.parametrize("is_locked", [False, True])
def test_an_opener_that_splices_out_down_to_its_reserve_can_be_paid(is_locked):
    pair = SplicePair()
    alice, bob = pair.ends
    pair.pay(alice, 550_000_000)
    alice.policy = replace(alice.policy, fee_spike_factor=0)  # as a peer that keeps no buffer
    tx = pair.splice(alice, -38_500)
    if is_locked:
        pair.lock(tx)
    assert limits.spendable_msat(alice.channel, alice.policy) < 500_000
    assert limits.spendable_msat(bob.channel, bob.policy) > 900_000_000
    pair.pay(bob, 100_000_000, seed=2)
    assert_works(pair)


def test_the_fee_of_our_htlc_stays_out_of_the_reserve_of_a_channel_without_a_splice():
    pair = SplicePair(push_msat=988_000_000)
    assert "could not pay" in pair.bob.do(ev.Add(1, 10_000_000, bytes(32), HEIGHT + 200, ONION))[0].error


@pytest.mark.parametrize("is_rbf", [False, True])
@pytest.mark.parametrize("is_unconfirmed", [False, True])
def test_the_peer_requires_confirmed_inputs(is_rbf, is_unconfirmed):  # bolt2.tx_add_input.our_confirmed
    pair = SplicePair()
    alice, bob = pair.ends
    if is_rbf:
        pair.splice(alice, 100_000)
    ours = alice.wallet.contribute(100_000, 2_000, is_initiator=True, has_shared_input=True)
    alice.do(ev.StartSplice(42, 100_000, 2_000, replace(ours, has_unconfirmed_input=is_unconfirmed), is_rbf))
    pair.until(bob, bolt2.TxAckRbf if is_rbf else bolt2.SpliceAck)
    pair.alter(bob, require_confirmed_inputs=True)
    pair.settle()
    assert len(bob.candidates) == is_rbf + (not is_unconfirmed)
    assert alice.channel.splicing.peer_requires_confirmed is is_unconfirmed
    pair.assert_healthy()
