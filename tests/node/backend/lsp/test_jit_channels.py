"""LSPS2: Bob opens a channel to Carol when Alice first pays her."""

import asyncio

import pytest
from in_process_cli import lnnode
from lsp_line import AMOUNT_MSAT, FEE_MSAT, with_an_lsp
from msgspec.structs import replace
from wallets import rpc
from world_line import elapse

from node.backend import metrics
from node.backend.api.arguments import short_channel_id
from node.backend.chain.feebump.sweeper import SweepSummary
from node.backend.lsp import jit, order_channels
from node.backend.lsp.order_channels import FORCE_CLOSE_BLOCKS
from node.backend.payments.receiving import Sale
from node.backend.store.tables import LspPurchaseRow
from node.channel import events as ev
from node.config.exposure import ExposureConfig
from node.config.stress import StressConfig
from node.crypto.hashes import sha256
from node.errors import Refused
from node.operations.lsp import orders
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.lsps.rpc import scid_text
from node.schema.routes import RouteHop


async def bought(line, amount_msat, size_msat, *, agreed_msat=10**7, cltv_delta=80):
    """An invoice of Carol's for an order of another size, or of none."""
    return await invoice_of(line, amount_msat, await ordered(line, size_msat, cltv_delta), agreed_msat)


async def ordered(line, size_msat, cltv_delta=80, name="carol"):
    """The route hints of a new order."""
    (quote,) = (await line.call("lsps2.get_info", name))["opening_fee_params_menu"]
    size = None if size_msat is None else str(size_msat)
    order = await line.call("lsps2.buy", name, opening_fee_params=quote, payment_size_msat=size)
    return (
        (
            Bolt11RouteHintHop(
                line.id("bob"), short_channel_id(order["jit_channel_scid"], ""), 0, 0, cltv_delta
            ),
        ),
    )


async def invoice_of(line, amount_msat, hints, agreed_msat=10**7):
    carol = line.nodes["carol"].backend
    row = await carol.receiving.invoice(amount_msat, "", 3_600, Sale(), route_hints=hints)
    carol.lsp.purchases.add(LspPurchaseRow(row.payment_hash, line.id("bob"), agreed_msat, 1 << 40))
    return {"bolt11": row.bolt11, "payment_hash": row.payment_hash.hex()}


async def is_paid(line, invoice):
    return (await line.paying(invoice, timeout_s=1))["status"] == "settled"


async def send_part(line, hints, payment_hash, amount_msat, payer="alice"):
    """One HTLC for an order of Dave's."""
    (first,), expiry = await line[payer].channels(), line.chain.chain.height + 60
    hops = [
        RouteHop(line.id("bob").hex(), first["short_channel_id"], amount_msat, expiry + 80),
        RouteHop(line.id("dave").hex(), scid_text(hints[0][0].short_channel_id), amount_msat, expiry),
    ]
    await line[payer].startpart(
        payment_hash=payment_hash.hex(), hops=hops, payment_secret="00" * 32, total_msat=2 * AMOUNT_MSAT
    )


async def never_claim(line, name):
    invoice = await line.jit_invoice(name)
    await line[name].cancel(payment_hash=invoice["payment_hash"])
    assert not await is_paid(line, invoice)
    return invoice


@with_an_lsp()
async def test_the_first_payment_opens_the_channel_and_pays_for_it(line):
    # blip52.open.options, blip52.client.invoice
    invoice = await line.jit_invoice()
    assert (invoice["fee_msat"], await line.states(), await line.sold()) == (FEE_MSAT, ["waiting"], [])
    assert await is_paid(line, invoice)
    received = await line["carol"].received(payment_hash=invoice["payment_hash"])
    assert received["received_msat"] == AMOUNT_MSAT - FEE_MSAT
    (channel,), (forward,) = await line.sold(), await line["bob"].forwards()
    assert (channel["capacity_sat"], channel["depth"], channel["announce"]) == (600_000, 0, False)
    assert (forward["fee_msat"], forward["out_channel"]) == (FEE_MSAT, channel["alias"])

    assert await is_paid(line, await line["carol"].invoice(amount_msat=5_000_000))
    assert (await line["bob"].forwards())[0]["fee_msat"] == 2_000  # the routing fee
    line.chain.mine(1)
    await line.until(lambda: line.nodes["bob"].backend.chain.height == line.chain.chain.height)
    await line.restart("bob", **line.settings)
    (order,) = await line["bob"].lsp_orders(state="paid", node_id=line.id("carol").hex())
    assert (order["paid_msat"], order["channel_id"]) == (FEE_MSAT, channel["channel_id"])
    assert order["keep_until_height"] == line.chain.chain.height + 4_032


