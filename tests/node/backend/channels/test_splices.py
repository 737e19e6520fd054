"""Splices between whole nodes, with their wallets, gossip, books and backups."""

import asyncio
import shutil

import pytest
from in_process_cli import lnnode, total, wallet_sat
from msgspec.structs import replace
from splice_town import ANNOUNCE_BLOCKS, CAPACITY_SAT, LOCK_BLOCKS, PUSH_SAT, in_a_splice_town
from town import elapse

from lndapi.handlers import channel_events
from lndapi.handlers.channel_events import Update
from node.backend.api.formats import format_scid
from node.backend.chain.splicer import QUIESCENCE_S
from node.backend.recovery.static_backups import FILE
from node.bitcoin.transaction import parse
from node.channel.commitments import published
from node.channel.deadlines import CLOSE_FOR_OFFERED_BLOCKS, DOUBT_BLOCKS
from node.channel.fundings import on_candidates
from node.channel.model import FundingTxInfo
from node.channel.opening import sign_first
from node.errors import ErrorCode, Refused
from node.gossip.raw import DISABLE, update_fields
from node.operations.splicing import splice
from node.payment.lsps.rpc import Json
from node.wire import bolt2

OURS_SAT = CAPACITY_SAT - PUSH_SAT


def routable(node):
    graph = node.backend.graph
    return {format_scid(each) for each in graph.channels.keys() - (graph.spent.keys() - graph.splicing)}


def test_a_splice_in_is_bumped_locked_announced_and_accounted_for():
    async def story(town):
        alice, bob, carol = town.alice, town.bob, town.carol
        old, wallet_before = (await town.channel())["short_channel_id"], await wallet_sat(alice.ask)
        first = await town.splice(alice, 700_000, key="once")
        assert await town.splice(alice, 700_000, key="once") == first
        await town.pay_both_ways()
        second = await alice.ask("bumpsplice", channel_id=town.channel_id, feerate_per_kw=5_000)
        assert second["fee_sat"] > first["fee_sat"]
        assert town.rpc("getrawmempool") == [second["txid"]]
        await town.restart(bob)
        await town.pay_both_ways()
        shown = await town.channel(bob)
        assert [each["txid"] for each in shown["splices"]] == [first["txid"], second["txid"]]
        assert shown["status"] == "waiting for the splice transaction to confirm"
        await town.reconciled(alice)

        await town.blocks(1)
        assert old in routable(carol), "spent, and still used for routes"
        spent = dict(carol.backend.graph.spent)
        await town.pay_both_ways()
        before = await town.channel()
        await town.blocks(LOCK_BLOCKS - 1)
        after = await town.channel()
        assert (after["capacity_sat"], after["splices"]) == (CAPACITY_SAT + 700_000, [])
        assert after["local_msat"] - before["local_msat"] == 700_000_000
        assert (after["funding_txid"], after["former_short_channel_ids"]) == (second["txid"], [old])
        assert await wallet_sat(alice.ask) == wallet_before - 700_000 - second["fee_sat"]
        await town.restart(bob)
        await town.pay(carol, alice)
        assert (await bob.ask("forwards"))[0]["out_channel"] in (old, after["short_channel_id"])

        await town.blocks(ANNOUNCE_BLOCKS - LOCK_BLOCKS)
        assert {old, after["short_channel_id"]} & routable(carol) == {after["short_channel_id"]}
        assert carol.backend.graph.spent == spent, "the 72 blocks count from the spend"
        await town.pay(alice, bob, 1_100_000_000)  # more than the old capacity
        await town.pay(carol, alice)
        for outpoint in (before["funding_outpoint"], after["funding_outpoint"]):
            assert await alice.ask("channeldetails", funding_outpoint=outpoint) == [await town.channel()]
        told = list(channel_events._changes(channel_events._seen(before), after))
        assert [each.type for each in told] == [
            Update.INACTIVE_CHANNEL,
            Update.OPEN_CHANNEL,
            Update.ACTIVE_CHANNEL,
        ]
        assert told[1].open_channel.channel_point == after["funding_outpoint"]
        await town.blocks(101)  # the channel forgets its first funding
        assert total(await town.reconciled(alice), "fee_sat", "splice") == second["fee_sat"]
        await town.reconciled(bob)
        assert await alice.ask("alarms") == []

    in_a_splice_town(story)


