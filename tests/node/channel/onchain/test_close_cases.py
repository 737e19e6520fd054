"""Force close cases of the pure channel, each under its name in `docs/develop/onchain-cases.md`."""

import pytest
from channel_pair import ANCHORS, FEATURES, FEERATES, HEIGHT, ONION, SIMPLE_CLOSE, STATIC, End, Pair, preimage
from claim_checks import CLOSED_AT, WALLET, accepted
from claim_steps import TYPES, confirm, later, pending, whats
from msgspec.structs import replace

from lnsim.chain.model import ChainUtxo
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.closing.model import ClosingFeerates
from node.channel.commitments import published
from node.channel.feerates import with_recent_feerates
from node.channel.model import ChannelLifecycle
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims, with_upstream_deadline
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS, SMALL_OUTPUT_WAIT_BLOCKS
from node.channel.parameters import ChannelAcceptanceLimits
from node.crypto.hashes import sha256
from node.feebump.claim_fees import TARGETS, cpfp_feerate_per_kw, feerate_per_kw
from node.wire import bolt1, bolt2


@TYPES
@pytest.mark.parametrize("whose", ["ours", "theirs"])
@pytest.mark.parametrize(
    "amounts_msat", [(200_000, 90_000_000), (20_000_000, 90_000_000), (90_000_000, 20_000_000)]
)
def test_of_two_with_one_hash_the_right_one_is_taken(kind, whose, amounts_msat):
    """A peer adds a small one that nobody decides: it must not stand for the large one that is ours."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    ids = pending(pair, *amounts_msat)
    fulfilled = ids[amounts_msat.index(90_000_000)]
    commitment = published(*((bob.channel, bob.keys) if whose == "ours" else (alice.channel, alice.keys)))
    bob.do(ev.Fulfill(fulfilled, preimage(1)))
    confirm(bob, commitment)
    assert [claim.sat for claim in claims(bob.channel, bob.keys) if "success" in claim.what] == [90_000]


def take(end, names=(), *, foreign: int = 0, sat: int = 1_000) -> Transaction:
    """One transaction for all that this side can have of these kinds; `foreign` other inputs and outputs come first."""
    found = [claim for claim in claims(end.channel, end.keys) if not names or claim.what in names]
    inputs = [TxIn(sha256(b"%d" % n), n, witness=(b"s", b"p")) for n in range(foreign)]
    inputs += [TxIn(claim.txid, claim.output_index, claim.sequence) for claim in found]
    outputs = [TxOut(sat, WALLET)] * foreign + [claim.pays or TxOut(claim.sat, WALLET) for claim in found]
    locktime = max((claim.locktime for claim in found), default=0)
    tx = Transaction(2, tuple(inputs), tuple(outputs), locktime).serialize()
    for place, claim in enumerate(found, foreign):
        tx = signed(end.channel, end.keys, claim, tx, place)
    return parse(tx)


def spent_by(end, tx: Transaction, height: int) -> None:
    """This side hears of it, output by output."""
    for each in tx.inputs:
        if each.txid == end.channel.spent.txid:
            end.do(ev.OutputSpent(each.vout, tx.serialize(), height))


def half_signed(pair: Pair) -> None:
    """Bob has Alice's signature for an HTLC, and his answer does not arrive."""
    pair.add(pair.alice, 30_000_000)
    pair.alice.do(ev.SignCommitment())
    while pair.alice.outbox:
        pair.deliver(pair.alice)
    assert pair.bob.sent(bolt2.RevokeAndAck)


@TYPES
def test_a_commitment_that_was_just_signed_is_one_of_two(kind):
    """His answer is lost: either of his commitments may come, and neither is a fraud."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    before = published(bob.channel, bob.keys)
    half_signed(pair)
    confirm(alice, published(bob.channel, bob.keys))
    assert (alice.channel.spent.kind, whats(alice)) == ("remote_next", ["timeout", "to_remote"])
    confirm(alice, before)
    assert (alice.channel.spent.kind, whats(alice)) == ("remote", ["to_remote"])


@pytest.mark.parametrize("features", [FEATURES, SIMPLE_CLOSE], ids=["closing_signed", "simple_close"])
def test_any_close_that_both_have_signed_leaves_nothing_to_claim(features):
    """Each fee that was agreed on, and each side's own variant, is as good as the other."""
    pair = Pair(features=features).ready()
    alice = pair.alice
    for command, feerate in enumerate((1_000, 2_000)):
        alice.do(ev.StartMutualClose(command, b"", ClosingFeerates(feerate, feerate, 4 * feerate)))
        pair.settle()
        pair.disconnect()
        pair.reconnect()
        pair.settle()
    signed_by_both = {e.tx for end in pair.ends for e in end.told(fx.PublishTx) if e.why == "mutual close"}
    assert signed_by_both
    for tx in signed_by_both:
        confirm(alice, tx)
        assert (alice.channel.spent.kind, whats(alice)) == ("mutual", [])
        assert alice.channel.phase is ChannelLifecycle.CLOSING


