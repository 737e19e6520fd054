"""Bob holds Alice's payments while Carol, his client, is offline."""

import asyncio
from contextlib import aclosing

from lsp_line import with_an_lsp
from world_line import elapse

from node.backend.lsp.held_forwards import RELEASE_BLOCKS
from node.backend.peers.peer import EXPECTED_S


async def away(line, count=1, amount_msat=5_000_000):
    """Carol has a channel and so many invoices, and has left."""
    await line.paying(await line.jit_invoice())
    invoices = [await line["carol"].invoice(amount_msat=amount_msat) for _ in range(count)]
    await elapse(1)
    await line.leave("carol")
    await elapse(EXPECTED_S + 1)
    return invoices


async def seconds_to_fail(line, invoice):
    began_s = line.world.now()
    assert (await line.paying(invoice, timeout_s=1))["status"] == "failed"
    return line.world.now() - began_s


@with_an_lsp(hold_s=30)
async def test_a_payment_goes_on_when_she_is_back_and_somebody_can_wake_her(line):
    (invoice,) = await away(line)
    async with aclosing(await line["bob"].events(kinds=["lsp_hold"])) as events:
        told = asyncio.ensure_future(first_hold(events))
        paying = line.paying(invoice, timeout_s=1)
        assert (await told)["node_id"] == (await line.sold())[0]["node_id"]
    await elapse(20)
    await line.wallet("carol")
    assert (await paying)["status"] == "settled"
    assert (await line.failures(), len(line.lsp.holds)) == ([], 0)


async def first_hold(events):
    return await anext(each async for each in events if each["kind"] == "lsp_hold")


@with_an_lsp(hold_s=30)
async def test_a_held_htlc_fails_at_the_time_limit(line):
    (invoice,) = await away(line)
    assert 30 <= await seconds_to_fail(line, invoice) < 32
    assert await line.failures() == ["temporary_channel_failure"]


@with_an_lsp()
async def test_nothing_is_held_unless_that_is_configured(line):
    (invoice,) = await away(line)
    assert await seconds_to_fail(line, invoice) < 2


@with_an_lsp(hold_s=30)
async def test_what_her_channel_could_not_carry_fails_at_once(line):
    (invoice,) = await away(line, amount_msat=400_000_000)
    assert await seconds_to_fail(line, invoice) < 2


@with_an_lsp(hold_s=600)
async def test_a_held_htlc_fails_well_before_its_expiry(line):
    (invoice,) = await away(line)
    paying = line.paying(invoice, timeout_s=1)
    await line.until(lambda: len(line.lsp.holds) == 1)
    (htlc,) = (await line["bob"].htlcs())["htlcs"]
    line.chain.mine(htlc["blocks_left"] - 80 - RELEASE_BLOCKS - 1)
    await elapse(10)
    assert not paying.done()
    line.chain.mine(1)
    await line.until(paying.done, 10)
    assert paying.result()["status"] == "failed"


@with_an_lsp(hold_s=30)
async def test_held_payments_take_at_most_half_of_the_incoming_slots(line):
    paying = [line.paying(each, timeout_s=1) for each in await away(line, 20)]
    await elapse(10)
    assert (len(line.lsp.holds), sum(each.done() for each in paying)) == (15, 5)
    await line.wallet("carol")
    assert sum(each["status"] == "settled" for each in await asyncio.gather(*paying)) == 15


@with_an_lsp(hold_s=30)
async def test_it_waits_for_whichever_of_her_channels_has_room(line):
    await line.paying(await line.jit_invoice(amount_msat=20_000_000))
    await elapse(1)
    invoices = [await line["carol"].invoice(amount_msat=each * 1_000_000) for each in (200, 60, 150)]
    await away(line, 0)  # a second channel, with about 300,000 sat of room; the invoices name the first
    paying = []
    for invoice in invoices:
        paying.append(line.paying(invoice, timeout_s=1))
        await elapse(2)
    assert [each.done() for each in paying] == [False, False, True]
    await line.wallet("carol")
    assert [each["status"] for each in await asyncio.gather(*paying)] == ["settled", "settled", "failed"]
