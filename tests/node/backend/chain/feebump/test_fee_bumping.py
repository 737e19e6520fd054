"""Fee bumping after a force close: its cost, and confirmation with a limited wallet. On both chains."""

import asyncio

import pytest
from fee_bump_steps import EMBEDDED, mempool, texts_of_alarms, two_channels, until_we_close
from wallets import ON_BOTH_WALLETS, ON_BUILTIN

from node.bitcoin.transaction import Transaction, TxIn, TxOut
from node.channel import events as ev
from node.channel.onchain.claim_witness import signed
from node.crypto.hashes import sha256

pytestmark = ON_BUILTIN


@ON_BOTH_WALLETS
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


@pytest.mark.parametrize("is_mined", [True, False])
async def test_a_short_wallet_bids_for_all_htlcs_and_at_last_for_the_largest(rig, is_mined):
    await two_channels(rig, 20_000)
    expiry = await rig.owed_by_alice(10, 100_000)
    await until_we_close(rig, expiry)
    rig.ledger.sat_per_vbyte = 25
    await rig.blocks(1)
    assert "cannot pay" in await texts_of_alarms(rig)
    if is_mined:
        await rig.blocks(1)
        assert len(await rig.claims("htlc_delayed")) == 10
        return
    await rig.blocks(expiry - rig.height - 6, empty=True)
    bids = [claim["feerate_per_kw"] for claim in await rig.claims("htlc_success") if claim["txid"]]
    assert 3 <= len(bids) < 10
    assert max(bids) >= 25 * 250


@EMBEDDED
async def test_a_short_wallet_is_shared_among_batches(rig):
    await two_channels(rig, 20_000)
    for n in range(3):
        await rig.forward(sha256(bytes([n])), 100_000_000, ahead=20 + n)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    await rig.bench.drop()
    rig.ledger.mine(25)
    rig.ledger.sat_per_vbyte = 100
    await rig.bench.start()
    await rig.seen()
    await rig.blocks(1)
    assert len(await rig.claims("htlc_delayed")) == 3


@pytest.mark.parametrize("restarts", [False, True])
@ON_BOTH_WALLETS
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
    assert not await rig.bench.backend.wallet.locked()
    await rig.bench.open_to(rig.bob)


@pytest.mark.parametrize("is_down", [False, True])
@ON_BOTH_WALLETS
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
    from force_closes import seen, spending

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


async def test_a_batch_that_a_reorg_returns_to_the_mempool_is_bumped(rig):
    await two_channels(rig, 5_000_000)
    await until_we_close(rig, await rig.owed_by_alice(5, 300_000))
    await rig.blocks(2)
    rig.ledger.rpc("invalidateblock", rig.ledger.rpc("getbestblockhash"))
    rig.ledger.mine_only()
    rig.ledger.sat_per_vbyte = 50
    await rig.blocks(2, empty=True)
    claims = await rig.claims("htlc_success")
    assert len(claims) == 5
    assert {claim["txid"] for claim in claims} == set(rig.ledger.rpc("getrawmempool"))
    assert min(claim["feerate_per_kw"] for claim in claims) >= 50 * 250


@EMBEDDED
async def test_blocks_that_were_mined_before_a_bid_do_not_raise_it(rig):
    """bitcoind was away, and we catch up block by block."""
    await two_channels(rig, 1_000_000)
    await rig.forward(b"1" * 32, 200_000_000)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    await rig.mine(rig.channel(rig.bob).offered[0].cltv_expiry + 55 - rig.height)
    await rig.seen()
    assert 0 < sum(rig.ledger.mempool_fees()) < 5_000


@pytest.mark.parametrize("ledger", ["core"], indirect=True)
async def test_an_unconfirmed_utxo_that_cannot_be_spent_blocks_no_bid(rig):
    """A version 3 payment allows no child of version 2."""
    await two_channels(rig, 20_000)
    await until_we_close(rig, await rig.owed_by_alice(1, 300_000))
    ledger = rig.ledger
    ledger.sat_per_vbyte = 100
    ledger.mine()
    bare = ledger.rpc("createrawtransaction", [], {ledger.address(): 0.0006})
    funded = ledger.rpc("fundrawtransaction", bare, {"fee_rate": 200, "minconf": 1}, False)["hex"]
    ledger.rpc("sendrawtransaction", ledger.rpc("signrawtransactionwithwallet", "03" + funded[2:])["hex"])
    await rig.seen()
    assert [claim["state"] for claim in await rig.claims("htlc_success")] == ["waits for a block"]


@ON_BOTH_WALLETS
async def test_a_child_is_bumped_though_another_spends_its_change(rig):
    await two_channels(rig, 5_000_000)
    rig.ledger.sat_per_vbyte = 20
    for peer in (rig.bob, rig.alice):
        await rig.ask("forceclose", channel_id=rig.id_of(peer))
        await rig.seen()
    before = set(rig.ledger.rpc("getrawmempool"))
    await rig.ask("bump", channel_id=rig.id_of(rig.bob), feerate_per_kw=7_000)
    await rig.seen()
    after = set(rig.ledger.rpc("getrawmempool"))
    assert (len(before), len(after - before)) == (4, 2), "the evicted child is rebuilt"