def test_a_mutual_close_is_undone_and_a_revoked_commitment_comes():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    revoked = published(bob.channel, bob.keys)
    pending(pair, 20_000_000)
    pair.fulfill(bob, 0)
    pair.settle()
    alice.do(ev.StartMutualClose(5, b"", FEERATES))
    pair.settle()
    close = alice.told(fx.PublishTx)[-1].tx
    confirm(alice, close)
    later(alice, 3)
    alice.do(ev.FundingSpent(close, 0))
    confirm(alice, revoked)
    assert whats(alice) == ["penalty", "to_remote"]


@pytest.mark.parametrize("foreign", [0, 3])
def test_five_claims_in_one_transaction_are_five_preimages(foreign):
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    ids = [pair.add(alice, 20_000_000, seed) for seed in range(5)]
    pair.settle()
    commitment = published(bob.channel, bob.keys)
    for end in pair.ends:
        confirm(end, commitment)
    for seed, htlc_id in enumerate(ids):
        bob.do(ev.Fulfill(htlc_id, preimage(seed)))
    alice.do(ev.OutputSpent(2, take(bob, ["htlc_success"], foreign=foreign).serialize()))
    assert {(e.htlc_id, e.preimage) for e in alice.told(fx.HtlcFulfilled)} == {
        (htlc_id, preimage(seed)) for seed, htlc_id in enumerate(ids)
    }


@TYPES
@pytest.mark.parametrize("whose", ["ours", "theirs"])
def test_a_preimage_that_comes_late_makes_a_claim_beside_those_that_were_there(kind, whose):
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    first, second = pending(pair, 20_000_000), pending(pair, 30_000_000, seed=2)
    holder = bob if whose == "ours" else alice
    commitment = published(holder.channel, holder.keys)
    bob.do(ev.Fulfill(first[0], preimage(1)))
    confirm(bob, commitment)
    (name,) = {"htlc_success", "success"} & set(whats(bob))
    spent_by(bob, take(bob, [name]), CLOSED_AT + 1)
    later(bob, 20)
    assert name not in whats(bob)
    bob.do(ev.Fulfill(second[0], preimage(2)))
    (claim,) = [claim for claim in claims(bob.channel, bob.keys) if claim.what == name]
    assert claim.sat == 30_000


def test_a_received_htlc_without_preimage_is_left_to_the_peer():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    commitment = published(alice.channel, alice.keys)
    for end in pair.ends:
        confirm(end, commitment)
    assert whats(bob) == ["to_remote"]
    spent_by(bob, take(bob), CLOSED_AT + 1)
    expiry = bob.channel.received[htlc_id].cltv_expiry
    spent_by(bob, take(alice, ["htlc_timeout"]), expiry + 1)
    later(bob, expiry + IRREVOCABLE_BLOCKS - bob.channel.height)
    assert bob.told(fx.ReceivedHtlcRemoved) == [fx.ReceivedHtlcRemoved(htlc_id, fulfilled=False)]
    assert bob.channel.phase is ChannelLifecycle.CLOSED


