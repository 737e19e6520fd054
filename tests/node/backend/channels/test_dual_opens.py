"""Dual-funded opens between two whole nodes in a simulated world, each with its own wallet."""

import asyncio
import shutil
from itertools import count

import pytest
from town import Town, elapse
from wallets import rpc

from lnsim.stages.world.loop import run
from node.backend.recovery.static_backups import FILE
from node.channel import events as ev
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.ready import ready_message
from node.errors import Refused
from node.schema.opening import ChannelRequest

ON = {"features": {"dual_funding": True}}
UTXOS_BTC = (0.03, 0.03, 0.03, 0.03)


async def started(wallet="builtin", **policy):
    """Alice and Bob, connected. Bob matches half of what Alice puts in."""
    town = Town(("alice", "bob"), 5)
    alice, bob = town["alice"], town["bob"]
    alice.settings = ON | {"wallet": {"kind": wallet}}
    rpc(town.chain.node, "createwallet", "alice")
    await alice.start()
    matching = {"match_percent": 50, "peers": [alice.node_id], "max_pending": 20} | policy
    bob.settings = ON | {"wallet": {"kind": "builtin"}, "dual_funding": matching}
    await bob.start()
    for node, kind in ((alice, "bech32"), (bob, "bech32m")):
        for btc in UTXOS_BTC:
            address = await node.runtime.process.spawn(node.backend.wallet.new_address(kind), "address")
            rpc(town.chain.node, "sendtoaddress", address, btc)
    await mine(town, 1)
    await alice.ask("connect", node_id=bob.node_id, address=bob.address)
    return town, alice, bob


async def mine(town, blocks):
    town.mine(blocks)
    await elapse(3)


async def usable(town, count_=1):
    async def at_both_ends():
        seen = [await each.ask("channels") for each in town.citizens.values()]
        return all(len(each) == count_ and all(ch["usable"] for ch in each) for each in seen)

    await town.until(at_both_ends, "usable channels")


def finish(town):
    town.close()
    assert town.world.complaints == []


@pytest.mark.parametrize("wallet", ["builtin", "bitcoind"])
def test_an_open_with_rbf_from_both_sides_is_used_and_accounted_for(wallet):
    # bolt2.open_channel2.no_version_1, bolt2.tx_add_input.our_confirmed
    async def story():
        town, alice, bob = await started(wallet)
        before = [(await each.ask("wallet"))["confirmed_sat"] for each in (alice, bob)]
        first = await alice.ask("open", node_id=bob.node_id, funding_sat=1_000_000, feerate_per_kw=2_500)
        await alice.ask("bumpopen", channel_id=first["channel_id"], feerate_per_kw=3_000)
        await elapse(1)
        last = await bob.ask(
            "bumpopen", channel_id=first["channel_id"], feerate_per_kw=3_500, max_fee_sat=9_000
        )
        await elapse(1)
        assert rpc(town.chain.node, "getrawmempool") == [last["funding_txid"]]
        assert len((await alice.ask("channels"))[0]["funding_candidates"]) == 2
        await mine(town, 6)
        await usable(town)
        invoice = await alice.ask("invoice", amount_msat=7_000_000, description="")
        assert (await bob.ask("pay", bolt11=invoice["bolt11"]))["status"] == "settled"

        for node, before_sat, sat in zip((alice, bob), before, (1_000_000, 500_000), strict=True):
            (entry,) = [e for e in await node.ask("transactions") if e["txid"] == last["funding_txid"]]
            assert entry["sat"] == -sat - entry["fee_sat"]
            assert 1_000 < entry["fee_sat"] < 3_000
            if node is bob or wallet == "builtin":
                assert (await node.ask("wallet"))["confirmed_sat"] == before_sat + entry["sat"]
            (booked,) = [
                e for e in (await node.ask("ledger"))["entries"] if e["txid"] == last["funding_txid"]
            ]
            assert (booked["channels_msat"], booked["fee_msat"]) == (sat * 1_000, entry["fee_sat"] * 1_000)
            assert not node.backend.chain.fundings.funding_inputs
            assert await node.ask("alarms") == []
        finish(town)

    run(story())


def test_a_node_is_killed_after_every_message():
    async def story():
        town, alice, bob = await started()
        opened = 0
        for victim in (alice, bob):
            for messages in count(1):
                was_killed = await open_and_kill(town, victim, messages)
                opened += len(rpc(town.chain.node, "getrawmempool"))
                await mine(town, 6)
                await usable(town, opened)
                assert not any(each.backend.chain.fundings.funding_inputs for each in (alice, bob))
                if not was_killed:
                    break
        assert opened >= 6
        finish(town)

    async def open_and_kill(town, victim, messages):
        alice, bob, registry = town["alice"], town["bob"], victim.backend.channels
        seen, is_due = count(1), asyncio.Event()

        def apply(record, event, usual=registry.apply):
            if isinstance(event, ev.MessageReceived) and not record.channel.depth and next(seen) == messages:
                victim.backend.journal.reply(is_due.set)
                victim.backend.journal.wake()
            return usual(record, event)

        registry.apply = apply
        opening = asyncio.ensure_future(alice.ask("open", node_id=bob.node_id, funding_sat=100_000))
        waiting = asyncio.ensure_future(is_due.wait())
        await asyncio.wait([waiting], timeout=2)
        waiting.cancel()
        del registry.apply
        if is_due.is_set():
            victim.kill()
            await victim.start()
            await elapse(1)
            await alice.ask("connect", node_id=bob.node_id, address=bob.address)
            await elapse(5)
        opening.cancel()
        await asyncio.gather(opening, return_exceptions=True)
        return is_due.is_set()

    run(story())


