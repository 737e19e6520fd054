"""LSPS1: Carol orders a channel of Bob, and Alice pays its invoice."""

import pytest
from lsp_line import with_an_lsp
from msgspec.structs import replace
from wallets import rpc
from world_line import elapse

from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.backend.lsp import order_channels
from node.backend.peers.switchboard import IN_MAINTENANCE

ORDER = {
    "lsp_balance_sat": "500000",
    "client_balance_sat": "0",
    "required_channel_confirmations": 0,
    "funding_confirms_within_blocks": 6,
    "channel_expiry_blocks": 144,
    "announce_channel": False,
}


async def ordered(line, **changes):
    order = await line.call("lsps1.create_order", **ORDER | changes)
    return order, {"bolt11": order["payment"]["bolt11"]["invoice"]}


async def states(line, order):
    now = await line.call("lsps1.get_order", order_id=order["order_id"])
    return now["order_state"], now["payment"]["bolt11"]["state"]


@with_an_lsp()
async def test_the_payment_is_held_until_the_client_is_back_and_its_channel_is_funded(line):
    # blip51.order.mirror, blip51.order.unknown, blip51.payment.hold, blip51.open.connected
    order, invoice = await ordered(line)
    assert order.items() >= (ORDER | {"token": "", "channel": None}).items()
    assert order["payment"]["bolt11"]["order_total_sat"] == "5000"
    assert await states(line, order) == ("CREATED", "EXPECT_PAYMENT")
    await line.leave("carol")
    paying = line.paying(invoice)
    await line.until(line.nodes["bob"].backend.receiving.held)
    await line.restart("bob", **line.settings)
    await line.connect("alice", "bob")
    await elapse(5)
    assert not paying.done()

    await line.wallet("carol")
    assert (await paying)["status"] == "settled"
    assert await states(line, order) == ("COMPLETED", "PAID")
    (channel,), shown = await line.sold(), await line.call("lsps1.get_order", order_id=order["order_id"])
    assert (channel["capacity_sat"], channel["usable"]) == (500_000, True)
    assert shown["channel"]["funding_outpoint"].startswith(channel["funding_txid"])
    assert (await line.call("lsps1.get_order", "alice", order_id=order["order_id"]))["code"] == 101


@with_an_lsp()
async def test_a_channel_that_the_client_refuses_is_refunded(line):
    # blip51.payment.refund
    channels = line.nodes["carol"].backend.channels
    channels.policy = replace(channels.policy, max_funding_sat=100_000)
    order, invoice = await ordered(line)
    assert (await line.paying(invoice))["status"] == "failed"
    assert (await states(line, order), await line.sold()) == (("FAILED", "REFUNDED"), [])


@with_an_lsp(valid_s=20)
async def test_a_client_that_stays_away_is_refunded_and_leaves_no_rows(line):
    (_, invoice), _ = await ordered(line), await ordered(line)
    await line.leave("carol")
    assert (await line.paying(invoice, timeout_s=1))["status"] == "failed"
    assert await line.states() == ["expired", "failed"]
    await elapse(7)
    assert (await line.states(), await line["bob"].invoices()) == ([], [])


@with_an_lsp(valid_s=20)
async def test_a_payment_that_was_held_through_a_long_outage_is_refunded(line):
    _, invoice = await ordered(line)
    await line.leave("carol")
    paying = line.paying(invoice, timeout_s=1)
    await line.until(line.nodes["bob"].backend.receiving.held)
    await line.leave("bob")
    await elapse(26)  # the order is due to be deleted
    await line.start("bob", **line.settings)
    await line.connect("alice", "bob")
    assert (await paying)["status"] == "failed"
    await elapse(3)
    assert (await line.states(), await line["bob"].invoices()) == ([], [])


