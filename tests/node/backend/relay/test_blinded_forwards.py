"""Alice pays Bob over a blinded path that begins at us, or at her and leads through us."""

import pytest
from backend_bench import Bench
from blinded_road import BlindedRoad, blinded_onion, opened_by, relayed_by
from msgspec.structs import replace
from road import AMOUNT_MSAT, DELTA

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ENDED
from node.crypto.attribution import VerifiedAttribution, verify
from node.crypto.failures import unwrap_failure
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.payment.blinded_path import aggregate, make_path
from node.wire import bolt2
from node.wire.blinding import EncryptedData, PaymentConstraints, PaymentRelay
from node.wire.bolt4 import InvalidOnionBlinding, InvalidOnionHmac, decode_failure

SECRET = b"blinded".ljust(32)
HASH = sha256(SECRET)
RELAY = PaymentRelay(DELTA, 1_234, 5_000)


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await BlindedRoad(bench).build()
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


@pytest.fixture(params=["introduction", "inside"])
def payer(request, road):
    return Payer(road, request.param == "inside")


class Payer:
    def __init__(self, road, is_inside):
        self.road, self.is_inside = road, is_inside

    async def send(self, amount_msat=AMOUNT_MSAT, ahead=50, **changes):
        road = self.road
        ours = EncryptedData(short_channel_id=road.channel(road.bob).alias, payment_relay=RELAY)
        us = road.bench.backend.node_id
        hops = [(us, replace(ours, **changes)), (road.bob.node_id, EncryptedData(path_id=b"bob"))]
        if self.is_inside:
            hers = EncryptedData(short_channel_id=1, payment_relay=PaymentRelay(0, 0, 0))
            hops.insert(0, (road.alice.node_id, hers))
        onion, self.secrets = blinded_onion(make_path(SECRET, hops), HASH, amount_msat, road.height)
        fee_msat = aggregate([RELAY], 0, 0, 0).fee_msat(amount_msat)
        self.add = ev.Add(99, amount_msat + fee_msat, HASH, road.height + ahead + DELTA, onion)
        if self.is_inside:
            self.add = relayed_by(road.alice.secret, self.add)
        await road.offer(self.add)

    async def assert_failed_blindly(self):
        # bolt4.blinded.refused, bolt2.removal.our_path_key, bolt2.removal.our_blinded_payload
        await self.road.wait_out_delays()
        alice, onion_hash = self.road.alice, sha256(self.add.onion)
        answer = [*alice.told(fx.HtlcFailed), *alice.told(fx.HtlcMalformed)][-1]
        assert not alice.channel.offered
        if self.is_inside:
            assert answer == fx.HtlcMalformed(answer.htlc_id, onion_hash, InvalidOnionBlinding.number)
        else:
            hop, message = unwrap_failure(self.secrets, answer.reason)
            assert (hop, decode_failure(message)) == (0, InvalidOnionBlinding(onion_hash))
            assert verify(self.secrets, answer.attribution, answer.reason) == VerifiedAttribution((0,), 1)


@pytest.mark.parametrize("by", ["alias", "next_node_id"])
async def test_a_payment_is_relayed(road, payer, by):
    # bolt2.update_add_htlc.our_path_key, bolt2.update_add_htlc.path_key
    named = {"short_channel_id": None, "next_node_id": road.bob.node_id}
    await payer.send(**(named if by == "next_node_id" else {}))
    htlc = road.bob.channel.received[0]
    assert (htlc.amount_msat, htlc.cltv_expiry) == (AMOUNT_MSAT, road.height + 50)
    assert opened_by(road.bob.secret, htlc).blinded.path_id == b"bob"

    road.bench.runtime.time_s += 2
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET, attribution=bytes(920)))
    await road.bench.settle()
    [fulfilled] = road.alice.told(fx.HtlcFulfilled)
    if payer.is_inside:
        assert fulfilled.attribution is None
    else:
        assert verify(payer.secrets, fulfilled.attribution) == VerifiedAttribution((2_000,), 1)


async def test_every_local_failure_looks_alike(road, payer):
    for changes in (
        {"short_channel_id": 5},
        {"short_channel_id": None},
        {"short_channel_id": None, "next_node_id": public_key(SECRET)},
        {"payment_relay": None},
        {"payment_relay": PaymentRelay(DELTA, 0, 0)},
        {"payment_relay": PaymentRelay(1, 1_234, 5_000)},
        {"payment_relay": PaymentRelay(0xFFFF, 0xFFFF_FFFF, 0xFFFF_FFFF)},
        {"payment_constraints": PaymentConstraints(road.height, 1)},
        {"allowed_features": b"\2"},
        {"ahead": 1},
        {"short_channel_id": road.channel(road.bob).short_channel_id},  # the channel goes by its alias alone
    ):
        await payer.send(**changes)
        await payer.assert_failed_blindly()
    assert not road.bob.receives


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    "answer", [ev.Fail(0, bytes(292), bytes(920)), ev.FailMalformed(0, bytes(32), InvalidOnionHmac.number)]
)
async def test_every_failure_from_downstream_looks_alike(road, payer, answer, restarts):
    await payer.send()
    if restarts:
        await road.restart()
    road.bob.do(road.bob.half, answer)
    await road.bench.settle()
    await payer.assert_failed_blindly()


async def test_a_timeout_on_chain_looks_alike(road, payer):
    await payer.send(ahead=8)
    await road.restart(road.bob)
    while any(htlc.resolution is None for htlc in road.channel(road.alice).received.values()):
        await road.mine(1)
    assert road.channel(road.bob).phase in ENDED
    await payer.assert_failed_blindly()


async def test_a_replay_with_another_expiry_is_not_relayed(road, payer):
    await payer.send()
    await road.offer(replace(payer.add, cltv_expiry=payer.add.cltv_expiry + 1))
    assert len(road.bob.receives) == 1


@pytest.mark.parametrize("restarts", [False, True])
async def test_the_introduction_node_delays_a_failure_and_never_loses_it(road, restarts):
    payer = Payer(road, is_inside=False)
    await payer.send()
    answers = road.bench.backend.htlcs._answers
    answers.on_tick, on_tick = lambda: None, answers.on_tick
    road.bob.do(road.bob.half, ev.FailMalformed(0, bytes(32), InvalidOnionBlinding.number))
    await road.bench.settle()
    # bolt2.removal.our_blinded_delay
    assert not any(isinstance(message, bolt2.UpdateFailHtlc) for message in road.alice.heard)
    answers.on_tick = on_tick
    if restarts:
        await road.restart()
    await payer.assert_failed_blindly()