def test_the_accepter_splices_out_and_in_and_the_channel_closes():
    async def story(town):
        alice, bob = town.alice, town.bob
        address, wallet_before = town.rpc("getnewaddress"), await wallet_sat(bob.ask)
        said = await lnnode(bob.ask, splice, town.channel_id[:8], "-100k", to=address, yes=True)
        (out,) = (await town.channel(bob))["splices"]
        assert said.startswith(f"splice {out['txid']}\n{out['fee_sat']:,} sat of fees")
        bumped = await bob.ask("bumpsplice", channel_id=town.channel_id)
        await town.blocks(LOCK_BLOCKS)
        outputs = town.rpc("getrawtransaction", bumped["txid"], True)["vout"]
        assert [each["value"] for each in outputs if each["scriptPubKey"]["address"] == address] == [0.001]
        assert (await town.channel(bob))["local_msat"] == (PUSH_SAT - 100_000 - bumped["fee_sat"]) * 1_000
        await town.splice(bob, -50_000)
        await town.blocks(LOCK_BLOCKS)
        assert await wallet_sat(bob.ask) == wallet_before + 50_000
        await town.splice(bob, 1_500_000)
        await town.blocks(LOCK_BLOCKS)
        await town.pay_both_ways()
        await alice.ask("close", channel_id=town.channel_id)
        await elapse(1)
        await town.blocks(1)
        assert total(await town.reconciled(bob), what="withdrawal") == -100_000
        await town.reconciled(alice)

    in_a_splice_town(story)


def test_what_cannot_be_spliced_is_refused_and_holds_no_utxo():
    async def story(town):
        alice = town.alice
        coins = await alice.ask("coins")
        for amount_sat, more, why in (
            (0, {}, "amount_sat: is 0"),
            (10_000_000, {}, "amount_sat: 10000000 is too much"),
            (-OURS_SAT, {}, "reserve"),
            (-1, {}, "dust|max_fee_sat"),
            (50_000, {"address": "bcrt1q"}, "address: only a splice-out"),
            (-50_000, {"address": "nonsense"}, "address"),
            (50_000, {"max_fee_sat": 10}, "max_fee_sat: the splice would cost"),
        ):
            with pytest.raises(Refused, match=why):
                await town.splice(alice, amount_sat, **more)
        with pytest.raises(Refused, match="no pending splice"):
            await alice.ask("bumpsplice", channel_id=town.channel_id)
        with pytest.raises(Refused, match="has no sign"):
            await lnnode(alice.ask, splice, town.channel_id[:8], "50k", yes=True)
        await elapse(1)
        assert await alice.ask("coins") == coins
        await town.splice(alice, 50_000)
        with pytest.raises(Refused):
            await town.splice(alice, 50_000)
        with pytest.raises(Refused, match="too low to replace"):
            await alice.ask("bumpsplice", channel_id=town.channel_id, feerate_per_kw=253)

    in_a_splice_town(story)


def test_payments_wait_for_a_quiescent_channel_and_a_silent_peer_has_a_minute():
    async def story(town):
        alice, bob, carol = town.alice, town.bob, town.carol
        with town.deaf(alice, bolt2.SpliceInit):
            splicing = asyncio.ensure_future(town.splice(bob, 200_000))
            await elapse(1)
            paying = asyncio.gather(town.pay(carol, alice), town.pay(bob, alice), town.pay(alice, carol))
            await elapse(5)
            assert (await town.channel(bob))["quiescent"]
            assert not paying.done()
        await asyncio.gather(splicing, paying)
        assert await bob.ask("forwards", failed=True) == []
        await town.blocks(LOCK_BLOCKS)

        coins = await bob.ask("coins")
        with town.deaf(alice, bolt2.TxAddInput), pytest.raises(Refused) as refusal:
            async with asyncio.timeout(QUIESCENCE_S + 10):
                await town.splice(bob, 200_000)
        assert refusal.value.error_code is ErrorCode.REFUSED
        await elapse(10)
        await town.pay_both_ways()
        assert await bob.ask("coins") == coins

    in_a_splice_town(story)