def test_the_policy_decides_about_a_contribution():  # bolt2.tx_complete.confirmed
    async def story():
        town, alice, bob = await started(peers=[], anyone=True)
        with pytest.raises(Refused, match="no batch or PSBT opens"):
            await alice.ask("openmany", channels=[ChannelRequest(bob.node_id, 100_000)] * 2)
        with pytest.raises(Refused, match="only if you sign first"):
            await alice.ask("open", node_id=bob.node_id, funding_sat=4_000_000)
        await alice.ask("open", node_id=bob.node_id, funding_sat=4_000_000)
        await elapse(1)
        assert [each["contributed_sat"] for each in await bob.ask("channels")] == [0]
        assert not bob.backend.chain.fundings.funding_inputs
        finish(town)

    run(story())


def test_a_peer_that_falls_silent_holds_our_utxos_for_a_minute():
    async def story():
        town, alice, bob = await started()
        alice.backend.chain.contributions.run = lambda *_: None
        alice.backend.openings.dual.on_tick = lambda: None
        opening = asyncio.ensure_future(alice.ask("open", node_id=bob.node_id, funding_sat=1_000_000))
        await elapse(1)
        alice.backend.channels.apply = lambda *_: ()
        assert bob.backend.chain.fundings.funding_inputs
        assert "dual-funded transaction" in (await bob.ask("channels"))[0]["status"]
        await elapse(62)
        assert (await bob.ask("channels"), bob.backend.chain.fundings.funding_inputs) == ([], frozenset())
        opening.cancel()
        finish(town)

    run(story())


def test_an_early_channel_ready_does_not_lift_the_limit_on_pending_contributions():
    async def story():
        town, alice, bob = await started(max_pending=1)
        await alice.ask("open", node_id=bob.node_id, funding_sat=1_000_000)
        await elapse(1)
        (record,) = bob.backend.channels.by_id.values()
        (theirs,) = alice.backend.channels.by_id.values()
        early = ev.MessageReceived(ready_message(theirs.channel, theirs.keys))

        async def receive():
            bob.backend.channels.apply(record, early)

        await bob.runtime.process.spawn(receive(), "channel_ready")
        await elapse(3)
        await alice.ask("open", node_id=bob.node_id, funding_sat=1_000_000)
        await elapse(1)
        assert sorted(each["contributed_sat"] for each in await bob.ask("channels")) == [0, 500_000]
        finish(town)

    run(story())


async def check_recovery(town, copy, names="*"):
    """The channel confirms. Alice then starts from these files of an older copy, and gets the newest backup."""
    alice, newest = town["alice"], town.world.directory / "newest"
    await mine(town, 12)
    await usable(town)
    before_sat = (await alice.ask("wallet"))["confirmed_sat"]
    shutil.copy(alice.directory / FILE, newest)
    town.kill()
    for path in alice.directory.iterdir():
        if path.name != "seed":
            path.unlink()
    for path in copy.glob(names):
        shutil.copy(path, alice.directory)
    await alice.start()
    await elapse(3)
    await alice.ask("recover", source=str(newest))
    alice.kill()
    await town.start()
    await elapse(60)
    for blocks in (DOUBT_BLOCKS, 1, 1, 1):
        await mine(town, blocks)
    assert [each["state"] for each in await alice.ask("recover")] == ["done"]
    assert 0 < before_sat + 1_000_000 - (await alice.ask("wallet"))["confirmed_sat"] < 5_000
    finish(town)


@pytest.mark.parametrize("names", [FILE, "*"], ids=["static channel backup", "machine snapshot"])
def test_a_newer_backup_recovers_the_attempt_that_an_older_copy_lacks(names):
    async def story():
        town, alice, bob = await started()
        first = await alice.ask("open", node_id=bob.node_id, funding_sat=1_000_000, feerate_per_kw=2_500)
        await elapse(1)
        copy = shutil.copytree(alice.directory, town.world.directory / "copy")
        await alice.ask("bumpopen", channel_id=first["channel_id"], feerate_per_kw=3_000)
        await check_recovery(town, copy, names)

    run(story())


def test_a_backup_recovers_an_open_that_a_machine_snapshot_has_unsigned():
    async def story():
        town, alice, bob = await started()
        wallet, is_copied = alice.backend.chain.contributions, asyncio.Event()

        async def slowly(tx, usual=wallet._witnesses):
            await is_copied.wait()
            return await usual(tx)

        wallet._witnesses = slowly
        opening = asyncio.ensure_future(alice.ask("open", node_id=bob.node_id, funding_sat=1_000_000))
        await elapse(1)
        copy = shutil.copytree(alice.directory, town.world.directory / "copy")
        is_copied.set()
        await opening
        await check_recovery(town, copy)

    run(story())
