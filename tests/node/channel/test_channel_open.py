"""BOLT 2, channel establishment: what is asked, what is accepted, what is refused."""

import msgspec
import pytest
from channel_pair import ANCHORS, CHAIN, FEATURES, FEERATES, HEIGHT, STATIC, End, Pair, assert_agree, params

from node.bitcoin import transaction
from node.bitcoin.fees import script_dust_sat
from node.bitcoin.scripts import p2wpkh, p2wsh
from node.channel import effects as fx
from node.channel.commitments import published
from node.channel.events import (
    AbandonOpening,
    FundingConfirmed,
    FundingTxBuilt,
    FundingUnconfirmed,
    MessageReceived,
    NewBlock,
    PeerDisconnected,
    StartForceClose,
    StartMutualClose,
)
from node.channel.model import ChannelLifecycle
from node.channel.opening import channel_id_of, open_incoming, open_outgoing, output_script
from node.channel.parameters import ChannelAcceptanceLimits, OpenRequest, negotiated
from node.crypto.derivation import per_commitment_point
from node.crypto.keys import is_valid_point, public_key
from node.gossip.graph import NetworkGraph
from node.gossip.validation import GossipVerdict, check
from node.wire import bolt1, bolt2, codec
from node.wire.bolt7 import AnnouncementSignatures
from node.wire.features import ChannelType, Feature, Features


def replace(value, **changes):
    return msgspec.structs.replace(value, **changes)


def test_the_flow_is_that_of_the_bolt():
    pair = Pair().ready(announce=True)
    assert pair.transcript[:4] == [
        "alice: OpenChannel",
        "bob: AcceptChannel",
        "alice: FundingCreated",
        "bob: FundingSigned",  # bolt2.funding_created.our_signature, bolt2.funding_created.our_temporary_id
    ]
    assert sorted(pair.transcript[4:]) == [
        "alice: AnnouncementSignatures",
        "alice: ChannelReady",  # bolt2.funding_signed.our_signature
        "bob: AnnouncementSignatures",
        "bob: ChannelReady",
    ]
    assert fx.CommandReply(1, value=pair.alice.channel.channel_id) in pair.alice.log
    assert pair.alice.told(fx.AnnounceChannel) == pair.bob.told(fx.AnnounceChannel) != []
    assert pair.alice.channel.short_channel_id == (HEIGHT + 1) << 40 | 7 << 16
    assert pair.alice.channel.ready.remote_alias == pair.bob.channel.alias  # bolt2.channel_ready.our_alias
    assert pair.alice.channel.local_msat == 600_000_000
    # bolt2.channel_ready.our_point
    assert pair.bob.channel.revocations.next_point == per_commitment_point(pair.alice.keys.commitment_seed, 1)


def test_the_id_of_a_channel_is_made_of_its_funding_output():
    # bolt2.funding_signed.our_channel_id
    assert channel_id_of(bytes(30) + b"\x12\x34", 0x0101) == bytes(30) + b"\x13\x35"


def test_whatever_we_do_not_trim_is_relayed():  # bolt2.open_channel.our_dust_limit
    scripts = (p2wpkh(point := public_key(b"\1" * 32)), p2wsh(point), b"\x51\x20" + point[1:])
    assert params("alice").dust_limit_sat >= max(script_dust_sat(script) for script in scripts)


def test_the_funding_is_published_only_once_the_peer_has_signed_our_way_out():
    pair = Pair().open()
    pair.settle(until=lambda: pair.transcript[-1:] == ["alice: FundingCreated"])
    assert not pair.alice.told(fx.PublishTx)  # bolt2.funding_created.our_silence
    assert pair.alice.stored is None
    pair.settle()
    log = pair.alice.log
    store = log.index(fx.StoreChannel())
    # bolt2.funding_signed.publish
    assert store < next(i for i, e in enumerate(log) if isinstance(e, fx.PublishTx))


