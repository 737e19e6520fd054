"""A published offer can be paid, or an alarm names it."""

import asyncio

import pytest
from msgspec.structs import replace
from offer_shops import GOSSIP_S, TEA, inbox, messenger, named, offer_of, open_channels, request
from world_line import elapse, on_a_line

from node.backend.offers.exchanges import RESEND_S
from node.backend.offers.offer_table import row_of
from node.backend.peers.peer import EXPECTED_S
from node.backend.store.tables import OFFERS
from node.errors import Refused
from node.payment.bolt12 import invoice_error, text
from node.wire.bolt12 import INVOICE, INVOICE_REQUEST


async def alarm_for(line, name, offer):
    """What the alarm that names it says, which is also what its listing says."""
    offer_id = offer.offer_id.hex()
    texts = [each["text"] for each in await line[name].alarms() if offer_id in each["text"]]
    assert bool(texts) == bool((await line[name].offer(offer_id=offer_id))["problem"])
    return "".join(texts)


def starts(line, offer):
    return named(line, [path.first_node_id for path in offer.fields.offer_paths])


async def close(line, name, peer):
    (channel,) = await line[name].channels(node_id=line.id(peer).hex())
    await line[name].forceclose(channel_id=channel["channel_id"])
    await elapse(1)


def test_paths_begin_at_open_channels_and_an_alarm_follows_them():
    async def story(line):
        await open_channels(line, ("dave", "bob"), ("dave", "alice"), ("erin", "dave"))
        old = await offer_of(line, "dave")
        assert (starts(line, old), await alarm_for(line, "dave", old)) == (["bob", "alice"], "")
        dear = await line["dave"].createoffer(amount_msat=5_000_000_000, description="all the tea")
        assert "can receive only" in dear["problem"]

        await close(line, "dave", "bob")
        assert "no channel is open, and Core Lightning tries no other" in await alarm_for(line, "dave", old)
        new = await offer_of(line, "dave")
        assert (starts(line, new), await alarm_for(line, "dave", new)) == (["alice"], "")

        dave = line.nodes["dave"].backend  # as release 0.3.0 stored it
        stored = replace(dave.offers.issuing.table.kept[new.offer_id], needs=None)
        dave.journal.write(OFFERS.put, *row_of(stored))
        await line.nodes.pop("alice").stop()
        await line.restart("dave")
        await line.connect("erin", "dave")
        await elapse(EXPECTED_S + 30)
        assert "is offline, and no path works" in await alarm_for(line, "dave", new)
        with pytest.raises(Refused, match="no payer could reach this node"):
            await offer_of(line, "dave")  # and not by way of Erin, a customer

        await line.start("alice")
        await line.connect("dave", "alice")
        await line["dave"].disableoffer(offer_id=old.offer_id.hex())
        assert [await alarm_for(line, "dave", each) for each in (old, new)] == ["", ""]

        await close(line, "dave", "alice")
        with pytest.raises(Refused, match="no payer could reach this node"):
            await offer_of(line, "dave")

    on_a_line(story)


def test_a_node_that_loses_its_last_announced_channel_is_told_and_blinds_new_offers():
    async def story(line):
        await open_channels(line, ("carol", "alice"))
        old, refund = await offer_of(line, "carol"), await line["carol"].createrefund(**TEA)
        await close(line, "carol", "bob")
        assert "has no announced channel" in await alarm_for(line, "carol", old)
        assert any(refund["refund_id"] in each["text"] for each in await line["carol"].alarms())
        new = await offer_of(line, "carol")
        assert (await line["bob"].payoffer(offer=new.text))["status"] == "settled"

    on_a_line(story)


def test_a_refund_that_the_channels_cannot_send_is_named():
    async def story(line):
        small = await line["carol"].createrefund(**TEA)
        large = await line["carol"].createrefund(**{**TEA, "amount_msat": 10**11})
        (text,) = [each["text"] for each in await line["carol"].alarms() if "can send only" in each["text"]]
        assert (large["refund_id"] in text, small["refund_id"] in text) == (True, False)

    on_a_line(story)


