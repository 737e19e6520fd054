"""Once anything shows that the database is stale, no channel broadcasts, pays out or reports what its peer has not confirmed."""

import asyncio
import shutil

import pytest
from force_closes import seen, spending
from interceptor import Listener
from stale_copy import SECRET, our_commitment, revoke_both, roll_back, snapshot

from node.backend.payments.interceptor import RETURN_S
from node.backend.recovery.static_backups import FILE
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.deadlines import DOUBT_BLOCKS, STUCK_FAILURE_BLOCKS
from node.channel.model import ChannelLifecycle, UpdateState
from node.crypto.hashes import sha256
from node.errors import Refused

HASH = sha256(SECRET).hex()

embedded_only = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


async def back_up(rig):
    await rig.ask("backup", target=str(rig.bench.directory.with_name("copy")))


async def restore(rig):
    await rig.bench.drop()
    for path in rig.bench.directory.glob("db.sqlite*"):
        path.unlink()
    shutil.copy(rig.bench.directory.with_name("copy"), rig.bench.directory / "db.sqlite")
    await rig.bench.start(accept_older=True)
    await rig.seen()


# broadcasts


@pytest.mark.parametrize("where", ["block", "mempool"])
async def test_a_newer_commitment_of_one_peer_stops_broadcasts_on_all_channels(rig, where):
    revoked = await revoke_both(rig)
    newer = rig.commitment_of(rig.alice)

    def alice_closes():
        rig.ledger.mine(25)
        rig.ledger.mine_only(newer) if where == "block" else rig.ledger.rpc("sendrawtransaction", newer.hex())

    await roll_back(rig, alice_closes)
    await rig.bench.until(lambda: rig.channel(rig.alice).spent)
    await rig.restart()
    await rig.blocks(DOUBT_BLOCKS + 1, empty=True)
    assert revoked not in rig.ledger.rpc("getrawmempool")
    assert any("unconfirmed by their peers" in each["text"] for each in await rig.ask("alarms"))


@embedded_only
@pytest.mark.parametrize("evidence", ["channel_reestablish", "mutual close", "static channel backup"])
async def test_evidence_counts_also_long_after_the_start(rig, evidence):
    revoked = await revoke_both(rig)
    newest = rig.bench.directory.with_name("newest")
    if evidence == "mutual close":
        await rig.ask("close", channel_id=rig.id_of(rig.alice))
        close = rig.channel(rig.alice).closing.txs[-1]
    elif evidence == "static channel backup":
        await rig.bench.open_from(await rig.peer("carol"))
        shutil.copy(rig.bench.directory / FILE, newest)
    await roll_back(rig)
    await rig.blocks(DOUBT_BLOCKS + 1, empty=True)

    if evidence == "mutual close":
        rig.ledger.mine_only(close)
    elif evidence == "static channel backup":
        await rig.ask("recover", source=str(newest))
    else:
        await rig.meet(rig.alice)
    await rig.seen()
    await rig.mine(25)
    await rig.seen()
    assert rig.channel(rig.bob).phase is ChannelLifecycle.NORMAL
    assert revoked not in rig.ledger.rpc("getrawmempool")


@embedded_only
async def test_our_own_force_close_that_the_database_lacks_shows_it_stale(rig):
    for peer in (rig.alice, rig.bob):
        await rig.bench.open_from(peer)
    await snapshot(rig, rig.alice)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await roll_back(rig, rig.ledger.mine)
    assert rig.channel(rig.bob).is_stale
    assert not rig.channel(rig.alice).is_stale


@embedded_only
@pytest.mark.parametrize("witness", ["alice", "bob"])
async def test_a_commitment_that_is_out_already_is_not_broadcast_again(rig, witness):
    await revoke_both(rig)
    await roll_back(rig, lambda: rig.ledger.mine(25))
    await rig.blocks(DOUBT_BLOCKS, empty=True)
    publisher = rig.bench.backend.chain.publisher
    assert "commitment" in publisher.waiting.values(), "nothing has told the snapshot from the newest state"

    await rig.meet(getattr(rig, witness))
    assert rig.channel(rig.bob).phase is ChannelLifecycle.DATA_LOSS
    assert rig.channel(rig.alice).restart.is_old_copy
    await rig.restart()
    assert "commitment" not in rig.bench.backend.chain.publisher.waiting.values()


