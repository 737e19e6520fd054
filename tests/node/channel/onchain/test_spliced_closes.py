"""Whichever funding confirms, and whichever commitment on it is published, each output is claimed by its owner."""

import pytest
from channel_pair import ANCHORS, CHAIN, STATIC
from claim_checks import accepted
from msgspec.structs import replace
from splice_pair import ADDRESS, SplicePair, WalletEnd, confirm, unconfirm

from lnsim.chain.model import ChainUtxo
from node.bitcoin.scripts import anchor, funding_script, p2wsh
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import fundings
from node.channel.commitments import published
from node.channel.interactive.signatures import shared_sighash
from node.channel.model import ChannelLifecycle, decode, encode
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS, breach_awaiting_log
from node.channel.opening import output_script
from node.channel.static_backup import backup_of, needs_peer, recovered_channel
from node.crypto.derivation import channel_keys
from node.crypto.keys import public_key, sign
from node.wire import bolt2


def copy_of(end, channel=None):
    """The same side after a restart, to go on separately."""
    copy = WalletEnd(end.name)
    copy.channel, copy.log = decode(encode(channel or end.channel)), list(end.log)
    return copy


def closed_by(end, tx, height):
    confirm(end, tx, height)
    if (number := breach_awaiting_log(end.channel)) is not None:
        rows = (e for e in end.told(fx.StoreRevocationLog) if e.first_number <= number <= e.last_number)
        end.do(ev.RevocationLogLoaded(tuple(row.data for row in rows)))


def claimed(engine, end, tx):
    """The outputs of `tx` that this side takes, with witnesses that the engine accepts."""
    found = claims(end.channel, end.keys)
    assert all(
        claim.txid == txid_of(tx) and accepted(engine, end, claim, parse(tx).outputs) for claim in found
    )
    return {claim.output_index for claim in found}


def owned(end, tx):
    anchors = {p2wsh(anchor(party.funding_pubkey)) for party in (end.channel.local, end.channel.remote)}
    return {index for index, output in enumerate(parse(tx).outputs) if output.script not in anchors}


def spends_funding(engine, ch, tx):
    return not engine.refused_inputs(tx, [ChainUtxo(ch.funding_sat, output_script(ch), 1, False)])


def is_valid_splice(engine, funding):
    spent = [ChainUtxo(each.spent.sat, each.spent.script, 1, False) for each in funding.splice.shared.inputs]
    return not engine.refused_inputs(funding.splice.tx, spent)


def remember(pair):
    for end in pair.ends:
        end.remember()


def busy_pair(kind=ANCHORS):
    """A splice and its replacement, with HTLCs from before and after them."""
    pair = SplicePair(kind)
    pair.add(pair.alice, 30_000_000, seed=1)
    pair.add(pair.bob, 20_000_000, seed=2)
    pair.settle()
    txs = [pair.splice(pair.alice, 200_000), pair.splice(pair.bob, -100_000, 2_000, is_rbf=True)]
    remember(pair)
    pair.fulfill(pair.bob, 0, seed=1)
    pair.add(pair.alice, 40_000_000, seed=3)
    pair.settle(until=lambda: remember(pair))
    return pair, txs


