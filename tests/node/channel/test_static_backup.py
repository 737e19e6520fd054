"""A static channel backup is small, never outdated, and enough to recover our balance."""

import pytest
from channel_pair import ANCHORS, CHAIN, HEIGHT, STATIC, Pair, assert_agree
from msgspec.structs import replace

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.model import ChannelLifecycle
from node.channel.onchain.claims import claims
from node.channel.static_backup import (
    MAX_BLOB_SIZE,
    ChannelBackup,
    StaticBackup,
    backup_of,
    merged,
    needs_peer,
    pack,
    pack_for_peer,
    recovered_channel,
    unpack,
)
from node.errors import MalformedMessage
from node.wire.bolt1 import Error

SECRET = bytes(range(32))
KEPT = (
    "e0be387a7590793715d27bda8d5445216251b2c102ad0e895c7437556c11b3ee8be55bda28fb35cd2c6027e17493ca2c"
    "08b1c7f468b191195a83ddc9fdd58445a4648b2422edfc055d01d30ab53f5ebec1abea4e04eddfb0fd8f3efff14ab558"
    "04683ca1fe0d56ad5f743ab24079e8d6200efb3558b6a6e6101eeb18fea4d699e2d449c45ded7fb1ccd84e851963a04b"
    "e8177e01d60c5bd19e37cd3c847314e4a0aa96d8d9447e44a57f6b185d5bb7fa245086f7fb205f9ab76c6fbe500cbc3e"
    "037ef1f21f31b1469f251e4591b76bc28a827c3b717ad2f6e3999e9292febe8c59de5cce845a2ccdbeed59a2ccdb451b"
    "c230db479ff7c4142c72f07ca9ea4df1326d3a5427270ab062c7be35c476094cfd19444abc41a07b4b10b145a72da86b"
    "9be5e419c9e181b09bb43c184acca6b3eebe"
)


def lose(pair: Pair) -> ChannelBackup:
    """Alice has nothing left but the seed and the backup."""
    kept = backup_of(pair.alice.channel, 0, "alice:9735")
    pair.disconnect()
    pair.alice.channel = recovered_channel(kept, HEIGHT, pair.alice.keys, pair.alice.node_id, CHAIN)
    return kept


def update(pair: Pair, count: int) -> None:
    for seed in range(count):
        pair.fulfill(pair.bob, add(pair, seed), seed)
        pair.settle()
    assert_agree(pair)


def add(pair: Pair, seed: int) -> int:
    htlc_id = pair.add(pair.alice, seed=seed)
    pair.settle()
    return htlc_id


