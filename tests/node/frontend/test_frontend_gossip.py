"""BOLT 7 at the frontend, between real peers and a backend whose verdicts the test gives."""

import socket

import pytest
from msgspec.structs import replace
from noise_client import FEATURES, INIT, Site
from scripted_backend import OfferFrame

from lnsim.scenario.graph_generator import REGTEST, message_of, node_secret
from node.crypto.hashes import hash256
from node.crypto.keys import public_key, sign
from node.gossip import missed_gossip, sync
from node.gossip.graph import ChannelUpdated, NodeAnnounced
from node.gossip.queries import decode_ids, encode_ids
from node.gossip.rate_limit import MAX_AT_ONCE
from node.gossip.validation import GossipVerdict
from node.link import frames
from node.link.messages import GraphRequest, StartGossipSync
from node.wire import bolt1, bolt7
from node.wire.addresses import encode_address
from node.wire.codec import decode, encode, message_type
from node.wire.features import Feature, Features

EVERYTHING = encode(bolt7.GossipTimestampFilter(REGTEST, 0, 0xFFFF_FFFF))
NEWS = encode(bolt7.GossipTimestampFilter(REGTEST, 1, 0xFFFF_FFFF))


@pytest.fixture
async def lively(site: Site) -> Site:
    """Gossip goes on within milliseconds."""
    site.backend.limits = replace(site.backend.limits, flush_interval_s=0.01)
    return site


async def test_an_announcement_of_two_peers_is_offered_once_and_both_are_answered(site: Site, small):
    frontend = await site.open()
    ann, a = await site.peer("ann")
    bob, b = await site.peer("bob")
    raw = message_of(small[0])
    for client in (ann, bob):
        client.send(raw)
        await client.pinged()
    connections = [frontend.connections[ready.session] for ready in (a, b)]
    assert [connection.unanswered for connection in connections] == [1, 1]
    (offer,) = site.backend.heard.of(OfferFrame)
    assert (offer.session, offer.raw) == (a.session, raw)
    site.backend.verdict(offer.number, GossipVerdict.NOT_ON_CHAIN)
    await site.peer("cyd")
    assert [connection.unanswered for connection in connections] == [0, 0]


async def test_what_is_in_the_graph_is_not_offered(site: Site, small):
    site.backend.knows(small)
    await site.open()
    client, _ = await site.peer("ann")
    client.send(*map(message_of, small))
    await client.pinged()
    assert site.backend.heard.of(OfferFrame) == []


# bolt7.node_announcement.relay
async def test_a_newer_announcement_of_a_known_node_is_offered_and_an_older_is_not(site: Site, small):
    site.backend.knows(small)
    await site.open()
    client, _ = await site.peer("ann")
    known = decode(message_of(small[-1]))
    secret = next(s for s in (node_secret(7, n) for n in range(4)) if public_key(s) == known.node_id)

    def announced(timestamp):
        body = encode(replace(known, timestamp=timestamp))[66:]
        return b"\x01\x01" + sign(secret, hash256(body)) + body

    client.send(announced(known.timestamp - 1), newer := announced(known.timestamp + 1))
    await client.pinged()
    assert [offer.raw for offer in site.backend.heard.of(OfferFrame)] == [newer]


async def test_frequent_updates_are_rate_limited_and_the_newest_counts(lively: Site, small):
    """One public channel is enough to sign thousands of good updates a second."""
    lively.backend.limits = replace(lively.backend.limits, flush_interval_s=3_600.0)
    lively.backend.knows(small)
    frontend = await lively.open()
    client, _ = await lively.peer("ann")
    known = decode(message_of(small[-1]))
    secret = next(s for s in (node_secret(7, n) for n in range(4)) if public_key(s) == known.node_id)

    def announced(timestamp):
        body = encode(replace(known, timestamp=timestamp))[66:]
        return b"\x01\x01" + sign(secret, hash256(body)) + body

    storm = [announced(known.timestamp + n) for n in range(1, 200)]
    client.send(*storm)
    await client.pinged()
    while len(frontend.gossip._inbox):
        await client.pinged()
    assert len(lively.backend.heard.of(OfferFrame)) == MAX_AT_ONCE
    for renewed in frontend.gossip._renewals._recent.values():
        renewed.until_s = 0.0  # an hour later
    last = await lively.backend.heard.until(
        lambda: [each.raw for each in lively.backend.heard.of(OfferFrame) if each.raw == storm[-1]]
    )
    assert last


