"""The waits for orders, forwards, invoices, PSBTs and confirmations: no alarm in time, and one that names them after it.

Where the node's own action ends a wait before its alarm, the test takes that action away.
"""

import asyncio
from contextlib import aclosing, contextmanager
from functools import partial
from inspect import ismethod
from operator import methodcaller

import pytest
from lsp_line import AMOUNT_MSAT, with_an_lsp
from msgspec.structs import replace
from wallets import rpc
from world_line import elapse

from node.backend import lifecycle
from node.backend.peers.peer import EXPECTED_S
from node.schema.opening import ChannelRequest
from node.schema.routes import RouteHop
from node.waits.wait_table import WaitKind, WaitLimit

ALARM_S = 4.0  # in place of the table's minutes, which take seconds to simulate


@contextmanager
def shortened(wait: WaitKind, **limits: WaitLimit):
    row = wait.row
    wait._value_ = replace(row, **limits or {"alarm": WaitLimit(ALARM_S)})
    try:
        yield
    finally:
        wait._value_ = row


@pytest.fixture(autouse=True)
def _timers_by_name():
    """The backend keeps its timers as bound methods, which `without` could not replace."""
    timers = lifecycle.timers

    def by_name(timer):
        return partial(methodcaller(timer.__name__), timer.__self__) if ismethod(timer) else timer

    lifecycle.timers = lambda of: [(period, by_name(each)) for period, each in timers(of)]
    yield
    lifecycle.timers = timers


@contextmanager
def without(part, action: str):
    setattr(part, action, lambda *_: None)
    try:
        yield
    finally:
        delattr(part, action)


def backend(line, name="bob"):
    return line.nodes[name].backend


async def listed(line, wait: WaitKind, name="bob") -> dict:
    """The one subject that comes to wait so."""
    async with asyncio.timeout(30):
        while not (found := [each for each in await line[name].waits() if each["wait"] == wait.label]):
            await elapse(0.1)
    (waiting,) = found
    return waiting


async def alarms(line, wait: WaitKind, name="bob") -> list[dict]:
    return [each for each in await line[name].alarms() if f"waiting for {wait.row.awaited}" in each["text"]]


async def mine(line, blocks: int) -> None:
    line.chain.mine(blocks)
    height = line.chain.chain.height
    await line.until(lambda: all(node.backend.chain.height == height for node in line.nodes.values()))


async def alarm_in_seconds(line, wait: WaitKind, subject: str, name="bob") -> dict:
    """ALARM_S after the subject's own deadline, or after it began to wait."""
    waiting = await listed(line, wait, name)
    assert waiting["id"] == subject
    with shortened(wait):
        await elapse(max(0, (waiting["due_s"] or 0) - line.world.now()) + ALARM_S / 2)
        assert not await alarms(line, wait, name)
        await elapse(ALARM_S)
        (alarm,) = await alarms(line, wait, name)
    assert alarm["text"].startswith(f"{wait.row.subject} {subject} is waiting")
    return alarm


async def alarm_at_height(line, wait: WaitKind, subject: str, height: int, name="bob") -> dict:
    await mine(line, height - 1 - line.chain.chain.height)
    assert (await listed(line, wait, name))["id"] == subject
    assert not await alarms(line, wait, name)
    await mine(line, 1)
    (alarm,) = await alarms(line, wait, name)
    assert alarm["text"].startswith(f"{wait.row.subject} {subject} is waiting")
    return alarm


async def assert_over(line, wait: WaitKind, name="bob") -> None:
    await elapse(3)
    assert wait.label not in [each["wait"] for each in await line[name].waits()]
    assert not await alarms(line, wait, name)


async def order_id(line) -> str:
    return (await line["bob"].lsp_orders())[0]["order_id"]


def stop_mining_transactions(line, *, stop: bool = True) -> None:
    rpc(line.chain, "setblockmintxfee", "1" if stop else "0")


# orders


@with_an_lsp(valid_s=3)
async def test_an_order_that_is_never_deleted(line):
    await line.jit_invoice()
    with without(line.lsp.orders, "prune"), shortened(WaitKind.ORDER_PAYMENT, alarm=WaitLimit(610)):
        waiting = await listed(line, WaitKind.ORDER_PAYMENT)
        await assert_over(line, WaitKind.ORDER_PAYMENT)  # expired, and kept for its client to ask
        for name in ("alice", "carol"):
            await line.leave(name)
        await elapse(605)
        assert not await alarms(line, WaitKind.ORDER_PAYMENT)
        await elapse(10)
        (alarm,) = await alarms(line, WaitKind.ORDER_PAYMENT)
    assert waiting["id"] in alarm["text"]


