"""A peer sends an onion a second time, to see where it goes or to have a keysend counted twice."""

import pytest
from backend_bench import Bench, FastStore
from road import AMOUNT_MSAT, DELTA, FEE_MSAT, Road

from node.backend.relay import replay_log
from node.backend.store.tables import FORWARDS, SEEN_ONIONS
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.deadlines import REORGANISATION_BLOCKS
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.payment import invoice as bolt11
from node.wire.bolt4 import HopPayload, PaymentData
from node.wire.codec import encode_tlvs

SECRET = b"a preimage".ljust(32)


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await Road(bench).build()
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


def onion(road, *payloads, session=b"first", payment_hash=None):
    """For us, and then for Bob."""
    nodes = (road.bench.backend.node_id, road.bob.node_id)
    hops = [(node, encode_tlvs(payload)) for node, payload in zip(nodes, payloads, strict=False)]
    return sphinx.build(sha256(session), hops, payment_hash or sha256(SECRET))[0]


def to_bob(road, ahead=50, **options):
    terms = {"amt_to_forward": AMOUNT_MSAT, "outgoing_cltv_value": road.height + ahead}
    hop = HopPayload(**terms, short_channel_id=road.channel(road.bob).alias)
    return onion(road, hop, HopPayload(**terms), **options)


def keysend(road, ahead=50):
    expiry = road.height + ahead
    return onion(
        road, HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=expiry, keysend_preimage=SECRET)
    )


async def send(road, packet, peer=None, payment_hash=None, ahead=50 + DELTA):
    payment_hash = payment_hash or sha256(SECRET)
    await road.add(peer or road.alice, AMOUNT_MSAT + FEE_MSAT, payment_hash, road.height + ahead, packet)


async def restart(road):
    await road.bench.drop()
    await road.bench.start()
    frontend = road.bench.frontend()
    for peer in (road.alice, road.bob):
        await road.bench.connect(peer, frontend)
    await road.bench.settle()


def outcomes(peer):
    """How many of its HTLCs were fulfilled, and how many failed."""
    return len(peer.told(fx.HtlcFulfilled)), len(peer.told(fx.HtlcFailed))


def stored(road):
    return SEEN_ONIONS.all.read(road.bench.backend.store)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("first", ["pending", "fulfilled", "failed"])
async def test_a_replayed_onion_is_not_forwarded(road, first, restarts):
    packet = to_bob(road)
    await send(road, packet)
    if first != "pending":
        road.bob.do(road.bob.half, ev.Fulfill(0, SECRET) if first == "fulfilled" else ev.Fail(0, bytes(292)))
        await road.bench.settle()
    if restarts:
        await restart(road)
    await send(road, packet)
    assert len(road.bob.receives) == 1  # bolt4.onion.replay
    assert outcomes(road.alice) == (first == "fulfilled", 1 + (first == "failed"))


async def test_a_second_attempt_with_the_same_hash_is_forwarded(road):
    await send(road, to_bob(road))
    await send(road, to_bob(road, session=b"second"))
    assert len(road.bob.receives) == 2


async def test_a_keysend_is_taken_once_by_whichever_channel_and_however_late(road):
    packet = keysend(road)
    await send(road, packet)
    await send(road, packet, road.bob)
    assert (outcomes(road.alice), outcomes(road.bob)) == ((1, 0), (0, 1))

    await road.mine(50)
    await send(road, packet)
    await road.mine(REORGANISATION_BLOCKS + 1)
    assert not stored(road), "the entry ends with the onion's expiry"
    await send(road, packet)
    assert outcomes(road.alice) == (1, 2)


async def test_a_keysend_that_expires_too_late_to_be_remembered_is_refused(road):
    ahead = replay_log.MAX_AHEAD_BLOCKS + 1
    road.alice.do(road.alice.half, ev.NewBlock(road.height + ahead - 100))  # or she would not offer it
    await send(road, keysend(road, ahead), ahead=ahead)
    assert outcomes(road.alice) == (0, 1)
    assert not stored(road)


@pytest.mark.parametrize("blocks", [0, 20], ids=["onion valid", "onion expired"])
async def test_a_held_payment_is_no_replay_of_itself_after_a_restart(road, blocks):
    made = await road.ask("invoice", amount_msat=AMOUNT_MSAT, hold=True)
    invoice = bolt11.decode(made["bolt11"])
    data = PaymentData(invoice.payment_secret, AMOUNT_MSAT)
    payload = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=road.height + 10, payment_data=data)
    packet = onion(road, payload, payment_hash=invoice.payment_hash)
    await send(road, packet, payment_hash=invoice.payment_hash, ahead=400)
    await road.mine(blocks)
    await restart(road)
    assert outcomes(road.alice) == (0, 0)

    await send(road, packet, payment_hash=invoice.payment_hash, ahead=400)
    await road.ask("settle", preimage=made["preimage"])
    assert outcomes(road.alice) == (1, 1)


@pytest.mark.parametrize("exchanges", range(1, 5))
async def test_an_htlc_that_is_retransmitted_is_forwarded(road, exchanges):
    """We are killed after each message of the commitment exchange."""
    alice, bench = road.alice, road.bench
    expiry = road.height + 50 + DELTA
    alice.do(alice.half, ev.Add(99, AMOUNT_MSAT + FEE_MSAT, sha256(SECRET), expiry, to_bob(road)))
    for _ in range(exchanges - 1):
        bench.moved()
        await bench.backend.journal.settled()
    bench.moved()
    await restart(road)
    assert (len(road.bob.receives), outcomes(alice)) == (1, (0, 0))


class RecordingStore(FastStore):
    def __init__(self, path):
        super().__init__(path)
        self.transactions = []

    def commit(self, statements):
        self.transactions.append({sql for sql, _ in statements})
        super().commit(statements)


async def test_an_onion_is_stored_in_the_transaction_that_forwards_it(chain, tmp_path):
    store = RecordingStore(tmp_path / "db.sqlite")
    road = await Road(await Bench(tmp_path, chain).start(store)).build()
    await send(road, to_bob(road))
    (with_onion,) = [each for each in store.transactions if SEEN_ONIONS.add in each]
    assert FORWARDS.put in with_onion
    await road.bench.drop()


async def test_a_full_log_forgets_the_oldest_onion_and_refuses_no_new_one(road, monkeypatch):
    monkeypatch.setattr(replay_log, "MAX_ONIONS", 3)
    packets = [to_bob(road, ahead, session=b"%d" % n) for n, ahead in enumerate((45, 40, 50, 45, 40))]
    for packet in packets[:4]:
        await send(road, packet)
    await restart(road)
    await send(road, packets[4])
    assert (len(road.bob.receives), len(stored(road))) == (5, 3)
    for packet in packets[2:]:
        await send(road, packet)
    assert (len(road.bob.receives), outcomes(road.alice)) == (5, (0, 3))
