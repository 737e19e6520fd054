"""Fee spikes in which several sweeps compete for the wallet. On both chains."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from fee_bump_steps import EMBEDDED, mempool, texts_of_alarms, two_channels
from force_closes import seen, spending
from full_blocks import HTLC_SAT, claimed_in_time, deposit, full_blocks, owed_soon, raw, withdraw_all
from ledgers import sat
from structlog.testing import capture_logs
from wallets import ON_BOTH_WALLETS, ON_BUILTIN, ONLY_BITCOIND

from node.bitcoin import transaction
from node.channel import events as ev
from node.channel.commitments import published
from node.crypto.hashes import sha256
from node.errors import Refused
from node.feebump.claim_fees import STEP_FACTOR

pytestmark = ON_BUILTIN


async def idle_closes(rig, count):
    """Returns a function that has Carol force-close so many channels without HTLCs."""
    carol = await rig.peer("carol")
    for _ in range(count):
        await rig.bench.open_from(carol)

    async def close():
        await rig.leave(carol)
        for half in carol.halves:
            rig.ledger.rpc("sendrawtransaction", published(half.channel, half.keys).hex())
        records = rig.bench.backend.channels.of_peer(carol.node_id)
        await rig.bench.until(lambda: all(each.channel.spent for each in records))
        await rig.seen()

    return close


async def test_idle_closes_leave_the_wallet_to_an_htlc_in_flight(rig):
    await two_channels(rig, 100_000_000)
    close = await idle_closes(rig, 3)
    expiry = await owed_soon(rig)
    rig.ledger.sat_per_vbyte = 40
    await close()
    assert len(mempool(rig)) == 3, "no child"
    assert await claimed_in_time(rig, expiry)


async def test_idle_closes_leave_the_wallet_to_a_channel_that_closes_during_the_round(rig):
    await two_channels(rig, 30_000, 30_000)
    close = await idle_closes(rig, 5)
    expiry = await owed_soon(rig)
    rig.ledger.sat_per_vbyte = 40
    await close()
    async with paused_round(rig):
        for peer in (rig.alice, rig.bob):
            await rig.ask("forceclose", channel_id=rig.id_of(peer))
    assert await claimed_in_time(rig, expiry)


@asynccontextmanager
async def paused_round(rig):
    """A round of the sweeper that has read the channels, and waits for bitcoind until the block ends."""
    backend, is_waiting, may_go_on = rig.bench.backend, asyncio.Event(), asyncio.Event()
    estimate = backend.client.fee_estimate

    async def slow(target):
        backend.client.fee_estimate = estimate
        is_waiting.set()
        await may_go_on.wait()
        return await estimate(target)

    backend.client.fee_estimate = slow
    backend.chain.sweeper.look()
    await is_waiting.wait()
    try:
        yield
    finally:
        may_go_on.set()
    await rig.bench.until(lambda: not backend.chain.sweeper._is_running)


def idle_children(rig):
    """The mempool's children of commitments without HTLCs."""
    channels = (each.channel for each in rig.bench.backend.channels.closing.values())
    idle = {transaction.txid_of(ch.spent.tx) for ch in channels if ch.spent and not ch.received}
    txs = (
        bytes.fromhex(rig.ledger.rpc("getrawtransaction", name)) for name in rig.ledger.rpc("getrawmempool")
    )
    return [tx for tx in txs if any(each.txid in idle for each in transaction.parse(tx).inputs)]


async def test_idle_closes_leave_the_wallet_to_an_htlc_that_arrives_during_the_round(rig):
    await two_channels(rig, 200_000)
    await (await idle_closes(rig, 3))()
    async with paused_round(rig):
        await rig.owed_by_alice(1, HTLC_SAT)
        rig.ledger.sat_per_vbyte = 40
    assert not idle_children(rig)


@pytest.mark.parametrize("trouble", ["reorg", "bug"])
async def test_idle_closes_leave_the_wallet_to_an_htlc_that_drops_out_of_the_round(rig, trouble):
    await two_channels(rig, 30_000, 30_000)
    close = await idle_closes(rig, 3)
    await owed_soon(rig)
    await close()
    backend = rig.bench.backend
    client, sweeper = backend.client, backend.chain.sweeper
    unspent, claims = client.unspent, sweeper._claims
    async with paused_round(rig):
        commitments = []
        for peer in (rig.alice, rig.bob):
            record = rig.bench.record(peer)
            commitments.append(published(record.channel, record.keys))
            await rig.ask("forceclose", channel_id=rig.id_of(peer))
        rig.ledger.mine_only(*commitments)
        await rig.bench.until(lambda: backend.chain.height == rig.height)
        await rig.bench.settle()
        rig.ledger.sat_per_vbyte = 40

        async def reorged(outpoints):
            """bitcoind's answer after a reorg that the node has not heard of yet."""
            found = zip(outpoints, await unspent(outpoints), strict=True)
            return [is_there and name != transaction.txid_of(commitments[0]) for (name, _), is_there in found]

        if trouble == "reorg":
            client.unspent = reorged
        else:
            sweeper._claims = lambda record: 1 / 0 if record.channel.received else claims(record)
    assert not idle_children(rig)
    assert ("an internal error" in await texts_of_alarms(rig)) is (trouble == "bug")
    client.unspent, sweeper._claims = unspent, claims