@with_an_lsp()
async def test_an_order_outside_the_options_names_the_one_it_breaks(line):
    # blip51.order.options, blip51.order.fields, blip51.order.token
    options = await line.call("lsps1.get_info")
    for changes, code, named in (
        ({"lsp_balance_sat": "99999"}, 100, "min_initial_lsp_balance_sat"),
        ({"lsp_balance_sat": "10000001"}, 100, "max_initial_lsp_balance_sat"),
        ({"client_balance_sat": "1"}, 100, "max_initial_client_balance_sat"),
        ({"funding_confirms_within_blocks": 5}, 100, "min_funding_confirms_within_blocks"),
        ({"channel_expiry_blocks": 4_033}, 100, "max_channel_expiry_blocks"),
        ({"announce_channel": "yes"}, -32_602, "announce_channel"),
        ({"token": "coupon"}, 102, None),
    ):
        error = await line.call("lsps1.create_order", **ORDER | changes)
        assert (error["code"], error.get("data", {}).get("property"), named in options) == (
            code,
            named,
            code == 100,
        )
    assert await line.states() == []


@with_an_lsp()
async def test_a_null_token_is_mirrored(line):
    """ldk-node sends one, and abandons an order that differs from its request."""
    order, _ = await ordered(line, token=None)
    assert order["token"] is None
    assert (await line.call("lsps1.get_order", order_id=order["order_id"]))["token"] is None


@with_an_lsp()
async def test_an_order_covers_the_funding_fee_and_is_refunded_once_that_has_doubled(line):
    before, invoice = await ordered(line)
    await line.feerate(25_000)
    assert (await line.paying(invoice))["status"] == "failed"
    assert (await states(line, before), line.mempool_fees()) == (("FAILED", "REFUNDED"), [])
    order, invoice = await ordered(line)
    assert (await line.paying(invoice))["status"] == "settled"
    assert 0 < sum(line.mempool_fees()) <= int(order["payment"]["bolt11"]["fee_total_sat"])


@with_an_lsp()
async def test_orders_that_stall_together_are_refunded_and_not_tried_again(line):
    stalled = line.stall()
    paying = [line.paying((await ordered(line))[1]) for _ in range(2)]
    await line.until(lambda: all(each.done() for each in paying), order_channels.SIGN_S + 10)
    assert (await line.states(), len(stalled)) == (["failed"] * 2, 2)


@with_an_lsp()
async def test_an_order_is_charged_only_once_its_funding_is_published(line):
    # blip51.order.channel
    order, invoice = await ordered(line)
    rpc(line.chain, "setmempoolminfee", "0.0003")
    paying = line.paying(invoice)
    await line.until(lambda: line.lsp.orders.unpaid)
    await line.restart("bob", **line.settings)
    for name in ("alice", "carol"):
        await line.connect(name, "bob")
    await elapse(25)
    shown = await line.call("lsps1.get_order", order_id=order["order_id"])
    assert (await states(line, order), shown["channel"], paying.done()) == (("CREATED", "HOLD"), None, False)
    assert any(order["order_id"] in each["text"] for each in await line["bob"].alarms())

    rpc(line.chain, "setmempoolminfee", "0")
    line.chain.mine(1)
    assert (await paying)["status"] == "settled"
    assert (await states(line, order), len(line.mempool_fees())) == (("COMPLETED", "PAID"), 1)


@with_an_lsp(valid_s=10)
async def test_an_order_whose_funding_is_never_published_is_refunded_and_not_held_against_the_client(line):
    order, invoice = await ordered(line)
    rpc(line.chain, "setmempoolminfee", "0.0003")
    assert (await line.paying(invoice, timeout_s=1))["status"] == "failed"
    assert await states(line, order) == ("FAILED", "REFUNDED")
    assert (await line["bob"].lsp_orders())[0]["failure"] == order_channels.NOT_PUBLISHED
    assert (await ordered(line))[0]["order_state"] == "CREATED"


async def refunded_in_a_spike(line, *, is_used=False):
    """Whether the funding confirms once the mempool has cleared."""
    _, invoice = await ordered(line)
    rpc(line.chain, "setmempoolminfee", "0.0003")
    paying = line.paying(invoice, timeout_s=1)
    await elapse(3)
    (channel,) = await line.sold()
    if is_used:
        sent = await line["bob"].keysend(node_id=line.id("carol").hex(), amount_msat=9_000_000)
        assert sent["status"] == "settled"
    assert (await paying)["status"] == "failed"
    await line.feerate(10_000)
    await elapse(3)
    rpc(line.chain, "setmempoolminfee", "0")
    seen = []
    for _ in range(3):
        line.chain.mine(1)
        await elapse(3)
        seen += rpc(line.chain, "getrawmempool")
    assert not line.nodes["bob"].backend.chain.publisher.unconfirmed_fundings()
    return channel["funding_txid"] in seen


