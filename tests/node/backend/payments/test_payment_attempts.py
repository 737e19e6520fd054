"""Payments that a program starts, adds parts to, cancels, deletes and watches HTLC by HTLC."""

import asyncio

import pytest
from diamond import elapse, on_diamond, until

from node.errors import AlreadyDone, DoesNotExist, ErrorCode, Invalid


async def held(payee, made):
    async def look():
        return (await payee("received", payment_hash=made["payment_hash"]))["state"] == "held"

    await until(look)


async def part_of(net, made, via, amount_msat, **more):
    route = await net.us(
        "buildroute", node_ids=[via.id, net.carol.id], amount_msat=amount_msat, final_expiry_delta=200
    )
    terms = await net.us("decode", bolt11=made["bolt11"])
    wanted = {"payment_secret": terms["payment_secret"], "total_msat": terms["amount_msat"], **more}
    return {"payment_hash": made["payment_hash"], "hops": route["hops"], **wanted}


@on_diamond
async def test_given_parts_never_add_up_to_more_than_the_total(net):
    us, alice, bob, carol = net.members
    made = await carol("invoice", amount_msat=50_000, hold=True)
    first, second = await part_of(net, made, alice, 30_000), await part_of(net, made, bob, 20_000)
    started = await asyncio.gather(
        *(us("startpart", **each) for each in (first, first)), return_exceptions=True
    )
    assert [type(each) for each in started] == [dict, AlreadyDone]
    for other in ({"payment_secret": "01" * 32}, {"total_msat": 60_000}, {"total_msat": None}):
        with pytest.raises(AlreadyDone):
            await us("startpart", **second | other)
    with pytest.raises(AlreadyDone):
        await us("sendtoroute", **second)
    assert (await us("startpart", **second))["index"] == started[0]["index"]
    await held(carol, made)
    await carol("settle", preimage=made["preimage"])
    paid = await us.ended(made["payment_hash"])
    assert (paid["amount_msat"], paid["fee_msat"], paid["index"]) == (50_000, 4_000, started[0]["index"])
    with pytest.raises(AlreadyDone) as refused:
        await us("startpart", **second)
    assert refused.value.error_code == ErrorCode.ALREADY_PAID

    for replaceable in (True, False):
        made = await carol("invoice", amount_msat=50_000)
        await us("startpart", **await part_of(net, made, alice, 30_000))
        good = await part_of(net, made, bob, 20_000, replaceable=replaceable)
        unpaid = [{**good["hops"][0], "amount_msat": 20_000}, good["hops"][1]]
        await us("startpart", **good | {"hops": unpaid})
        await elapse(5)
        (waiting,) = await us("paymentdetails", payment_hash=made["payment_hash"])
        assert waiting["status"] == "running"  # the first part can still settle
        assert [each["onion_failure"] for each in waiting["attempts"]] == [None, "fee_insufficient"]
        if replaceable:
            await us("startpart", **good)
            paid = await us.ended(made["payment_hash"])
            assert (paid["status"], paid["amount_msat"], paid["fee_msat"]) == ("settled", 50_000, 4_000)
        else:
            with pytest.raises(AlreadyDone):
                await us("startpart", **good)
            assert (await us.ended(made["payment_hash"]))["status"] == "failed"


@on_diamond
async def test_two_parts_that_come_at_once_are_one_payment(net):
    us, alice, bob, carol = net.members
    made = await carol("invoice", amount_msat=50_000)
    parts = await part_of(net, made, alice, 30_000), await part_of(net, made, bob, 20_000)
    first, second = await asyncio.gather(*(us("startpart", **each) for each in parts))
    assert first["index"] == second["index"]
    assert (await us.ended(made["payment_hash"]))["status"] == "settled"


@on_diamond
async def test_a_payment_keeps_its_index_and_is_paid_once_even_when_deleted(net):
    us, carol = net.us, net.carol
    made = await carol("invoice", amount_msat=50_000, hold=True, description="tea")
    paid_hash = made["payment_hash"]
    async with us.hearing("attempt") as heard:
        begun = await us(
            "startpayment", bolt11=f"lightning:{made['bolt11']}", custom_records={"70001": "6869"}
        )
        await held(carol, made)
        assert (await us("cancelpayment", payment_hash=paid_hash))["status"] == "running"
        with pytest.raises(AlreadyDone):
            await us("deletepayments", payment_hash=paid_hash)
        await carol("settle", preimage=made["preimage"])
    steps = [(each["status"], [attempt["status"] for attempt in each["attempts"]]) for each in heard]
    assert steps == [("running", []), ("running", ["running"]), ("settled", ["settled"])]
    (htlc,) = (await carol("received", payment_secret=begun["payment_secret"]))["htlcs"]
    assert (htlc["custom_records"], htlc["state"]) == ({"70001": "6869"}, "settled")
    assert htlc["cltv_expiry"] == heard[-1]["attempts"][0]["hops"][-1]["cltv_expiry"]

    probe = await us.pay(node_id=carol.id, amount_msat=1_000, payment_hash="06" * 32)
    listed = await us("paymentdetails", after=0)
    assert [each["index"] for each in listed] == [begun["index"], probe["index"]]
    assert (listed[0]["bolt11"], listed[0]["description"]) == (made["bolt11"], "tea")
    await us("deletepayments", payment_hash="06" * 32, failed_attempts_only=True)
    assert (await us.ended("06" * 32))["attempts"] == []
    assert await us("deletepayments", failed=True) == {"deleted": 1}
    assert await us("countpayments") == {"payments": 1}
    assert await us("deletepayments", settled=True) == {"deleted": 1}
    assert (await us("paymentdetails"), await us("countpayments")) == ([], {"payments": 0})
    (kept,) = await us("payments")
    assert (kept["number"], kept["fee_msat"], kept["bolt11"]) == (listed[0]["number"], 1_000, "")
    with pytest.raises(DoesNotExist):
        await us("paymentdetails", payment_hash=paid_hash)
    with pytest.raises(AlreadyDone):
        await us("startpayment", bolt11=made["bolt11"])


