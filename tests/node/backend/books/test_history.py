"""The history of forwards, invoices and payments: storage, queries and event streams."""

import asyncio

import pytest
from backend_bench import START_S, Bench
from incoming_payments import PREIMAGE, invoice, pay
from road import AMOUNT_MSAT, DELTA, FEE_MSAT, Road

from node.backend.books import events
from node.backend.books.books import Accounting
from node.backend.books.events import DroppedEvents, EventBus, NodeEvent
from node.backend.books.sequence_numbers import SequenceNumbers
from node.channel import effects as fx
from node.channel import events as ev
from node.crypto.hashes import sha256
from node.errors import Refused
from node.payment import invoice as bolt11

DAY_S = 86_400
SECRET, OTHER = sha256(b"paid"), sha256(b"refused")


@pytest.fixture
async def road(chain, tmp_path):
    made = await Road(await Bench(tmp_path / "node", chain).start()).build()
    made.bob.answers[sha256(SECRET)] = lambda number: ev.Fulfill(number, SECRET)
    made.bob.answers[sha256(OTHER)] = lambda number: ev.Fail(number, bytes(292))
    yield made
    assert not made.bench.runtime.failures
    await made.bench.drop()


async def restarted(road) -> None:
    await road.bench.drop()
    await road.bench.start()


async def test_forwards_are_found_after_a_restart(road):
    await road.forward(SECRET)
    road.bench.runtime.time_s += 10
    await road.forward(OTHER)
    for _ in range(2):
        (settled,) = await road.ask("forwards")
        (failed,) = await road.ask("forwards", failed=True)
        assert (settled["out_msat"], settled["fee_msat"], settled["reason"]) == (AMOUNT_MSAT, FEE_MSAT, "")
        assert (failed["out_msat"], failed["reason"]) == (AMOUNT_MSAT, "beyond")
        ends = [each["short_channel_id"] for each in await road.ask("channels")]
        assert [settled["in_channel"], settled["out_channel"]] == ends
        assert settled["number"] < failed["number"]
        assert int(settled["ended_s"]) == START_S
        (day,) = await road.ask("days")
        assert (day["date"], day["forwarded"], day["not_forwarded"]) == ("2025-10-09", 1, 1)
        assert day["forward_fees_msat"] == FEE_MSAT
        assert (await road.ask("getinfo"))["forwards"]["fee_msat"] == FEE_MSAT
        await restarted(road)


@pytest.mark.parametrize("is_paid", [True, False])
async def test_what_has_ended_downstream_ends_once_though_the_payer_stays_away(road, is_paid):
    """Its HTLC is still there after a restart, and at its expiry the one downstream is looked at again."""
    road.bob.answers.clear()
    await road.forward(SECRET)
    road.alice.pump = lambda: False
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET) if is_paid else ev.Fail(0, bytes(292)))
    await road.bench.settle()
    await restarted(road)
    await road.bench.connect(road.bob, road.bench.frontend())
    await road.mine(50 + DELTA)
    assert len(await road.ask("forwards")) == is_paid
    assert len(await road.ask("forwards", failed=True)) == (not is_paid)


async def test_a_preimage_that_is_told_twice_is_earned_once(road):
    """By the peer and by the chain: a peer may fail an HTLC, and take it all the same."""
    road.bob.answers.clear()
    await road.forward(SECRET)
    road.alice.pump = lambda: False
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    await road.bench.settle()
    road.bench.backend.htlcs.htlc_fulfilled(road.bench.record(road.bob), fx.HtlcFulfilled(0, SECRET))
    await road.bench.settle()
    assert len(await road.ask("forwards")) == 1
    assert (await road.ask("getinfo"))["forwards"]["fee_msat"] == FEE_MSAT


async def test_a_rejected_forward_is_listed_with_its_reason(road):
    await road.forward(b"too little time", delta=5)
    (failed,) = await road.ask("forwards", failed=True)
    assert (failed["reason"], failed["took_ms"]) == ("incorrect_cltv_expiry", 0)
    assert failed["out_channel"] == (await road.ask("channels"))[1]["short_channel_id"]


async def test_days_follow_each_other_and_add_up(road):
    for day in range(3):
        preimage = bytes([day]) * 32
        road.bob.answers[sha256(preimage)] = lambda number, known=preimage: ev.Fulfill(number, known)
        await road.forward(preimage)
        road.bench.runtime.time_s += DAY_S
    assert [each["date"] for each in await road.ask("days")] == ["2025-10-09", "2025-10-10", "2025-10-11"]
    await restarted(road)
    assert (await road.ask("getinfo"))["forwards"]["settled"] == 3


