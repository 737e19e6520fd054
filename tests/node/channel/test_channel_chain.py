"""A channel undoes confirmations and spends that a reorg or an eviction removes."""

import pytest
from channel_pair import ANCHORS, FEERATES, HEIGHT, Pair
from msgspec.structs import replace

from node.bitcoin.transaction import txid_of
from node.channel import effects as fx
from node.channel.chain import COINBASE_MATURITY, commitment_number
from node.channel.commitments import published
from node.channel.events import (
    Add,
    FundingConfirmed,
    FundingSpent,
    FundingUnconfirmed,
    FundingUnspent,
    NewBlock,
    StartForceClose,
    StartMutualClose,
)
from node.channel.model import ChannelLifecycle
from node.channel.opening import output_script
from node.channel.step import step
from node.wire import bolt2


def published_by(effects) -> list[bytes]:
    return [effect.tx for effect in effects if isinstance(effect, fx.PublishTx)]


def funding_at(channel, height, tx_index=7):
    return FundingConfirmed(height, tx_index, output_script(channel), channel.funding_sat)


# bolt2.open_channel.push_unproven
def test_a_channel_whose_funding_is_gone_moves_nothing_until_it_is_deep_again():
    pair = Pair().ready(ANCHORS)
    bob = pair.bob
    bob.do(FundingUnconfirmed())
    bob.do(NewBlock(HEIGHT + 2_500))
    assert bob.channel.phase is ChannelLifecycle.NORMAL
    assert not bob.channel.is_usable
    (reply,) = bob.do(Add(7, 1_000_000, bytes(32), HEIGHT + 2_600, bytes(1_366)))
    assert "funding output" in reply.error
    bob.do(funding_at(bob.channel, HEIGHT + 2_500))
    assert not bob.channel.is_usable
    bob.do(NewBlock(HEIGHT + 2_502))
    assert bob.channel.is_usable


def test_a_channel_announced_at_another_place_is_announced_anew():
    pair = Pair().ready(ANCHORS, announce=True)
    for end in pair.ends:
        end.do(FundingUnconfirmed())
        end.do(funding_at(end.channel, HEIGHT + 3, tx_index=9))
        end.do(NewBlock(HEIGHT + 8))
    pair.settle()
    for end in pair.ends:
        announcement = end.told(fx.AnnounceChannel)[-1].message
        assert announcement.short_channel_id == (HEIGHT + 3) << 40 | 9 << 16


def test_a_funding_that_is_a_coinbase_matures_first():
    pair = Pair().open()
    pair.settle()
    for end in pair.ends:
        end.do(funding_at(end.channel, HEIGHT + 1, tx_index=0))
        end.do(NewBlock(HEIGHT + COINBASE_MATURITY - 1))
    pair.settle()
    assert pair.bob.channel.phase is ChannelLifecycle.FUNDING_CONFIRMED
    for end in pair.ends:
        end.do(NewBlock(HEIGHT + COINBASE_MATURITY))
    pair.settle()
    assert pair.bob.channel.is_usable


def test_a_commitment_in_the_mempool_ends_nothing_and_may_leave_again():
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    effects = alice.do(FundingSpent(published(pair.bob.channel, pair.bob.keys)))
    assert effects == (fx.StoreChannel(),)
    assert alice.channel.phase is ChannelLifecycle.NORMAL
    assert not alice.channel.is_usable
    alice.do(FundingUnspent())
    assert alice.channel.is_usable


def test_while_the_peers_commitment_waits_for_a_block_we_can_publish_ours():
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    alice.do(FundingSpent(published(pair.bob.channel, pair.bob.keys)))
    effects = alice.do(StartForceClose(7, "the operator asked for it"))
    assert [txid_of(tx) for tx in published_by(effects)] == [alice.channel.local_commit.txid]
    assert effects[-1] == fx.CommandReply(7)


# bolt5.general.reorganisation, bolt5.general.funding_spent
def test_a_close_that_left_its_block_and_the_mempool_is_made_by_us():
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    theirs = published(pair.bob.channel, pair.bob.keys)
    alice.do(FundingSpent(theirs, HEIGHT + 9))
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
    assert alice.do(StartForceClose(7, "please"))[-1].error
    alice.do(FundingSpent(theirs))
    assert not alice.told(fx.PublishTx)[1:], "it is still on its way"
    ours = [alice.channel.local_commit.txid]
    assert [txid_of(tx) for tx in published_by(alice.do(FundingUnspent()))] == ours
    assert [txid_of(tx) for tx in published_by(alice.do(StartForceClose(8, "once more")))] == ours


def test_a_channel_that_holds_nothing_of_ours_is_kept_until_the_chain_has_its_end():  # bolt5.failing.keep
    pair = Pair().ready(ANCHORS, push_msat=0)
    bob = pair.bob
    bob.do(StartForceClose(7, "nobody publishes it"))
    assert bob.channel.local_msat == 0
    bob.do(NewBlock(HEIGHT + 50_000))
    assert bob.channel.phase is ChannelLifecycle.FORCE_CLOSED
    assert not bob.told(fx.ChannelFullyClosed)


def test_what_is_published_was_never_revoked():  # bolt5.revoked.own
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    for seed in range(3):
        pair.add(alice, seed=seed)
        pair.settle()
        (tx,) = published_by(step(alice.channel, StartForceClose(7, "now"), alice.keys, alice.policy)[1])
        revoked = len(alice.sent(bolt2.RevokeAndAck))
        assert commitment_number(alice.channel, tx) == revoked, "they are counted from 0"


def test_what_may_be_revoked_is_not_published_for_a_close_that_is_gone():
    pair = Pair().ready(ANCHORS)
    alice = pair.alice
    alice.do(FundingSpent(published(pair.bob.channel, pair.bob.keys), HEIGHT + 9))
    alice.channel = replace(alice.channel, restart=replace(alice.channel.restart, is_old_copy=True))
    assert alice.do(FundingUnspent()) == (fx.StoreChannel(),)
    assert alice.do(StartForceClose(7, "please"))[-1].error


@pytest.mark.parametrize("height", [0, HEIGHT + 10])
def test_a_mutual_close_that_the_peer_kept_to_itself_is_published_by_us_too(height):
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(published_by(bob.log)))
    tx = published_by(bob.log)[-1]
    assert published_by(alice.do(FundingSpent(tx, height))) == [tx]
    assert alice.channel.phase is ChannelLifecycle.CLOSING
    assert published_by(alice.do(FundingUnspent())) == [tx]
    assert alice.channel.spent is None