@with_an_lsp(valid_s=10)
async def test_the_funding_of_a_refunded_order_is_cancelled(line):
    assert not await refunded_in_a_spike(line)


@with_an_lsp(valid_s=10, utxo_sat=1_000_000)
async def test_the_funding_of_a_refunded_order_is_cancelled_in_the_builtin_wallet(line):
    assert not await refunded_in_a_spike(line)
    assert await line.nodes["bob"].backend.chain.reserve.balance_sat() > 995_000


@with_an_lsp(valid_s=10)
async def test_the_funding_of_a_refunded_order_stays_if_the_client_has_a_balance(line):
    assert await refunded_in_a_spike(line, is_used=True)


@with_an_lsp(valid_s=10)
async def test_a_published_funding_is_not_refunded_because_bitcoind_does_not_answer(line):
    async def away(*_, **__):
        raise ChainUnavailable("bitcoind is away")

    (order, invoice), client = await ordered(line), line.lsp._supply._client
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "mempool_entry", away)
        paying = line.paying(invoice, timeout_s=1)
        await line.until(line.mempool_fees)
        patch.setattr(client, "txout", away)
        await elapse(15)
    assert (await paying)["status"] == "settled"
    assert await states(line, order) == ("COMPLETED", "PAID")


async def is_safe_soon(line):
    await elapse(5)
    return (await line["bob"].maintenance())["safe"]


@with_an_lsp()
async def test_maintenance_refunds_the_orders_that_wait_for_their_clients(line):
    """Their held payments would keep the node from being safe to stop until they expire."""
    assert (await line.paying((await ordered(line))[1]))["status"] == "settled"
    await line.wallet("dave")
    invoices = [
        (await line.call("lsps1.create_order", name, **ORDER))["payment"]["bolt11"]["invoice"]
        for name in ("carol", "dave")  # with a channel, so that maintenance turns it away, and without
    ]
    for name in ("carol", "dave"):
        await line.leave(name)
    paying = [line.paying({"bolt11": invoice}) for invoice in invoices]
    await line.until(lambda: len(line.nodes["bob"].backend.receiving.held()) == 2)
    await line["bob"].setmaintenance(enabled=True)
    assert await is_safe_soon(line)
    assert [(await payment)["status"] for payment in paying] == ["failed"] * 2
    failures = sorted(order["failure"] for order in await line["bob"].lsp_orders())
    assert (failures, len(await line.sold())) == (["", IN_MAINTENANCE, IN_MAINTENANCE], 1)


@with_an_lsp()
async def test_maintenance_refunds_no_order_whose_channel_is_funded(line):
    _, invoice = await ordered(line)
    rpc(line.chain, "setmempoolminfee", "0.0003")
    paying = line.paying(invoice)
    await line.until(lambda: line.lsp.orders.unpaid)
    await line["bob"].setmaintenance(enabled=True)
    assert not await is_safe_soon(line)
    rpc(line.chain, "setmempoolminfee", "0")
    line.chain.mine(1)
    assert ((await paying)["status"], await line.states()) == ("settled", ["paid"])
    assert await is_safe_soon(line)


@with_an_lsp()
async def test_maintenance_takes_no_order_and_an_unpaid_one_outlasts_it(line):
    _, invoice = await ordered(line)
    (quote,) = (await line.call("lsps2.get_info"))["opening_fee_params_menu"]
    await line["bob"].setmaintenance(enabled=True)
    for method, params in (("lsps1.create_order", ORDER), ("lsps2.buy", {"opening_fee_params": quote})):
        assert "in maintenance" in str(await line.call(method, **params))
    assert await is_safe_soon(line)
    assert await line.states() == ["waiting"]
    await line["bob"].setmaintenance(enabled=False)
    await line.connect("alice", "bob")
    await elapse(5)
    assert (await line.paying(invoice))["status"] == "settled"
