"""A payment that finds our channels full waits for a slot, until its deadline."""

from sending_node import DEADLINE_S, Node

from node.payment.send import Phase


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
    node.sending.sweep()
    payment, result = await running
    assert payment.phase is Phase.FAILED
    assert result.preimage is None
    assert result.reason == "timed out"
    node.channel.slots = 1
    node.journal.commit()
    assert node.channel.offers == []


async def test_no_route_is_no_reason_to_wait():
    node = Node(slots=1)
    node.channel.find = lambda _: "no route"
    _, result = await (await node.pay(1))
    assert result.reason == "no route"
