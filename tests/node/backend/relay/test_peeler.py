"""Onions that are peeled ahead of time."""

import pytest
from backend_bench import Bench
from crash_story import onion
from road import DELTA, FEE_MSAT, Road

from node.channel import effects as fx
from node.channel import events as ev
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await Road(bench).build()
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


async def test_each_htlc_of_a_batch_gets_what_its_own_onion_says(road, monkeypatch):
    monkeypatch.setattr("node.backend.relay.peeler.MAX_AHEAD", 2)
    us, expiry, forwarded = road.bench.backend.node_id, road.height + 50, {}
    for number in range(7):
        payment_hash, amount_msat = sha256(bytes([number])), 1_000_000 + number
        last = {"amt_to_forward": amount_msat, "outgoing_cltv_value": expiry}
        hop = HopPayload(**last, short_channel_id=road.channel(road.bob).alias)
        packet = onion(us, payment_hash, (us, hop), (road.bob.node_id, HopPayload(**last)))
        if number == 4:
            packet = packet[:-1] + bytes([packet[-1] ^ 1])
        else:
            forwarded[payment_hash] = amount_msat
        road.alice.do(
            road.alice.half, ev.Add(99, amount_msat + FEE_MSAT, payment_hash, expiry + DELTA, packet)
        )

    await road.bench.settle()

    assert {h.payment_hash: h.amount_msat for h in road.bob.channel.received.values()} == forwarded
    assert [effect.htlc_id for effect in road.alice.told(fx.HtlcMalformed)] == [4]