@on_diamond
async def test_the_count_follows_new_retried_and_deleted_payments(net):
    us = net.us

    async def probe(digits):
        await us.pay(node_id=net.carol.id, amount_msat=1_000, payment_hash=digits * 32)

    async def count():
        first, second = await asyncio.gather(us("countpayments"), us("countpayments"))
        assert first == second == {"payments": len(await us("paymentdetails"))}
        return first["payments"]

    for digits, expected in (("01", 1), ("02", 2), ("01", 2)):
        await probe(digits)
        assert await count() == expected
    await probe("03")
    await probe("03")
    assert await count() == 3
    await asyncio.gather(*(us("deletepayments", failed=True) for _ in range(2)))
    await probe("02")
    assert await count() == 1


@on_diamond
async def test_a_cancelled_payment_is_not_retried(net):
    us, alice, _, carol = net.members
    made = await carol("invoice", amount_msat=50_000)
    forwards = await alice.node.commands.intercept()
    await anext(forwards)
    begun = await us("startpayment", bolt11=made["bolt11"])
    waiting = (await anext(forwards))["forward"]
    await us("cancelpayment", payment_hash=made["payment_hash"], index=begun["index"])
    await alice("answerforward", channel_id=waiting["channel_id"], htlc_id=waiting["htlc_id"], action="fail")
    ended = await us.ended(made["payment_hash"])
    assert (ended["failure_code"], len(ended["attempts"])) == (ErrorCode.CANCELLED, 1)
    await forwards.aclose()


@on_diamond
async def test_custom_records_reach_the_payee_or_are_refused(net):
    us, carol = net.us, net.carol
    records = {"34349334": "6869", "65536": "", str(2**64 - 1): "ff"}
    sent = await us("keysend", node_id=carol.id, amount_msat=5_000, custom_records=records)
    assert (await carol("received", payment_hash=sent["payment_hash"]))["custom_records"] == records
    assert (await us("payment", payment_hash=sent["payment_hash"]))["custom_records"] == records
    for wrong in (
        {"65535": "00"},
        {"5482373484": "00"},
        {"x": "00"},
        {"70001": "0"},
        {"70001": "00" * 1_200},
    ):
        with pytest.raises(Invalid, match="custom_records"):
            await us("keysend", node_id=carol.id, amount_msat=5_000, custom_records=wrong)
    too_far = await us("keysend", node_id=carol.id, amount_msat=5_000, custom_records={"70001": "00" * 1_190})
    assert (too_far["status"], too_far["parts"]) == ("failed", 0)


@on_diamond
async def test_htlc_events_tell_each_side_of_a_payment(net):
    us, alice, _, carol = net.members
    only_alice = {"constraints": {"last_hop": alice.id}}
    assert not alice.node.backend.books.events.has_htlc_readers
    async with (
        us.hearing("htlc") as sent,
        alice.hearing("htlc") as forwarded,
        carol.hearing("htlc") as received,
        alice.hearing() as usual,
    ):
        await us.pay(bolt11=(await carol("invoice", amount_msat=50_000))["bolt11"])
        await elapse(2)
        await us.pay(node_id=carol.id, amount_msat=1_000, payment_hash="06" * 32, **only_alice)
        await alice("keysend", node_id=carol.id, amount_msat=400_000_000)
        await elapse(2)
        await us.pay(node_id=carol.id, amount_msat=300_000_000, payment_hash="07" * 32, **only_alice)
    assert not alice.node.backend.books.events.has_htlc_readers
    assert {each["kind"] for each in usual} == {"forward", "payment"}

    def told(events):
        return [f"{each['change']} {each['detail']}".strip() for each in events if each["role"] != "send"]

    assert [each["change"] for each in sent] == ["offered", "settled", *["offered", "failed"] * 2]
    assert told(forwarded) == [
        *("offered", "settled", "removed"),
        *("offered", "failed", "removed"),
        *("refused insufficient_balance", "removed"),
    ]
    assert told(received) == [
        "settled",
        "removed",
        "refused unknown_invoice",
        "removed",
        "settled",
        "removed",
    ]
    offered, (ended,) = forwarded[0], await alice("forwards")
    assert (offered["in_msat"], offered["out_msat"]) == (51_000, 50_000)
    assert offered["in_expiry"] - offered["out_expiry"] == 200
    for name in ("in_channel", "out_channel", "in_htlc_id", "out_htlc_id"):
        assert offered[name] == ended[name] is not None
    assert (await alice("forwards", after=0, skip=1)) == []
