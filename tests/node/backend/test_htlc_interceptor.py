"""The HTLC interceptor: settling, redirecting, failing and resuming forwards."""

import json

import pytest
from backend_bench import Bench
from crash_story import onion
from interceptor import Listener
from road import AMOUNT_MSAT, DELTA, FEE_MSAT, Road

from node.backend.payments import interceptor
from node.backend.payments.interceptor import RETURN_S
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.deadlines import LAST_CLAIM_BLOCKS, MAX_EXPIRY_BLOCKS
from node.channel.model import FulfillResolution
from node.crypto.hashes import sha256
from node.errors import AlreadyDone, DoesNotExist, Refused
from node.wire.bolt4 import HopPayload

SECRET, NOWHERE = b"s" * 32, 5 << 40


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await Road(bench).build()
    assert not bench.runtime.failures
    await bench.drop()


async def to_nowhere(road, secret=SECRET, amount_msat=AMOUNT_MSAT) -> int:
    """Alice pays somebody behind a channel that we don't have."""
    bob, ours, expiry = road.bob.node_id, road.bench.backend.node_id, road.height + 50
    hop = HopPayload(amt_to_forward=amount_msat, outgoing_cltv_value=expiry, short_channel_id=NOWHERE)
    last = HopPayload(amt_to_forward=amount_msat, outgoing_cltv_value=expiry)
    packet = onion(ours, sha256(secret), (ours, hop), (bob, last))
    return await road.add(road.alice, amount_msat + FEE_MSAT, sha256(secret), expiry + DELTA, packet)


def pending(road, peer) -> int:
    return len(road.channel(peer).received) + len(road.channel(peer).offered)


async def test_an_interceptor_with_the_preimage_settles_the_htlc(road):
    """In two parts of one payment, as gateways get them; and the books explain every msat of it."""
    before_msat = road.channel(road.alice).local_msat
    async with Listener(road) as gateway:
        await to_nowhere(road)
        await to_nowhere(road, amount_msat=5_000_000)
        first, second = gateway.heard
        assert first == {
            "channel_id": road.channel(road.alice).channel_id.hex(),
            "in_channel": first["in_channel"],
            "htlc_id": 0,
            "payment_hash": sha256(SECRET).hex(),
            "in_msat": AMOUNT_MSAT + FEE_MSAT,
            "in_expiry": road.height + 50 + DELTA,
            "out_channel": "5x0x0",
            "out_msat": AMOUNT_MSAT,
            "out_expiry": road.height + 50,
            "release_height": road.height + 50 + DELTA - LAST_CLAIM_BLOCKS,
        }
        with pytest.raises(Refused, match="preimage: does not match"):
            await gateway.answer(first, "settle", preimage="00" * 32)
        for told in (first, second):
            await gateway.answer(told, "settle", preimage=SECRET.hex())
        with pytest.raises(DoesNotExist):
            await gateway.answer(first, "settle", preimage=SECRET.hex())
    earned_msat = AMOUNT_MSAT + 5_000_000 + 2 * FEE_MSAT
    assert road.channel(road.alice).local_msat - before_msat == earned_msat
    assert (await road.ask("getinfo"))["received"] == {"count": 2, "msat": earned_msat}
    (kept,) = await road.ask("invoices", state="settled")
    assert (kept["received_msat"], kept["preimage"]) == (earned_msat, SECRET.hex())
    assert kept["description"] == "a forward that was settled here"
    assert pending(road, road.alice) == 0


async def test_a_resumed_htlc_is_forwarded_normally(road):
    async with Listener(road) as listener:
        road.bob.answers[sha256(SECRET)] = lambda number: ev.Fulfill(number, SECRET)
        await road.forward(SECRET)
        assert pending(road, road.bob) == 0
        await listener.answer(listener.heard[0], "resume")
        (settled,) = await road.ask("forwards")
        assert settled["fee_msat"] == FEE_MSAT
        await to_nowhere(road, b"t" * 32)
        await listener.answer(listener.heard[1], "resume")
        (failed,) = await road.ask("forwards", failed=True)
        assert failed["reason"] == "unknown_next_peer"


async def test_a_channel_made_just_in_time_takes_it_for_a_fee(road):
    async with Listener(road) as provider:
        road.bob.answers[sha256(SECRET)] = lambda number: ev.Fulfill(number, SECRET)
        await to_nowhere(road)
        out_channel = road.channel(road.bob).channel_id.hex()
        with pytest.raises(Refused, match="exceeds the incoming HTLC"):
            await provider.answer(provider.heard[0], "resume", amount_msat=2 * AMOUNT_MSAT)
        await provider.answer(
            provider.heard[0], "resume", amount_msat=AMOUNT_MSAT - 1_000_000, out_channel=out_channel
        )
    (settled,) = await road.ask("forwards")
    assert (settled["out_msat"], settled["fee_msat"]) == (AMOUNT_MSAT - 1_000_000, FEE_MSAT + 1_000_000)


async def test_one_interceptor_at_a_time_and_forwards_resume_after_it(road):
    async with Listener(road) as listener:
        with pytest.raises(AlreadyDone):
            await road.bench.backend.commands.intercept()
        await road.forward(SECRET)
        await road.forward(b"t" * 32)
        await listener.answer(listener.heard[0], "fail")
        assert pending(road, road.alice) == 1
    road.bench.backend.interceptor.on_tick()
    assert pending(road, road.bob) == 0, "it may be back in a moment"
    road.bench.runtime.time_s += RETURN_S
    await road.bench.until(lambda: len(road.channel(road.bob).offered) == 1)
    await road.forward(b"u" * 32)
    assert len(road.channel(road.bob).offered) == 2, "nobody is asked any more"


