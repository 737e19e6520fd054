"""What a force close costs, and that its claims confirm with the wallet that there is. On both chains."""

import asyncio

import pytest

from node.bitcoin.transaction import parse
from node.channel import events as ev
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS
from node.crypto.hashes import sha256

EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


async def two_channels(rig, *utxos_sat):
    if utxos_sat:
        rig.ledger.give(*utxos_sat)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)


async def until_we_close(rig, expiry):
    """Our commitment is broadcast for the HTLCs that Alice owes."""
    await rig.mine(expiry - CLOSE_FOR_FULFILLED_BLOCKS - rig.height - 1)
    await rig.blocks(1)
    await rig.bench.until(lambda: rig.channel(rig.alice).spent)
    await rig.seen()


async def texts_of_alarms(rig):
    return " | ".join(alarm["text"] for alarm in await rig.ask("alarms"))


def mempool(rig):
    return [
        parse(bytes.fromhex(rig.ledger.rpc("getrawtransaction", name)))
        for name in rig.ledger.rpc("getrawmempool")
    ]


async def test_one_utxo_pays_for_thirty_htlcs_in_one_block(rig):
    await two_channels(rig, 100_000_000)
    await until_we_close(rig, await rig.owed_by_alice(30, 100_000))
    await rig.blocks(2)
    assert len(await rig.claims("htlc_delayed")) == 30
    assert 100_000_000 - rig.ledger.balance() < 25_000, "under 1% of the HTLCs"


async def test_one_utxo_pays_for_timeouts_of_different_expiries(rig):
    """They cannot share a transaction, since each has its own locktime."""
    await two_channels(rig, 100_000_000)
    for n in range(12):
        await rig.forward(sha256(bytes([n])), 100_000_000, ahead=20 + n)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    await rig.bench.drop()
    rig.ledger.mine(35)
    await rig.bench.start()
    await rig.seen()
    await rig.blocks(1)
    assert len(await rig.claims("htlc_delayed")) == 12


async def test_one_utxo_pays_for_the_cpfp_of_several_commitments(rig):
    rig.ledger.give(10_000_000)
    peers = [rig.alice, rig.bob, await rig.peer("carol"), await rig.peer("dave")]
    for peer in peers:
        await rig.bench.open_from(peer)
    rig.ledger.sat_per_vbyte = 20
    for peer in peers:
        await rig.ask("forceclose", channel_id=rig.id_of(peer))
    await rig.seen()
    assert len(mempool(rig)) == 2 * len(peers)


@pytest.mark.parametrize("sat_per_vbyte", [25, 200])
async def test_the_reserve_alone_pays_for_commitment_and_htlc(rig, sat_per_vbyte):
    await two_channels(rig, 20_000)
    rig.ledger.sat_per_vbyte = sat_per_vbyte
    await until_we_close(rig, await rig.owed_by_alice(1, 300_000))
    assert len(mempool(rig)) == 2, "the commitment and its child"
    await rig.blocks(1)
    assert ("cannot pay" in await texts_of_alarms(rig)) == (sat_per_vbyte == 200)
    await rig.blocks(1)
    assert await rig.claims("htlc_delayed")


async def test_a_short_wallet_pays_the_market_feerate_for_the_largest_htlcs(rig):
    await two_channels(rig, 20_000)
    expiry = await rig.owed_by_alice(10, 100_000)
    await until_we_close(rig, expiry)
    rig.ledger.sat_per_vbyte = 25
    await rig.blocks(1)
    bids = [claim["feerate_per_kw"] for claim in await rig.claims("htlc_success") if claim["txid"]]
    assert 3 <= len(bids) < 10
    assert max(bids) >= 25 * 250
    assert "cannot pay" in await texts_of_alarms(rig)


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_bump_that_cannot_replace_the_child_leaves_the_wallet_usable(rig, restarts):
    """The child pays its whole budget already when fees rise."""
    await two_channels(rig, 5_000_000, 4_000_000)
    rig.ledger.sat_per_vbyte = 60
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    if restarts:
        await rig.restart()
        await rig.meet(rig.bob)
    rig.ledger.sat_per_vbyte = 90
    await rig.blocks(1, empty=True)
    rig.ledger.sat_per_vbyte = 2
    await rig.blocks(1)
    assert rig.ledger.rpc("listlockunspent", wallet="node") == []
    await rig.bench.open_to(rig.bob)