async def test_a_gap_in_the_changes_is_refilled(site: Site, small):
    site.backend.knows(small[:3])
    frontend = await site.open()
    site.backend.graph += small[3:6]
    site.backend.sequence += 2
    site.backend.write(frames.graph(5, b""))
    (_, wanted) = await site.backend.heard.first(GraphRequest, 2)
    assert wanted.after == 3
    await site.peer("ann")
    assert frontend.gossip.current


# bolt7.channel_announcement.signatures, bolt7.node_announcement.signed
async def test_a_wrong_signature_brings_a_warning_and_the_session_goes_on(site: Site, small):
    await site.open()
    client, _ = await site.peer("ann")
    raw = bytearray(message_of(small[0]))
    raw[10] ^= 1
    client.send(bytes(raw))
    assert await client.warning() == "gossip: invalid_signature"
    await client.pinged()


async def test_forged_signatures_have_a_rate(site: Site, small):
    site.backend.limits = replace(site.backend.limits, queries_per_s=1.0)
    frontend = await site.open()
    client, ready = await site.peer("ann")
    raw = bytearray(message_of(small[0]))
    raw[10] ^= 1
    client.send(*[bytes(raw)] * 8)
    await client.of_type(1, 8)
    assert frontend.connections[ready.session]._holds


@pytest.mark.parametrize("has_channels", [False, True])
async def test_a_stranger_that_invents_channels_is_not_read_for_a_while(
    site: Site, small, has_channels: bool
):
    """Each of them has the backend ask its chain, and costs four signatures."""
    frontend = await site.open()
    client, ready = await (site.friend("ann") if has_channels else site.peer("ann"))
    channels = [raw for raw in map(message_of, small) if raw[:2] == b"\x01\x00"][:5]
    client.send(*channels)
    await client.pinged()
    for offer in await site.backend.heard.first(OfferFrame, len(channels)):
        site.backend.verdict(offer.number, GossipVerdict.NOT_ON_CHAIN)
    await site.peer("bob")
    assert bool(frontend.connections[ready.session]._holds) != has_channels


@pytest.mark.parametrize("kind", [256, 257, 258, 261, 263, 265])
async def test_gossip_that_does_not_decode_ends_that_session_only(site: Site, kind: int):
    await site.open()
    kept, _ = await site.peer("bob")
    client, ready = await site.peer("ann")
    client.send(kind.to_bytes(2, "big") + bytes(5))
    await client.warning()
    await client.closed()
    assert await site.backend.ended(ready.session)
    await kept.pinged()


# bolt7.answers.at_once, bolt7.answers.end
async def test_queries_are_answered_from_the_copy(site: Site, small):
    site.backend.knows(small)
    frontend = await site.open()
    client, _ = await site.peer("ann")
    scids = sorted(frontend.gossip.graph.channels)
    client.send(encode(bolt7.QueryChannelRange(REGTEST, 0, 0xFFFF_FFFF)))
    (reply,) = await client.of_type(264)
    assert list(decode_ids(decode(reply).encoded_short_ids)) == scids
    client.send(encode(bolt7.QueryShortChannelIds(REGTEST, encode_ids(scids[:1]))))
    await client.of_type(262)
    assert frontend.gossip.graph.channels[scids[0]].announcement in client.messages
    other, _ = await site.peer("bob")
    other.send(EVERYTHING)
    for delta in small:
        await other.gets(message_of(delta))


# bolt7.channel_announcement.keep
async def test_new_gossip_is_relayed_to_all_but_its_sender(lively: Site, small):
    await lively.open()
    ann, _ = await lively.peer("ann")
    bob, _ = await lively.peer("bob")
    for client in (ann, bob):
        client.send(NEWS)
        await client.pinged()
    raw, update = message_of(small[0]), message_of(small[1])
    ann.send(raw)
    (offer,) = await lively.backend.heard.first(OfferFrame)
    ann.send(update)  # early: held until the channel's verdict
    await ann.pinged()
    assert len(lively.backend.heard.of(OfferFrame)) == 1
    lively.backend.verdict(offer.number, GossipVerdict.ACCEPTED)
    lively.backend.change(small[0])
    (_, second) = await lively.backend.heard.first(OfferFrame, 2)
    assert second.raw == update
    lively.backend.verdict(second.number, GossipVerdict.ACCEPTED)
    lively.backend.change(small[1])
    await bob.gets(update)
    assert raw in bob.messages
    assert raw not in ann.messages
    assert update not in ann.messages