@pytest.mark.parametrize("scid_alias", [False, True])
@pytest.mark.parametrize("anchors", [False, True])
def test_all_channel_types_open(anchors, scid_alias):
    pair = Pair().ready(ChannelType(anchors, scid_alias))
    assert [end.channel.type for end in pair.ends] == [ChannelType(anchors, scid_alias)] * 2
    outputs = transaction.parse(published(pair.alice.channel, pair.alice.keys)).outputs
    assert len(outputs) == (4 if anchors else 2)  # bolt2.funding_signed.type


def test_the_best_common_type_is_asked_for():
    bits = (Feature.OPTION_STATIC_REMOTEKEY, Feature.OPTION_CHANNEL_TYPE, Feature.OPTION_ANCHORS)
    ours, theirs = Features.of(optional=bits), Features.of(compulsory=bits[:2])
    assert Pair(features=negotiated(ours, ours)).ready(None).alice.channel.type == ANCHORS
    assert Pair(features=negotiated(ours, theirs)).ready(None).alice.channel.type == STATIC


REFUSED = [
    ({"funding_sat": 9_999}, "funding is outside of what we allow"),
    ({"funding_sat": 2_000_000_000}, "funding is outside of what we allow"),
    ({"push_msat": 1_000_000_001}, "cannot push more than the funding"),  # bolt2.open_channel.our_push
    ({"push_msat": 999_999_000}, "fee above the reserve"),
    ({"feerate_per_kw": 100}, "fee rate is outside of what we allow"),
    ({"feerate_per_kw": 200_000}, "fee rate is outside of what we allow"),
    # bolt2.open_channel.our_alias_type
    ({"type": ChannelType(anchors=True, scid_alias=True), "announce": True}, "option_scid_alias"),
]


@pytest.mark.parametrize(("changes", "why"), REFUSED, ids=str)
def test_a_request_that_cannot_become_a_channel_is_refused(changes, why):
    alice = End("alice")
    request = OpenRequest(
        command_id=3,
        temporary_channel_id=b"t" * 32,
        funding_sat=1_000_000,
        feerate_per_kw=2_500,
        announce=False,
    )
    channel, (reply,) = open_outgoing(
        replace(request, **changes), Pair().terms(alice, params("alice")), alice.keys, alice.policy
    )
    assert channel is None
    assert reply.command_id == 3
    assert why in reply.error


def test_a_type_that_the_peer_does_not_support_is_not_asked_for():  # bolt2.open_channel.our_negotiated_type
    pair = Pair(features=replace(FEATURES, anchors=False)).open(ANCHORS)
    assert pair.alice.log == [fx.CommandReply(1, "the peer does not support this type of channel")]


def test_more_than_the_policy_allows_is_not_pushed():
    """Whoever answers in the peer's place keeps it."""
    careful = End("alice", ChannelAcceptanceLimits(max_push_ppm=10_000))
    assert Pair(careful).ready(push_msat=10_000_000).bob.channel.local_msat == 10_000_000
    pair = Pair(End("alice", careful.policy)).open(push_msat=10_000_001)
    assert pair.alice.channel is None
    assert "push_msat: at most 10000000; pay the rest by keysend" in pair.alice.log[0].error


def test_large_channels_are_for_those_who_negotiated_them():
    features = replace(FEATURES, large_channel=False)
    pair = Pair(features=features).open(funding_sat=1 << 24)
    assert pair.alice.channel is None  # bolt2.open_channel.our_large
    assert pair.alice.log[0].error
    Pair().ready(funding_sat=1 << 24)


def opened(*, features=FEATURES, bobs=None, **changes):
    """Bob's answer to an open_channel with these fields changed."""
    pair = Pair().open(announce=False)
    message = replace(pair.alice.sent(bolt2.OpenChannel)[0], **changes)
    bob, pair.features = pair.bob, features
    return open_incoming(message, pair.terms(bob, bobs or params("bob")), bob.keys, bob.policy)