async def test_a_timelocked_htlc_needs_the_wallet_before_the_round_has_seen_it(rig):
    await two_channels(rig, 200_000)
    await (await idle_closes(rig, 1))()
    await rig.forward(sha256(b"unanswered"), 300_000_000, ahead=20)
    sweeper = rig.bench.backend.chain.sweeper
    assert not sweeper.needs_wallet_soon
    async with paused_round(rig):
        await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
        assert sweeper.needs_wallet_soon
    await rig.mine(1)
    await rig.seen()
    assert rig.bench.record(rig.bob).channel.is_force_close_confirmed
    assert sweeper.needs_wallet_soon


@EMBEDDED
async def test_a_balance_is_swept_at_the_estimate_when_an_htlc_needs_it_for_fees(rig):
    """The replacement of a child that pays too little may spend it only once it has confirmed."""
    await two_channels(rig, 15_000)
    await rig.bench.open_from(carol := await rig.peer("carol"))
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.ledger.sat_per_vbyte = 40
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    assert len(mempool(rig)) == 2
    rig.ledger.mine_only(rig.commitment_of(carol))
    await rig.seen()
    await full_blocks(rig, 3)
    assert await rig.claims("htlc_delayed")


@EMBEDDED
async def test_a_replacement_pays_for_its_slow_parent_at_about_the_estimate(rig):
    await two_channels(rig)
    await deposit(rig, *[150_000] * 60)
    await owed_soon(rig)
    rig.ledger.sat_per_vbyte = 5
    await withdraw_all(rig, (await rig.ask("newaddress"))["address"])
    await full_blocks(rig, 3)
    rig.ledger.sat_per_vbyte = 20
    await full_blocks(rig)
    (claim,) = await rig.claims("htlc_success")
    entry = rig.ledger.rpc("getmempoolentry", claim["txid"])
    assert 20 <= sat(entry["fees"]["ancestor"]) / entry["ancestorsize"] < 40
    assert sat(entry["fees"]["base"]) < HTLC_SAT // 2


@ON_BOTH_WALLETS
async def test_a_withdrawal_that_leaves_a_useless_reserve_raises_an_alarm_and_yields_at_last(rig):
    await two_channels(rig)
    await deposit(rig, *[300_000] * 30)
    expiry = await owed_soon(rig)
    txid = await withdraw_all(rig, rig.ledger.rpc("getnewaddress"))
    assert "only 0 sat of the anchor reserve" in await texts_of_alarms(rig)
    rig.ledger.sat_per_vbyte = 20
    await full_blocks(rig, 2)
    for _ in range(expiry - 16 - rig.height):
        rig.ledger.mine_only()
    await rig.seen()
    assert txid in rig.ledger.rpc("getrawmempool"), "there is still time for a deposit"
    with capture_logs() as lines:
        assert await claimed_in_time(rig, expiry)
    assert [each["txid"] for each in lines if each["event"] == "withdrawal_replaced"] == [txid]
    assert (await rig.ask("wallet"))["confirmed_sat"] > 8_900_000


@EMBEDDED
async def test_a_child_on_slow_change_moves_to_a_deposit(rig):
    await two_channels(rig)
    await deposit(rig, *[100_000] * 5)
    expiry = await owed_soon(rig, 400_000)
    txid = await withdraw_all(rig, rig.ledger.rpc("getnewaddress"))
    rig.ledger.sat_per_vbyte = 60
    await full_blocks(rig, 3)
    assert len(mempool(rig)) == 3, "the withdrawal, the commitment and a child of both"
    await deposit(rig, 5_000_000)
    assert await claimed_in_time(rig, expiry)
    assert txid in rig.ledger.rpc("getrawmempool")