def test_an_invoice_that_payers_cannot_pay_comes_with_a_warning():
    async def story(line):
        assert "warning" not in await line["carol"].invoice(amount_msat=1_000)
        assert "get inbound liquidity" in (await line["carol"].invoice(amount_msat=10**11))["warning"]

    on_a_line(story)


def test_answers_take_other_ways_when_a_relay_loses_them():
    async def story(line):
        await open_channels(line, ("dave", "alice"), ("dave", "carol"), announce=True)
        await elapse(GOSSIP_S)
        offer, heard, held = await offer_of(line, "carol"), inbox(line, "alice"), []
        carol, relays = line.nodes["carol"].backend, [messenger(line, name) for name in ("bob", "dave")]
        carol.messenger.listen(INVOICE_REQUEST, held.append)

        async def relayed_by(metadata):
            await request(line, "alice", offer, metadata=metadata)
            await elapse(RESEND_S)
            for each in relays:
                each.handled.clear()
            carol.offers.issuing.answer(held.pop())
            await elapse(1)
            return [each.handled["relayed"] for each in relays]

        first, second = await relayed_by(b"1"), await relayed_by(b"2")
        assert sorted([first, second]) == [[0, 1], [1, 0]], "an unpaid invoice may have been lost"
        await line["alice"].pay(bolt11=text.encode(text.INVOICE, heard[-1].content))
        assert await relayed_by(b"3") == second, "a paid one was not"
        carol.dialler.know(line.id("alice"), line.nodes["alice"].listen_address)
        assert (await relayed_by(b"3"), len(heard)) == ([0, 0], 4), "a repeated request: by a connection"

    on_a_line(story)


def test_large_invoices_pass_our_own_limits():
    async def story(line):
        await open_channels(line, ("dave", "bob"), ("dave", "carol"))
        offer, heard = await offer_of(line, "dave"), inbox(line, "alice")
        for number in range(20):  # ten a second, in bursts
            for each in range(5):
                await request(line, "alice", offer, metadata=bytes([number, each]))
            await elapse(0.5)
        assert (len(heard), len(heard[0].content) > 1_300) == (100, True)

    on_a_line(story)


def test_peers_without_channels_leave_answers_for_a_channel_peer(monkeypatch):
    monkeypatch.setattr("node.backend.offers.inbound_gate.MAX_SAVED_ANSWERS", 8)
    monkeypatch.setattr("node.backend.offers.inbound_gate.ANSWERS_PER_S", 4)

    async def story(line):
        await line.start("dave")
        await line.connect("dave", "carol")
        offer, heard, strangers = await offer_of(line, "carol"), inbox(line, "bob"), inbox(line, "dave")

        async def flood():
            while True:
                await messenger(line, "dave").send(line.id("carol"), INVOICE, b"")
                await request(line, "dave", offer)
                await elapse(0.1)

        flooding = asyncio.ensure_future(flood())
        await elapse(2)
        for number in range(8):
            await request(line, "bob", offer, metadata=bytes([number]))
            await elapse(0.37)
        flooding.cancel()
        assert (len(heard), len(strangers) > 4) == (8, True)

    on_a_line(story)


@pytest.mark.parametrize("filler", ["lnr1" + "q" * 900, "so " * 900])
def test_a_long_refusal_keeps_its_reason(filler):
    shown = invoice_error.reason(invoice_error.write(Refused(f"Failed invreq {filler}: sold out")))
    assert shown.startswith('"Failed invreq ')
    assert (shown.endswith(': sold out"'), len(shown) < 420) == (True, True)


def test_the_inbound_liquidity_of_a_private_customer_does_not_count_for_an_offer():
    """No invoice names that peer, so no stranger can pay through it."""

    async def story(line):
        await open_channels(
            line, ("dave", "bob"), ("erin", "dave")
        )  # it can receive less than 500,000 sat by each
        for amount_msat, has_problem in ((300_000_000, False), (600_000_000, True)):
            offer = await line["dave"].createoffer(amount_msat=amount_msat, description="tea")
            assert ("can receive only" in (offer["problem"] or "")) == has_problem

    on_a_line(story)