def test_what_open_channel_and_accept_channel_say():
    alices, bobs = params("alice", dust_limit_sat=1_500), params("bob", dust_limit_sat=600, minimum_depth=5)
    pair = Pair(bob=End("bob", ChannelAcceptanceLimits(max_dust_limit_sat=1_500))).open(
        funding_sat=20_000, push_msat=9_000_000, announce=True, alice=alices, bob=bobs
    )
    (opening,) = pair.alice.sent(bolt2.OpenChannel)
    assert opening.chain_hash == CHAIN  # bolt2.open_channel.our_chain
    # bolt2.open_channel.our_first_point
    assert opening.first_per_commitment_point == per_commitment_point(pair.alice.keys.commitment_seed, 0)
    # bolt2.open_channel.our_reserve
    assert opening.channel_reserve_satoshis >= opening.dust_limit_satoshis == 1_500
    assert opening.channel_flags == 1  # bolt2.open_channel.our_flags
    assert opening.upfront_shutdown_script == b""  # bolt2.open_channel.our_script
    assert opening.channel_type == b"\x40\x10\x00"  # bolt2.open_channel.our_type
    assert opening.htlc_minimum_msat == alices.htlc_minimum_msat  # bolt2.open_channel.our_htlc_minimum

    pair.deliver(pair.alice)
    (accept,) = pair.bob.sent(bolt2.AcceptChannel)
    # bolt2.accept_channel.our_temporary_id
    assert accept.temporary_channel_id == opening.temporary_channel_id
    assert accept.minimum_depth == 5
    assert accept.channel_reserve_satoshis >= opening.dust_limit_satoshis  # bolt2.accept_channel.our_reserve
    assert accept.channel_type == opening.channel_type  # bolt2.accept_channel.our_type

    for message in (opening, accept):
        keys = (
            value
            for name, value in msgspec.structs.asdict(message).items()
            if "point" in name or "pubkey" in name
        )
        assert [is_valid_point(key) for key in keys] == [True] * 6  # bolt2.open_channel.our_points


@pytest.mark.parametrize(
    ("features", "changes"),
    # bolt2.open_channel.dual_funding, bolt2.open_channel.large
    [({"dual_fund": True}, {}), ({"large_channel": False}, {"funding_satoshis": 1 << 24})],
    ids=["dual_fund", "large_channel"],
)
def test_what_was_negotiated_decides_what_is_accepted(features, changes):
    assert opened(**changes)[0] is not None
    assert opened(features=replace(FEATURES, **features), **changes)[0] is None