@pytest.mark.parametrize("is_down", [False, True])
async def test_the_utxo_of_a_child_that_lost_to_the_peers_commitment_comes_back(rig, is_down):
    rig.ledger.give(50_000_000)
    await rig.bench.open_from(rig.alice)
    rig.ledger.sat_per_vbyte = 30
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    assert len(mempool(rig)) == 2
    if is_down:
        await rig.bench.drop()
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    if is_down:
        await rig.bench.start()
    await rig.seen()
    await rig.blocks(2)
    assert rig.ledger.balance() > 50_390_000


async def test_the_rest_of_a_batch_is_claimed_when_the_peer_takes_one_htlc(rig):
    from test_close_stories import seen, spending

    await two_channels(rig, 1_000_000)
    secrets = [sha256(bytes([n])) for n in range(3)]
    for secret in secrets:
        await rig.forward(secret, 100_000_000, ahead=20)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    ours = rig.channel(rig.bob).spent
    await rig.mine(19)
    await rig.seen()
    (batch,) = mempool(rig)
    assert len(batch.inputs) == 4
    rig.bob.do(rig.bob.half, ev.Fulfill(0, secrets[0]))
    rig.ledger.mine_only(spending(rig.bob.half, seen(rig.bob.half, ours.tx, ours.height)["success"]))
    await rig.seen()
    await rig.blocks(1)
    assert len(await rig.claims("htlc_delayed")) == 2


@EMBEDDED
@pytest.mark.parametrize("turns", [1, 10])
async def test_a_slow_commit_does_not_make_us_outbid_ourselves(rig, turns):
    """The estimate is 1 sat/vB and the deadline 32 blocks away: the curve asks for about 2."""
    await two_channels(rig)
    expiry = await rig.owed_by_alice(10, 300_000)
    await rig.mine(expiry - 40 - rig.height)
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.seen()

    async def on_a_disk(lane, work):
        for _ in range(turns):
            await asyncio.sleep(0)
        return work()

    rig.bench.runtime.run_blocking = on_a_disk
    await rig.blocks(5, empty=True)
    assert max(each["feerate_per_kw"] for each in await rig.claims("success")) <= 5 * 250


@EMBEDDED
@pytest.mark.parametrize("whose", ["own payment", "forward"])
async def test_a_timeout_after_long_downtime_costs_about_the_estimate(rig, whose):
    await two_channels(rig, 1_000_000)
    if whose == "forward":
        await rig.forward(b"1" * 32, 200_000_000)
    else:
        commands = rig.bench.backend.commands
        paying = asyncio.ensure_future(
            commands.keysend(node_id=rig.bob.node_id.hex(), amount_msat=200_000_000)
        )
        await rig.bench.until(lambda: rig.bob.receives)
        await rig.bench.settle()
        paying.cancel()
    expiry = rig.channel(rig.bob).offered[0].cltv_expiry
    await rig.bench.drop()
    rig.ledger.mine(expiry + 60 - rig.height)
    await rig.bench.start()
    await rig.blocks(10)
    assert await rig.claims("htlc_delayed")
    assert 1_000_000 - rig.ledger.balance() < 5_000


@EMBEDDED
async def test_the_timeout_of_our_own_payment_is_not_bumped_as_blocks_pass(rig):
    await two_channels(rig, 1_000_000)
    commands = rig.bench.backend.commands
    paying = asyncio.ensure_future(commands.keysend(node_id=rig.bob.node_id.hex(), amount_msat=200_000_000))
    await rig.bench.until(lambda: rig.bob.receives)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.mine(rig.channel(rig.bob).offered[0].cltv_expiry - rig.height)
    await rig.blocks(60, empty=True)
    (claim,) = await rig.claims("htlc_timeout")
    assert claim["deadline_height"] is None
    assert claim["feerate_per_kw"] < 300
    paying.cancel()


@EMBEDDED
async def test_an_unconfirmed_commitment_with_htlcs_near_expiry_raises_an_alarm(rig):
    await two_channels(rig, 5_000_000)
    await until_we_close(rig, await rig.owed_by_alice(1, 300_000))
    assert "unconfirmed" not in await texts_of_alarms(rig)
    await rig.blocks(12, empty=True)
    assert "300,200 sat in HTLCs" in await texts_of_alarms(rig)
    await rig.blocks(2)
    assert await texts_of_alarms(rig) == ""