async def test_a_clock_that_jumped_ahead_misdates_nothing_later(road):
    async def business(name: bytes) -> None:
        road.bob.answers[sha256(name * 32)] = lambda number: ev.Fulfill(number, name * 32)
        await road.forward(name * 32)
        await road.forward(name, delta=5)
        await road.ask("keysend", node_id=road.bench.peer("nobody").node_id.hex(), amount_msat=1_000)
        await invoice(road.bench)

    await business(b"a")
    road.bench.runtime.time_s += 365 * DAY_S
    await business(b"b")
    road.bench.runtime.time_s = START_S + 10
    await business(b"c")
    today = {"after": int(START_S - 60) * 10**6, "before": int(START_S + 60) * 10**6}
    for _ in range(2):
        days = [(each["date"], each["forwarded"]) for each in await road.ask("days")]
        assert days == [("2025-10-09", 2), ("2026-10-09", 1)]
        assert (await road.ask("getinfo"))["forwards"]["settled"] == 3
        for call, more, time_s in (
            ("forwards", {}, "ended_s"),
            ("forwards", {"failed": True}, "ended_s"),
            ("payments", {}, "begun_s"),
            ("invoices", {}, "created_s"),
        ):
            every = await road.ask(call, after=0, **more)
            assert [each[time_s] - START_S for each in every] == [0, 365 * DAY_S, 10], "numbers still grow"
            assert await road.ask(call, **today, **more) == every[::2]
            assert await road.ask(call, **today | {"after": every[2]["number"]}, **more) == []
        await restarted(road)


async def test_a_resumed_subscription_has_no_gap_or_duplicate(road):
    paid = [bytes([number]) * 32 for number in range(5)]
    for preimage in paid:
        road.bob.answers[sha256(preimage)] = lambda number, known=preimage: ev.Fulfill(number, known)
        await road.forward(preimage)
    every = [each["number"] for each in await road.ask("forwards", after=0)]
    assert len(every) == 5
    assert every == sorted(every)
    newest = [each["number"] for each in await road.ask("forwards", count=2)]
    assert newest == every[:-3:-1]
    seen, last = [], 0
    while page := await road.ask("forwards", after=last, count=2):
        seen += [each["number"] for each in page]
        last = seen[-1]
    assert seen == every
    assert await road.ask("forwards", after=0, before=every[0]) == []


async def test_invoices_are_listed_whatever_became_of_them(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    road = await Road(bench).build()
    asked = await invoice(bench, preimage=PREIMAGE.hex())
    later = await invoice(bench)
    assert await pay(bench, road.alice, bolt11.decode(asked["bolt11"]).payment_secret)
    for _ in range(2):
        listed = await road.ask("invoices")
        assert [each["payment_hash"] for each in listed] == [later["payment_hash"], asked["payment_hash"]]
        assert [each["state"] for each in listed] == ["open", "settled"]
        (paid,) = await road.ask("invoices", state="settled")
        assert paid == listed[1]
        assert await road.ask("invoices", state="settled", after=paid["paid_number"]) == []
        (still_open,) = await road.ask("invoices", state="open")
        assert still_open == listed[0]
        await restarted(road)
    await bench.drop()


async def test_events_come_after_the_commit_in_their_order(road):
    told = await road.bench.backend.commands.events(kinds=["forward", "invoice"])
    first = asyncio.ensure_future(anext(told))
    await road.bench.until(first.done)
    assert first.result() == {"kind": "missed", "events": 0}
    await road.forward(SECRET)
    await invoice(road.bench)
    (known,) = await road.ask("forwards")
    forward, made = await anext(told), await anext(told)
    assert (forward["kind"], forward["number"]) == ("forward", known["number"])
    assert (made["kind"], made["state"]) == ("invoice", "open")
    await told.aclose()


class Now:
    """A journal whose disk takes no time."""

    def reply(self, output) -> None:
        output()


async def test_a_slow_subscriber_learns_how_many_events_it_missed(monkeypatch):
    monkeypatch.setattr(events, "MAX_UNREAD", 2)
    told = EventBus(Now(), SequenceNumbers(lambda: 0.0))
    news = told.read(["block"]).news()
    assert await anext(news) == DroppedEvents(0)
    for height in range(5):
        told.emit("block", height)
        told.emit("peer", "not asked for")
    assert [await anext(news) for _ in range(3)] == [
        NodeEvent(1, "block", 0),
        NodeEvent(3, "block", 1),
        DroppedEvents(3),
    ]
    await news.aclose()


async def test_subscriptions_are_limited_and_need_known_event_types(monkeypatch):
    monkeypatch.setattr(events, "MAX_READERS", 1)
    told = EventBus(Now(), SequenceNumbers(lambda: 0.0))
    with pytest.raises(Refused, match="no weather; there are forward"):
        told.read(["weather"])
    news = told.read([]).news()
    await anext(news)
    with pytest.raises(Refused, match="1 event streams are open"):
        told.read([])
    await news.aclose()
    told.read([])


def test_numbers_grow_whatever_the_clock_does():
    clock = iter([5.0, 5.0, 3.0, 6.0])
    numbers = SequenceNumbers(lambda: next(clock))
    numbers.seen(4)
    assert [numbers.draw() for _ in range(4)] == [5_000_000, 5_000_001, 5_000_002, 6_000_000]


async def test_a_forward_is_booked_with_one_reading_of_the_clock(road):
    readings = [START_S, START_S]  # a third would raise
    books = Accounting(readings.pop, road.bench.backend.journal)
    books.forwarded(1, 2, AMOUNT_MSAT + FEE_MSAT, AMOUNT_MSAT, START_S)
    books.forward_failed(1, 2, AMOUNT_MSAT + FEE_MSAT, AMOUNT_MSAT, START_S, "beyond")
    [today] = books.totals.days
    assert (today.day, today.forwarded, today.not_forwarded) == (START_S // DAY_S, 1, 1)
    assert (today.forwarded_msat, today.forward_fees_msat) == (AMOUNT_MSAT, FEE_MSAT)