async def test_the_child_of_a_large_commitment_may_exceed_bitcoinds_maxfeerate(rig):
    """That cap of 10,000 sat/vB is for each transaction, and the child pays for the whole package."""
    await two_channels(rig, 50_000_000)
    for n in range(30):
        await rig.forward(sha256(bytes([n])), 100_000_000)
    for n in range(20):
        rig.bob.do(rig.bob.half, ev.Add(n, 10_000_000, bytes([n]) * 32, rig.height + 90, bytes(1366)))
    await rig.bench.until(lambda: rig.channel(rig.bob).local_commit.htlc_signatures[64 * 49 :])
    rig.bench.backend.channels.apply(
        rig.bench.record(rig.bob), ev.StartForceClose(1, "before they are failed back")
    )
    await rig.ask("bump", channel_id=rig.id_of(rig.bob), feerate_per_kw=250_000)
    await rig.seen()
    assert max(rig.ledger.mempool_fees()) > 2_000_000


@EMBEDDED
async def test_a_rival_is_outbid_by_what_rbf_asks_for_and_within_the_budget(rig):
    """Alice's HTLC has expired, and her timeout competes with our HTLC-success."""
    from force_closes import seen

    await two_channels(rig, 5_000_000)
    expiry = await rig.owed_by_alice(1, 300_000)
    await until_we_close(rig, expiry)
    await rig.blocks(1)
    await rig.bench.drop()
    for _ in range(expiry - rig.height):
        rig.ledger.mine_only()
    await rig.bench.start()
    await rig.seen()
    ours, half = rig.channel(rig.alice).spent, rig.alice.half
    claim = seen(half, ours.tx, ours.height)["timeout"]

    async def fees_after_a_rival_of(fee_sat):
        paid = TxOut(claim.sat - fee_sat, b"\0\x14" + bytes(20))
        bare = Transaction(2, (TxIn(*claim.outpoint, claim.sequence),), (paid,), claim.locktime).serialize()
        rig.ledger.rpc("sendrawtransaction", signed(half.channel, half.keys, claim, bare, 0).hex())
        for _ in range(3):
            rig.bench.backend.chain.sweeper.look()
            await rig.seen()
        return sum(rig.ledger.mempool_fees())

    assert 40_000 < await fees_after_a_rival_of(20_000) < 42_000, "its feerate, at twice its weight"
    assert await fees_after_a_rival_of(290_000) == 290_000


@EMBEDDED
async def test_a_peer_that_claims_with_the_preimage_is_not_outbid(rig):
    from force_closes import seen, spending

    await two_channels(rig, 5_000_000)
    await rig.forward(b"1" * 32, 200_000_000, ahead=20)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    ours = rig.channel(rig.bob).spent
    await rig.leave(rig.bob)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, b"1" * 32))
    theirs = spending(rig.bob.half, seen(rig.bob.half, ours.tx, ours.height)["success"])
    name = rig.ledger.rpc("sendrawtransaction", theirs.hex())
    await rig.blocks(21, empty=True)
    assert rig.ledger.rpc("getrawmempool") == [name]


async def timeouts_are_due(rig, *aheads):
    """Our commitment has confirmed with a forward for each. Returns how Bob claims the next one."""
    from force_closes import seen, spending

    await two_channels(rig, 5_000_000)
    for number, ahead in enumerate(aheads):
        await rig.forward(sha256(bytes([number])), 100_000_000, ahead=ahead)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    ours, before = rig.channel(rig.bob).spent, rig.bob.channel
    await rig.mine(min(aheads) - 1)
    await rig.seen()

    def claim_of(number):
        rig.bob.half.channel = before
        rig.bob.do(rig.bob.half, ev.Fulfill(number, sha256(bytes([number]))))
        return spending(rig.bob.half, seen(rig.bob.half, ours.tx, ours.height)["success"])

    return claim_of


async def timeout_feerates(rig):
    claims = await rig.claims("htlc_timeout")
    assert {claim["txid"] for claim in claims} <= set(rig.ledger.rpc("getrawmempool"))
    return [claim["feerate_per_kw"] for claim in claims]


@EMBEDDED
async def test_a_peer_that_takes_one_htlc_in_each_block_neither_delays_the_rest_nor_resets_their_fee(rig):
    claim_of = await timeouts_are_due(rig, *[20] * 5)
    first_per_kw = min(await timeout_feerates(rig))
    for _ in range((await rig.claims("htlc_timeout"))[0]["deadline_height"] - rig.height - 14):
        rig.ledger.mine_only()
    await rig.blocks(6, empty=True)
    raised_per_kw = min(await timeout_feerates(rig))
    assert raised_per_kw > 2 * first_per_kw
    for number in range(4):
        rig.ledger.mine_only(claim_of(number))
        await rig.seen()
        feerates = await timeout_feerates(rig)
        assert len(feerates) == 4 - number
        assert min(feerates) >= 0.95 * raised_per_kw


@EMBEDDED
async def test_timeouts_of_different_expiries_outlast_a_late_claim_of_the_peer_and_its_reorg(rig):
    claim_of = await timeouts_are_due(rig, 20, 21, 22)
    await rig.blocks(1, empty=True)
    rig.ledger.mine_only(claim_of(0))
    await rig.seen()
    assert len(await timeout_feerates(rig)) == 2
    rig.ledger.rpc("invalidateblock", rig.ledger.rpc("getbestblockhash"))
    await rig.blocks(2, empty=True)
    await rig.blocks(2)
    assert len(await rig.claims("htlc_delayed")) >= 2
    assert not await rig.claims("htlc_timeout")