@with_an_lsp(valid_s=5)
async def test_a_jit_payment_and_its_order_whose_funding_bitcoind_rejects(line):
    invoice = await line.jit_invoice()
    rpc(line.chain, "setmempoolminfee", "0.0003")
    with without(line.lsp, "on_tick"):
        paying = line.paying(invoice, timeout_s=1)
        await alarm_in_seconds(line, WaitKind.JIT_PAYMENT, invoice["payment_hash"])
        with shortened(WaitKind.ORDER_FUNDING):
            await elapse(ALARM_S)
            (alarm,) = await alarms(line, WaitKind.ORDER_FUNDING)
        assert await order_id(line) in alarm["text"]
    assert (await paying)["status"] == "failed"
    for wait in (WaitKind.JIT_PAYMENT, WaitKind.ORDER_FUNDING):
        await assert_over(line, wait)


@with_an_lsp(valid_s=5)
async def test_an_order_whose_client_does_not_answer(line):
    invoice = await line.jit_invoice()
    with without(backend(line, "carol").receiving, "part_arrived"):
        paying = line.paying(invoice, timeout_s=1)
        alarm = await alarm_in_seconds(line, WaitKind.ORDER_FEE, await order_id(line))
    assert line.id("carol").hex() in alarm["remedy"]
    await line.restart("carol", reconnect=False, channels=backend(line, "carol").config.channels)
    await line.connect("carol", "bob")
    assert (await paying)["status"] == "failed"
    await assert_over(line, WaitKind.ORDER_FEE)


@with_an_lsp(valid_s=3)
async def test_an_unpaid_channel_that_is_never_force_closed(line):
    invoice = await line.jit_invoice()
    await line["carol"].cancel(payment_hash=invoice["payment_hash"])
    assert (await line.paying(invoice, timeout_s=1))["status"] == "failed"
    await line.leave("carol")
    await listed(line, WaitKind.ORDER_CLOSE)
    with without(line.lsp, "on_tick"), shortened(WaitKind.ORDER_CLOSE, alarm=WaitLimit(blocks=3)):
        await alarm_at_height(line, WaitKind.ORDER_CLOSE, await order_id(line), line.chain.chain.height + 3)


# forwards


@with_an_lsp(hold_s=3)
async def test_a_forward_that_is_held_for_an_offline_client(line):
    await line.paying(await line.jit_invoice())
    invoice = await line["carol"].invoice(amount_msat=5_000_000)
    await elapse(1)
    await line.leave("carol")
    await elapse(EXPECTED_S + 1)
    with without(line.lsp, "on_tick"):
        paying = line.paying(invoice, timeout_s=1)
        await alarm_in_seconds(line, WaitKind.HELD_FORWARD, invoice["payment_hash"])
    assert (await paying)["status"] == "failed"
    await assert_over(line, WaitKind.HELD_FORWARD)


@with_an_lsp()
async def test_a_forward_that_an_interceptor_leaves_undecided(line):
    await line.paying(await line.jit_invoice())
    await elapse(1)
    invoice = await line["carol"].invoice(amount_msat=5_000_000)
    subject = invoice["payment_hash"]
    with without(backend(line).interceptor, "on_tick"):
        async with aclosing(await line["bob"].intercept()) as told:
            await anext(told)
            paying = line.paying(invoice, timeout_s=1)
            due_height = (await listed(line, WaitKind.INTERCEPTOR))["due_height"]
            await alarm_at_height(line, WaitKind.INTERCEPTOR, subject, due_height + 1)
        await alarm_in_seconds(line, WaitKind.INTERCEPTOR_RETURN, subject)
    assert (await paying)["status"] == "failed"
    await assert_over(line, WaitKind.INTERCEPTOR_RETURN)


# invoices


