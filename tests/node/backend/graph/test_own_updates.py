"""Our `channel_update`s go to the peer at once, and to the network once the channel is announced."""

import asyncio

from backend_bench import Bench, ask
from msgspec.structs import replace
from road import Road

from node.channel import events as ev
from node.crypto.hashes import hash256
from node.crypto.keys import sign
from node.gossip.raw import DISABLE, SIGNATURE_END, node_timestamp, update_timestamp
from node.gossip.validation import is_signed_by
from node.wire.bolt7 import ChannelUpdate, InboundFees, NodeAnnouncement, OwnChannelUpdate
from node.wire.codec import decode_as, encode


# bolt7.channel_update.when, bolt7.channel_update.private, bolt7.channel_update.origin,
# bolt7.channel_update.maximum, bolt7.channel_update.terms, bolt7.channel_update.timestamp
async def test_public_terms_are_newer_than_what_the_peer_was_told_within_the_same_second(chain, tmp_path):
    """And they say something new: else LND takes them for a repetition, and passes none on for a day."""
    bench = await Bench(tmp_path / "node", chain).start()
    peer = bench.peer("neighbour")
    await bench.connect(peer, bench.frontend())
    await bench.open_from(peer, announce=True)
    told = [message for message in peer.heard if isinstance(message, ChannelUpdate)][-1]
    chain.mine(5)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    peer.do(peer.half, ev.NewBlock(chain.chain.height))

    def public() -> bytes | None:
        known = bench.backend.graph.channels.get(bench.record(peer).channel.short_channel_id)
        return known and known.update(int(bench.backend.node_id > peer.node_id))

    await bench.until(public)
    said = decode_as(ChannelUpdate, public())
    assert said.timestamp > told.timestamp
    assert said.htlc_maximum_msat > told.htlc_maximum_msat
    ours, theirs = bench.record(peer).channel, peer.channel
    assert (told.short_channel_id, told.message_flags) == (theirs.alias, 3), "for the peer alone"
    fees = bench.backend.config.fees
    assert said == ChannelUpdate(
        signature=said.signature,
        chain_hash=ours.chain_hash,
        short_channel_id=ours.short_channel_id,
        timestamp=said.timestamp,
        message_flags=1,
        channel_flags=int(bench.backend.node_id > peer.node_id),
        cltv_expiry_delta=fees.cltv_delta,
        htlc_minimum_msat=ours.remote.htlc_minimum_msat,
        fee_base_msat=fees.base_msat,
        fee_proportional_millionths=fees.ppm,
        htlc_maximum_msat=min(ours.funding_sat * 1_000, ours.remote.max_htlc_value_in_flight_msat),
    )
    assert is_signed_by(public(), bench.backend.node_id)
    await bench.drop()


async def test_a_peers_update_right_behind_its_announcement_signatures_reaches_the_graph(chain, tmp_path):
    """The frontend does not know the channel yet, so it passes the update on like a private one."""
    bench = await Bench(tmp_path / "node", chain).start()
    peer, frontend = bench.peer("neighbour"), bench.frontend()
    session = await bench.connect(peer, frontend)
    await bench.open_from(peer, announce=True)
    chain.mine(5)
    await bench.until(lambda: bench.record(peer).channel.announcement.sent)
    short_channel_id, direction = peer.channel.short_channel_id, int(peer.node_id > bench.backend.node_id)
    unsigned = replace(
        [message for message in peer.heard if isinstance(message, ChannelUpdate)][-1],
        short_channel_id=short_channel_id,
        message_flags=1,
        channel_flags=direction,
        fee_base_msat=77,
    )
    digest = hash256(encode(unsigned)[SIGNATURE_END:])
    update = encode(replace(unsigned, signature=sign(peer.half.keys.node_secret, digest)))

    peer.do(peer.half, ev.NewBlock(chain.chain.height))
    peer.pump()
    frontend.message(session, update)
    await bench.settle()
    assert bench.backend.graph.channels[short_channel_id].update(direction) == update
    await bench.drop()


async def test_a_channel_after_the_last_one_has_closed_brings_a_new_node_announcement(chain, tmp_path):
    """LND forgets a node with its last channel, while our graph still has the old announcement."""
    bench = await Bench(tmp_path / "node", chain).start()
    peer = bench.peer("neighbour")
    await bench.connect(peer, bench.frontend())
    announced = []
    for _ in range(2):
        await bench.open_from(peer, announce=True)
        record = bench.record(peer)
        chain.mine(5)
        await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
        peer.do(peer.half, ev.NewBlock(chain.chain.height))
        await bench.settle()
        announced.append(bench.backend.graph.nodes[bench.backend.node_id].announcement)
        await ask(bench, "forceclose", channel_id=record.channel.channel_id.hex())
    # the first goes with the next flush, behind its channel: alone it would be dropped further on
    (heard,) = [message for message in peer.heard if isinstance(message, NodeAnnouncement)]
    assert announced[0] != announced[1] == encode(heard)
    await bench.drop()