@embedded_only
async def test_our_own_commitment_in_the_mempool_is_never_revoked(rig):
    alice = rig.alice
    await rig.bench.open_from(alice)
    await snapshot(rig)
    await rig.blocks(DOUBT_BLOCKS)
    await rig.ask("forceclose", channel_id=rig.id_of(alice))
    ours = our_commitment(rig, alice)
    await roll_back(rig)
    await rig.bench.until(lambda: rig.channel(alice).spent)
    await rig.meet(alice)
    alice.do(alice.half, ev.Add(99, 20_000_000, sha256(SECRET), rig.height + 100, bytes(1_366)))
    await rig.seen()
    assert ours in rig.ledger.rpc("getrawmempool")
    assert (our_commitment(rig, alice), rig.channel(alice).phase) == (ours, ChannelLifecycle.FORCE_CLOSED)


@embedded_only
async def test_a_commitment_that_waits_for_the_disk_is_not_broadcast_after_the_evidence(rig):
    revoked = await revoke_both(rig)
    await roll_back(rig)
    await rig.blocks(DOUBT_BLOCKS)
    channels = rig.bench.backend.channels
    channels.apply(rig.bench.record(rig.bob), ev.StartForceClose(0, "an HTLC has timed out"))
    channels.apply(rig.bench.record(rig.alice), ev.FundingSpent(rig.commitment_of(rig.alice)))
    await rig.seen()
    await rig.restart()
    assert revoked not in rig.ledger.rpc("getrawmempool")


@embedded_only
async def test_blocks_that_are_caught_up_with_are_read_before_an_unconfirmed_channel_is_closed(rig):
    """bitcoind was in the snapshot too: it gets the missing blocks after our start."""
    revoked = await revoke_both(rig)
    newer = rig.commitment_of(rig.alice)
    await roll_back(rig)
    for _ in range(40):
        rig.ledger.mine_only()
    rig.ledger.mine_only(newer)
    rig.ledger.mine_only()
    await rig.seen()
    assert revoked not in rig.ledger.rpc("getrawmempool")
    assert rig.channel(rig.bob).is_stale


@embedded_only
async def test_a_backup_from_before_a_recovery_from_the_seed_is_no_evidence(rig):
    await rig.bench.open_from(rig.alice)
    old = rig.bench.directory.with_name("old")
    await rig.lose_disk()
    (rig.bench.directory / FILE).rename(old)
    rig.ledger.mine(10)
    await rig.bench.start()
    await rig.meet(rig.bob)
    await rig.bench.open_from(rig.bob)
    await rig.restart()
    await rig.ask("recover", source=str(old))
    assert rig.channel(rig.alice).phase is ChannelLifecycle.DATA_LOSS
    assert not rig.channel(rig.bob).is_stale


# payouts


@embedded_only
@pytest.mark.parametrize("how", ["restore", "snapshot"])
async def test_a_forward_that_was_failed_back_is_not_paid_out(rig, how):
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    async with Listener(rig):
        await rig.forward(SECRET)
    await (back_up(rig) if how == "restore" else snapshot(rig, rig.alice, rig.bob))
    async with Listener(rig) as gateway:
        await rig.bench.until(lambda: gateway.heard)
        await gateway.answer(gateway.heard[0], "fail")
    assert rig.alice.told(fx.HtlcFailed)

    await (restore(rig) if how == "restore" else roll_back(rig))
    if how == "restore":
        async with Listener(rig) as gateway:
            await rig.seen()
        assert not gateway.heard, "a gateway would pay for its preimage"
    await rig.meet(rig.bob)
    await end_interception(rig)
    await rig.meet(rig.alice)
    assert rig.channel(rig.alice).phase is ChannelLifecycle.DATA_LOSS
    assert not rig.bob.receives


async def end_interception(rig):
    for _ in range(2):
        rig.bench.backend.interceptor.on_tick()
        rig.bench.runtime.time_s += RETURN_S
    await rig.seen()


@embedded_only
async def test_a_forward_goes_on_once_its_peer_confirms_the_copy(rig):
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    async with Listener(rig):
        await rig.forward(SECRET)
    await back_up(rig)
    await restore(rig)
    await rig.meet(rig.bob)
    await end_interception(rig)
    assert not rig.bob.receives
    await rig.meet(rig.alice)
    assert len(rig.bob.receives) == 1


async def forward_unsigned(rig):
    """Bob does not answer our signature for a keysend, so the forward behind it is stored unsigned."""
    bob = rig.bob
    for peer in (rig.alice, bob):
        await rig.bench.open_from(peer)
    pump, bob.pump = bob.pump, lambda: False
    paying = keysend(rig, b"\1" * 32)
    await rig.bench.until(lambda: rig.channel(bob).remote_next)
    await rig.forward(SECRET, ahead=20)
    assert rig.channel(bob).offered[1].state is UpdateState.ADD_SENT
    bob.pump = pump
    paying.cancel()