@with_an_lsp()
async def test_a_hold_invoice_that_is_never_released(line):
    invoice = await line["bob"].invoice(amount_msat=5_000_000, hold=True, min_final_cltv_expiry_delta=36)
    with without(backend(line).receiving, "on_tick"):
        paying = line.paying(invoice, timeout_s=1)
        due_height = (await listed(line, WaitKind.HOLD_INVOICE))["due_height"]
        alarm = await alarm_at_height(line, WaitKind.HOLD_INVOICE, invoice["payment_hash"], due_height + 1)
    assert f"`lnnode htlcs {invoice['payment_hash']}`" in alarm["remedy"]
    assert (await paying)["status"] == "failed"
    await assert_over(line, WaitKind.HOLD_INVOICE)


@with_an_lsp()
async def test_an_mpp_set_that_stays_incomplete(line):
    invoice = await line["bob"].invoice(amount_msat=AMOUNT_MSAT)
    (channel,), decoded = await line["alice"].channels(), await line["alice"].decode(bolt11=invoice["bolt11"])
    hop = RouteHop(
        line.id("bob").hex(), channel["short_channel_id"], 5_000_000, line.chain.chain.height + 200
    )
    with without(backend(line).receiving, "on_tick"):
        await line["alice"].startpart(
            payment_hash=invoice["payment_hash"],
            hops=[hop],
            payment_secret=decoded["payment_secret"],
            total_msat=AMOUNT_MSAT,
        )
        await alarm_in_seconds(line, WaitKind.MPP_PARTS, invoice["payment_hash"])
    await assert_over(line, WaitKind.MPP_PARTS)


# PSBTs and confirmations


@with_an_lsp()
async def test_an_open_whose_psbt_never_comes(line):
    wanted = ChannelRequest(node_id=line.id("alice").hex(), funding_sat=200_000)
    with without(backend(line).openings, "on_tick"):
        await line["bob"].openpsbt(channels=[wanted], timeout_s=3)
        await alarm_in_seconds(line, WaitKind.FUNDING_PSBT, (await listed(line, WaitKind.FUNDING_PSBT))["id"])
    await assert_over(line, WaitKind.FUNDING_PSBT)


@with_an_lsp()
async def test_a_funding_that_does_not_confirm(line):
    stop_mining_transactions(line)
    opened = await line["bob"].open(node_id=line.id("alice").hex(), funding_sat=200_000)
    subject, height = opened["channel_id"], line.chain.chain.height
    for wait, name, blocks in ((WaitKind.OUR_FUNDING, "bob", 3), (WaitKind.THEIR_FUNDING, "alice", 6)):
        with shortened(wait, alarm=WaitLimit(blocks=blocks)):
            alarm = await alarm_at_height(line, wait, subject, height + blocks, name)
        assert opened["funding_txid"] in alarm["remedy"]
    stop_mining_transactions(line, stop=False)
    await mine(line, 1)
    await assert_over(line, WaitKind.OUR_FUNDING)
    await assert_over(line, WaitKind.THEIR_FUNDING, "alice")


@with_an_lsp()
async def test_a_cooperative_close_that_does_not_confirm(line):
    stop_mining_transactions(line)
    (channel,), wait = await line["bob"].channels(), WaitKind.CLOSE_CONFIRMATION
    await line["bob"].close(channel_id=channel["channel_id"])
    await listed(line, wait)
    with shortened(wait, alarm=WaitLimit(blocks=3)):
        alarm = await alarm_at_height(line, wait, channel["channel_id"], line.chain.chain.height + 3)
    (txid,) = rpc(line.chain, "getrawmempool")
    assert f"`lnnode bump-tx {txid} " in alarm["remedy"]
    stop_mining_transactions(line, stop=False)
    await mine(line, 1)
    await assert_over(line, wait)


@with_an_lsp()
async def test_a_commitment_that_does_not_confirm(line):
    stop_mining_transactions(line)
    (channel,), wait = await line["bob"].channels(), WaitKind.OUR_COMMITMENT
    await line.leave("alice")
    await line["bob"].forceclose(channel_id=channel["channel_id"])
    await listed(line, wait)
    with shortened(wait, alarm=WaitLimit(blocks=3)):
        alarm = await alarm_at_height(line, wait, channel["channel_id"], line.chain.chain.height + 3)
    assert f"`lnnode bump {channel['channel_id']} " in alarm["remedy"]
    stop_mining_transactions(line, stop=False)
    await mine(line, 1)
    await assert_over(line, wait)