@pytest.mark.parametrize("fate", ["both time out", "one is taken"])
def test_twins_of_two_forwards_are_told_each_by_its_own_fate(fate):
    """Once the preimage is out, it is worth both HTLCs upstream, and none of them is failed."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    twins = pending(pair, 20_000_000, 20_000_000)
    commitment = published(bob.channel, bob.keys)
    for end in pair.ends:
        confirm(end, commitment)
    expiry = alice.channel.offered[twins[0]].cltv_expiry
    if fate == "one is taken":
        bob.do(ev.Fulfill(twins[1], preimage(1)))
        spent_by(alice, take(bob, ["htlc_success"]), CLOSED_AT + 5)
    spent_by(alice, take(alice, ["timeout"]), expiry + 1)
    later(alice, expiry + 20 - alice.channel.height)
    told = [e.htlc_id for e in alice.told(fx.HtlcFulfilled if fate == "one is taken" else fx.HtlcFailed)]
    assert sorted(told) == twins
    assert not (alice.told(fx.HtlcFulfilled) and alice.told(fx.HtlcFailed))


@TYPES
def test_one_hash_with_two_expiries_has_two_transactions(engine, kind):
    pair = Pair().ready(kind)
    alice = pair.alice
    for expiry in (HEIGHT + 150, HEIGHT + 120):
        pair.add(alice, 20_000_000, expiry=expiry)
    pair.settle()
    commitment = published(alice.channel, alice.keys)
    confirm(alice, commitment)
    found = [claim for claim in claims(alice.channel, alice.keys) if claim.what == "htlc_timeout"]
    assert {claim.locktime for claim in found} == {HEIGHT + 150, HEIGHT + 120}
    assert all(accepted(engine, alice, claim, parse(commitment).outputs) for claim in found)


@pytest.mark.parametrize("is_known", [False, True], ids=["without preimage", "with preimage"])
def test_an_htlc_without_any_output_is_decided_at_once(is_known):
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 200_000)
    alice.do(ev.StartForceClose(7, "now"))
    if is_known:  # it crossed our failure
        alice.do(ev.MessageReceived(bolt2.UpdateFulfillHtlc(bob.channel.channel_id, htlc_id, preimage(1))))
    later(alice, 1)
    failed, fulfilled = alice.told(fx.HtlcFailed), alice.told(fx.HtlcFulfilled)
    assert [e.htlc_id for e in (fulfilled if is_known else failed)] == [htlc_id]
    assert not (failed and fulfilled)
    confirm(alice, published(alice.channel, alice.keys))
    later(alice, 20)
    assert len(alice.told(fx.HtlcFailed)) == (not is_known), "told once"


def test_a_peers_error_fails_nothing_that_it_fulfilled():
    """As its own commitment would: the HTLC has left ours, and was paid."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    pair.fulfill(bob, htlc_id)
    pair.settle(until=lambda: bool(alice.sent(bolt2.RevokeAndAck)[1:]))
    alice.do(ev.MessageReceived(bolt1.Error(alice.channel.channel_id, b"I am out")))
    confirm(alice, published(alice.channel, alice.keys))
    later(alice, 300)
    assert [e.htlc_id for e in alice.told(fx.HtlcFulfilled)] == [htlc_id]
    assert not alice.told(fx.HtlcFailed)


@TYPES
@pytest.mark.parametrize("which", ["first", "newest"])
def test_the_first_and_the_newest_revoked_commitment_are_taken_alike(engine, kind, which):
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    old = {bob.channel.local_commit.number: published(bob.channel, bob.keys)}
    for seed in range(3):
        (htlc_id,) = pending(pair, 20_000_000, seed=seed)
        old[bob.channel.local_commit.number] = published(bob.channel, bob.keys)
        pair.fulfill(bob, htlc_id, seed)
        pair.settle()
    revoked = old[min(old) if which == "first" else max(old)]
    confirm(alice, revoked)
    assert alice.channel.spent.kind == "revoked"
    assert whats(alice).count("penalty") == (1 if which == "first" else 2)
    outputs = parse(revoked).outputs
    assert all(accepted(engine, alice, claim, outputs) for claim in claims(alice.channel, alice.keys))