@EMBEDDED
async def test_dust_htlcs_hold_nothing_back(rig):
    await two_channels(rig, 50_000, 50_000)
    for n in range(4):
        await rig.forward(sha256(bytes([n])), 100_000, ahead=400)
    await rig.forward(secret := sha256(b"large"), 900_000_000, ahead=20)
    await rig.leave(rig.alice)
    rig.bob.do(rig.bob.half, ev.Fulfill(max(rig.bob.channel.received), secret))
    await rig.bench.settle()
    rig.ledger.sat_per_vbyte = 120
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    await full_blocks(rig, 2)
    assert await rig.claims("htlc_delayed")


@EMBEDDED
async def test_rbf_at_the_payees_cost_keeps_the_reserve(rig):
    await rig.bench.open_from(rig.alice)
    await deposit(rig, 5_000_000)
    txid = await withdraw_all(rig, rig.ledger.rpc("getnewaddress"))
    await rig.ask("rbf", txid=txid, feerate_per_kw=150 * 250, less_fee=True)
    await rig.blocks()
    assert (await rig.ask("wallet"))["confirmed_sat"] == 10_000


@ONLY_BITCOIND
async def test_a_close_during_a_migration_spends_from_both_wallets(rig):
    await two_channels(rig, 30_000, 50_000_000)
    expiry = await owed_soon(rig)
    await full_blocks(rig)
    rig.ledger.sat_per_vbyte = 80
    await rig.ask("migratewallet", feerate_per_kw=25_000)
    await rig.blocks(empty=True)
    assert await claimed_in_time(rig, expiry)


@EMBEDDED
@ONLY_BITCOIND
async def test_a_migration_waits_for_an_evicted_funding(rig):
    rig.ledger.give(30_000, 5_000_000, 1_000_000)
    opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=2_000_000, feerate_per_kw=253)
    await rig.seen()
    rig.ledger.evict(txid := opened["funding_txid"])
    rig.ledger.fill_mempool(10)
    await rig.ask("migratewallet", feerate_per_kw=6_000)
    await rig.blocks(3)
    assert f"{txid} has to confirm first" in await texts_of_alarms(rig)
    assert (await rig.ask("walletstatus"))["kind"] == "bitcoind"
    rig.ledger.fill_mempool(0)
    await rig.blocks(5)


@EMBEDDED
@ON_BOTH_WALLETS
async def test_no_funding_spends_the_utxo_of_an_evicted_fee_bump(rig):
    """A miner may still have the bump, and the channel would then never open."""
    rig.ledger.give(5_000_000)
    await rig.bench.open_from(rig.alice)
    rig.ledger.sat_per_vbyte = 20
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    commitment = rig.channel(rig.alice).local_commit.txid[::-1].hex()
    (child,) = set(rig.ledger.rpc("getrawmempool")) - {commitment}
    package = raw(rig.ledger, commitment), raw(rig.ledger, child)
    rig.ledger.evict(child)
    rig.ledger.sat_per_vbyte = 1
    rig.ledger.mine_only(package[0])
    await rig.restart()
    await rig.meet(rig.bob)
    with pytest.raises(Refused, match="input of a fee bump that may still confirm"):
        await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=1_000_000)
    rig.ledger.mine_only(package[1])
    await rig.seen()
    await rig.bench.open_to(rig.bob)
    assert not rig.bench.backend.chain.fundings.bump_inputs.outpoints


@EMBEDDED
@ONLY_BITCOIND
async def test_the_built_in_wallet_pays_while_bitcoinds_is_locked_during_a_migration(rig):
    await two_channels(rig, 200_000, 50_000_000)
    await rig.owed_by_alice(1, HTLC_SAT)
    await rig.ask("migratewallet")
    rig.ledger.failing["signrawtransactionwithwallet"] = -13
    rig.ledger.sat_per_vbyte = 1
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.blocks(2)
    assert await rig.claims("htlc_delayed")
    rig.ledger.failing.clear()
    await rig.blocks(4)


@EMBEDDED
async def test_an_htlc_that_the_peer_spends_unseen_does_not_sink_its_batch(rig):
    await two_channels(rig, 1_000_000)
    secrets = [sha256(bytes([n])) for n in range(3)]
    for secret in secrets:
        await rig.forward(secret, 100_000_000, ahead=20)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    ours = rig.channel(rig.bob).spent
    await rig.leave(rig.bob)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, secrets[0]))
    await rig.mine(18)
    rig.ledger.rpc(
        "sendrawtransaction",
        spending(rig.bob.half, seen(rig.bob.half, ours.tx, ours.height)["success"]).hex(),
    )
    rig.ledger.failing["gettxspendingprevout"] = -1
    await rig.blocks(2, empty=True)
    assert sum(each["txid"] is not None for each in await rig.claims("htlc_timeout")) == 2