def test_a_reserve_below_our_dust_limit_is_not_accepted():
    """Nothing would be left of it in our commitment."""
    limits = {"channel_reserve_satoshis": 599, "dust_limit_satoshis": 354}
    assert opened(bobs=params("bob", dust_limit_sat=599), **limits)[0] is not None
    # bolt2.accept_channel.our_dust_limit
    assert opened(bobs=params("bob", dust_limit_sat=600), **limits)[0] is None


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"chain_hash": bytes(32)}, "unknown chain"),  # bolt2.open_channel.chain
        ({"funding_satoshis": 5_000}, "funding_satoshis must be within"),
        ({"funding_satoshis": 1 << 60}, "funding_satoshis must be within"),
        ({"push_msat": 1_000_000_001}, "push_msat is above the funding"),  # bolt2.open_channel.push
        # bolt2.open_channel.fee
        ({"push_msat": 999_000_000}, "the funder cannot pay"),
        ({"dust_limit_satoshis": 353}, "dust_limit_satoshis is below 354"),  # bolt2.open_channel.dust_limit
        ({"dust_limit_satoshis": 1_001}, "dust_limit_satoshis is above 1000"),
        # bolt2.open_channel.dust_above_reserve
        ({"dust_limit_satoshis": 600, "channel_reserve_satoshis": 599}, "above channel_reserve"),
        ({"channel_reserve_satoshis": 353, "dust_limit_satoshis": 353}, "dust_limit_satoshis is below 354"),
        ({"channel_reserve_satoshis": 100_001}, "channel_reserve_satoshis is too large"),
        ({"to_self_delay": 2_017}, "to_self_delay is unreasonable"),  # bolt2.open_channel.delay
        ({"max_accepted_htlcs": 484}, "max_accepted_htlcs is unreasonable"),  # bolt2.open_channel.htlc_count
        ({"max_accepted_htlcs": 0}, "max_accepted_htlcs is unreasonable"),
        ({"htlc_minimum_msat": 1_000_000_000}, "htlc_minimum_msat is too large"),
        ({"max_htlc_value_in_flight_msat": 999}, "max_htlc_value_in_flight_msat is too small"),
        ({"feerate_per_kw": 252}, "feerate_per_kw is unreasonable"),  # bolt2.open_channel.feerate
        ({"feerate_per_kw": 100_001}, "feerate_per_kw is unreasonable"),
        ({"funding_satoshis": 400_000, "feerate_per_kw": 90_000}, "leaves too much of the channel to miners"),
        ({"channel_type": None}, "open_channel without channel_type"),  # bolt2.open_channel.no_type
        ({"channel_type": b""}, "unsuitable channel_type"),  # bolt2.open_channel.type
        # bolt2.open_channel.zeroconf
        ({"channel_type": b"\x04\x00\x00\x00\x40\x10\x00"}, "unsuitable channel_type"),
        (
            {"channel_type": ChannelType(anchors=True, scid_alias=True).to_bytes(), "channel_flags": 1},
            "announced",
        ),
        ({"funding_pubkey": bytes(33)}, "not a point of secp256k1"),  # bolt2.open_channel.points
        ({"htlc_basepoint": b"\x05" + bytes(32)}, "not a point of secp256k1"),
        ({"first_per_commitment_point": b"\x02" + b"\xff" * 32}, "not a point of secp256k1"),
        ({"upfront_shutdown_script": b"\x51"}, "upfront_shutdown_script has no standard form"),
    ],
    ids=str,
)
def test_an_open_channel_out_of_bounds_is_answered_with_an_error(changes, why):
    channel, (send,) = opened(**changes)
    assert channel is None
    assert isinstance(send.message, bolt1.Error)
    assert why in send.message.data.decode()


def test_one_side_begins_with_more_than_its_reserve():
    small = {"funding_satoshis": 10_000, "channel_reserve_satoshis": 1_000, "feerate_per_kw": 7_000}
    assert opened(push_msat=1_100_000, **small)[0] is not None
    assert opened(push_msat=600_000, **small)[0] is None  # bolt2.open_channel.reserves


def test_a_refusal_of_the_channel_zero_is_no_error():
    """It would fail all channels."""
    channel, (send,) = opened(temporary_channel_id=bytes(32))
    assert channel is None
    assert isinstance(send.message, bolt1.Warning)