def test_a_cheaters_aggregated_transaction_is_punished_output_by_output(engine):
    """What it pays where others have put inputs of their own is at odd places."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    ids = [pair.add(alice, 20_000_000 + seed, seed) for seed in range(4)]
    pair.settle()
    cheater = bob.channel
    revoked = published(cheater, bob.keys)
    for seed, htlc_id in enumerate(ids):
        pair.fulfill(bob, htlc_id, seed)
    pair.settle()
    confirm(alice, revoked)
    bob.channel = cheater
    for seed, htlc_id in enumerate(ids):
        bob.do(ev.Fulfill(htlc_id, preimage(seed)))
    confirm(bob, revoked)
    aggregate = take(bob, ["htlc_success"], foreign=2)
    spent_by(alice, aggregate, CLOSED_AT + 1)
    found = [claim for claim in claims(alice.channel, alice.keys) if claim.what == "htlc_penalty"]
    assert [claim.output_index for claim in found] == [2, 3, 4, 5]
    for claim in found:
        bare = Transaction(2, (TxIn(*claim.outpoint),), (TxOut(claim.sat, WALLET),), 0).serialize()
        paid = aggregate.outputs[claim.output_index]
        coin = ChainUtxo(paid.sat, paid.script, CLOSED_AT + 1, False)
        assert not engine.refused_inputs(signed(alice.channel, alice.keys, claim, bare, 0), [coin])


@TYPES
@pytest.mark.parametrize("whose", ["ours", "theirs"])
def test_a_fulfilment_that_is_half_signed_is_claimed_and_a_failure_is_not(kind, whose):
    """Our removal is in one commitment, and the other one is confirmed."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    paid, refused = pending(pair, 20_000_000), pending(pair, 30_000_000, seed=2)
    holder = bob if whose == "ours" else alice
    commitment = published(holder.channel, holder.keys)
    pair.fulfill(bob, paid[0])
    pair.fail(bob, refused[0])
    bob.do(ev.SignCommitment())
    confirm(bob, commitment)
    assert [claim.sat for claim in claims(bob.channel, bob.keys) if "success" in claim.what] == [20_000]


def test_what_is_not_worth_its_fee_waits_for_lower_fees_and_not_for_ever():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    pending(pair, 2_000_000)
    confirm(alice, published(bob.channel, bob.keys))
    (claim,) = [claim for claim in claims(alice.channel, alice.keys) if claim.what == "timeout"]
    assert feerate_per_kw(claim, 547, alice.channel.height, dict.fromkeys(TARGETS, 12_500)) is None
    assert feerate_per_kw(claim, 547, alice.channel.height, dict.fromkeys(TARGETS, 253)) == 253
    spent_by(alice, take(alice, ["to_remote"]), CLOSED_AT + 1)
    later(alice, SMALL_OUTPUT_WAIT_BLOCKS - 100)
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
    later(alice, 400)
    assert alice.channel.phase is ChannelLifecycle.CLOSED
    assert len(alice.told(fx.HtlcFailed)) == 1


def test_a_commitment_is_hurried_when_estimates_are_wrong():
    """They say that the least is enough, and no block takes it."""
    low = dict.fromkeys(TARGETS, 253)
    rates = [
        cpfp_feerate_per_kw(1_000_000, HEIGHT, 2_500, height, low)
        for height in range(HEIGHT - 60, HEIGHT + 5)
    ]
    assert rates == sorted(rates)
    assert rates[0] == 253
    assert rates[-1] == 200_000, "half of what is at stake"


@pytest.mark.parametrize("whose", ["offered", "received"])
def test_a_peer_that_raises_the_fee_does_not_make_a_close_too_dear(whose):
    """It opened the channel, and says what commitments cost: that must not be the measure of what we let it keep."""
    hostile = End("alice", ChannelAcceptanceLimits(max_fee_ppm=1_000_000))
    pair = Pair(hostile, End("bob", with_recent_feerates(ChannelAcceptanceLimits(), [1_000]))).ready(
        ANCHORS, funding_sat=10_000_000, push_msat=5_000_000_000
    )
    alice, bob = pair.ends
    payer, payee = (bob, alice) if whose == "offered" else (alice, bob)
    htlc_id = pair.add(payer, 150_000_000)
    pair.settle()
    alice.do(ev.ProposeFeerate(200_000))
    pair.settle()
    assert bob.channel.local_commit.feerate_per_kw == 200_000
    pair.disconnect()
    if payee is bob:
        bob.do(ev.Fulfill(htlc_id, preimage(1)))
    later(bob, HEIGHT + 200 + 3 - bob.channel.height)
    assert bob.channel.phase is ChannelLifecycle.FORCE_CLOSED


