"""Invoices that are stored nowhere, paid over their blinded paths by Alice and Bob."""

import pytest
from backend_bench import Bench
from blinded_road import BlindedRoad, blinded_onion, relayed_by
from msgspec import msgpack
from msgspec.structs import replace

from node.backend.store.tables import INVOICES
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.limits import receivable_msat
from node.crypto.failures import unwrap_failure
from node.crypto.hashes import sha256
from node.errors import Refused
from node.gossip.graph import AnnouncedNode
from node.payment.blinded_invoice import MAX_ORIGIN_BYTES
from node.payment.blinded_path import make_path
from node.payment.bolt12.origin import PaymentPurpose
from node.payment.receive import MPP_TIMEOUT_S
from node.wire.blinding import EncryptedData
from node.wire.bolt4 import IncorrectOrUnknownPaymentDetails, InvalidOnionBlinding, decode_failure
from node.wire.bolt7 import AnnouncementSignatures, ChannelUpdate

AMOUNT_MSAT = 30_000_000
TEXT = "a refund".ljust(MAX_ORIGIN_BYTES - 74, ".")  # as long as fits
ORIGIN = msgpack.encode(PaymentPurpose(True, bytes(32), bytes(33), None, TEXT))


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    road = await BlindedRoad(bench).build()
    tell_terms(road, road.alice)
    tell_terms(road, road.bob, cltv_expiry_delta=144, fee_base_msat=0, fee_proportional_millionths=999)
    yield road
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


def tell_terms(road, peer, **changes):
    update = ChannelUpdate(bytes(64), peer.chain_hash, 1, 1, 1, 0, 40, 1_000, 1_000, 100, 500_000_000)
    road.bench.backend.announcer.learn_peer_policy(road.bench.record(peer), replace(update, **changes))


def announce(road, peer):
    record = road.bench.record(peer)
    signatures = AnnouncementSignatures(record.channel.channel_id, 1, bytes(64), bytes(64))
    record.channel = replace(
        record.channel, announcement=replace(record.channel.announcement, remote_signatures=signatures)
    )


def issue(road, amount_msat=AMOUNT_MSAT, **options):
    return road.bench.backend.receiving.blinded_invoice(amount_msat, 600, ORIGIN, **options)


def starts(road, issued):
    names = {road.alice.node_id: "alice", road.bob.node_id: "bob", road.bench.backend.node_id: "us"}
    return [names[path.first_node_id] for path in issued.paths]


async def pay(road, issued, peer, amount_msat=AMOUNT_MSAT, total_msat=AMOUNT_MSAT, fewer_blocks=0):
    """Over the path that begins at this peer, or else at us."""
    first_nodes = [path.first_node_id for path in issued.paths]
    index = first_nodes.index(peer.node_id) if peer.node_id in first_nodes else 0
    path, info = issued.paths[index], issued.payinfos[index]
    # the payer's height, which may be behind ours
    onion, secrets = blinded_onion(path, issued.payment_hash, amount_msat, road.height - 1, total_msat)
    expiry = road.height - 1 + info.cltv_expiry_delta - fewer_blocks
    add = ev.Add(99, amount_msat + info.fee_msat(amount_msat), issued.payment_hash, expiry, onion)
    await road.offer(relayed_by(peer.secret, add) if peer.node_id in first_nodes else add, peer)
    return secrets


def outcomes(peer):
    """How many of its HTLCs were fulfilled, and how many failed; inside a path, nothing says why."""
    assert not peer.told(fx.HtlcFailed)
    assert all(each.failure_code == InvalidOnionBlinding.number for each in peer.told(fx.HtlcMalformed))
    return len(peer.told(fx.HtlcFulfilled)), len(peer.told(fx.HtlcMalformed))


def kept(road):
    """Rows in the database and in memory."""
    backend = road.bench.backend
    return len(INVOICES.all.read(backend.store)), len(backend.receiving._open)


async def test_parts_over_two_paths_pay_once_also_across_restarts(road):  # bolt4.blinded.paths
    issued = issue(road)
    await road.restart()
    await pay(road, issued, road.alice, 10_000_000)
    assert (kept(road), road.bench.backend.receiving.unsettled()) == ((0, 1), [])
    await road.restart()
    receiving, paid = road.bench.backend.receiving, []
    road.bench.backend.offers.paid = paid.append
    await pay(road, issued, road.bob, 20_000_000)

    assert (outcomes(road.alice), outcomes(road.bob), kept(road)) == ((1, 0), (1, 0), (1, 0))
    row = await receiving.find(issued.payment_hash)
    assert (row.is_paid, row.received_msat, row.origin, paid) == (True, AMOUNT_MSAT, ORIGIN, [row])
    await road.restart()
    await pay(road, issued, road.alice)
    assert outcomes(road.alice) == (1, 1)


async def test_paths_have_any_number_of_dummy_hops(road):
    by_length = {len(issued.paths[0].hops): issued for issued in (issue(road) for _ in range(60))}
    assert (sorted(by_length), kept(road)) == ([2, 3, 4], (0, 0))
    for issued in by_length.values():
        await pay(road, issued, road.alice)
        assert (await road.ask("received", payment_hash=issued.payment_hash.hex()))["description"] == TEXT
    assert outcomes(road.alice) == (3, 0)