def test_undefined_flags_are_ignored_and_the_first_announces():
    assert opened(channel_flags=0xFE)[0].announce is False  # bolt2.open_channel.flags
    channel, _ = opened(channel_flags=0xFF)
    assert channel.announce is True


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        # bolt2.accept_channel.temporary_id
        ({"temporary_channel_id": b"x" * 32}, "accept_channel for another channel"),
        # bolt2.accept_channel.no_type
        ({"channel_type": None}, "channel_type is not the one of open_channel"),
        # bolt2.accept_channel.type
        ({"channel_type": STATIC.to_bytes()}, "channel_type is not the one of open_channel"),
        ({"minimum_depth": 145}, "minimum_depth is unreasonable"),
        # bolt2.accept_channel.reserve
        ({"channel_reserve_satoshis": 353}, "channel_reserve_satoshis is below our dust limit"),
        ({"dust_limit_satoshis": 353}, "dust_limit_satoshis is below 354"),
        ({"dust_limit_satoshis": 1_001}, "dust_limit_satoshis is above 1000"),
        ({"max_accepted_htlcs": 484}, "max_accepted_htlcs is unreasonable"),  # bolt2.accept_channel.limits
        ({"to_self_delay": 5_000}, "to_self_delay is unreasonable"),
        ({"delayed_payment_basepoint": bytes(33)}, "not a point of secp256k1"),
        ({"upfront_shutdown_script": b"abc"}, "upfront_shutdown_script has no standard form"),
    ],
    ids=str,
)
def test_an_accept_channel_out_of_bounds_forgets_the_channel(changes, why):
    pair = Pair().open()
    pair.settle(until=lambda: pair.transcript == ["alice: OpenChannel"])
    accept = pair.bob.sent(bolt2.AcceptChannel)[0]
    effects = pair.alice.do(MessageReceived(replace(accept, **changes)))
    assert pair.alice.channel.phase is ChannelLifecycle.FORGOTTEN
    assert [type(effect) for effect in effects] == [fx.ForgetChannel, fx.SendMessage, fx.CommandReply]
    assert effects[1].message.channel_id == accept.temporary_channel_id  # bolt1.error.our_temporary_id
    assert why in effects[-1].error


def test_a_dust_limit_above_the_reserve_that_we_ask_for_is_not_accepted():  # bolt2.accept_channel.dust_limit
    for dust_limit_sat, phase in (
        (10_000, ChannelLifecycle.FUNDING_SIGNED),
        (10_001, ChannelLifecycle.FORGOTTEN),
    ):
        pair = Pair(alice=End("alice", ChannelAcceptanceLimits(max_dust_limit_sat=20_000))).open()
        pair.settle(until=lambda pair=pair: pair.transcript == ["alice: OpenChannel"])
        accept = pair.bob.sent(bolt2.AcceptChannel)[0]
        pair.alice.do(MessageReceived(replace(accept, dust_limit_satoshis=dust_limit_sat)))
        assert pair.alice.channel.phase is phase


def test_a_peer_that_gives_our_own_funding_key_is_refused():
    pair = Pair().open()
    pair.settle(until=lambda: pair.transcript == ["alice: OpenChannel"])
    accept = pair.bob.sent(bolt2.AcceptChannel)[0]
    pair.alice.do(MessageReceived(replace(accept, funding_pubkey=pair.alice.channel.local.funding_pubkey)))
    assert pair.alice.channel.phase is ChannelLifecycle.FORGOTTEN


@pytest.mark.parametrize("field", ["signature", "funding_txid"])  # bolt2.funding_created.signature
def test_a_funding_created_that_does_not_fit_forgets_the_channel(field):
    pair = Pair().open()
    pair.settle(until=lambda: pair.transcript[-1:] == ["bob: AcceptChannel"])
    created = pair.alice.sent(bolt2.FundingCreated)[0]
    pair.bob.do(MessageReceived(replace(created, **{field: bytes(len(getattr(created, field)))})))
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN
    assert pair.bob.sent(bolt1.Error)[0].channel_id == created.temporary_channel_id
    assert pair.bob.stored is None


def test_a_funding_signed_with_a_wrong_signature_costs_nothing():  # bolt2.funding_signed.signature
    pair = Pair().open()
    pair.settle(until=lambda: pair.transcript[-1:] == ["alice: FundingCreated"])
    signed = pair.bob.sent(bolt2.FundingSigned)[0]
    pair.alice.do(MessageReceived(replace(signed, signature=b"\1" * 64)))
    assert pair.alice.channel.phase is ChannelLifecycle.FORGOTTEN
    assert pair.alice.told(fx.ReleaseFunding)
    assert not pair.alice.told(fx.PublishTx)


