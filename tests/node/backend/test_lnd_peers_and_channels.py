"""LND's calls about peers and channels, against a backend in this process."""

import asyncio
from contextlib import aclosing

import pytest
from chain_rig import Rig

from lndapi.backend import BackendClient
from lndapi.events import EventFanout
from lndapi.handlers import channel_events, channels, invoices, peers, sweeps
from lndapi.handlers.channel_stages import point_of
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import walletkit_pb2 as kit
from node.backend.api.server import ApiServer
from node.backend.peers.dialler import MAX_PAUSE_S
from node.config.features import FeaturesConfig
from node.link.messages import DialFailed, DialPeer, FrontendStatus, SessionTraffic
from node.peer.routing import MessageDestination, route
from node.runtime.http.server import HttpServer
from node.wire.bolt2 import ACCOUNTABLE_TYPE

pytestmark = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)

Update = ln.ChannelEventUpdate


class Recording(BackendClient):
    """Knows which calls the node has answered, so that a test can wait until a subscription has begun."""

    answered = ()

    async def __call__(self, name, **arguments):
        answer = await super().__call__(name, **arguments)
        self.answered += (name,)
        return answer


@pytest.fixture
def features():
    return FeaturesConfig()


@pytest.fixture
async def rig(ledger, tmp_path, features):
    made = await Rig.start(ledger, tmp_path / "node", reconnect=True, features=features)
    yield made
    await made.bench.drop()
    assert not made.bench.runtime.failures


@pytest.fixture
async def node(rig, tmp_path):
    server = HttpServer(
        ApiServer(rig.bench.backend.commands, "").application, f"unix:{tmp_path / 'api'}", None
    )
    await server.start()
    async with Recording(server.address) as backend:
        yield HandlerContext(backend, EventFanout(backend))
    await server.stop()


async def done(rig, work):
    task = asyncio.ensure_future(work)
    await rig.bench.until(task.done)
    await rig.bench.settle()
    return task.result()


@pytest.mark.parametrize("perm", [True, False])
async def test_only_a_permanent_peer_is_redialled_until_it_is_disconnected(rig, node, perm):
    carol, dialler, frontends = rig.bench.peer("carol"), rig.bench.backend.dialler, rig.bench.frontends

    def dials():
        return [(each, dial) for each in frontends for dial in each.heard(DialPeer)]

    async def refused_dials():
        """How many there have been, after the longest pause."""
        for _ in range(2):
            rig.bench.runtime.time_s += 2 * MAX_PAUSE_S
            dialler.on_tick()
            await rig.bench.settle()
            for frontend, dial in dials():
                frontend.tell(DialFailed(dial.dial, "refused"))
            await rig.bench.settle()
        return len(dials())

    address = ln.LightningAddress(pubkey=carol.node_id.hex(), host="127.0.0.1:9735")
    connecting = asyncio.ensure_future(
        peers.connect_peer(node, ln.ConnectPeerRequest(addr=address, perm=perm))
    )
    await rig.bench.until(dials)
    assert (await refused_dials() > 1) is perm
    await rig.bench.until(connecting.done)
    assert (connecting.exception() is None) is perm

    request = ln.DisconnectPeerRequest(pub_key=carol.node_id.hex())
    await done(rig, asyncio.gather(peers.disconnect_peer(node, request), return_exceptions=True))
    before = len(dials())
    assert await refused_dials() == before


async def test_a_custom_message_reaches_a_subscriber(rig, node):
    await rig.bench.open_from(rig.alice)
    frontend, session = rig.alice.place
    async with aclosing(
        peers.subscribe_custom_messages(node, ln.SubscribeCustomMessagesRequest())
    ) as messages:
        first = asyncio.ensure_future(anext(messages))
        await rig.bench.until(lambda: rig.bench.backend.switchboard.custom_messages._readers)
        for message_type in (32_767, 40_001):  # the first is below the custom range
            frontend.message(session, message_type.to_bytes(2) + b"hi")
        assert await done(rig, first) == ln.CustomMessage(peer=rig.alice.node_id, type=40_001, data=b"hi")


async def test_an_even_custom_message_is_taken_only_while_somebody_subscribes(rig, node):
    (frontend, session), board = rig.alice.place, rig.bench.backend.switchboard
    raw = b"\x80\0hi"
    assert route(raw) is MessageDestination.BACKEND
    async with aclosing(
        peers.subscribe_custom_messages(node, ln.SubscribeCustomMessagesRequest())
    ) as messages:
        first = asyncio.ensure_future(anext(messages))
        await rig.bench.until(lambda: board.custom_messages._readers)
        frontend.message(session, raw)
        assert (await done(rig, first)).type == 32_768
        assert board.session_of(rig.alice.node_id)
    await rig.bench.until(lambda: not board.custom_messages._readers)
    frontend.message(session, raw)
    await rig.bench.until(lambda: not board.session_of(rig.alice.node_id))


async def test_peers_have_the_traffic_that_their_frontend_reports(rig, node):
    frontend, session = rig.alice.place
    frontend.tell(
        FrontendStatus(
            1, 0, 0, 0, 0, 0, traffic=(SessionTraffic(session, 700, 900, 1_500), SessionTraffic(999, 1, 1))
        )
    )
    listed = (await done(rig, peers.list_peers(node, ln.ListPeersRequest()))).peers
    assert {each.pub_key: (each.bytes_recv, each.bytes_sent, each.ping_time) for each in listed} == {
        rig.alice.node_id.hex(): (700, 900, 1_500),
        rig.bob.node_id.hex(): (0, 0, -1),
    }