# bolt7.channel_update.own, bolt7.channel_update.signature, bolt11.fields.hints, bolt11.fields.order
async def test_what_a_peer_asks_for_its_end_goes_into_our_invoices(chain, tmp_path):
    """Nobody else can say it in the peer's name, a frontend that was taken over included."""
    bench = await Bench(tmp_path / "node", chain).start()
    peer, frontend = bench.peer("neighbour"), bench.frontend()
    number = await bench.connect(peer, frontend)
    await bench.open_from(peer)
    channel = bench.record(peer).channel
    unsigned = ChannelUpdate(bytes(64), channel.chain_hash, channel.alias, 5, 3, 0, 77, 1, 1_234, 56, 10**9)

    async def hints(secret: bytes):
        digest = hash256(encode(unsigned)[SIGNATURE_END:])
        frontend.message(number, encode(replace(unsigned, signature=sign(secret, digest))))
        await bench.settle()
        return bench.backend.announcer.route_hints()

    assert await hints(b"\x66" * 32) == ()
    assert len(await hints(peer.half.keys.node_secret)) == 1
    await bench.open_from(peer, funding_sat=3_000_000)
    roomy = bench.record(peer).channel
    unsigned = replace(unsigned, short_channel_id=roomy.alias)
    (hint,), (second,) = await hints(peer.half.keys.node_secret)
    assert (hint.short_channel_id, second.short_channel_id) == (
        roomy.ready.remote_alias,
        channel.ready.remote_alias,
    )
    assert (hint.node_id, hint.fee_base_msat, hint.fee_proportional_millionths, hint.cltv_expiry_delta) == (
        peer.node_id,
        1_234,
        56,
        77,
    )
    await bench.open_from(peer, announce=True)
    assert bench.record(peer).channel.is_usable
    assert len(bench.backend.announcer.route_hints()) == 2, (
        "no payer finds the new one before its sixth block"
    )
    unsigned = replace(unsigned, short_channel_id=bench.record(peer).channel.alias)
    assert len(await hints(peer.half.keys.node_secret)) == 3, "so it is hinted too"
    await bench.drop()


async def test_a_peer_hears_at_once_of_new_terms_for_an_unannounced_channel(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    peer = bench.peer("neighbour")
    await bench.connect(peer, bench.frontend())
    await bench.open_from(peer)
    channel = bench.record(peer).channel

    async def told(**terms):
        """What it hears when these are set."""
        peer.heard.clear()
        asked = asyncio.ensure_future(bench.backend.commands.setfees(**terms))
        await bench.until(asked.done)
        await bench.settle()
        return [message for message in peer.heard if isinstance(message, ChannelUpdate)]

    (said,) = await told(node_id=peer.node_id.hex(), ppm=77, htlc_maximum_msat=5_000_000)
    assert (said.short_channel_id, said.fee_proportional_millionths) == (peer.channel.alias, 77)
    assert (said.fee_base_msat, said.htlc_maximum_msat) == (1_000, 5_000_000 - 1)
    assert await told(ppm=5, base_msat=1_000) == [], "its own are nearer"
    assert await told(node_id=peer.node_id.hex(), ppm=77) == []
    (said,) = await told(channel_id=channel.channel_id.hex(), inbound_discount_ppm=40)
    raw = bench.backend.announcer.lookup(channel.alias, channel.channel_id)[0].channel_update
    assert decode_as(OwnChannelUpdate, raw).inbound_fees == InboundFees(0, -40)
    (said,) = await told(node_id=peer.node_id.hex(), reset=True)
    assert (said.fee_base_msat, said.fee_proportional_millionths) == (1_000, 5)
    await bench.drop()


# bolt7.channel_update.terms
async def test_a_disabled_channel_says_so_and_forwards_nothing_more(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    road = await Road(bench).build()
    channel_id = road.channel(road.bob).channel_id.hex()

    def told():
        """What Bob heard last."""
        return [message for message in road.bob.heard if isinstance(message, ChannelUpdate)][-1]

    assert not told().channel_flags & DISABLE
    ((changed,),) = (await road.ask("setfees", channel_id=channel_id, disabled=True)).values()
    assert changed["disabled"]
    assert told().channel_flags & DISABLE
    await road.forward(b"a" * 32)
    (refused,) = await road.ask("forwards", failed=True)
    assert refused["reason"] == "channel_disabled"
    await bench.drop()
    await bench.start()
    assert (await road.ask("fees"))["channels"][1]["disabled"], "until somebody says otherwise"
    await bench.connect(road.bob, bench.frontend())
    assert told().channel_flags & DISABLE
    await road.ask("setfees", channel_id=channel_id, disabled=False)
    assert not told().channel_flags & DISABLE
    assert not bench.runtime.failures
    await bench.drop()


async def test_gossip_that_was_signed_a_month_ahead_is_replaced_at_the_next_start(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    peer, start_s = bench.peer("neighbour"), bench.runtime.time_s
    bench.runtime.time_s += 31 * 86_400
    await bench.connect(peer, bench.frontend())
    await bench.open_from(peer, announce=True)
    chain.mine(5)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    peer.do(peer.half, ev.NewBlock(chain.chain.height))

    def timestamps() -> list[int]:
        graph, node_id = bench.backend.graph, bench.backend.node_id
        channel = graph.channels.get(bench.record(peer).channel.short_channel_id)
        update = channel and channel.update(int(node_id > peer.node_id))
        announcement = update and graph.nodes[node_id].announcement
        return [update_timestamp(update), node_timestamp(announcement)] if announcement else []

    await bench.until(timestamps)
    assert min(timestamps()) > start_s + 30 * 86_400
    await bench.drop()
    await bench.start()
    await bench.until(timestamps)
    assert all(start_s <= timestamp <= start_s + 1 for timestamp in timestamps())
    await bench.drop()