def test_a_splice_whose_signatures_are_lost_in_a_crash_is_finished():
    async def story(town):
        with town.deaf(town.bob, bolt2.CommitmentSigned):
            splicing = asyncio.ensure_future(town.splice(town.alice, 300_000))
            await elapse(1)
            town.bob.kill()
        with pytest.raises(Refused) as refusal:
            await splicing
        assert refusal.value.error_code is ErrorCode.OUTCOME_UNKNOWN
        assert [each["state"] for each in (await town.channel())["splices"]] == ["signing"]
        town.alice.kill()
        await town.bob.start()
        await town.restart(town.alice)
        await town.blocks(LOCK_BLOCKS)
        assert (await town.channel())["capacity_sat"] == CAPACITY_SAT + 300_000
        await town.pay_both_ways()

    in_a_splice_town(story)


def test_a_reorg_while_we_are_down_lets_the_replaced_splice_win():
    async def story(town):
        first = await town.splice(town.alice, -100_000)
        raw = town.rpc("getrawtransaction", first["txid"])
        await town.alice.ask("bumpsplice", channel_id=town.channel_id, feerate_per_kw=5_000)
        await town.blocks(1)
        town.alice.kill()
        await town.reorg(1)
        await town.block_of(raw)
        await town.restart(town.alice)
        assert [each["state"] for each in (await town.channel())["splices"]] == ["confirmed", "conflicted"]
        await town.blocks(LOCK_BLOCKS)
        for node in (town.alice, town.bob):
            assert (await town.channel(node))["funding_txid"] == first["txid"]
        await town.pay_both_ways()
        await town.reconciled(town.alice)
        assert await town.alice.ask("alarms") == []

    in_a_splice_town(story)


@pytest.mark.parametrize("winner", ["splice", "commitment"])
def test_a_force_close_follows_the_funding_that_confirms(winner):
    async def story(town):
        alice, bob = town.alice, town.bob
        before = {node: await wallet_sat(node.ask) for node in (alice, bob)}
        made = await town.splice(alice, 300_000, feerate_per_kw=5_000)
        raw = town.rpc("getrawtransaction", made["txid"])
        held = await bob.ask("invoice", amount_msat=50_000_000, hold=True)
        alice.begin("pay", bolt11=held["bolt11"])
        await elapse(1)
        (htlc,) = (await alice.ask("htlcs"))["htlcs"]
        await alice.ask("forceclose", channel_id=town.channel_id)
        await town.block_of(raw if winner == "splice" else (await town.channel())["close"]["tx"])
        await bob.ask("stress")
        for blocks in (1, 1, 1, htlc["blocks_left"], 1, 150, 1):
            await town.blocks(blocks)
        assert ((await town.channel())["funding_txid"] == made["txid"]) is (winner == "splice")
        assert 0 < before[alice] + OURS_SAT - await wallet_sat(alice.ask) < 20_000
        assert 0 < before[bob] + PUSH_SAT - await wallet_sat(bob.ask) < 5_000
        for node in (alice, bob):
            await town.reconciled(node)
            assert await node.ask("alarms") == []

    in_a_splice_town(story)


def test_the_peers_commitment_that_waited_behind_a_splice_is_the_close_once_that_confirms():
    """Ours conflicts with it, so only a child on its anchor gets the HTLCs on chain."""

    async def story(town):
        made = await town.splice(town.alice, 300_000, feerate_per_kw=25_000)
        (record,) = town.alice.backend.channels.by_id.values()
        theirs = published(next(on_candidates(record.channel)), record.keys)
        town.alice.kill()
        await town.bob.ask("forceclose", channel_id=town.channel_id)
        town.rpc("sendrawtransaction", theirs.hex())
        await elapse(30)
        await town.block_of(town.rpc("getrawtransaction", made["txid"]))
        await elapse(30)
        spent = town.bob.backend.channels.by_id[record.channel.channel_id].channel.spent
        assert spent is not None
        assert spent.tx == theirs

    in_a_splice_town(story)


def test_a_close_on_a_splice_that_we_missed_disables_the_announced_channel():
    async def story(town):
        alice, bob = town.alice, town.bob
        (record,) = alice.backend.channels.by_id.values()
        announced = record.channel.short_channel_id
        await town.splice(alice, -100_000)
        await elapse(1)
        bob.kill()
        await town.blocks(1)
        await alice.ask("forceclose", channel_id=town.channel_id)
        await elapse(1)
        await town.blocks(1)

        await bob.start()  # its rescan finds the close before the splice
        await elapse(5)

        update = bob.backend.graph.channels[announced].update(int(bob.node_id > alice.node_id))
        assert update_fields(update).channel_flags & DISABLE

    in_a_splice_town(story)