@TYPES
def test_who_named_our_key_as_its_own_is_punished_all_the_same(kind):
    """Its commitments pay us by a key that it calls its own, as our old ones would pay it."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    cheater = bob.channel
    pending(pair, 20_000_000)
    ours = alice.channel.local.payment_basepoint
    alice.channel = replace(alice.channel, remote=replace(alice.channel.remote, payment_basepoint=ours))
    revoked = published(replace(cheater, local=replace(cheater.local, payment_basepoint=ours)), bob.keys)
    confirm(alice, revoked)
    assert alice.channel.spent.kind == "revoked"
    assert "penalty" in whats(alice)


@pytest.mark.parametrize("thief", ["alice", "bob"])
def test_nobody_calls_a_key_of_ours_its_own(thief):
    """As opener it would have to know ours beforehand; as accepter it has just read them."""
    pair = Pair()
    other = pair.other(getattr(pair, thief))
    getattr(pair, thief).keys = replace(
        getattr(pair, thief).keys, payment_base_secret=other.keys.payment_base_secret
    )
    pair.open()
    pair.settle()
    assert other.channel is None or other.channel.phase is ChannelLifecycle.FORGOTTEN
    assert (
        b"payment_basepoint is ours"
        in [message.data for end in pair.ends for message in end.sent(bolt1.Error)]
        or other.channel is None
    )


@TYPES
@pytest.mark.parametrize("whose", ["ours", "theirs"])
def test_a_preimage_after_a_failure_that_was_never_final_is_worth_the_htlc(kind, whose):
    """We had given it up to keep the channel, which was closed all the same; and then the preimage came."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    pair.fail(bob, htlc_id)
    pair.disconnect()
    bob.do(ev.StartForceClose(7, "the peer is away"))
    holder = bob if whose == "ours" else alice
    confirm(bob, published(holder.channel, holder.keys))
    assert not any("success" in what for what in whats(bob))
    bob.do(ev.Fulfill(htlc_id, preimage(1)))
    assert any("success" in what for what in whats(bob))


def test_the_preimage_of_forwards_that_failed_upstream_counts_only_for_the_output_that_it_takes():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    taken, twin = pending(pair, 20_000_000, 30_000_000)
    commitment = published(alice.channel, alice.keys)
    for end in pair.ends:
        confirm(end, commitment)
    for htlc_id in (taken, twin):
        alice.do(ev.HtlcFailedUpstream(htlc_id))
    bob.do(ev.Fulfill(taken, preimage(1)))
    success = take(bob, ["success"])

    alice.do(ev.MessageReceived(bolt2.UpdateFulfillHtlc(alice.channel.channel_id, taken, preimage(1))))
    spent_by(alice, success, 0)
    assert not alice.told(fx.HtlcFulfilled)

    spent_by(alice, success, CLOSED_AT + 1)
    assert [effect.htlc_id for effect in alice.told(fx.HtlcFulfilled)] == [taken]
    (timeout,) = [claim for claim in claims(alice.channel, alice.keys) if claim.htlc_id == twin]
    assert with_upstream_deadline(alice.channel, timeout, lambda _: False).is_failed_upstream


def test_a_transaction_that_takes_a_hundred_htlcs_is_read_once():
    """It may be as large as a block allows, and each of its HTLCs asks for it."""
    pair = Pair().ready(ANCHORS, funding_sat=10_000_000, push_msat=5_000_000_000)
    alice, bob = pair.ends
    for seed in range(100):
        pair.add(alice, 10_000_000, seed)
    pair.settle()
    commitment = published(bob.channel, bob.keys)
    for end in pair.ends:
        confirm(end, commitment)
    for seed in range(100):
        bob.do(ev.Fulfill(seed, preimage(seed)))
    aggregate = take(bob, ["htlc_success"], foreign=500)
    before = parse.cache_info().misses
    spent_by(alice, aggregate, CLOSED_AT + 1)
    assert len(alice.told(fx.HtlcFulfilled)) == 100
    assert parse.cache_info().misses - before <= 2, "this one, and the commitment"