@pytest.mark.parametrize("kind", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
@pytest.mark.parametrize("updates", [0, 1, 3])
def test_the_peer_closes_and_its_commitment_pays_us(kind, updates) -> None:
    pair = Pair().ready(kind)
    update(pair, updates)
    balance_sat = pair.alice.channel.remote_commit.local_msat // 1_000
    lose(pair)
    assert needs_peer(pair.alice.channel)

    pair.reconnect()
    pair.settle()

    (commitment,) = [effect.tx for effect in pair.bob.told(fx.PublishTx) if effect.why == "commitment"]
    assert not pair.alice.told(fx.PublishTx)[1:], "nothing but the funding, long ago"
    pair.alice.do(ev.FundingSpent(commitment, HEIGHT + 10))
    assert (pair.alice.channel.spent.kind, needs_peer(pair.alice.channel)) == ("future", False)
    (claim,) = claims(pair.alice.channel, pair.alice.keys)
    assert claim.what == "to_remote"
    assert balance_sat - 5_000 < claim.sat <= balance_sat  # the opener pays the fee


def test_what_our_own_commitment_left_us_is_found_as_well() -> None:
    """Published before the disk was lost, and still locked."""
    pair = Pair().ready()
    update(pair, 2)
    commitment = published(pair.alice.channel, pair.alice.keys)
    lose(pair)
    pair.alice.do(ev.FundingSpent(commitment, HEIGHT + 10))
    (claim,) = claims(pair.alice.channel, pair.alice.keys)
    assert (claim.what, claim.from_height) == ("to_local", HEIGHT + 10 + 144)


def test_a_peer_that_has_just_started_closes_once_it_may() -> None:
    pair = Pair().ready()
    update(pair, 2)
    lose(pair)
    pair.bob.do(ev.NodeStarted(HEIGHT + 6))
    pair.reconnect()
    pair.settle()
    assert pair.bob.channel.phase is ChannelLifecycle.NORMAL
    pair.bob.do(ev.NewBlock(HEIGHT + 12))
    assert pair.bob.channel.phase is ChannelLifecycle.FORCE_CLOSED


def test_a_peer_that_does_not_close_is_asked_with_every_block() -> None:
    pair = Pair().ready()
    lose(pair)
    pair.alice.do(ev.NewBlock(HEIGHT + 7))
    assert not pair.alice.sent(Error), "nobody hears it"
    pair.alice.do(ev.PeerConnected(pair.features))
    for height in (HEIGHT + 8, HEIGHT + 9):
        pair.alice.do(ev.NewBlock(height))
    assert len(pair.alice.sent(Error)) == 2
    pair.alice.do(ev.FundingSpent(published(pair.bob.channel, pair.bob.keys), HEIGHT + 10))
    pair.alice.do(ev.NewBlock(HEIGHT + 10))
    assert len(pair.alice.sent(Error)) == 2


def test_only_what_holds_money_is_kept() -> None:
    pair = Pair().open()
    assert backup_of(pair.alice.channel, 0, "") is None
    pair.settle()
    assert backup_of(pair.alice.channel, 0, "").funding_height == 0
    assert backup_of(pair.bob.channel, 0, "") is None, "whoever opens may never publish the funding"
    pair.confirm()
    pair.settle()
    kept = backup_of(pair.bob.channel, 0, "")
    assert (kept.channel_id, kept.funding_height) == (pair.bob.channel.channel_id, HEIGHT + 1)


def many(count: int) -> list[ChannelBackup]:
    kept = lose(Pair().ready())
    return [
        ChannelBackup(
            *(n, bytes([2, *n.to_bytes(32, "big")]), *(getattr(kept, f) for f in kept.__struct_fields__[2:]))
        )
        for n in range(count)
    ]


def test_a_file_has_them_all_and_opens_with_its_seed_alone() -> None:
    channels = many(1_000)
    sealed = pack(SECRET, HEIGHT, channels)
    assert unpack(SECRET, sealed) == StaticBackup(1, HEIGHT, tuple(channels))
    for wrong in (sealed[:-1], sealed[:99] + b"x" + sealed[100:], b""):  # bolt1.peer_storage.our_seal
        with pytest.raises(MalformedMessage, match="damaged, or of another seed"):
            unpack(SECRET, wrong)
    with pytest.raises(MalformedMessage, match="another seed"):
        unpack(bytes(32), sealed)


def test_what_peers_keep_has_one_size_and_together_they_have_all() -> None:  # bolt1.peer_storage.our_size
    channels = many(1_000)
    assert len(pack_for_peer(SECRET, HEIGHT, [], b"")) == MAX_BLOB_SIZE
    found, asked = set[bytes](), [channels[500].node_id]
    while asked:
        sealed = pack_for_peer(SECRET, HEIGHT, channels, asked.pop())
        assert len(sealed) == MAX_BLOB_SIZE
        brought = {each.node_id for each in unpack(SECRET, sealed).channels}
        asked += brought - found
        found |= brought
    assert len(found) == 1_000


def test_a_backup_of_this_release_can_always_be_read() -> None:
    """Known answer: what operators have in their drawers."""
    kept = ChannelBackup(1, b"\2" * 33, "a:1", b"\3" * 32, 1, 9, 5, 0, True, True, 144, b"\2" * 165)
    assert unpack(SECRET, bytes.fromhex(KEPT)) == StaticBackup(1, 7, (kept,))


def test_a_backup_keeps_a_channel_id_that_its_outpoint_does_not_give() -> None:
    pair = Pair().open()
    pair.settle()
    for channel in (pair.alice.channel, replace(pair.alice.channel, channel_id=b"\7" * 32)):
        (kept,) = unpack(SECRET, pack(SECRET, HEIGHT, [backup_of(channel, 1, "")])).channels
        assert kept.channel_id == channel.channel_id


def test_a_pending_channel_is_not_forgotten_before_the_rescan_after_a_start() -> None:
    """Its funding may have confirmed weeks ago, after the database was copied."""
    pair = Pair().open()
    pair.settle()
    late = HEIGHT + pair.bob.policy.forget_after_blocks + 10
    pair.bob.do(ev.NodeStarted(late))
    pair.bob.do(ev.NewBlock(late))
    assert pair.bob.channel.is_pending_inbound
    pair.bob.do(ev.NewBlock(late + DOUBT_BLOCKS))
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN


def test_a_channel_that_is_pending_in_an_older_copy_is_left_to_the_peer_to_close() -> None:
    pair = Pair().open()
    pair.settle()
    pair.bob.do(ev.DatabaseRestored())
    pair.bob.do(ev.MessageReceived(Error(pair.bob.channel.channel_id, b"sync error")))
    assert pair.bob.channel.phase is ChannelLifecycle.DATA_LOSS
    assert backup_of(pair.bob.channel, 0, "") is not None


def test_an_unconfirmed_rbf_attempt_never_replaces_the_confirmed_funding():
    confirmed = backup_of(Pair().ready(ANCHORS).alice.channel, 0, "alice:9735")
    attempt = replace(confirmed, funding_txid=bytes(32), funding_height=0)
    assert merged(confirmed, attempt) == merged(attempt, confirmed) == confirmed
    later = replace(attempt, funding_height=confirmed.funding_height + 1)
    assert merged(confirmed, later) == later