@with_an_lsp()
async def test_the_parts_of_a_payment_open_one_channel_and_share_the_fee(line):
    # blip52.parts.wait
    await line.start("dave")
    await line.connect("dave", "bob")
    for _ in range(2):
        await line["dave"].open(node_id=line.id("bob").hex(), funding_sat=200_000, announce=False)
    line.chain.mine(1)
    records = line.nodes["dave"].backend.channels.by_id.values()
    await line.until(lambda: all(each.channel.is_usable for each in records))
    paid = await line["dave"].pay(bolt11=(await line.jit_invoice())["bolt11"])
    fees = [each["fee_msat"] for each in await line["bob"].forwards()]
    assert (paid["status"], len(await line.sold()), await line.states()) == ("settled", 1, ["paid"])
    assert (len(fees) > 1, all(fees), sum(fees)) == (True, True, FEE_MSAT)
    (earned,) = (
        each for each in metrics.gather(line.nodes["bob"].backend) if each.name == "lnnode_lsp_fee_msat"
    )
    assert {each.labels["protocol"]: each.value for each in earned.samples} == {"lsps1": 0, "lsps2": FEE_MSAT}


@with_an_lsp()
async def test_an_order_without_an_amount_takes_its_fee_of_what_comes(line):
    # blip52.parts.variable
    assert not await is_paid(line, await bought(line, 9_999_999, None))
    assert (await line.failures(), await line.sold()) == (["unknown_next_peer"], [])
    assert await is_paid(line, await bought(line, 20_000_000, None))
    (order,) = await line["bob"].lsp_orders(state="paid")
    assert (order["paid_msat"], order["capacity_sat"]) == (2_000_000, 100_000)


@with_an_lsp()
async def test_a_small_payment_does_not_buy_the_channel_of_a_large_one(line):
    hints = await ordered(line, None)
    large = await invoice_of(line, AMOUNT_MSAT, hints)
    await line["carol"].cancel(payment_hash=large["payment_hash"])
    assert not await is_paid(line, large)
    assert not await is_paid(line, await invoice_of(line, 10_000_000, hints))
    assert await is_paid(line, await invoice_of(line, AMOUNT_MSAT, hints))
    (order,) = await line["bob"].lsp_orders(state="paid")
    assert (order["paid_msat"], order["capacity_sat"]) == (FEE_MSAT, 600_000)


@with_an_lsp()
async def test_what_does_not_fit_its_order_opens_nothing(line):
    # blip52.parts.timeout
    began_s = line.world.now()
    assert not await is_paid(line, await bought(line, AMOUNT_MSAT - 1, AMOUNT_MSAT))
    assert jit.PARTS_S <= line.world.now() - began_s < jit.PARTS_S + 5
    assert not await is_paid(line, await bought(line, 2 * AMOUNT_MSAT + 1, AMOUNT_MSAT))
    assert not await is_paid(line, await bought(line, AMOUNT_MSAT, AMOUNT_MSAT, cltv_delta=40))
    assert (await line.failures())[:3] == [
        "temporary_channel_failure",
        "unknown_next_peer",
        "incorrect_cltv_expiry",
    ]
    assert await line.sold() == []