async def test_what_is_refused_leaves_nothing_behind(road):
    issued, receiving = issue(road), road.bench.backend.receiving
    await pay(road, issued, road.alice, AMOUNT_MSAT - 1, AMOUNT_MSAT - 1)
    await pay(road, issued, road.alice, 2 * AMOUNT_MSAT + 1, 2 * AMOUNT_MSAT + 1)
    await pay(road, issued, road.alice, fewer_blocks=3)
    await pay(
        road, replace(issued, payment_hash=issue(road).payment_hash), road.alice
    )  # bolt4.blinded.path_id
    offers = road.bench.backend.offers
    offers.describe, describe = lambda _: None, offers.describe
    await pay(road, issued, road.alice)
    offers.describe = describe
    assert (outcomes(road.alice), kept(road)) == ((0, 5), (0, 0))

    await pay(road, issued, road.alice, AMOUNT_MSAT // 2)
    road.bench.runtime.time_s += MPP_TIMEOUT_S
    receiving.on_tick()
    road.bench.runtime.time_s += 600
    await pay(road, issued, road.alice)
    assert (outcomes(road.alice), kept(road)) == ((0, 7), (0, 0))


@pytest.mark.parametrize("path_id", [None, b"", b"made up"])
async def test_a_path_that_somebody_else_made_pays_nothing(road, path_id):
    announce(road, road.alice)
    invoice = await road.ask("invoice", amount_msat=AMOUNT_MSAT)
    path = make_path(sha256(b"probe"), [(road.bench.backend.node_id, EncryptedData(path_id=path_id))])
    for payment_hash in (bytes.fromhex(invoice["payment_hash"]), issue(road).payment_hash):
        forged = replace(issue(road), payment_hash=payment_hash, paths=(path,))
        secrets = await pay(road, forged, road.alice)
        _, message = unwrap_failure(secrets, road.alice.told(fx.HtlcFailed)[-1].reason)
        assert isinstance(decode_failure(message), IncorrectOrUnknownPaymentDetails)


async def test_a_public_node_is_its_own_introduction_node_unless_hidden(road):
    announce(road, road.alice)
    issued = issue(road)
    assert (starts(road, issued), issued.payinfos[0].fee_msat(AMOUNT_MSAT)) == (["us"], 0)
    assert sorted(starts(road, issue(road, hidden=True))) == ["alice", "bob"]
    assert starts(road, issue(road, 800_000_000)) == ["us"], "a private peer is no way in, and is not named"
    road.bench.backend.graph.nodes[road.bob.node_id] = AnnouncedNode(road.bob.node_id, 1)
    assert starts(road, issue(road, 800_000_000)) == ["us", "bob"], (
        "the announced channel cannot bring so much"
    )
    await pay(road, issued, road.alice)
    assert outcomes(road.alice) == (1, 0)


async def test_invoices_do_not_show_a_small_payment_in_a_balance(road):
    for peer in (road.alice, road.bob):
        tell_terms(road, peer, htlc_maximum_msat=10**10)
    inbound_msat = receivable_msat(road.bench.record(road.alice).channel)

    def limits():
        invoices = (issue(road, each) for each in (inbound_msat, inbound_msat + 1, 10**12))
        return [each.payinfos[starts(road, each).index("alice")].htlc_maximum_msat for each in invoices]

    before = limits()
    await pay(road, issue(road, 10_000), road.alice, 10_000, 10_000)

    assert (outcomes(road.alice), limits()) == ((1, 0), before)
    assert before[0] == before[1] >= inbound_msat >= before[2] > 0.96 * inbound_msat


async def test_a_set_is_not_completed_once_its_origin_is_refused(road):
    issued = issue(road)
    await pay(road, issued, road.alice, 10_000_000)
    road.bench.backend.offers.describe = lambda _: None
    await pay(road, issued, road.bob, 20_000_000)
    assert (outcomes(road.alice), outcomes(road.bob)) == ((0, 0), (0, 1))


async def test_peers_that_cannot_serve_are_left_out(road):
    tell_terms(road, road.alice, cltv_expiry_delta=0xFFFF)
    assert starts(road, issue(road)) == ["bob"]
    record = road.bench.record(road.bob)
    record.channel = replace(record.channel, features=replace(record.channel.features, route_blinding=False))
    assert starts(road, issue(road)) == ["us"]


async def test_an_invoice_that_could_not_be_paid_is_refused(road):
    receiving = road.bench.backend.receiving
    for field, arguments in {
        "amount_msat": (0, 600, b""),
        "expiry_s": (1, 0, b""),
        "origin": (1, 600, ORIGIN + b"."),
    }.items():
        with pytest.raises(Refused, match=field):
            receiving.blinded_invoice(*arguments)
    await road.restart(road.alice, road.bob)
    with pytest.raises(Refused, match="no channel is usable"):
        issue(road)
