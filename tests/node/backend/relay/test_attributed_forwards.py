"""What a plain forward carries along: attribution data on its way back, the accountable signal on its way out."""

import pytest
from backend_bench import Bench
from blinded_road import BlindedRoad
from msgspec.structs import replace
from road import AMOUNT_MSAT, DELTA, FEE_MSAT

from node.channel import effects as fx
from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.attribution import VerifiedAttribution, attribute, verify
from node.crypto.failures import build_failure, unwrap_failure, wrap_failure
from node.crypto.hashes import sha256
from node.wire import bolt2
from node.wire.bolt4 import HopPayload
from node.wire.codec import encode, encode_tlvs

SECRET = b"attributed".ljust(32)
HASH = sha256(SECRET)


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await BlindedRoad(bench).build()
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


def added(road, fee_msat=FEE_MSAT, session=SECRET):
    last = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=road.height + 50)
    hop = replace(last, short_channel_id=road.channel(road.bob).alias)
    hops = [(road.bench.backend.node_id, encode_tlvs(hop)), (road.bob.node_id, encode_tlvs(last))]
    onion, secrets = sphinx.build(session, hops, HASH)
    return ev.Add(99, AMOUNT_MSAT + fee_msat, HASH, road.height + 50 + DELTA, onion), secrets


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("bob", ["attributes", "does not", "sends too little", "answers after our restart"])
async def test_hold_times_go_back(road, fails, bob):  # bolt2.removal.our_attribution
    add, secrets = added(road)
    await road.offer(add)
    road.bench.runtime.time_s += 1.5
    if bob == "answers after our restart":
        await road.restart()
        road.bench.runtime.time_s += 1.5
    reason = build_failure(secrets[1], b"\x20\2") if fails else b""
    data = attribute(secrets[1], 700, None, wrap_failure(secrets[1], reason))
    data = {"does not": None, "sends too little": data[1:]}.get(bob, data)
    road.bob.do(road.bob.half, ev.Fail(0, reason, data) if fails else ev.Fulfill(0, SECRET, attribution=data))
    await road.bench.settle()

    [answer] = road.alice.told(fx.HtlcFailed if fails else fx.HtlcFulfilled)
    expected = (
        VerifiedAttribution((1_500,), 1)
        if bob in ("does not", "sends too little")
        else VerifiedAttribution((1_500, 700))
    )
    assert verify(secrets, answer.attribution, answer.reason if fails else b"") == expected


@pytest.mark.parametrize("size", [272, 32_768, 32_769])
async def test_a_fulfillment_payload_goes_back_under_our_hmacs(road, size):  # bolt4.success.payload
    add, secrets = added(road)
    await road.offer(add)
    payload, data = b"p" * size, attribute(secrets[1], 700, None)
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET, attribution=data, fulfillment_payload=payload))
    await road.bench.settle()

    [answer] = road.alice.told(fx.HtlcFulfilled)
    arrived = answer.fulfillment_payload or b""
    assert wrap_failure(secrets[0], arrived) == (payload if size <= 32_768 else b"")
    assert verify(secrets, answer.attribution, arrived, is_fulfill=True) == VerifiedAttribution((0, 700))
    assert verify(secrets, answer.attribution, arrived + b"!", is_fulfill=True).broken_at == 0


async def test_a_large_failure_reaches_the_payer(road):
    add, secrets = added(road)
    await road.offer(add)
    message = b"\x20\2" + bytes(30_000)
    road.bob.do(road.bob.half, ev.Fail(0, build_failure(secrets[1], message)))
    await road.bench.settle()
    [failed] = road.alice.told(fx.HtlcFailed)
    assert unwrap_failure(secrets, failed.reason) == (1, message)


async def test_our_own_failure_is_attributed(road):
    add, secrets = added(road, fee_msat=0)
    await road.offer(add)
    [failed] = road.alice.told(fx.HtlcFailed)
    assert verify(secrets, failed.attribution, failed.reason) == VerifiedAttribution((0,), 1)


async def test_a_fulfill_has_no_attribution_between_peers_without_it(road):
    record = road.bench.record(road.alice)
    record.channel = replace(record.channel, features=replace(record.channel.features, attribution=False))
    road.bob.answers[HASH] = lambda htlc_id: ev.Fulfill(htlc_id, SECRET)
    await road.offer(added(road)[0])
    assert road.alice.told(fx.HtlcFulfilled) == [fx.HtlcFulfilled(0, SECRET, None)]


async def test_the_accountable_signal_is_passed_on(road):
    alice = road.alice
    for number, signal in enumerate((b"\7", b"\0", None, b"\3", b"\7\7")):
        sent = next(
            e
            for e in alice.do(alice.half, added(road, session=sha256(bytes(number)))[0])
            if isinstance(e, fx.SendMessage)
        )
        alice.outbox[-1] = encode(replace(sent.message, accountable=signal))
        await road.bench.settle()
    heard = [message.accountable for message in road.bob.heard if isinstance(message, bolt2.UpdateAddHtlc)]
    assert heard == [b"\7", b"\0", b"\0", b"\0", b"\0"]