# bolt7.filter.own
async def test_announcements_of_this_node_ignore_filters_and_wait_for_init(lively: Site, small):
    fields = decode(message_of(small[0]))
    lively.backend.node_id, real = fields.node_id_1, lively.backend.node_id
    await lively.start()
    await lively.listening()
    lively.backend.node_id = real
    early = await lively.connect("early")
    await early.established()
    ann, _ = await lively.peer("ann")
    lively.backend.change(*small[:3])
    await ann.gets(message_of(small[0]))
    assert [raw for raw in early.messages if raw[:1] == b"\1"] == []
    early.send(INIT)
    await early.gets(message_of(small[0]))


async def test_a_sync_queries_the_range_then_missing_ids_then_sets_a_filter(site: Site, small):
    await site.open()
    client, ready = await site.peer("ann")
    site.backend.send(StartGossipSync(ready.session))
    (asked,) = await client.of_type(263)
    assert decode(asked).chain_hash == REGTEST
    scid = decode(message_of(small[0])).short_channel_id
    client.send(encode(bolt7.ReplyChannelRange(REGTEST, 0, 0xFFFF_FFFF, 1, encode_ids((scid,)))))
    (wanted,) = await client.of_type(261)
    assert decode_ids(decode(wanted).encoded_short_ids) == (scid,)
    client.send(encode(bolt7.ReplyShortChannelIdsEnd(REGTEST, 1)))
    await client.of_type(265)


async def test_updates_wait_for_a_channel_whose_block_is_not_deep_enough(site: Site, small):
    await site.open()
    ann, ready = await site.peer("ann")
    ann.send(message_of(small[0]))
    (offer,) = await site.backend.heard.first(OfferFrame)
    site.backend.verdict(offer.number, GossipVerdict.UNCONFIRMED)
    ann.send(message_of(small[1]))
    await ann.pinged()
    site.backend.hang_up()  # the next backend has to know of it, too
    (_, again) = await site.backend.heard.first(OfferFrame, 2)
    assert again.raw == message_of(small[0])
    ann.close()
    assert await site.backend.ended(ready.session)
    site.backend.change(small[0])  # its block has come; who sent the update may be gone by then
    (*_, update) = await site.backend.heard.first(OfferFrame, 3)
    assert update.raw == message_of(small[1])


async def test_gossip_that_the_backend_dropped_is_requested_again(site: Site, small, monkeypatch):
    monkeypatch.setattr(missed_gossip, "FIRST_PAUSE_S", 0.0)
    await site.open()
    ann, _ = await site.peer("ann")
    ann.send(message_of(small[0]))
    (offer,) = await site.backend.heard.first(OfferFrame)
    site.backend.verdict(offer.number, GossipVerdict.BUSY)
    (asked,) = await ann.of_type(263)
    assert decode(asked).first_blocknum == decode(message_of(small[0])).short_channel_id >> 40


# bolt7.queries.one
async def test_a_peer_that_left_a_query_open_is_asked_no_other(site: Site, small, monkeypatch):
    monkeypatch.setattr(sync, "REPLY_TIMEOUT_S", 0.0)
    frontend = await site.open()
    client, ready = await site.peer("ann")
    site.backend.send(StartGossipSync(ready.session))
    await client.of_type(265)  # given up
    assert [each.ignores_queries for each in frontend.status().traffic] == [True]
    site.backend.send(StartGossipSync(ready.session))
    site.backend.message(ready.session, message_of(small[0]))
    await client.gets(message_of(small[0]))
    assert len(await client.of_type(263)) == 1


async def test_a_peer_that_offers_no_queries_is_not_asked(site: Site, small):  # bolt7.queries.offered
    await site.open()
    features = Features(FEATURES.bits & ~(3 << Feature.GOSSIP_QUERIES))
    client, ready = await site.peer("ann", encode(bolt1.Init(b"", features.to_bytes())))
    site.backend.send(StartGossipSync(ready.session))
    site.backend.message(ready.session, message_of(small[0]))
    await client.gets(message_of(small[0]))
    assert not [raw for raw in client.messages if message_type(raw) == bolt7.QueryChannelRange.number]


async def test_an_answer_that_can_not_be_understood_ends_the_sync_and_not_the_session(site: Site):
    await site.open()
    client, ready = await site.peer("ann")
    site.backend.send(StartGossipSync(ready.session))
    await client.of_type(263)
    client.send(encode(bolt7.ReplyChannelRange(REGTEST, 0, 0xFFFF_FFFF, 1, b"\x01compressed")))
    (news,) = await client.of_type(265)
    assert decode(news).first_timestamp == 0
    await client.pinged()


