"""Single cases of BOLT 5 that cost other implementations money, each by name."""

import pytest
from channel_pair import ANCHORS, Pair, preimage
from claim_checks import CLOSED_AT, WALLET, accepted
from claim_steps import TYPES, confirm, later, pending, whats
from msgspec.structs import replace

from lnsim.chain.model import ChainUtxo
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import (
    SIGHASH_ALL,
    SIGHASH_SINGLE_ANYONECANPAY,
    Transaction,
    TxIn,
    TxOut,
    parse,
    weight,
)
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.model import ChannelLifecycle
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS, SETTLED_BLOCKS
from node.feebump.claim_fees import BUDGET_PERCENT, LAST_BUDGET_PERCENT, TARGETS, feerate_per_kw
from node.wire import bolt2

ESTIMATES = dict.fromkeys(TARGETS, 2_000)


# bolt5.htlcs.read_preimage, bolt5.revoked.second_stage, bolt5.revoked.invalidated
@TYPES
def test_a_cheaters_htlc_transactions_are_punished_in_their_turn(engine, kind):
    """The peer was faster with its HTLC transactions: what they pay waits for its delay, and we do not."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    pair.add(bob, 50_000_000, seed=2)
    (htlc_id,) = pending(pair, 60_000_000)
    cheater = replace(bob.channel)  # a frozen value is all that it takes
    revoked = published(cheater, bob.keys)
    pair.fulfill(bob, htlc_id)
    pair.fail(alice, 0)
    pair.settle()

    confirm(alice, revoked)
    assert whats(alice) == ["penalty", "penalty", "penalty", "to_remote"]
    bob.channel = cheater
    bob.do(ev.Fulfill(htlc_id, preimage(1)))
    confirm(bob, revoked)
    for claim in claims(bob.channel, bob.keys):
        if claim.pays is None:
            continue
        spent = TxIn(claim.txid, claim.output_index, claim.sequence)
        # BOLT 3 lets it have other inputs and outputs; what counts is the place
        bare = Transaction(2, (spent,), (claim.pays,), claim.locktime).serialize()
        alice.do(
            ev.OutputSpent(claim.output_index, signed(bob.channel, bob.keys, claim, bare, 0), CLOSED_AT + 1)
        )
    assert whats(alice) == ["htlc_penalty", "htlc_penalty", "penalty", "to_remote"]
    for claim in claims(alice.channel, alice.keys):
        if claim.what != "htlc_penalty":
            continue
        (second,) = [each for each in alice.channel.spent.second if each.txid == claim.txid]
        assert claim.deadline_height < second.height + alice.channel.local.to_self_delay
        bare = Transaction(2, (TxIn(*claim.outpoint),), (TxOut(claim.sat, WALLET),), 0).serialize()
        tx = signed(alice.channel, alice.keys, claim, bare, 0)
        assert not engine.refused_inputs(tx, [ChainUtxo(claim.sat, p2wsh(claim.script), CLOSED_AT, False)])
    assert alice.told(fx.HtlcFulfilled)[-1].preimage == preimage(1), (
        "and its preimage is worth the upstream HTLC"
    )


def test_each_of_two_identical_htlcs_is_failed_upstream_once():
    """Same hash, same amount, same expiry: two forwards, of which each owes its own upstream HTLC an answer."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    twins = pending(pair, 20_000_000, 20_000_000)
    confirm(alice, published(bob.channel, bob.keys))
    found = [claim for claim in claims(alice.channel, alice.keys) if claim.htlc_id is not None]
    assert sorted(claim.htlc_id for claim in found) == twins
    assert len({claim.output_index for claim in found}) == 2
    timeout = Transaction(2, (TxIn(*found[0].outpoint, witness=(b"s", b"", b"s")),), (TxOut(1, WALLET),), 0)
    alice.do(ev.OutputSpent(found[0].output_index, timeout.serialize(), CLOSED_AT + 1))
    later(alice, CLOSED_AT + SETTLED_BLOCKS - alice.channel.height)
    assert [effect.htlc_id for effect in alice.told(fx.HtlcFailed)] == [found[0].htlc_id]
    later(alice, 50)
    assert len(alice.told(fx.HtlcFailed)) == 1