def test_an_absurd_estimate_costs_no_htlc():
    """bitcoind says that no fee is enough: what is due is bid for all the same, since nothing is lost by it."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    pending(pair, 20_000_000)
    confirm(alice, published(bob.channel, bob.keys))
    (claim,) = [claim for claim in claims(alice.channel, alice.keys) if claim.what == "timeout"]
    absurd = dict.fromkeys(TARGETS, 10**9)
    bids = [feerate_per_kw(claim, 547, claim.deadline_height - left, absurd) for left in (100, 30, 3)]
    assert bids == [None, 20_000 * 500 // 547, 20_000 * 950 // 547]


def test_nothing_is_entrusted_to_a_commitment_that_no_block_would_take():
    """Without anchors only its opener can raise what it pays. It does not, and waits for an HTLC to run out."""
    rising = with_recent_feerates(ChannelAcceptanceLimits(), [40_000])
    pair = Pair().ready(STATIC, feerate_per_kw=2_500)
    alice, bob = pair.ends
    bob.policy = rising
    pair.add(alice, 20_000_000)
    pair.settle()
    assert bob.told(fx.HtlcLockedIn)[0].htlc.must_fail
    refused = bob.do(ev.Add(7, 20_000_000, sha256(b"hash"), HEIGHT + 100, ONION))
    assert "fee rate" in refused[0].error
    pair = Pair().ready(ANCHORS, feerate_per_kw=2_500)
    pair.bob.policy = rising
    pair.add(pair.alice, 20_000_000)
    pair.settle()
    assert not pair.bob.told(fx.HtlcLockedIn)[0].htlc.must_fail, "an anchor brings the rest"


@TYPES
def test_a_preimage_is_read_from_a_commitment_that_alone_has_the_htlc(kind):
    """Bob fails it and has it signed out of Alice's commitment, but never revokes his own."""
    pair = Pair().ready(kind)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    kept = bob.channel
    pair.fail(bob, htlc_id)
    bob.do(ev.SignCommitment())
    while bob.outbox:
        pair.deliver(bob)
    alice.do(ev.SignCommitment())
    bob.channel = kept
    pair.fulfill(bob, htlc_id)
    for end in pair.ends:
        confirm(end, published(kept, bob.keys))
    spent_by(alice, take(bob, ["htlc_success"]), CLOSED_AT + 1)
    alice.do(ev.NewBlock(CLOSED_AT + 20))
    assert (len(alice.told(fx.HtlcFulfilled)), alice.told(fx.HtlcFailed)) == (1, [])


def test_twins_of_which_a_revoked_commitment_has_one_are_both_failed_upstream():
    pair = Pair().ready(ANCHORS)
    twins = pending(pair, 20_000_000)
    revoked = published(pair.bob.channel, pair.bob.keys)
    twins += pending(pair, 20_000_000)
    confirm(pair.alice, revoked)
    spent_by(pair.alice, take(pair.alice), CLOSED_AT + 1)
    pair.alice.do(ev.NewBlock(CLOSED_AT + 10))
    assert sorted(each.htlc_id for each in pair.alice.told(fx.HtlcFailed)) == twins


def test_an_htlc_with_a_large_id_is_punished_like_any():
    pair = Pair().ready(ANCHORS)
    pair.alice.channel = replace(pair.alice.channel, next_offered_id=1 << 40)
    pair.bob.channel = replace(pair.bob.channel, next_received_id=1 << 40)
    (htlc_id,) = pending(pair, 20_000_000)
    revoked = published(pair.bob.channel, pair.bob.keys)
    pair.fail(pair.bob, htlc_id)
    pair.settle()
    confirm(pair.alice, revoked)
    assert 20_000 in [claim.sat for claim in claims(pair.alice.channel, pair.alice.keys)]


def test_the_peers_timeout_is_not_taken_for_our_htlc_success():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    pair.fulfill(bob, *pending(pair, 20_000_000))
    for end in pair.ends:
        confirm(end, published(bob.channel, bob.keys))
    spent_by(bob, take(alice, ["timeout"]), HEIGHT + 201)
    assert whats(bob) == ["to_local"]


def test_a_preimage_is_claimed_on_the_commitment_that_a_reorg_brings():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    (htlc_id,) = pending(pair, 20_000_000)
    confirm(bob, published(bob.channel, bob.keys))
    pair.fulfill(bob, htlc_id)
    confirm(bob, published(alice.channel, alice.keys))
    assert whats(bob) == ["success", "to_remote"]


def test_a_failed_htlc_that_expires_in_centuries_does_not_keep_a_closed_channel():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    alice.channel = replace(alice.channel, height=400_000_000)
    htlc_id = pair.add(alice, expiry=400_000_100)
    pair.settle()
    pair.fail(bob, htlc_id)
    confirm(bob, published(alice.channel, alice.keys))
    spent_by(bob, take(bob), CLOSED_AT + 1)
    bob.do(ev.NewBlock(CLOSED_AT + 5_000))
    assert bob.channel.phase is ChannelLifecycle.CLOSED


def test_a_claim_beside_inputs_without_a_witness_shows_its_preimage():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    pair.fulfill(bob, *pending(pair, 20_000_000))
    for end in pair.ends:
        confirm(end, published(alice.channel, alice.keys))
    tx = take(bob, ["success"])
    spent_by(alice, replace(tx, inputs=(TxIn(bytes(32), 0), *tx.inputs)), CLOSED_AT + 1)
    assert alice.told(fx.HtlcFulfilled)