def test_a_zero_conf_channel_is_spliced_only_with_confirmed_utxos():
    """The splice locks at once. If the depositor then replaced its parent, no valid commitment would be left."""

    async def story(town):
        alice = town.alice
        town.make_zero_conf()
        address = (await alice.ask("newaddress"))["address"]
        deposit = town.rpc("sendtoaddress", address, 0.01)
        await elapse(30)
        outputs = town.rpc("getrawtransaction", deposit, True)["vout"]
        coins = [f"{deposit}:{each['n']}" for each in outputs if each["scriptPubKey"]["address"] == address]
        with pytest.raises(Refused, match="must be a confirmed"):
            await town.splice(alice, 300_000, coins=coins)
        await town.blocks(1)
        made = await town.splice(alice, 300_000, coins=coins)
        await elapse(1)
        assert (await town.channel())["funding_txid"] == made["txid"]

    in_a_splice_town(story)


def test_a_large_splice_that_is_stuck_in_a_fee_spike_is_outbid_for_an_htlc():
    async def story(town):
        alice, bob = town.alice, town.bob
        amounts = {(await alice.ask("newaddress"))["address"]: 0.0002 for _ in range(60)}
        deposit = town.rpc("sendmany", "", amounts)
        await town.blocks(1)
        outputs = town.rpc("getrawtransaction", deposit, True)["vout"]
        coins = [f"{deposit}:{each['n']}" for each in outputs if each["scriptPubKey"]["address"] in amounts]
        stuck = await town.splice(alice, 1_000_000, coins=coins, feerate_per_kw=2_500)
        town.rpc("setblockmintxfee", 0.0002)
        town.rpc("setfeeestimate", 1, 0.00025)
        held = await alice.ask("invoice", amount_msat=350_000_000, hold=True)
        town.carol.begin("pay", bolt11=held["bolt11"])
        await elapse(1)
        alice.kill()
        (htlc,) = (each for each in (await bob.ask("htlcs"))["htlcs"] if each["direction"] == "offered")
        await town.blocks(htlc["blocks_left"] + CLOSE_FOR_OFFERED_BLOCKS)
        assert (await town.channel(bob))["phase"] == "force_closed"
        assert stuck["txid"] not in town.rpc("getrawmempool")
        for _ in range(3):
            await town.blocks(1)
        (close,) = (await bob.ask("closes"))["closes"]
        assert "htlc_delayed" in [each["what"] for each in close["claims"]]

    in_a_splice_town(story)


@pytest.mark.parametrize("named", ["the spliced funding", "an input of a pending funding"])
def test_a_peer_that_names_an_output_of_others_cannot_make_us_drop_their_transaction(named):
    async def story(town):
        bob, carol = town.bob, town.carol
        if named == "the spliced funding":
            await town.splice(bob, 100_000)
            await town.blocks(LOCK_BLOCKS)
            await bob.ask("forceclose", channel_id=town.channel_id)
        else:
            await bob.ask("open", node_id=town.alice.node_id, funding_sat=100_000)
        await elapse(1)
        publisher = bob.backend.chain.publisher
        (name,) = (each for each, why in publisher.waiting.items() if why != "claim")
        spent = parse(publisher.transaction(name)).inputs[0]
        channels = bob.backend.channels
        apply = channels.apply

        def renamed(record, event):
            """As if Carol had sent funding_created, with a valid signature, for that output."""
            if not isinstance(message := getattr(event, "message", None), bolt2.FundingCreated):
                return apply(record, event)
            (theirs,) = (r for r in carol.backend.channels.by_id.values() if r.channel.local_commit is None)
            lying = replace(theirs.channel, funding=FundingTxInfo(spent.txid, spent.vout))
            signature = sign_first(lying, theirs.keys)[1]
            message = replace(
                message, funding_txid=spent.txid, funding_output_index=spent.vout, signature=signature
            )
            return apply(record, replace(event, message=message))

        channels.apply = renamed
        opening = asyncio.ensure_future(carol.ask("open", node_id=bob.node_id, funding_sat=100_000))
        await elapse(2)
        await asyncio.gather(opening, return_exceptions=True)
        await elapse(2)
        assert len(channels.of_peer(carol.backend.node_id)) == 1, "her channel was refused or forgotten"
        assert name in publisher.waiting

    in_a_splice_town(story)