async def test_pending_verdicts_are_requested_from_the_next_backend(site: Site, small):
    await site.open()
    ann, _ = await site.peer("ann")
    ann.send(message_of(small[0]))
    await site.backend.heard.first(OfferFrame)
    site.backend.hang_up()
    offers = await site.backend.heard.first(OfferFrame, 2)
    assert offers[0].raw == offers[1].raw
    assert offers[0].number != offers[1].number


async def test_a_new_address_of_the_next_backend_reaches_the_peers_that_stayed(lively: Site, small):
    known = decode(message_of(small[-1]))
    secret = next(s for s in (node_secret(7, n) for n in range(4)) if public_key(s) == known.node_id)
    moved = encode(
        replace(known, timestamp=known.timestamp + 1, addresses=encode_address("203.0.113.8", 9735))
    )
    raw = moved[:2] + sign(secret, hash256(moved[66:])) + moved[66:]
    lively.backend.secret, lively.backend.node_id = secret, known.node_id
    lively.backend.knows(small)
    await lively.open()
    ann, _ = await lively.peer("ann")
    lively.backend.knows([*small[:-1], NodeAnnounced(raw)])
    lively.backend.epoch += 1
    lively.backend.hang_up()
    await ann.gets(raw)


async def test_what_the_next_backend_says_of_its_channels_reaches_the_peers_that_stayed(lively: Site, small):
    """It starts with other fees, and says so before any frontend is back."""
    fields = decode(message_of(small[0]))
    secret = next(s for s in (node_secret(7, n) for n in range(4)) if public_key(s) == fields.node_id_1)
    lively.backend.node_id, real = fields.node_id_1, lively.backend.node_id
    updates = [d for d in small if isinstance(d, ChannelUpdated)]
    known = next(
        update
        for update in map(decode, map(message_of, updates))
        if update.short_channel_id == fields.short_channel_id and not update.channel_flags & 1
    )
    dearer = replace(known, timestamp=known.timestamp + 1, fee_base_msat=known.fee_base_msat + 1)
    body = encode(dearer)[66:]
    raw = encode(dearer)[:2] + sign(secret, hash256(body)) + body
    lively.backend.knows(small)
    await lively.open()
    lively.backend.node_id = real
    ann, _ = await lively.peer("ann")
    lively.backend.node_id = fields.node_id_1
    lively.backend.knows([*small, ChannelUpdated(raw)])
    lively.backend.epoch += 1
    lively.backend.hang_up()
    await ann.gets(raw)


@pytest.mark.parametrize("known", [0, 2])
async def test_gossip_that_comes_in_the_next_backends_snapshot_is_relayed_once(lively: Site, small, known):
    """That backend accepts the offers that are sent again while it streams its snapshot."""
    lively.backend.knows(small[:known])
    await lively.open()
    ann, _ = await lively.peer("ann")
    ann.send(EVERYTHING)
    await ann.pinged()
    lively.backend.knows(small)
    lively.backend.epoch += 1
    lively.backend.hang_up()
    for delta in small:
        await ann.gets(message_of(delta))
    assert len(await ann.of_type(258)) == sum(isinstance(each, ChannelUpdated) for each in small)


async def test_little_gossip_is_queued_ahead_of_other_messages_for_a_slow_reader(site: Site):
    frontend = await site.open()
    client, ready = await site.friend("ann")
    client.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
    client.transport.pause_reading()
    connection = frontend.connections[ready.session]
    while connection.writable:  # as replies and rebroadcasts do
        connection.write([b"\xff\xff" + bytes(10_000)])
    assert connection.bytes_out < 500_000
    client.transport.resume_reading()
    await client.pinged()


async def test_forged_updates_do_not_use_up_the_rate_limit_of_their_subject(site: Site, small):
    site.backend.limits = replace(site.backend.limits, flush_interval_s=3_600.0)
    site.backend.knows(small)
    await site.open()
    (forger, _), (honest, _) = await site.friend("forger"), await site.friend("honest")
    known = decode(message_of(small[1]))
    forger.send(*(encode(replace(known, timestamp=known.timestamp + n + 1)) for n in range(MAX_AT_ONCE + 2)))
    await forger.warning()
    await forger.pinged()
    ends = decode(message_of(small[0]))
    signer = ends.node_id_2 if known.channel_flags & 1 else ends.node_id_1
    secret = next(s for s in (node_secret(7, n) for n in range(4)) if public_key(s) == signer)
    body = encode(replace(known, timestamp=known.timestamp + 1))[66:]
    honest.send(update := b"\x01\x02" + sign(secret, hash256(body)) + body)
    await site.backend.heard.until(lambda: site.backend.heard.of(OfferFrame))
    assert [each.raw for each in site.backend.heard.of(OfferFrame)] == [update]