async def test_killed_while_it_is_held_or_answered(road):
    """The listener comes back to find it as it was: what it had sold is not lost."""
    async with Listener(road) as gateway:
        await to_nowhere(road)
        assert len(gateway.heard) == 1
        await road.bench.drop()
    await road.bench.start()
    assert pending(road, road.alice) == 1
    async with Listener(road) as gateway:
        await road.bench.until(lambda: gateway.heard)
        await gateway.answer(gateway.heard[0], "settle", preimage=SECRET.hex())  # while Alice is away
        await road.bench.drop()
    await road.bench.start()
    await road.bench.connect(road.alice, road.bench.frontend())
    await road.bench.settle()
    assert pending(road, road.alice) == 0
    assert (await road.ask("getinfo"))["received"]["msat"] == AMOUNT_MSAT + FEE_MSAT


async def test_killed_and_the_listener_does_not_come_back(road):
    async with Listener(road):
        await road.forward(SECRET)
        await road.bench.drop()
    await road.bench.start()
    for peer in (road.alice, road.bob):
        await road.bench.connect(peer, road.bench.frontend(peer.name))
    await road.bench.settle()
    assert pending(road, road.bob) == 0
    road.bench.backend.interceptor.on_tick()  # from now on it is waited for
    road.bench.runtime.time_s += RETURN_S
    await road.bench.until(lambda: pending(road, road.bob) == 1)
    await road.bench.settle()
    await road.bench.drop()
    await road.bench.start()
    assert road.bench.backend.htlcs.intercept is None, "that was that"


async def test_its_channel_is_closed_meanwhile(road):
    """The preimage goes to the claim on the chain, and what that brings is counted there."""
    async with Listener(road) as gateway:
        await to_nowhere(road)
        await road.ask("forceclose", channel_id=gateway.heard[0]["channel_id"])
        await gateway.answer(gateway.heard[0], "settle", preimage=SECRET.hex())
    assert road.channel(road.alice).received[0].resolution == FulfillResolution(SECRET)
    assert (await road.ask("getinfo"))["received"]["count"] == 0


async def test_an_undecided_htlc_is_failed_before_its_expiry(road):
    async with Listener(road) as listener:
        await to_nowhere(road)
        await road.mine(listener.heard[0]["release_height"] - road.height - 1)
        road.bench.backend.interceptor.on_tick()
        assert pending(road, road.alice) == 1
        await road.mine(1)
        await road.bench.until(lambda: pending(road, road.alice) == 0)
        with pytest.raises(DoesNotExist):
            await listener.answer(listener.heard[0], "resume")
    assert road.channel(road.alice).phase.value == "normal"


async def test_more_than_can_be_held_go_back(road, monkeypatch):
    monkeypatch.setattr(interceptor, "MAX_HELD", 1)
    async with Listener(road) as listener:
        await to_nowhere(road)
        await to_nowhere(road, b"t" * 32)
        assert len(listener.heard) == pending(road, road.alice) == 1


@pytest.mark.parametrize("meanwhile", ["restart", "long absence", "long absence, restart", "release height"])
async def test_a_forward_of_a_closed_channel_can_be_settled_until_it_expires(road, meanwhile):
    async with Listener(road) as gateway:
        await to_nowhere(road)
        (told,) = gateway.heard
        await road.ask("forceclose", channel_id=told["channel_id"])
    if "long absence" in meanwhile:
        road.bench.runtime.time_s += RETURN_S
    if meanwhile == "release height":
        await road.mine(told["release_height"] - road.height)
    road.bench.backend.interceptor.on_tick()
    await road.bench.settle()
    if "restart" in meanwhile:
        await road.bench.drop()
        await road.bench.start()
    async with Listener(road) as gateway:
        await gateway.answer(told, "settle", preimage=SECRET.hex())
        assert gateway.heard == ([] if meanwhile == "release height" else [told])
    assert road.channel(road.alice).received[0].resolution == FulfillResolution(SECRET)
    assert not road.bench.backend.store.meta_values(interceptor.HELD_PREFIX)


async def test_a_start_that_refuses_new_htlcs_keeps_the_held_ones(road):
    """Here because the peer's commitment is in the mempool."""
    async with Listener(road):
        await to_nowhere(road)
        commitment = published(road.alice.half.channel, road.alice.half.keys)
        request = {"id": 1, "method": "sendrawtransaction", "params": [commitment.hex()]}
        road.bench.chain.exchange(None, json.dumps(request).encode())
        await road.bench.until(lambda: road.channel(road.alice).spent)
        await road.bench.settle()
        await road.bench.drop()
    await road.bench.start()
    assert road.channel(road.alice).received[0].resolution is None
    assert len(road.bench.backend.interceptor.held) == 1


async def test_a_forward_that_expires_too_far_ahead_is_not_held(road):
    ours, expiry = road.bench.backend.node_id, road.height + MAX_EXPIRY_BLOCKS + 1
    hop = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=expiry - DELTA, short_channel_id=NOWHERE)
    packet = onion(ours, sha256(SECRET), (ours, hop), (road.bob.node_id, hop))
    road.alice.do(road.alice.half, ev.NewBlock(road.height + 1))
    async with Listener(road) as listener:
        await road.add(road.alice, AMOUNT_MSAT + FEE_MSAT, sha256(SECRET), expiry, packet)
    assert (listener.heard, pending(road, road.alice), road.channel(road.alice).next_received_id) == (
        [],
        0,
        1,
    )