@pytest.mark.parametrize("copy", ["from before", "rewritten"])
def test_a_static_channel_backup_recovers_a_spliced_channel(copy):
    async def story(town):
        alice, kept = town.alice, town.world.directory / "kept"
        shutil.copy(alice.directory / FILE, kept)
        for node, amount_sat in ((alice, 500_000), (town.bob, -100_000)):
            await town.splice(node, amount_sat)
            await town.blocks(ANNOUNCE_BLOCKS)
        shown, wallet_before = await town.channel(), await wallet_sat(alice.ask)
        if copy == "rewritten":
            shutil.copy(alice.directory / FILE, kept)
        (listed,) = (await alice.ask("verifybackup", backup=kept.read_bytes().hex()))["channels"]
        assert listed["channel_id"] == town.channel_id
        assert (listed["funding_outpoint"] == shown["funding_outpoint"]) is (copy == "rewritten")
        town.kill()  # Bob too, or he would return the newest backup before the old one is read
        for path in alice.directory.iterdir():
            if path.name != "seed":
                path.unlink()
        await alice.start()
        await alice.ask("recover", source=str(kept))
        await town.restart(alice)
        await town.restart(town.bob)
        await elapse(60)
        for blocks in (DOUBT_BLOCKS, 1, 1, 1):
            await town.blocks(blocks)
        assert [each["state"] for each in await alice.ask("recover")] == ["done"]
        assert 0 < wallet_before + OURS_SAT + 500_000 - await wallet_sat(alice.ask) < 5_000

    in_a_splice_town(story)


async def ask_lsp(town, method, params):
    asking = town.alice.backend.lsp.transport.ask(town.bob.backend.node_id, method, params, Json)
    return await town.alice.runtime.process.spawn(asking, method)


async def ordered(town, *, announce):
    wanted = {
        "lsp_balance_sat": "500000",
        "client_balance_sat": "0",
        "required_channel_confirmations": 0,
        "funding_confirms_within_blocks": 6,
        "channel_expiry_blocks": 144,
        "announce_channel": announce,
    }
    return await ask_lsp(town, "lsps1.create_order", wanted)


@pytest.mark.parametrize("announce", [True, False])
def test_the_lsp_grows_a_channel_that_is_like_the_ordered_one(announce):
    async def story(town):
        alice, bob = town.alice, town.bob
        order = await ordered(town, announce=announce)
        assert (await alice.ask("pay", bolt11=order["payment"]["bolt11"]["invoice"]))["status"] == "settled"
        await town.restart(bob)
        await town.blocks(LOCK_BLOCKS)
        order = await ask_lsp(town, "lsps1.get_order", {"order_id": order["order_id"]})
        channels = await alice.ask("channels")
        assert [each["capacity_sat"] for each in channels] == (
            [1_500_000] if announce else [1_000_000, 500_000]
        )
        assert (order["order_state"], order["channel"]["funding_outpoint"]) == (
            "COMPLETED",
            channels[-1]["funding_outpoint"],
        )

    in_a_splice_town(story, bob={"lsp": {"lsps1": True}})


def test_the_lsp_charges_for_a_splice_that_its_client_replaced_before_it_was_seen():
    """Else the order would be refunded, and the replacement could still confirm."""

    async def story(town):
        order, supply = await ordered(town, announce=True), town.bob.backend.lsp._supply
        is_replaced = asyncio.Event()

        async def late(order, usual=supply._look):
            await is_replaced.wait()
            await usual(order)

        supply._look = late
        town.alice.begin("pay", bolt11=order["payment"]["bolt11"]["invoice"])
        await elapse(3)
        bumped = await town.alice.ask("bumpsplice", channel_id=town.channel_id)
        assert town.rpc("getrawmempool") == [bumped["txid"]]
        is_replaced.set()
        await elapse(30)
        order = await ask_lsp(town, "lsps1.get_order", {"order_id": order["order_id"]})
        assert order["payment"]["bolt11"]["state"] == "PAID"

    in_a_splice_town(story, bob={"lsp": {"lsps1": True}})
