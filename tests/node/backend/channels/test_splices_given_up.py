"""Splices between whole nodes that are slow, aborted, double-spent or withdrawn, and what goes by a former id."""

import asyncio

import pytest
from in_process_cli import total
from msgspec.structs import replace
from splice_town import CAPACITY_SAT, LOCK_BLOCKS, in_a_splice_town
from town import elapse

from node.backend.chain.splicer import QUIESCENCE_S
from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.events import AbandonSplice
from node.channel.splicing.negotiation import MAX_RESERVED_BLOCKS
from node.channel.splicing.outcomes import MIN_CONFLICT_DEPTH
from node.errors import Refused
from node.gossip.raw import update_fields
from node.payment.lsps.rpc import Json
from node.wire import bolt2

LSP = {"lsp": {"lsps1": True}}
ORDER = {
    "lsp_balance_sat": "500000",
    "client_balance_sat": "0",
    "required_channel_confirmations": 0,
    "funding_confirms_within_blocks": 6,
    "channel_expiry_blocks": 144,
    "announce_channel": True,
}


async def ask_lsp(town, method, params):
    asking = town.alice.backend.lsp.transport.ask(town.bob.backend.node_id, method, params, Json)
    return await town.alice.runtime.process.spawn(asking, method)


async def abandon(town, node):
    record = node.backend.channels.by_id[bytes.fromhex(town.channel_id)]

    async def give_up():
        node.backend.channels.apply(record, AbandonSplice("its user has cancelled it"))

    await node.runtime.process.spawn(give_up(), "give up")


async def assert_stalled(town, status):
    """Bob says so, and fails a forward instead of holding it."""
    shown = await town.channel(town.bob)
    assert (shown["state"], shown["usable"]) == ("stalled by a splice", False)
    assert status in shown["status"]
    town.carol.begin(
        "pay", bolt11=(await town.alice.ask("invoice", amount_msat=5_000_000))["bolt11"], timeout_s=1
    )
    await elapse(3)
    assert (await town.bob.ask("htlcs"))["htlcs"] == []
    assert await town.bob.ask("forwards", failed=True)


def test_a_slow_signer_keeps_its_connection_and_an_aborted_splice_in_ends_with_its_double_spend():
    async def story(town):
        alice, bob = town.alice, town.bob
        with town.deaf(bob, bolt2.TxSignatures) as late:
            await town.splice(alice, 100_000)
            await elapse(QUIESCENCE_S + 5)
            assert late, "he has not hung up"
            await assert_stalled(town, "takes long")
        await town.blocks(LOCK_BLOCKS)

        with town.deaf(alice, bolt2.TxSignatures):
            splicing = asyncio.ensure_future(town.splice(alice, 1_500_000))
            await elapse(1)
            await abandon(town, alice)
        await asyncio.gather(splicing, return_exceptions=True)
        await elapse(1)
        await assert_stalled(town, "aborted")
        bob.kill()
        await alice.ask("withdraw", address=town.rpc("getnewaddress"), amount_sat=1_500_000)
        await town.blocks(1)
        await bob.start()
        await town.blocks(1)
        assert [each["state"] for each in (await town.channel(bob))["splices"]] == ["conflicted"]
        await town.blocks(MIN_CONFLICT_DEPTH)
        shown = await town.channel(bob)
        assert (shown["splices"], shown["usable"]) == ([], True)
        await town.pay(bob, alice)

    in_a_splice_town(story)


@pytest.mark.parametrize(
    "blocks", [(), (MAX_RESERVED_BLOCKS, 1, MIN_CONFLICT_DEPTH)], ids=["briefly", "a day"]
)
def test_a_client_that_has_signed_sleeps_through_its_order(blocks):
    """Carol has paid for it. The LSP fills it while it can charge, and otherwise double-spends the splice."""

    async def story(town):
        alice, bob = town.alice, town.bob
        order = await ask_lsp(town, "lsps1.create_order", ORDER)
        with town.deaf(bob, bolt2.TxSignatures) as lost:
            town.carol.begin("pay", bolt11=order["payment"]["bolt11"]["invoice"])
            await elapse(3)
            assert lost
            alice.kill()
            await elapse(1)
            assert not lost, "it went with the connection"
        book = bob.backend.lsp.orders
        book.put(replace(book.get(int(order["order_id"], 16)), expires_s=bob.runtime.now()))
        await elapse(3)
        for count in blocks:
            await town.blocks(count)
        await alice.start()
        await town.blocks(1)
        await elapse(10)
        await town.pay(bob, alice)
        order = await ask_lsp(town, "lsps1.get_order", {"order_id": order["order_id"]})
        assert order["payment"]["bolt11"]["state"] == ("REFUNDED" if blocks else "PAID")
        if blocks:
            assert [each["state"] for each in (await town.channel())["splices"]] == ["conflicted"]
            await town.splice(bob, 200_000)
        await town.blocks(LOCK_BLOCKS)
        assert (await town.channel())["capacity_sat"] == (1_200_000 if blocks else 1_500_000)
        await town.reconciled(bob)

    in_a_splice_town(story, bob=LSP)


def test_maintenance_refunds_no_order_whose_splice_the_client_may_have_signed():
    async def story(town):
        alice, bob = town.alice, town.bob
        order = await ask_lsp(town, "lsps1.create_order", ORDER)
        with town.deaf(bob, bolt2.TxSignatures) as lost:
            town.carol.begin("pay", bolt11=order["payment"]["bolt11"]["invoice"])
            await elapse(3)
            assert lost
            alice.kill()
            await elapse(1)
        await bob.ask("setmaintenance", enabled=True)
        await elapse(5)
        assert not (await bob.ask("maintenance"))["safe"]
        await bob.ask("setmaintenance", enabled=False)
        await alice.start()
        await elapse(10)
        assert [order["state"] for order in await bob.ask("lsp_orders")] == ["paid"]

    in_a_splice_town(story, bob=LSP)


