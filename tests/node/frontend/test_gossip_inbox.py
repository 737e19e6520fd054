"""Gossip waits its turn: a channel's messages go past it, peers take turns, and what finds no room is asked for again."""

from noise_client import Site
from scripted_backend import OfferFrame

from lnsim.scenario.graph_generator import REGTEST, generate, message_of
from node.frontend import gossip_inbox
from node.gossip import missed_gossip
from node.gossip.graph import ChannelAdded
from node.gossip.validation import GossipVerdict
from node.link.messages import PeerHasChannels
from node.wire import bolt2, bolt7
from node.wire.codec import decode, encode

FEE = encode(bolt2.UpdateFee(bytes(32), 253))
CHANNELS = [message_of(delta) for delta in generate(3, 60, 20) if isinstance(delta, ChannelAdded)]


async def friend(site: Site, name: str):
    client, ready = await site.peer(name)
    site.backend.send(PeerHasChannels(ready.session))
    await client.pinged()
    return client, ready


async def test_a_channels_message_overtakes_the_gossip_before_it(site: Site):
    await site.open()
    client, ready = await friend(site, "ann")
    client.send(*CHANNELS, FEE)
    (heard,) = await site.backend.messages(ready.session, 1)
    assert heard.raw == FEE
    assert len(site.backend.heard.of(OfferFrame)) < len(CHANNELS)
    offers = await site.backend.heard.first(OfferFrame, len(CHANNELS))
    assert [offer.raw for offer in offers] == CHANNELS


async def test_verdicts_that_take_long_hold_up_gossip_and_no_channel(site: Site, monkeypatch):
    monkeypatch.setattr(gossip_inbox, "MAX_UNANSWERED", 10)
    frontend = await site.open()
    client, ready = await friend(site, "ann")
    client.send(*CHANNELS)
    offers = await site.backend.heard.first(OfferFrame, 10)
    for _ in range(3):
        client.send(FEE)
        await client.pinged()
    assert [heard.raw for heard in await site.backend.messages(ready.session, 3)] == [FEE] * 3
    assert len(site.backend.heard.of(OfferFrame)) == 10
    assert not frontend.connections[ready.session].unread
    for offer in offers:
        site.backend.verdict(offer.number, GossipVerdict.NOT_ON_CHAIN)
    await site.backend.heard.first(OfferFrame, 20)


async def test_what_finds_no_room_is_asked_for_again(site: Site, monkeypatch):
    monkeypatch.setattr(gossip_inbox, "MAX_PEER_BYTES", 2 * len(CHANNELS[0]))
    monkeypatch.setattr(missed_gossip, "FIRST_PAUSE_S", 0.0)
    await site.open()
    client, _ = await friend(site, "ann")
    client.send(*CHANNELS)
    (asked,) = await client.of_type(bolt7.QueryChannelRange.number)
    heights = [decode(raw).short_channel_id >> 40 for raw in CHANNELS]
    assert decode(asked).chain_hash == REGTEST
    assert decode(asked).first_blocknum in heights


async def test_a_stranger_is_not_read_until_its_gossip_was_looked_at(site: Site, monkeypatch):
    monkeypatch.setattr(gossip_inbox, "STRANGERS_BYTES", 1_000)
    monkeypatch.setattr(gossip_inbox, "MAX_UNANSWERED", 5)
    frontend = await site.open()
    client, ready = await site.peer("mallory")
    client.send(*CHANNELS)
    offers = await site.backend.heard.first(OfferFrame, 5)
    assert frontend.connections[ready.session].unread
    answered = 0
    while answered < len(CHANNELS):
        for offer in offers[answered:]:
            site.backend.verdict(offer.number, GossipVerdict.NOT_ON_CHAIN)
        answered = len(offers)
        if answered < len(CHANNELS):
            offers = await site.backend.heard.first(OfferFrame, answered + 1)
    await client.pinged()
    assert not frontend.connections[ready.session].unread