@embedded_only
@pytest.mark.parametrize("evidence", ["channel_reestablish", "commitment"])
async def test_a_forward_that_is_unsigned_in_a_snapshot_is_settled_by_the_chain(rig, evidence):
    alice, bob = rig.alice, rig.bob
    await forward_unsigned(rig)
    shutil.copytree(rig.bench.directory, rig.bench.directory.with_name("snapshot"))
    await rig.seen()
    await roll_back(rig)
    await rig.meet(alice)
    assert not alice.told(fx.HtlcFailed)

    bob.do(bob.half, ev.PeerDisconnected())
    bob.do(bob.half, ev.Fulfill(1, SECRET))
    commitment = rig.commitment_of(bob)
    claim = spending(bob.half, seen(bob.half, commitment, rig.height + 1)["htlc_success"])
    if evidence == "channel_reestablish":
        await rig.meet(bob)
    rig.ledger.mine_only(commitment)
    await rig.seen()
    rig.ledger.mine_only(claim)
    await rig.seen()
    assert alice.told(fx.HtlcFulfilled)


@embedded_only
@pytest.mark.parametrize("until", ["the peer is back", "the wait is over", "it is about to expire"])
async def test_an_unsigned_forward_is_failed_in_time_after_a_restart(rig, until):
    await forward_unsigned(rig)
    expiry = rig.channel(rig.alice).received[0].cltv_expiry
    rig.bob.place[0].wire.frames.clear()
    await rig.bench.drop()
    if until == "it is about to expire":
        rig.ledger.mine(expiry - STUCK_FAILURE_BLOCKS - 1 - rig.height)
    await rig.bench.start()
    await rig.seen()
    await rig.meet(rig.alice)
    if until == "the peer is back":
        await rig.meet(rig.bob)
    else:
        await rig.blocks(DOUBT_BLOCKS if until == "the wait is over" else 1)
    assert len(rig.alice.told(fx.HtlcFailed)) == 1
    assert rig.channel(rig.alice).phase is ChannelLifecycle.NORMAL


# reports


async def hold(rig):
    await rig.bench.open_from(rig.alice)
    made = await rig.ask("invoice", amount_msat=300_000_000, hold=True, payment_hash=HASH)
    await rig.pay_us(rig.alice, made["bolt11"])
    await back_up(rig)


@embedded_only
@pytest.mark.parametrize("truth", ["cancel", "settle"])
async def test_a_hold_invoice_of_a_stale_channel_is_neither_paid_nor_cancelled(rig, truth):
    commands = {"cancel": {"payment_hash": HASH}, "settle": {"preimage": SECRET.hex()}}
    await hold(rig)
    await rig.ask(truth, **commands[truth])
    await restore(rig)

    async def assert_undecided():
        rig.bench.backend.receiving.on_tick()
        for name, arguments in commands.items():
            with pytest.raises(Refused, match="stale"):
                await rig.ask(name, **arguments)
        told = await rig.ask("received", payment_hash=HASH)
        assert (told["state"], told["paid"], told["received_msat"], told["held_msat"]) == (
            "held",
            False,
            0,
            0,
        )

    await assert_undecided()
    expiry = rig.channel(rig.alice).received[0].cltv_expiry
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.blocks(2)
    await rig.mine(expiry + 100 - rig.height)
    await rig.bench.until(lambda: not rig.bench.backend.channels.by_id)
    await rig.restart()
    await assert_undecided()


@embedded_only
async def test_a_hold_invoice_can_be_settled_once_its_peer_confirms_the_copy(rig):
    await hold(rig)
    await restore(rig)
    rig.bench.backend.receiving.on_tick()
    await rig.meet(rig.alice)
    told = await rig.ask("settle", preimage=SECRET.hex())
    assert (told["paid"], told["received_msat"]) == (True, 300_000_000)
    assert rig.alice.told(fx.HtlcFulfilled)


def keysend(rig, secret):
    order = {"node_id": rig.bob.node_id.hex(), "amount_msat": 20_000_000, "preimage": secret.hex()}
    return asyncio.ensure_future(rig.bench.backend.commands.keysend(**order))


async def test_a_payment_that_settled_after_the_copy_stays_pending(rig):
    bob = rig.bob
    await rig.bench.open_from(bob)
    paying = keysend(rig, SECRET)
    await rig.bench.until(lambda: bob.receives)
    await back_up(rig)
    expiry = rig.channel(bob).offered[0].cltv_expiry
    bob.do(bob.half, ev.Fulfill(0, SECRET))
    await rig.seen()
    assert (await paying)["status"] == "settled"

    await restore(rig)
    rig.ledger.mine_only(rig.commitment_of(bob))
    await rig.blocks(2)
    await rig.mine(expiry + 100 - rig.height)
    await rig.bench.until(lambda: not rig.bench.backend.channels.by_id)
    await rig.restart()
    rig.bench.runtime.time_s += 86_400
    rig.bench.backend.sending.on_tick()
    assert (await rig.ask("payment", payment_hash=HASH))["status"] not in ("failed", "settled")