def test_the_channel_id_is_told_before_anything_else():
    pair = Pair().open()
    pair.settle()
    for end in pair.ends:
        (identify,) = end.told(fx.AssignChannelId)
        assert identify.channel_id == end.channel.channel_id != identify.temporary_channel_id
    assert pair.bob.log.index(pair.bob.told(fx.AssignChannelId)[0]) < pair.bob.log.index(fx.StoreChannel())


@pytest.mark.parametrize(
    ("witness", "sat"),
    [((b"w",), 1), ((), 1_000_000)],  # bolt2.funding_created.our_txid, bolt2.funding_created.our_output
    ids=["another output", "an id that others can change"],
)
def test_a_wallet_that_makes_another_transaction_is_not_trusted(witness, sat):
    pair = Pair().open()
    pair.settle(until=lambda: pair.transcript == ["alice: OpenChannel"])
    accept = pair.bob.sent(bolt2.AcceptChannel)[0]
    pair.alice.take = pair.alice.log.extend
    pair.alice.do(MessageReceived(accept))
    before = pair.alice.channel
    assert before.phase is ChannelLifecycle.FUNDING_TX
    spent = transaction.TxIn(b"i" * 32, 0, witness=witness)
    output = transaction.TxOut(sat, output_script(before))
    wrong = transaction.Transaction(2, (spent,), (output,), 0).serialize()
    assert pair.alice.do(FundingTxBuilt(wrong, 0)) == ()
    assert pair.alice.channel == before
    effects = pair.alice.do(AbandonOpening("no coins"))
    assert effects[-1] == fx.CommandReply(1, "no coins")


# bolt2.channel_ready.our_funding
@pytest.mark.parametrize("changes", [{"amount_sat": 999_999}, {"script": b"\0\x20" + bytes(32)}], ids=str)
def test_a_funding_output_that_is_not_what_was_agreed_ends_the_channel(changes):
    pair = Pair().open()
    pair.settle()
    bob = pair.bob.channel
    fact = FundingConfirmed(HEIGHT + 1, 1, output_script(bob), bob.funding_sat)
    effects = pair.bob.do(replace(fact, **changes))
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN
    assert isinstance(effects[1].message, bolt1.Error)


def test_the_accepter_forgets_what_is_never_funded_and_the_opener_does_not():  # bolt2.channel_ready.forget
    pair = Pair().open()
    pair.settle()
    for end in pair.ends:
        end.do(NewBlock(HEIGHT + 2_015))
        assert end.channel.phase is ChannelLifecycle.FUNDING_CONFIRMED
        end.do(NewBlock(HEIGHT + 2_016))
    assert pair.alice.channel.phase is ChannelLifecycle.FUNDING_CONFIRMED
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN
    assert pair.bob.stored is None


def test_the_accepter_forgets_what_its_opener_gave_up_and_publishes_nothing():
    """The connection was lost while funding_signed was on its way: the opener has forgotten the channel."""
    pair = Pair().open()
    pair.settle()
    effects = pair.bob.do(MessageReceived(bolt1.Error(pair.bob.channel.channel_id, b"unknown channel")))
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN
    assert pair.bob.stored is None
    assert not any(isinstance(effect, fx.PublishTx) for effect in effects)


def test_once_its_funding_is_in_a_block_an_error_closes_it():
    pair = Pair().open()
    pair.settle()
    bob = pair.bob
    bob.do(FundingConfirmed(HEIGHT + 1, 1, output_script(bob.channel), bob.channel.funding_sat))
    bob.do(MessageReceived(bolt1.Error(bob.channel.channel_id, b"unknown channel")))
    assert bob.channel.phase is ChannelLifecycle.FORCE_CLOSED