@pytest.mark.parametrize("kind", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
@pytest.mark.parametrize("stage", ["pending", "locked", "locked and used"])
def test_every_commitment_on_every_funding(engine, kind, stage):
    pair, txs = busy_pair(kind)
    assert all(is_valid_splice(engine, each) for each in pair.alice.candidates)
    if stage != "pending":
        pair.lock(txs[0])
    if stage == "locked and used":
        pair.pay(pair.bob, seed=4)
    pair.add(pair.alice, 5_000_000, seed=5)
    pair.until(pair.bob, bolt2.RevokeAndAck)  # Alice does not know which commitment Bob holds
    remember(pair)
    met = set()
    for holder in pair.ends:
        for (funding_txid, number), tx in holder.commitments.items():
            ours, theirs = copy_of(holder), copy_of(pair.other(holder))
            for end in (ours, theirs):
                if stage != "pending" and funding_txid != txid_of(txs[0]):
                    unconfirm(end, txs[0])
                for splice in txs:
                    if txid_of(splice) == funding_txid:
                        confirm(end, splice, pair.height + 1)
                closed_by(end, tx, pair.height + 2)
                assert end.channel.funding.txid == funding_txid
            assert spends_funding(engine, theirs.channel, tx)
            met.add(theirs.channel.spent.kind)
            if theirs.channel.spent.kind == "revoked":
                assert claimed(engine, theirs, tx) == owned(theirs, tx)
            elif number == holder.channel.local_commit.number:
                assert claimed(engine, ours, tx) | claimed(engine, theirs, tx) == owned(ours, tx)
            else:
                assert theirs.channel.spent.kind == "remote"
                assert claimed(engine, theirs, tx)
    assert met == {"remote", "remote_next", "revoked"}


def test_a_breach_long_after_the_lock(engine):
    pair, txs = busy_pair()
    pair.lock(txs[1])
    pair.lock(pair.splice(pair.bob, 50_000))
    remember(pair)
    number = pair.bob.channel.local_commit.number
    pair.mine(blocks=IRREVOCABLE_BLOCKS - 6)
    assert [each.info.txid for each in pair.alice.channel.splicing.inactive] == [txid_of(txs[1])]
    pair.mine(blocks=3)
    assert pair.alice.channel.funding_outpoints == (pair.alice.channel.funding.outpoint,)
    assert pair.alice.channel.splicing.current is None
    pair.fail(pair.alice, 0)
    pair.settle()
    tx = pair.bob.commitments[pair.bob.channel.funding.txid, number]
    closed_by(pair.alice, tx, pair.height + 1)
    assert len(claimed(engine, pair.alice, tx)) == len(owned(pair.alice, tx)) == 4


def test_a_force_close_follows_the_chain(engine):
    pair, txs = busy_pair()
    alice, first = pair.alice, pair.alice.channel.funding.txid
    alice.do(ev.FundingSpent(txs[1], 0))
    assert alice.channel.spent is None
    alice.do(ev.StartForceClose(1, "test"))
    for step, funding_txid in (
        (lambda: None, first),
        (lambda: confirm(alice, txs[1], pair.height + 1), txid_of(txs[1])),
        (lambda: unconfirm(alice, txs[1]), first),
        (lambda: confirm(alice, txs[0], pair.height + 1), txid_of(txs[0])),
    ):
        step()
        assert alice.channel.funding.txid == funding_txid
        assert spends_funding(engine, alice.channel, alice.published("commitment")[-1])
        assert decode(alice.stored) == alice.channel
    assert (
        sum(e.funding.local_spliced_sat - e.previous.local_spliced_sat for e in alice.told(fx.FundingChanged))
        == 200_000
    )


def test_a_force_close_does_not_wait_behind_an_unconfirmed_splice():
    pair, txs = busy_pair()
    alice, first = pair.alice, pair.alice.channel.funding.txid
    theirs = ev.FundingSpent(published_on(pair.bob, txid_of(txs[0])), 0, alice.candidates[0].outpoint)
    for event in (theirs, ev.StartForceClose(1, "test"), theirs):
        alice.do(event)
    assert [parse(tx).inputs[0].txid for tx in alice.published("commitment")] == [first]
    assert (alice.channel.funding.txid, alice.channel.spent) == (first, None)


def test_a_commitment_on_a_splice_that_has_lost_is_not_taken_for_the_close():
    """No eviction is reported for it, and CPFP would go to it in place of our commitment."""
    pair, txs = busy_pair()
    alice = pair.alice
    alice.do(ev.FundingSpent(published_on(pair.bob, txid_of(txs[0])), 0, alice.candidates[0].outpoint))
    pair.lock(txs[1])
    pair.mine(blocks=IRREVOCABLE_BLOCKS)
    alice.do(ev.StartForceClose(1, "test"))
    assert alice.channel.spent is None


def test_a_close_that_is_reported_before_its_splice(engine):
    pair, txs = busy_pair()
    tx = pair.bob.commitments[txid_of(txs[0]), pair.bob.channel.local_commit.number]
    closed_by(pair.alice, tx, pair.height + 1)
    confirm(pair.alice, txs[0], pair.height + 1)
    assert claimed(engine, pair.alice, tx)
    assert not pair.alice.published("commitment")


def test_a_splice_replaces_a_commitment_in_the_mempool():
    pair, txs = busy_pair()
    pair.alice.do(ev.FundingSpent(published(pair.bob.channel, pair.bob.keys), 0))
    assert not pair.alice.channel.is_usable
    pair.lock(txs[0])
    pair.assert_healthy()
    assert pair.alice.channel.is_usable


@pytest.mark.parametrize("is_used", [False, True])
def test_a_reorg_confirms_another_candidate_after_the_lock(engine, is_used):
    pair, txs = busy_pair()
    alice = pair.alice
    pair.lock(txs[0])
    if is_used:
        pair.pay(alice, seed=4)
    unconfirm(alice, txs[0])
    assert not alice.channel.is_usable
    assert alice.do(ev.NewBlock(pair.height + 1)) == (fx.PublishTx(txs[0], "splice"),)
    confirm(alice, txs[1], pair.height + 1)
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
    (tx,) = alice.published("commitment")
    assert parse(tx).inputs[0].txid == txid_of(txs[0 if is_used else 1]), "never a revoked one"
    assert spends_funding(engine, alice.channel, tx)


def test_our_revoked_commitment_is_not_published_when_a_breach_leaves_the_chain():
    pair, txs = busy_pair()
    alice, first = pair.alice, pair.alice.channel.funding
    pair.lock(txs[0])
    pair.pay(alice, seed=4)
    unconfirm(alice, txs[0])
    closed_by(alice, published_on(pair.bob, first.txid), pair.height + 1)
    alice.do(ev.FundingUnspent(first.outpoint))
    assert [parse(tx).inputs[0].txid for tx in alice.published("commitment")] == [txid_of(txs[0])]


def published_on(end, funding_txid):
    return [tx for (name, _), tx in end.commitments.items() if name == funding_txid][-1]


def test_a_force_close_within_a_negotiation():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.CommitmentSigned)
    pair.alice.do(ev.StartForceClose(1, "test"))
    assert pair.alice.reply.error == "the channel is force_closed"
    assert pair.alice.told(fx.ReleaseContribution)
    pair.settle()
    assert not pair.alice.sent(bolt2.TxSignatures)