async def back_up_with_an_unsigned_htlc(rig):
    bob, backend = rig.bob, rig.bench.backend
    await rig.bench.open_from(bob)
    record, paying = rig.bench.record(bob), []
    for number, secret in enumerate(
        (b"\1" * 32, SECRET)
    ):  # Bob hears nothing yet: the second can't be signed
        paying.append(keysend(rig, secret))
        while number not in record.channel.offered or not backend.journal.is_settled:  # noqa: ASYNC110 - until() would let Bob hear
            await asyncio.sleep(0)
    assert record.channel.offered[1].state is UpdateState.ADD_SENT
    backend.store.backup(rig.bench.directory.with_name("copy"))
    return paying


@embedded_only
async def test_the_chain_settles_an_htlc_that_is_unsigned_in_the_copy(rig):
    bob = rig.bob
    paying = await back_up_with_an_unsigned_htlc(rig)
    await rig.seen()
    await restore(rig)
    bob.do(bob.half, ev.PeerDisconnected())
    bob.do(bob.half, ev.Fulfill(1, SECRET))
    commitment = rig.commitment_of(bob)
    success = seen(bob.half, commitment, rig.height + 1)["htlc_success"]
    rig.ledger.mine_only(commitment)
    rig.ledger.mine_only(spending(bob.half, success))
    await rig.seen()
    assert (await rig.ask("payment", payment_hash=HASH))["status"] == "settled"
    for each in paying:
        each.cancel()


@embedded_only
@pytest.mark.parametrize("was_signed", [True, False])
async def test_an_htlc_that_is_unsigned_in_the_copy_is_dropped_only_on_the_peers_word(rig, was_signed):
    bob, paying = rig.bob, await back_up_with_an_unsigned_htlc(rig)
    if was_signed:
        bob.answers[sha256(SECRET)] = lambda number: ev.Fulfill(number, SECRET)
        await rig.seen()
        assert (await paying[1])["status"] == "settled"
    else:
        bob.place[0].wire.frames.clear()

    await restore(rig)
    rig.bench.runtime.time_s += 86_400
    rig.bench.backend.sending.on_tick()
    assert (await rig.ask("payment", payment_hash=HASH))["status"] != "failed"
    await rig.meet(bob)
    assert ((await rig.ask("payment", payment_hash=HASH))["status"] == "failed") is not was_signed
    for each in paying:
        each.cancel()


@embedded_only
async def test_a_dropped_part_may_have_been_retried_in_a_channel_that_is_stale(rig):
    await rig.bench.open_from(rig.alice)
    paying = await back_up_with_an_unsigned_htlc(rig)
    rig.bob.place[0].wire.frames.clear()
    await restore(rig)
    await rig.restart()
    await rig.meet(rig.bob)
    assert len(rig.bob.receives) == 1, "only the signed one"
    rig.bench.runtime.time_s += 86_400
    rig.bench.backend.sending.on_tick()
    assert (await rig.ask("payment", payment_hash=HASH))["status"] == "running"
    for each in paying:
        each.cancel()


@embedded_only
async def test_a_payment_without_an_htlc_in_the_copy_is_neither_sent_again_nor_failed(rig):
    await rig.bench.open_from(rig.bob)
    rig.bench.backend.sending.resting = True  # as during a shutdown
    paying = keysend(rig, SECRET)
    await rig.seen()
    await back_up(rig)
    paying.cancel()

    await restore(rig)
    await rig.restart()
    await rig.meet(rig.bob)
    rig.bench.runtime.time_s += 86_400
    rig.bench.backend.sending.on_tick()
    assert (await rig.ask("payment", payment_hash=HASH))["status"] == "running"
    assert not rig.bob.receives


@embedded_only
async def test_a_hold_invoice_of_a_snapshot_does_not_time_out_before_the_peer_is_heard(rig):
    await hold(rig)
    await snapshot(rig, rig.alice)
    expiry = rig.channel(rig.alice).received[0].cltv_expiry
    await rig.ask("settle", preimage=SECRET.hex())
    await roll_back(rig, lambda: rig.ledger.mine(expiry - rig.height))
    rig.bench.backend.receiving.on_tick()
    await rig.meet(rig.alice)
    rig.bench.backend.receiving.on_tick()
    assert (await rig.ask("received", payment_hash=HASH))["state"] == "held"