async def test_a_channel_is_followed_from_its_funding_to_its_last_sweep(rig, node, monkeypatch):
    monkeypatch.setattr(channel_events, "LOOK_S", 0.01)
    async with aclosing(
        channel_events.subscribe_channel_events(node, ln.ChannelEventSubscription())
    ) as updates:

        async def told(*types):
            found = [await done(rig, anext(updates)) for _ in types]
            assert [each.type for each in found] == list(types)
            return found[0]

        first = asyncio.ensure_future(anext(updates))
        await rig.bench.until(lambda: "channeldetails" in node.ask.answered)
        await rig.bench.open_from(rig.alice)
        assert (await done(rig, first)).type == Update.PENDING_OPEN_CHANNEL
        opened = (await told(Update.OPEN_CHANNEL, Update.ACTIVE_CHANNEL)).open_channel
        await rig.leave(rig.alice)
        assert (await told(Update.INACTIVE_CHANNEL)).inactive_channel == point_of(opened.channel_point)
        rig.ledger.mine_only(rig.commitment_of(rig.alice))
        await rig.blocks(3)
        closed = (await told(Update.CLOSED_CHANNEL, Update.FULLY_RESOLVED_CHANNEL)).closed_channel
    assert (closed.chan_id, closed.close_type) == (opened.chan_id, closed.REMOTE_FORCE_CLOSE)


async def test_a_cooperative_close_is_reported_once_at_its_first_confirmation(rig, node, monkeypatch):
    monkeypatch.setattr(channel_events, "LOOK_S", 0.01)
    await rig.bench.open_from(rig.alice)
    async with aclosing(channel_events.channel_events(node)) as updates:
        first = asyncio.ensure_future(anext(updates))
        await rig.bench.until(lambda: "channeldetails" in node.ask.answered)
        await done(rig, rig.bench.backend.commands.close(channel_id=rig.alice.channel.channel_id.hex()))
        assert (await done(rig, first)).type == Update.INACTIVE_CHANNEL
        await rig.bench.until(lambda: rig.ledger.rpc("getrawmempool"))
        await rig.blocks(1)
        closed = (await done(rig, anext(updates))).closed_channel
        assert (closed.close_type, closed.close_height) == (
            closed.COOPERATIVE_CLOSE,
            rig.ledger.rpc("getblockcount"),
        )
        await rig.blocks(3)
        assert (await done(rig, anext(updates))).type == Update.FULLY_RESOLVED_CHANNEL


@pytest.mark.parametrize(
    ("asked", "set_msat", "expected"),
    [
        ({}, None, (240, 1_980_000_000, 1_000)),
        ({"remote_csv_delay": 150, "remote_max_value_in_flight_msat": 5_000_000}, 7, (150, 5_000_000, 7)),
    ],
)
async def test_a_channel_opens_with_lnds_defaults_where_nothing_else_is_set(
    rig, node, asked, set_msat, expected
):
    rig.ledger.give(3_000_000)
    await rig.blocks()
    if set_msat:
        await rig.ask("setfees", htlc_minimum_msat=set_msat)
    order = ln.OpenChannelRequest(node_pubkey=rig.bob.node_id, local_funding_amount=2_000_000, **asked)
    await done(rig, channels.open_channel_sync(node, order))
    agreed = rig.bob.channel.remote
    terms = rig.bench.backend.announcer.own_policies.of(rig.bench.record(rig.bob))
    assert (agreed.to_self_delay, agreed.max_htlc_value_in_flight_msat, terms.htlc_minimum_msat) == expected


async def test_an_invoice_shows_the_payers_accountable_signal(rig, node):
    await rig.bench.open_from(rig.alice)
    made = await done(rig, invoices.add_invoice(node, ln.Invoice(value=5_000)))
    await rig.pay_us(rig.alice, made.payment_request)
    found = await done(rig, invoices.lookup_invoice(node, ln.PaymentHash(r_hash=made.r_hash)))
    assert (found.state, dict(found.htlcs[0].custom_records)) == (
        ln.Invoice.SETTLED,
        {ACCOUNTABLE_TYPE: b"\0"},
    )


async def test_a_forward_is_unaccountable_like_a_payment_of_ours(rig):
    for peer in (rig.alice, rig.bob):
        await rig.bench.open_from(peer)
    await rig.forward(b"\1" * 32)
    assert [htlc.accountable for htlc in rig.bob.channel.received.values()] == [0]


@pytest.mark.parametrize("features", [FeaturesConfig(zero_fee_commitments=True)])
async def test_a_zero_fee_channel_is_of_an_unknown_type_and_its_close_can_be_bumped(rig, node):
    rig.ledger.give(1_000_000)
    await rig.bench.open_from(rig.alice)
    (listed,) = (await done(rig, channels.list_channels(node, ln.ListChannelsRequest()))).channels
    assert (listed.commitment_type, listed.commit_fee, listed.fee_per_kw) == (
        ln.UNKNOWN_COMMITMENT_TYPE,
        0,
        0,
    )
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    txid, _, index = listed.channel_point.partition(":")
    point = ln.ChannelPoint(funding_txid_str=txid, output_index=int(index))
    await done(
        rig,
        sweeps.bump_force_close_fee(
            node, kit.BumpForceCloseFeeRequest(chan_point=point, starting_feerate=30)
        ),
    )
    await rig.seen()
    (anchor,) = (await done(rig, sweeps.pending_sweeps(node, kit.PendingSweepsRequest()))).pending_sweeps
    assert (anchor.witness_type, anchor.amount_sat, anchor.sat_per_vbyte) == (kit.COMMITMENT_ANCHOR, 0, 30)