def rotated_splice(pair):
    """Alice splices out, and Bob takes a new funding key, as Eclair does. Returns it with Bob's commitment on it."""
    alice, bob = pair.ends
    old_keys, script = bob.keys, funding_script(*(e.channel.local.funding_pubkey for e in pair.ends))
    bob.keys = replace(old_keys, funding_secret=channel_keys(bytes(32), 1, bob.node_secret).funding_secret)
    local = replace(bob.channel.local, funding_pubkey=public_key(bob.keys.funding_secret))
    bob.channel = replace(bob.channel, local=local)
    pair.start(alice, -100_000)
    pair.until(bob, bolt2.TxSignatures)
    digest = shared_sighash(bob.candidates[0].splice.shared, script)
    pair.alter(bob, shared_input_signature=sign(old_keys.funding_secret, digest))
    pair.flush(bob)
    return alice.published("splice")[-1], published(next(fundings.on_candidates(bob.channel)), bob.keys)


def test_the_peer_changes_its_funding_key(engine):
    pair = SplicePair()
    tx, _ = rotated_splice(pair)
    alice = pair.alice
    assert is_valid_splice(engine, alice.candidates[0])
    confirm(alice, tx, pair.height + 1)
    alice.do(ev.StartForceClose(1, "test"))
    assert alice.channel.remote.funding_pubkey == pair.bob.channel.local.funding_pubkey
    assert spends_funding(engine, alice.channel, alice.published("commitment")[0])


def from_backup(end):
    backup = backup_of(end.channel, 0, "")
    return copy_of(end, recovered_channel(backup, end.channel.height, end.keys, end.node_id, CHAIN))


def somebody_elses(tx):
    index = [output.script for output in parse(tx).outputs].index(ADDRESS)
    spend = TxIn(txid_of(tx), index, witness=(b"", b"s", b"s", b"script"))
    return Transaction(2, (spend,), (TxOut(1_000, ADDRESS),), 0).serialize()


@pytest.mark.parametrize("lost", [from_backup, copy_of], ids=["static channel backup", "old database"])
def test_a_copy_from_before_two_splices_recovers_our_balance(engine, lost):
    pair = SplicePair()
    alice = lost(pair.alice)
    pair.lock(first := pair.splice(pair.bob, -50_000))
    pair.pay(pair.bob)
    second, commitment = rotated_splice(pair)
    for tx in (first, somebody_elses(first), second):
        confirm(alice, tx, pair.height)
        assert alice.channel.phase is ChannelLifecycle.DATA_LOSS
        assert needs_peer(alice.channel)
    closed_by(alice, commitment, pair.height + 1)
    assert len(claimed(engine, alice, commitment)) == 1
    assert 500_000 < claims(alice.channel, alice.keys)[0].sat < 510_000
    assert not alice.published("commitment")


def test_an_unknown_spend_whose_outputs_are_not_ours_was_a_close():
    pair = SplicePair()
    alice = from_backup(pair.alice)
    close = Transaction(
        2, (TxIn(*alice.channel.funding.outpoint, 0xFFFFFFFD),), (TxOut(990_000, ADDRESS),), 0
    ).serialize()
    confirm(alice, close, pair.height)
    assert alice.channel.spent is None
    confirm(alice, somebody_elses(close), pair.height + 1)
    assert (alice.channel.spent.tx, alice.channel.spent.height) == (close, pair.height)


def test_a_backup_names_a_funding_that_is_confirmed():
    pair = SplicePair()
    first = pair.alice.channel.funding.txid
    pair.lock(tx := pair.splice(pair.alice, 100_000))
    backup = backup_of(pair.alice.channel, 0, "")
    assert (backup.funding_txid, backup.channel_id) == (txid_of(tx), pair.alice.channel.channel_id)
    unconfirm(pair.alice, tx)
    assert backup_of(pair.alice.channel, 0, "").funding_txid == first
