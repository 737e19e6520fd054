"""A payment that finds our channels full waits for a slot, until its deadline."""

import asyncio

from sending_node import DEADLINE_S, Node

from node.backend.payments.searches import SLICE_US
from node.crypto.hashes import sha256
from node.payment.send import OutgoingPhase


async def test_a_payment_waits_for_a_slot():
    node = Node(slots=1)
    payments = [await node.pay(number) for number in range(3)]
    assert len(node.channel.offers) == 1
    node.journal.commit()
    assert len(node.channel.offers) == 1
    node.channel.slots = 1
    node.journal.commit()
    assert len(node.channel.offers) == 2
    node.channel.slots = 5
    node.journal.commit()
    assert len(node.channel.offers) == 3
    for payment in payments:
        payment.cancel()


async def test_a_waiting_payment_keeps_its_deadline():
    node = Node(slots=0)
    running = await node.pay(1)
    node.runtime.now_s = DEADLINE_S
    node.sending.on_tick()
    payment, result = await running
    assert payment.phase is OutgoingPhase.FAILED
    assert result.preimage is None
    assert result.reason == "timed out"
    node.channel.slots = 1
    node.journal.commit()
    assert node.channel.offers == []


async def test_no_route_is_no_reason_to_wait():
    node = Node(slots=1)
    node.channel.has_route = False
    _, result = await (await node.pay(1))
    assert result.reason == "no route"


async def test_a_long_search_pauses_for_the_event_loop():
    node = Node(slots=5)
    node.channel.search_us = SLICE_US
    paying = [asyncio.create_task(node.pay(number)) for number in range(3)]
    offers_by_turn = []
    while len(node.channel.offers) < 3:
        await asyncio.sleep(0)
        offers_by_turn.append(len(node.channel.offers))
    assert sorted(set(offers_by_turn)) == [0, 1, 2, 3], "one search a turn"
    assert node.channel.in_flight == 3
    for each in paying:
        (await each).cancel()


async def test_a_slot_that_comes_free_during_a_search_is_used():
    node = Node(slots=0)
    node.channel.search_us = SLICE_US
    running = await node.pay(1)
    node.channel.slots = 1
    await node.runtime.task
    assert len(node.channel.offers) == 1
    running.cancel()


async def test_a_payment_that_is_cancelled_during_its_search_sends_nothing():
    node = Node(slots=1)
    node.channel.search_us = SLICE_US
    running = await node.pay(1)
    node.sending.cancel(sha256((1).to_bytes(32, "big")), None)
    await node.runtime.task
    assert ((await running)[1].reason, node.channel.offers) == ("cancelled", [])


async def test_all_free_slots_are_filled_however_long_searches_take():
    node = Node(slots=0)
    payments = [await node.pay(number) for number in range(4)]
    node.channel.slots, node.channel.search_us = 3, SLICE_US
    node.journal.commit()
    await node.runtime.task
    assert len(node.channel.offers) == 3
    for payment in payments:
        payment.cancel()