@EMBEDDED
async def test_a_bug_in_the_planner_raises_an_alarm_and_stops_no_other_sweep(rig, monkeypatch):
    await two_channels(rig, 1_000_000)
    monkeypatch.setattr("node.feebump.planner.plan.HEADROOM_PER_KW", None)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    rig.ledger.mine_only(rig.commitment_of(rig.bob))
    await rig.seen()
    assert "an internal error keeps force closes" in await texts_of_alarms(rig)
    assert [each["state"] for each in await rig.claims("to_remote")] == ["waits for a block"]


@EMBEDDED
async def test_the_change_of_a_slow_funding_is_confirmed_for_a_commitment_below_the_mempools_minimum(rig):
    """As before Bitcoin Core 30, a package takes no child with other unconfirmed parents."""
    await two_channels(rig, 3_000_000)
    await rig.owed_by_alice(1, HTLC_SAT)
    carol = await rig.peer("carol")
    await rig.ask("open", node_id=carol.node_id.hex(), funding_sat=2_800_000, feerate_per_kw=253)
    await rig.seen()
    rig.ledger.fill_mempool(15)
    rig.ledger.sat_per_vbyte = 30
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    await full_blocks(rig, 3)
    assert await rig.claims("htlc_delayed")
    rig.ledger.fill_mempool(0)


@EMBEDDED
async def test_an_evicted_funding_that_holds_the_whole_wallet_is_put_back_for_its_change(rig):
    await two_channels(rig, 3_000_000)
    expiry = await owed_soon(rig)
    carol = await rig.peer("carol")
    opened = await rig.ask("open", node_id=carol.node_id.hex(), funding_sat=2_800_000, feerate_per_kw=253)
    await rig.seen()
    rig.ledger.evict(opened["funding_txid"])
    rig.ledger.fill_mempool(15)
    rig.ledger.sat_per_vbyte = 30
    assert await claimed_in_time(rig, expiry)
    rig.ledger.fill_mempool(0)


@EMBEDDED
@ONLY_BITCOIND
async def test_the_last_resort_works_after_a_migration_whose_old_wallet_is_gone(rig):
    await two_channels(rig, 1_000_000)
    await rig.ask("migratewallet")
    await rig.blocks(4)
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.ledger.failing = dict.fromkeys(("listunspent", "listsinceblock"), -18)
    rig.ledger.evict(await withdraw_all(rig, rig.ledger.rpc("getnewaddress")))
    rig.ledger.fill_mempool(15)
    rig.ledger.sat_per_vbyte = 30
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    await full_blocks(rig, 3)
    assert await rig.claims("htlc_delayed")
    rig.ledger.fill_mempool(0)


@EMBEDDED
async def test_a_block_in_the_middle_of_a_round_makes_no_bid_for_a_timeout_that_was_not_due(rig):
    await two_channels(rig, 1_000_000, 1_000_000)
    for n, ahead in enumerate((20, 21)):
        await rig.forward(sha256(bytes([n])), 100_000_000, ahead=ahead)
    timeout_height = rig.height + 20
    await rig.leave(rig.bob)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    await rig.blocks(1)
    await rig.mine(timeout_height - rig.height)
    await rig.seen()
    sweeper = rig.bench.backend.chain.sweeper
    wanted = sweeper._read_channels

    async def then_a_block(height):
        found, sweeper._read_channels = await wanted(height), wanted
        rig.ledger.mine_only()
        await rig.bench.until(lambda: sweeper._height > height)
        return found

    sweeper._read_channels = then_a_block
    with capture_logs() as lines:
        sweeper.look()
        await rig.bench.until(lambda: sweeper._read_channels is wanted and not sweeper._is_running)
    assert "internal_error" not in [each["event"] for each in lines]
    assert sum(each["txid"] is not None for each in await rig.claims("htlc_timeout")) == 2


@EMBEDDED
@ONLY_BITCOIND
async def test_blocks_in_which_the_wallet_could_not_sign_do_not_raise_the_first_child(rig):
    await two_channels(rig, 5_000_000)
    expiry = await owed_soon(rig)
    rig.ledger.sat_per_vbyte = 4
    rig.ledger.failing["signrawtransactionwithwallet"] = -13
    await rig.blocks(expiry - 4 - rig.height, empty=True)
    with capture_logs() as lines:
        rig.ledger.failing.clear()
        await rig.blocks(empty=True)
    first, *_ = (each for each in lines if each["event"] == "pushed")
    commitment_per_kw = rig.channel(rig.alice).local_commit.feerate_per_kw
    assert first["feerate_per_kw"] <= commitment_per_kw * (STEP_FACTOR + 1), "one step above the commitment"