def test_ready_waits_for_the_depth_and_a_reorganisation_begins_anew():  # bolt2.channel_ready.our_depth
    pair = Pair().open()
    pair.settle()
    bob = pair.bob
    fact = FundingConfirmed(HEIGHT + 1, 1, output_script(bob.channel), bob.channel.funding_sat)
    bob.do(fact)
    bob.do(NewBlock(HEIGHT + 2))
    assert not bob.sent(bolt2.ChannelReady)
    bob.do(FundingUnconfirmed())
    bob.do(NewBlock(HEIGHT + 3))
    assert not bob.sent(bolt2.ChannelReady)
    bob.do(replace(fact, height=HEIGHT + 3))
    bob.do(NewBlock(HEIGHT + 5))
    assert len(bob.sent(bolt2.ChannelReady)) == 1


def test_ready_is_said_after_a_reconnection_when_the_depth_came_offline():
    pair = Pair().open()
    pair.settle()
    pair.disconnect()
    pair.confirm()
    assert not pair.alice.sent(bolt2.ChannelReady)
    pair.reconnect()
    pair.settle()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.NORMAL] * 2
    assert len(pair.alice.sent(bolt2.ChannelReady)) == 1


@pytest.mark.parametrize("is_first", [True, False])
def test_a_channel_ready_before_channel_reestablish_is_taken(is_first):
    """LND says it first after a reconnection, for its alias."""
    pair = Pair().open()
    pair.settle()
    if is_first:
        pair.disconnect()
        pair.confirm()
    else:
        pair.confirm()
        pair.settle()
        pair.disconnect()
    alice, bob = pair.ends
    pair.reconnect()
    early = bolt2.ChannelReady(
        bob.channel.channel_id, per_commitment_point(bob.keys.commitment_seed, 1), short_channel_id=77
    )
    effects = alice.do(MessageReceived(early))
    assert not any(isinstance(effect, fx.DisconnectPeer) for effect in effects)
    assert alice.channel.ready.remote_alias == 77
    pair.settle()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.NORMAL] * 2
    pair.add(alice)
    pair.settle()
    assert_agree(pair)


def test_a_redundant_channel_ready_counts_for_its_alias_only():  # bolt2.channel_reestablish.ready
    pair = Pair().ready()
    before = pair.alice.channel
    message = bolt2.ChannelReady(before.channel_id, pair.bob.node_id, short_channel_id=77)
    pair.alice.do(MessageReceived(message))
    assert pair.alice.channel == replace(before, ready=replace(before.ready, remote_alias=77))


def test_htlcs_before_channel_ready_are_a_fault():
    pair = Pair().open()
    pair.settle()
    add = bolt2.UpdateAddHtlc(pair.bob.channel.channel_id, 0, 1_000_000, bytes(32), HEIGHT + 9, bytes(1366))
    pair.bob.do(MessageReceived(add))
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN
    assert not pair.bob.told(fx.PublishTx)  # nothing is there yet that a commitment could spend


def test_announcement_signatures_that_do_not_verify_are_warned_of():  # bolt7.announcement_signatures.wrong
    pair = Pair().ready(announce=True)
    alice = pair.alice
    before = replace(alice.channel, announcement=replace(alice.channel.announcement, remote_signatures=None))
    honest = pair.bob.sent(AnnouncementSignatures)[0]
    for changes in ({"node_signature": bytes(64)}, {"bitcoin_signature": bytes(64)}, {"short_channel_id": 1}):
        alice.channel = before
        effects = alice.do(MessageReceived(replace(honest, **changes)))
        assert isinstance(effects[0].message, bolt1.Warning)
        assert alice.channel.announcement.remote_signatures is None