@with_an_lsp()
async def test_a_client_that_refuses_or_could_not_take_the_payment_costs_nothing(line):
    # blip52.open.rejected
    await line.wallet("dave", max_htlc_value_in_flight_msat=AMOUNT_MSAT // 2)
    assert not await is_paid(line, await line.jit_invoice("dave"))
    invoice = await line.jit_invoice()
    channels = line.nodes["carol"].backend.channels
    channels.policy = replace(channels.policy, max_funding_sat=100_000)
    assert not await is_paid(line, invoice)
    assert await line.failures() == ["temporary_channel_failure", "unknown_next_peer"]
    assert rpc(line.chain, "getrawmempool") == []


@with_an_lsp()
async def test_a_payment_waits_for_a_client_that_is_offline_also_across_a_restart(line):
    invoice = await line.jit_invoice()
    await line.leave("carol")
    paying = line.paying(invoice)
    await line.until(lambda: len(line.lsp.jit) == 1)
    await line.restart("bob", **line.settings)
    await line.connect("alice", "bob")
    await line.wallet("carol")
    assert (await paying)["status"] == "settled"


@with_an_lsp()
async def test_two_invoices_of_one_client_are_paid_one_after_the_other(line):
    invoices = [await line.jit_invoice() for _ in range(2)]
    paid = await asyncio.gather(*map(line.paying, invoices))
    assert [each["status"] for each in paid] == ["settled"] * 2
    assert await line.states() == ["paid"] * 2


@with_an_lsp(utxo_sat=2_000_000)
async def test_one_utxo_funds_payments_that_arrive_together_for_as_long_as_it_lasts(line):
    for name in ("dave", "erin", "frank"):
        await line.wallet(name)
    invoices = [await line.jit_invoice(name) for name in ("carol", "dave", "erin", "frank")]
    paid = await asyncio.gather(*(line.paying(each, timeout_s=1) for each in invoices))
    assert sorted(each["status"] for each in paid) == ["failed", "settled", "settled", "settled"]
    assert await line.failures() == ["temporary_channel_failure"]


@with_an_lsp()
async def test_no_utxo_is_locked_for_a_client_while_a_force_close_lacks_fees(line):
    sweeper, invoice = line.nodes["bob"].backend.chain.sweeper, await line.jit_invoice()
    sweeper.open = SweepSummary(lacking_sat=5_000)
    assert not await is_paid(line, invoice)
    assert (await line.failures(), await line.sold()) == (["temporary_channel_failure"], [])
    sweeper.open = SweepSummary()
    assert await is_paid(line, await line.jit_invoice())


@with_an_lsp()
async def test_no_channel_is_opened_for_a_payment_that_the_htlc_limit_will_refuse(line):
    stress = line.nodes["bob"].backend.chain.stress
    stress.configure(StressConfig(limit_htlcs=True))
    invoice = await line.jit_invoice()
    await elapse(1)
    stress.limit.admits = lambda *_: False  # as with many HTLCs in flight
    assert not await is_paid(line, invoice)
    assert (await line.sold(), await line.states()) == ([], ["waiting"])
    del stress.limit.admits
    assert await is_paid(line, invoice)


@with_an_lsp(utxo_sat=5_000_000)
async def test_an_lsp_with_one_utxo_enforces_its_forward_by_the_fundings_change(line):
    limit = line.nodes["bob"].backend.chain.htlc_limit
    limit.configure(ExposureConfig(enforce=True, max_node_sat=0))
    await elapse(1)
    assert await is_paid(line, await line.jit_invoice()), limit.recent_refusal


@with_an_lsp()
async def test_the_operator_sees_orders_and_their_fees(line):
    await is_paid(line, await line.jit_invoice())
    await line.jit_invoice(amount_msat=50_000_000)
    shown = await lnnode(lambda name, **given: getattr(line["bob"], name)(**given), orders)
    assert [row.split()[2:] for row in shown.splitlines()[1:]] == [
        ["lsps2", line.id("carol").hex()[:16], "paid", "600,000", "3,000", "3,000"],
        ["lsps2", line.id("carol").hex()[:16], "waiting", "-", "2,000", "0"],
    ]


@with_an_lsp(valid_s=60, max_unpaid_channels=2)
async def test_clients_that_never_claim_get_few_channels_and_cannot_use_them(line):
    for name in ("dave", "erin"):
        await line.wallet(name)
    invoice = await never_claim(line, "carol")
    assert not await is_paid(line, invoice)  # repeated
    await never_claim(line, "carol")
    assert not await is_paid(line, await line["carol"].invoice(amount_msat=5_000_000))
    assert len(await line.sold()) == 1
    for name in ("dave", "erin"):
        await never_claim(line, name)
    assert len(await line.sold()) == 2

    (with_dave,) = line.nodes["bob"].backend.channels.of_peer(line.id("dave"))
    await line.leave("dave")
    await elapse(60)
    assert [each["phase"] for each in await line.sold()] == ["closing", "shutting_down"]
    assert any("max_unpaid_channels" in each["text"] for each in await line["bob"].alarms())
    with pytest.raises(Refused, match="code 1: a channel was opened for you and not paid for"):
        await line.jit_invoice()
    line.chain.mine(FORCE_CLOSE_BLOCKS)
    await line.until(lambda: with_dave.channel.failure == "the opening fee was not paid")


@with_an_lsp()
async def test_a_wallet_takes_no_payment_that_is_short_by_more_than_it_agreed_to(line):
    # blip52.client.fee
    assert not await is_paid(line, await bought(line, AMOUNT_MSAT, AMOUNT_MSAT, agreed_msat=FEE_MSAT - 1))
    assert await line.states() == ["opened"]
    bob = line.id("bob").hex()
    with pytest.raises(Refused, match="max_fee_msat: is 1000, and the LSP asks for 3000000"):
        await line["carol"].lsp_invoice(node_id=bob, amount_msat=AMOUNT_MSAT, max_fee_msat=1_000)
    with pytest.raises(Refused, match="zero_conf_peers"):
        await line.jit_invoice("alice")


@with_an_lsp(utxo_sat=1_000_000)
async def test_clients_that_stall_in_turn_delay_the_operator_by_one_short_timeout(line):
    await line.wallet("dave")
    first, second = line.stall("carol"), line.stall("dave")
    paying = [line.paying(await line.jit_invoice(), timeout_s=1)]
    await line.until(lambda: first)
    began_s = line.world.now()
    opening = asyncio.ensure_future(line["bob"].open(node_id=line.id("alice").hex(), funding_sat=None))
    paying.append(line.paying(await line.jit_invoice("dave"), timeout_s=1))
    await opening
    assert line.world.now() - began_s < order_channels.SIGN_S + 1
    assert ([each["capacity_sat"] > 950_000 for each in await line.sold()], second) == ([True], [])
    assert [each["status"] for each in await asyncio.gather(*paying)] == ["failed"] * 2


@with_an_lsp()
async def test_clients_that_stall_together_get_no_second_try(line):
    await line.wallet("dave")
    stalled = line.stall("carol"), line.stall("dave")
    paying = [line.paying(await line.jit_invoice(name), timeout_s=1) for name in ("carol", "dave")]
    assert [each["status"] for each in await asyncio.gather(*paying)] == ["failed"] * 2
    assert [len(each) for each in stalled] == [1, 1]


@with_an_lsp(utxo_sat=1_000_000)
async def test_a_withdrawal_waits_for_the_utxo_of_a_client_that_stalls(line):
    stalled, address = line.stall(), (await line["alice"].newaddress())["address"]
    paying = line.paying(await line.jit_invoice(), timeout_s=1)
    await line.until(lambda: stalled)
    sent = await line["bob"].withdraw(address=address, amount_sat=900_000)
    assert (rpc(line.chain, "getrawmempool"), (await paying)["status"]) == ([sent["txid"]], "failed")


@with_an_lsp()
async def test_a_quote_covers_the_funding_fee_in_a_spike(line):
    await line.feerate(25_000)
    (quote,) = (await line.call("lsps2.get_info"))["opening_fee_params_menu"]
    assert int(quote["min_payment_size_msat"]) > int(quote["min_fee_msat"]) > FEE_MSAT
    assert await is_paid(line, await bought(line, AMOUNT_MSAT, AMOUNT_MSAT, agreed_msat=10**8))
    (order,), (fee_sat,) = await line["bob"].lsp_orders(), line.mempool_fees()
    assert fee_sat <= order["paid_msat"] // 1_000 < 1.1 * fee_sat

    await line.feerate(2_000_000)  # the fee would be above the largest payment
    with pytest.raises(Refused, match="sells no channels now"):
        await line.jit_invoice()


@with_an_lsp()
async def test_a_quote_is_honoured_until_the_funding_costs_twice_its_fee(line):
    hints = await ordered(line, AMOUNT_MSAT)
    await line.feerate(10_500)
    assert not await is_paid(line, await invoice_of(line, AMOUNT_MSAT, hints))
    assert (await line.failures(), line.mempool_fees()) == (["temporary_channel_failure"], [])
    await line.feerate(9_500)
    await line["alice"].resetpairs()
    assert await is_paid(line, await invoice_of(line, AMOUNT_MSAT, hints))
    assert FEE_MSAT < 1_000 * sum(line.mempool_fees()) <= 2 * FEE_MSAT


@with_an_lsp(chain_fee_percent=0)
async def test_an_operator_can_sell_below_cost(line):
    await line.feerate(25_000)
    invoice = await line.jit_invoice()
    assert (invoice["fee_msat"], await is_paid(line, invoice)) == (FEE_MSAT, True)


async def two_parts_at_dave(line, least_msat, preimage):
    """Of his JIT payment; the first is too small to carry any of the fee."""
    await line.wallet("dave", htlc_minimum_msat=least_msat)
    hints, dave = await ordered(line, AMOUNT_MSAT, name="dave"), line.nodes["dave"].backend
    dave.htlcs.htlc_ready = lambda *_: None  # the test answers them
    for amount_msat in (least_msat, AMOUNT_MSAT - least_msat):
        await send_part(line, hints, sha256(preimage), amount_msat)
    await line.until(
        lambda: any(r.channel.received and r.channel.is_quiet for r in dave.channels.by_id.values())
    )
    (record,) = dave.channels.by_id.values()
    return hints, dave, record


@with_an_lsp()
async def test_a_client_that_claims_only_a_part_gets_no_more_and_loses_the_channel(line):
    # blip52.forward.extra_fee
    least_msat, preimage = 1_000, b"p" * 32
    hints, dave, record = await two_parts_at_dave(line, least_msat, preimage)
    free, charged = sorted(record.channel.received.values(), key=lambda each: each.extra_fee_msat)
    assert (free.extra_fee_msat, charged.extra_fee_msat) == (0, FEE_MSAT)
    dave.channels.apply(record, ev.Fulfill(free.id, preimage))
    await line.until(lambda: record.channel.totals.received_msat and record.channel.is_quiet)
    await elapse(1)

    await line.start("erin")  # Alice's payment is over
    await line.connect("erin", "bob")
    await line["erin"].open(node_id=line.id("bob").hex(), funding_sat=500_000, announce=False)
    line.chain.mine(1)
    await line.until(
        lambda: all(r.channel.is_usable for r in line.nodes["erin"].backend.channels.by_id.values())
    )
    await send_part(line, hints, sha256(preimage), least_msat, "erin")  # while the fee is in flight
    await elapse(jit.PARTS_S + 2)
    assert (record.channel.next_received_id, await line.failures()) == (2, ["temporary_channel_failure"])
    dave.channels.apply(record, ev.Fail(charged.id, bytes(292)))
    await line.until(lambda: record.channel.closing is not None, 10)
    (order,) = await line["bob"].lsp_orders()
    assert (order["state"], order["failure"]) == ("failed", "the client claimed only a part of the payment")


@with_an_lsp()
async def test_a_large_htlc_minimum_buys_no_part_without_a_fee(line):
    await line.wallet("dave", htlc_minimum_msat=AMOUNT_MSAT // 4)
    hints = await ordered(line, AMOUNT_MSAT, name="dave")
    for quarters in (1, 3):
        await send_part(line, hints, sha256(b"p" * 32), quarters * AMOUNT_MSAT // 4)
    await elapse(3)
    assert (len(await line.failures()), line.mempool_fees()) == (2, [])


@with_an_lsp()
async def test_a_surplus_part_waits_until_the_fee_is_paid(line):
    preimage = b"p" * 32
    hints, dave, record = await two_parts_at_dave(line, 1_000, preimage)
    await send_part(line, hints, sha256(preimage), AMOUNT_MSAT // 2)
    await elapse(3)
    assert (len(record.channel.received), len(line.lsp.jit)) == (2, 1)
    for each in list(record.channel.received):
        dave.channels.apply(record, ev.Fulfill(each, preimage))
    await line.until(lambda: not len(line.lsp.jit))
    assert await line.states() == ["paid"]


@with_an_lsp()
async def test_a_client_may_claim_the_parts_one_by_one_across_a_restart(line):
    preimage = b"p" * 32
    _, dave, record = await two_parts_at_dave(line, 1_000, preimage)
    for part in sorted(record.channel.received.values(), key=lambda each: each.extra_fee_msat):
        assert await line.states() == ["opened"]
        dave.channels.apply(record, ev.Fulfill(part.id, preimage))
        await line.until(lambda part=part: part.id not in record.channel.received and record.channel.is_quiet)
        await line.restart("bob", **line.settings)
        await line.connect("dave", "bob")
        await elapse(5)
    (order,) = await line["bob"].lsp_orders()
    assert (order["state"], order["paid_msat"], record.channel.is_usable) == ("paid", FEE_MSAT, True)


@with_an_lsp(valid_s=3)
async def test_a_payment_for_an_expired_order_opens_nothing(line):
    # blip52.parts.expired
    invoice = await bought(line, AMOUNT_MSAT, AMOUNT_MSAT)
    await elapse(3)
    assert not await is_paid(line, invoice)
    assert (await line.failures(), await line.sold()) == (["unknown_next_peer"], [])


@with_an_lsp()
async def test_no_fee_is_taken_for_a_channel_whose_funding_is_not_published(line):
    invoice = await line.jit_invoice()
    rpc(line.chain, "setmempoolminfee", "0.0003")
    assert not await is_paid(line, invoice)
    assert (await line.failures(), await line.states()) == (["temporary_channel_failure"], ["opened"])
    rpc(line.chain, "setmempoolminfee", "0")
    line.chain.mine(1)
    await line["alice"].resetpairs()
    assert await is_paid(line, invoice)


async def probed(line):
    """The route hints of an order whose channel is open and unpaid."""
    hints = await ordered(line, AMOUNT_MSAT)
    probe = await invoice_of(line, AMOUNT_MSAT, hints)
    await line["carol"].cancel(payment_hash=probe["payment_hash"])
    assert not await is_paid(line, probe)
    return hints


@with_an_lsp()
async def test_only_the_orders_payment_enters_an_unpaid_channel(line):
    hints = await probed(line)
    sent = await line["bob"].keysend(node_id=line.id("carol").hex(), amount_msat=10_000, timeout_s=1)
    assert sent["status"] == "failed"
    (channel,) = await line.sold()
    await line["bob"].setfees(channel_id=channel["channel_id"], disabled=False)
    assert not await is_paid(line, await line["carol"].invoice(amount_msat=5_000_000))
    assert await line.states() == ["opened"]
    await line["alice"].resetpairs()
    assert await is_paid(line, await invoice_of(line, AMOUNT_MSAT, hints))
    sent = await line["bob"].keysend(node_id=line.id("carol").hex(), amount_msat=10_000)
    assert (sent["status"], await line.states()) == ("settled", ["paid"])


@with_an_lsp()
async def test_an_older_channel_carries_ordinary_payments_and_not_the_one_that_owes_the_fee(line):
    assert await is_paid(line, await line.jit_invoice(amount_msat=900_000_000))
    await elapse(1)
    ((hop,),) = await probed(line)
    with_fee = ((replace(hop, fee_base_msat=2_000, fee_proportional_millionths=1_000),),)
    assert await is_paid(line, await invoice_of(line, 5_000_000, with_fee, agreed_msat=0))
    assert await line.states() == ["opened", "paid"]
    assert await is_paid(line, await invoice_of(line, AMOUNT_MSAT, with_fee))
    await elapse(1)

    await line["bob"].setfees(base_msat=0, ppm=0)
    assert await is_paid(line, await invoice_of(line, AMOUNT_MSAT, await probed(line)))
    assert [each["paid_msat"] for each in await line["bob"].lsp_orders()][:2] == [FEE_MSAT] * 2


@with_an_lsp()
async def test_a_retry_that_overpays_the_route_hint_takes_no_older_channel(line):
    """Its amount is no help: the order has none."""
    assert await is_paid(line, await line.jit_invoice(amount_msat=900_000_000))
    await elapse(1)
    ((hop,),) = await ordered(line, None)
    with_fee = ((replace(hop, fee_base_msat=2_000, fee_proportional_millionths=1_000),),)
    invoice = await invoice_of(line, AMOUNT_MSAT, with_fee)
    rpc(line.chain, "setmempoolminfee", "0.0003")
    assert not await is_paid(line, invoice)
    rpc(line.chain, "setmempoolminfee", "0")
    line.chain.mine(1)
    await line.restart("bob", **line.settings)
    for name in ("alice", "carol"):
        await line.connect(name, "bob")
    await line["alice"].resetpairs()
    await elapse(1)
    assert await is_paid(line, invoice)
    assert await line.states() == ["paid", "paid"]


@with_an_lsp()
async def test_a_part_that_overpays_joins_the_parts_that_wait(line):
    assert await is_paid(line, await line.jit_invoice(amount_msat=900_000_000))
    await elapse(1)
    ((hop,),) = await probed(line)
    (first,), expiry = await line["alice"].channels(), line.chain.chain.height + 60
    for count, overpaid_msat in enumerate((0, 50_000), 1):
        hops = [
            RouteHop(line.id("bob").hex(), first["short_channel_id"], 9_000_000 + overpaid_msat, expiry + 80),
            RouteHop(line.id("carol").hex(), scid_text(hop.short_channel_id), 9_000_000, expiry),
        ]
        await line["alice"].startpart(
            payment_hash="11" * 32, hops=hops, payment_secret="00" * 32, total_msat=AMOUNT_MSAT
        )
        await line.until(lambda count=count: len(line.lsp.jit) == count, timeout_s=2)