def test_a_client_that_signs_right_after_its_refund_gets_no_splice():
    async def story(town):
        alice, bob = town.alice, town.bob
        order = await ask_lsp(town, "lsps1.create_order", ORDER)
        with town.deaf(bob, bolt2.TxSignatures) as lost:
            town.carol.begin("pay", bolt11=order["payment"]["bolt11"]["invoice"])
            await elapse(3)
            assert lost
            alice.kill()
            await elapse(1)
        (held,) = bob.backend.receiving.held().values()
        await town.blocks(held.state.release_height - CONFIRMATION_BLOCKS - town.rpc("getblockcount"))
        await alice.start()
        await elapse(5 * QUIESCENCE_S)
        order = await ask_lsp(town, "lsps1.get_order", {"order_id": order["order_id"]})
        assert order["payment"]["bolt11"]["state"] == "REFUNDED"
        (hers,) = alice.backend.channels.by_id[bytes.fromhex(town.channel_id)].channel.splicing.candidates
        assert not hers.splice.tx, "she could have it mined in place of the double spend"
        assert (await town.channel(bob))["state"] == "stalled by a splice"
        for _ in range(MIN_CONFLICT_DEPTH + 2):
            await town.blocks(1)
        assert [(await town.channel(node))["capacity_sat"] for node in (alice, bob)] == [CAPACITY_SAT] * 2
        await elapse(QUIESCENCE_S)
        await town.pay(bob, alice)
        await town.reconciled(bob)

    in_a_splice_town(story, bob=LSP)


def test_two_equal_orders_are_not_charged_for_one_splice():
    async def story(town):
        alice, bob = town.alice, town.bob
        orders = [await ask_lsp(town, "lsps1.create_order", ORDER) for _ in range(2)]
        with town.deaf(alice, bolt2.SpliceInit) as kept:
            town.carol.begin("pay", bolt11=orders[0]["payment"]["bolt11"]["invoice"])
            await elapse(3)
            assert kept
            book = bob.backend.lsp.orders
            first, second = (book.get(int(order["order_id"], 16)) for order in orders)
            # as if the second had begun a splice before, and that had been dropped
            book.put(replace(second, splice=first.splice, splice_label=second.alias))
            town.carol.begin("pay", bolt11=orders[1]["payment"]["bolt11"]["invoice"])
            await elapse(1)
        for _ in range(2):
            await elapse(10)
            await town.blocks(LOCK_BLOCKS)
        charged = sum(order.paid_msat > 0 for order in book)
        capacity_sat = sum(channel["capacity_sat"] for channel in await alice.ask("channels"))
        assert charged
        assert capacity_sat == CAPACITY_SAT + 500_000 * charged

    in_a_splice_town(story, bob=LSP)


def test_a_former_id_has_the_present_fee_and_history_and_a_peers_output_is_a_deposit():
    async def story(town):
        alice, bob = town.alice, town.bob
        await town.pay(town.carol, alice)
        before, former = await town.reconciled(alice), (await town.channel(bob))["short_channel_id"]
        await town.splice(bob, -200_000, address=(await alice.ask("newaddress"))["address"])
        await town.blocks(LOCK_BLOCKS)
        await town.pay(town.carol, alice)
        await elapse(1)
        for name in (former, (await town.channel(bob))["short_channel_id"]):
            assert len(await bob.ask("forwards", out_channels=[name])) == 2
        rows = await town.reconciled(alice)
        assert total(rows, "wallet_sat", "deposit") - total(before, "wallet_sat", "deposit") == 200_000

        channel = bob.backend.channels.by_id[bytes.fromhex(town.channel_id)].channel
        await bob.ask("setfees", channel_id=town.channel_id, base_msat=3_000)
        (outgoing,) = bob.backend.announcer.lookup(channel.splicing.former_short_channel_ids[0], b"")
        assert update_fields(outgoing.channel_update).fee_base_msat == 3_000

    in_a_splice_town(story)


def test_a_peer_that_leaves_the_list_while_the_node_runs_is_trusted_no_more():
    async def story(town):
        town.make_zero_conf()
        backend = town.bob.backend
        backend.openings.configure(replace(backend.config.channels, zero_conf_peers=()))
        await town.splice(town.alice, 300_000)
        await elapse(1)
        assert (await town.channel())["capacity_sat"] == CAPACITY_SAT

    in_a_splice_town(story)


def test_only_confirmed_utxos_go_to_a_peer_that_requires_them():
    async def story(town):
        alice = town.alice
        deposit = town.rpc("sendtoaddress", address := (await alice.ask("newaddress"))["address"], 0.01)
        await elapse(30)
        outputs = town.rpc("getrawtransaction", deposit, True)["vout"]
        coins = [f"{deposit}:{each['n']}" for each in outputs if each["scriptPubKey"]["address"] == address]
        with town.deaf(alice, bolt2.SpliceAck) as kept:
            splicing = asyncio.ensure_future(town.splice(alice, 300_000, coins=coins))
            await elapse(1)
            record, event = kept[0]
            kept[0] = record, replace(event, message=replace(event.message, require_confirmed_inputs=True))
        with pytest.raises(Refused, match="requires confirmed inputs"):
            await splicing
        await elapse(1)
        with pytest.raises(Refused, match="must be a confirmed"):
            await town.splice(alice, 300_000, coins=coins)
        await town.splice(alice, 300_000)

    in_a_splice_town(story)