# bolt7.announcement_signatures.when, bolt7.announcement_signatures.early
def test_announcement_signatures_of_a_peer_that_saw_the_blocks_first_are_kept():
    pair = Pair().open(announce=True)
    pair.settle()
    for end in pair.ends:
        channel = end.channel
        end.do(FundingConfirmed(HEIGHT + 1, 7, output_script(channel), channel.funding_sat))
        end.do(NewBlock(HEIGHT + 5))
    pair.settle()
    alice, bob = pair.ends
    alice.do(NewBlock(HEIGHT + 6))
    pair.settle()
    assert alice.sent(AnnouncementSignatures)
    assert not bob.told(fx.AnnounceChannel)
    bob.do(NewBlock(HEIGHT + 6))
    pair.settle()
    assert [len(end.told(fx.AnnounceChannel)) for end in pair.ends] == [1, 1]


# bolt7.announcement_signatures.announce, bolt7.channel_announcement.origin
def test_what_is_announced_is_what_others_accept():
    pair = Pair().ready(announce=True)
    ours, theirs = (end.told(fx.AnnounceChannel)[0].message for end in pair.ends)
    assert ours == theirs
    assert ours.short_channel_id == pair.alice.channel.short_channel_id
    assert ours.features == b""
    assert check(NetworkGraph(CHAIN), codec.encode(ours), 0) is GossipVerdict.ACCEPTED


# bolt7.announcement_signatures.again
def test_signatures_of_an_announcement_are_said_again_until_the_peers_are_there():
    pair = Pair().open(announce=True)
    pair.settle()
    pair.confirm()
    alice, bob = pair.ends
    pair.settle(until=lambda: bool(alice.told(fx.AnnounceChannel) or bob.told(fx.AnnounceChannel)))
    pair.disconnect()  # one side has them all
    pair.reconnect()
    pair.settle()
    assert [len(end.told(fx.AnnounceChannel)) for end in pair.ends] == [1, 1]
    pair.disconnect()
    before = len(alice.sent(AnnouncementSignatures))
    pair.reconnect()
    pair.settle()
    assert len(alice.sent(AnnouncementSignatures)) == before


@pytest.mark.parametrize("closes", [False, True], ids=["nobody asked for it", "it closes"])
def test_a_channel_that_is_not_to_be_announced(closes):  # bolt7.announcement_signatures.never
    pair = Pair().open(announce=closes)
    pair.settle()
    pair.confirm(depth=5)
    pair.settle()
    if closes:
        pair.alice.do(StartMutualClose(5, b"", FEERATES))
    for end in pair.ends:
        end.do(NewBlock(HEIGHT + 6))
    pair.settle()
    assert not pair.alice.sent(AnnouncementSignatures)


def test_an_unfunded_channel_is_forgotten_with_its_connection():
    pair = Pair().open()
    effects = pair.alice.do(PeerDisconnected())
    assert effects == (fx.ForgetChannel(), fx.CommandReply(1, "the connection was lost"))
    assert pair.alice.channel.phase is ChannelLifecycle.FORGOTTEN


def test_every_error_leaves_a_plain_answer_to_a_later_connection():
    pair = Pair().ready()
    pair.alice.do(StartForceClose(1, "a reason"))
    assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
    pair.disconnect()
    pair.reconnect()
    (send,) = pair.alice.do(MessageReceived(pair.bob.sent(bolt2.ChannelReestablish)[-1]))
    assert b"a reason" in send.message.data


def test_the_policy_bounds_what_is_accepted():
    pair = Pair(bob=End("bob", ChannelAcceptanceLimits(max_funding_sat=500_000))).open()
    pair.settle()
    assert pair.alice.channel.phase is ChannelLifecycle.FORGOTTEN
    assert pair.alice.channel.chain_hash == CHAIN


def test_a_peer_that_is_ready_early_does_not_shorten_our_depth():
    pair = Pair().open(bob=params("bob", minimum_depth=5))
    pair.settle()
    pair.alice.channel = replace(pair.alice.channel, minimum_depth=1)
    pair.confirm(depth=1)
    pair.settle()
    assert pair.bob.channel.ready.received
    assert not pair.bob.sent(bolt2.ChannelReady)
    assert not pair.bob.channel.is_usable