def test_what_was_fulfilled_is_never_failed_whichever_commitment_comes():  # bolt5.htlcs.absent_fulfilled
    """The excessive failback: the HTLC is gone from the confirmed commitment because it was paid."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    pair.fulfill(bob, htlc_id)
    for steps in range(8):
        pair.settle(until=lambda steps=steps: len(pair.transcript) > steps + 12)
        for commitment in (published(bob.channel, bob.keys), published(alice.channel, alice.keys)):
            before, log = alice.channel, list(alice.log)
            confirm(alice, commitment)
            later(alice, 60)
            told = alice.log[len(log) :]
            if any(isinstance(effect, fx.HtlcFulfilled) for effect in log):
                assert not any(isinstance(effect, fx.HtlcFailed) for effect in told)
            alice.channel, alice.log = before, log


def test_a_reorganisation_brings_another_commitment_and_with_it_other_claims():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    revoked = published(bob.channel, bob.keys)
    pending(pair, 20_000_000)
    confirm(alice, revoked)
    assert whats(alice) == ["penalty", "to_remote"]
    confirm(alice, published(bob.channel, bob.keys))
    assert whats(alice) == ["timeout", "to_remote"]
    confirm(alice, published(alice.channel, alice.keys))
    assert whats(alice) == ["htlc_timeout", "to_local"]


def test_a_preimage_after_our_timeout_was_undone_is_worth_the_upstream_htlc():  # bolt5.general.reorganisation
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    confirm(alice, published(bob.channel, bob.keys))
    (claim,) = [claim for claim in claims(alice.channel, alice.keys) if claim.htlc_id == htlc_id]
    ours = Transaction(2, (TxIn(*claim.outpoint, witness=(b"s", b"", b"s")),), (TxOut(1, WALLET),), 0)
    alice.do(ev.OutputSpent(claim.output_index, ours.serialize(), CLOSED_AT + 1))
    later(alice, 3)
    alice.do(ev.OutputUnspent(claim.output_index))
    assert "timeout" in whats(alice)
    theirs = Transaction(
        2, (TxIn(*claim.outpoint, witness=(b"", b"s", b"s", preimage(1), b"s")),), (TxOut(1, WALLET),), 0
    )
    alice.do(ev.OutputSpent(claim.output_index, theirs.serialize(), 0))
    assert [effect.htlc_id for effect in alice.told(fx.HtlcFulfilled)] == [htlc_id]
    alice.do(ev.OutputSpent(claim.output_index, theirs.serialize(), CLOSED_AT + 4))
    later(alice, 30)
    assert not alice.told(fx.HtlcFailed)


def test_after_a_loss_of_data_our_balance_is_found_on_a_commitment_that_we_never_knew():  # bolt5.theirs.lost
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    old = alice.channel
    for seed in range(3):
        (htlc_id,) = pending(pair, 20_000_000, seed=seed)
        pair.fulfill(bob, htlc_id, seed)
        pair.settle()
    alice.channel = old
    confirm(alice, published(bob.channel, bob.keys))
    assert alice.channel.spent.kind == "future"
    assert "may be lost" in alice.told(fx.ForceClosed)[-1].reason
    assert whats(alice) == ["to_remote"]
    later(alice, 200)
    assert not alice.told(fx.HtlcFailed)


# bolt5.general.unknown_spend
@pytest.mark.parametrize("is_closed", [False, True], ids=["in use", "closed by force before"])
def test_a_spend_that_nobody_can_have_made_ends_the_channel_and_raises_nothing(is_closed):
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    if is_closed:
        alice.do(ev.StartForceClose(7, "before"))
    funding = alice.channel.funding
    stolen = Transaction(2, (TxIn(funding.txid, funding.output_index),), (TxOut(1, b"\x51"),), 0)
    confirm(alice, stolen.serialize())
    assert (alice.channel.spent.kind, alice.channel.phase) == ("unknown", ChannelLifecycle.FORCE_CLOSED)
    assert whats(alice) == []
    assert "may be lost" in alice.told(fx.ForceClosed)[-1].reason


def test_the_channel_is_history_when_nothing_can_come_back():  # bolt5.general.resolve
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    confirm(alice, published(bob.channel, bob.keys))
    (claim,) = claims(alice.channel, alice.keys)
    ours = Transaction(2, (TxIn(*claim.outpoint, witness=(b"s", b"s")),), (TxOut(1, WALLET),), 0)
    later(alice, 300)
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED, "our balance is still out there"
    alice.do(ev.OutputSpent(claim.output_index, ours.serialize(), alice.channel.height))
    later(alice, IRREVOCABLE_BLOCKS - 2)
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
    later(alice, 1)
    assert alice.channel.phase is ChannelLifecycle.CLOSED
    assert alice.told(fx.ChannelFullyClosed)


def test_an_htlc_that_the_chain_says_nothing_of_ends_with_its_channel():
    """We published an old state: whoever offered it is told in the end, and only then, for a preimage may come."""
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    old = published(alice.channel, alice.keys)
    (htlc_id,) = pending(pair, 60_000_000)
    expiry = alice.channel.offered[htlc_id].cltv_expiry
    confirm(alice, old)
    assert alice.channel.spent.kind == "own_old"
    (claim,) = claims(alice.channel, alice.keys)
    punished = Transaction(2, (TxIn(*claim.outpoint, witness=(b"s", b"s")),), (TxOut(1, WALLET),), 0)
    alice.do(ev.OutputSpent(claim.output_index, punished.serialize(), CLOSED_AT + 1))
    later(alice, expiry + IRREVOCABLE_BLOCKS - 2 - alice.channel.height)
    assert not alice.told(fx.HtlcFailed)
    later(alice, 1)
    assert [failed.htlc_id for failed in alice.told(fx.HtlcFailed)] == [htlc_id]
    assert alice.channel.phase is ChannelLifecycle.CLOSED


# bolt5.revoked.htlcs
def test_a_revoked_commitment_full_of_htlcs_is_taken_whole(engine):
    pair = Pair().ready(ANCHORS, funding_sat=10_000_000, push_msat=5_000_000_000)
    alice, bob = pair.ends
    for seed in range(60):
        pair.add(alice, 3_000_000 + seed * 1_000, seed=seed)
        pair.add(bob, 4_000_000 + seed * 1_000, seed=100 + seed)
    pair.settle()
    revoked = published(bob.channel, bob.keys)
    pair.fulfill(bob, 0, 0)
    pair.settle()
    confirm(alice, revoked)
    found = claims(alice.channel, alice.keys)
    assert len(found) == 122
    outputs = parse(revoked).outputs
    assert all(accepted(engine, alice, claim, outputs) for claim in found[::10])


def test_the_bid_rises_with_the_deadline_up_to_what_the_claim_is_worth():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    pending(pair, 50_000_000)
    confirm(alice, published(bob.channel, bob.keys))
    (claim,) = [claim for claim in claims(alice.channel, alice.keys) if claim.htlc_id is not None]
    bare = Transaction(2, (TxIn(*claim.outpoint),), (TxOut(claim.sat, WALLET),), 0).serialize()
    size = weight(signed(alice.channel, alice.keys, claim, bare, 0))
    deadline = claim.deadline_height
    bids = [feerate_per_kw(claim, size, height, ESTIMATES) for height in range(deadline - 60, deadline + 1)]
    assert bids == sorted(bids)
    assert bids[0] == ESTIMATES[24]
    assert bids[-10] * size // 1_000 <= claim.sat * BUDGET_PERCENT // 100
    assert bids[-1] * size // 1_000 > claim.sat * (LAST_BUDGET_PERCENT - 5) // 100
    dear = dict.fromkeys(TARGETS, 10**9)
    assert feerate_per_kw(claim, size, deadline - 60, dear) is None, "left until it is worth its fee"


def test_a_preimage_is_not_shown_for_an_htlc_that_it_was_not_decided_for():  # bolt5.htlcs.own_preimage
    """Another HTLC with the same hash may be a probe (BOLT 5: not for what we forward)."""
    pair = Pair().ready(ANCHORS)
    bob = pair.bob
    first, second = pending(pair, 20_000_000, 21_000_000)
    bob.do(ev.Fulfill(first, preimage(1)))
    confirm(bob, published(bob.channel, bob.keys))
    shown = [claim for claim in claims(bob.channel, bob.keys) if claim.what == "htlc_success"]
    assert [claim.sat for claim in shown] == [20_000]
    assert second in bob.channel.received


def test_an_htlc_that_was_never_committed_is_left_to_time_out():  # bolt5.htlcs.uncommitted
    """Only the last node of a payment would know its preimage already."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    pair.add(alice, 20_000_000, seed=1)
    pair.settle(until=lambda: bool(bob.sent(bolt2.RevokeAndAck)))
    assert not bob.told(fx.HtlcLockedIn)
    bob.do(ev.Fulfill(0, preimage(1)))
    confirm(bob, published(bob.channel, bob.keys))
    assert bob.channel.received, "it is in the commitment"
    bob.do(ev.Fulfill(0, preimage(1)))
    assert whats(bob) == ["to_local"]


# bolt5.htlc_txs.their_signature, bolt5.htlc_txs.our_signature
def test_nothing_can_be_added_to_an_htlc_transaction_that_we_signed():
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    pending(pair, 20_000_000)
    confirm(alice, published(alice.channel, alice.keys))
    (claim,) = [claim for claim in claims(alice.channel, alice.keys) if claim.pays]
    bare = Transaction(2, (TxIn(*claim.outpoint, claim.sequence),), (claim.pays,), claim.locktime)
    witness = parse(signed(alice.channel, alice.keys, claim, bare.serialize(), 0)).inputs[0].witness
    assert [signature[-1] for signature in witness[1:3]] == [SIGHASH_SINGLE_ANYONECANPAY, SIGHASH_ALL]
