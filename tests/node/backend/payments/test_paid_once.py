"""No invoice is paid twice, however two attempts at it interleave."""

import asyncio

import pytest
from sending_node import PREIMAGE, Node, invoice

from node.backend.relay.htlcs import HtlcKey
from node.errors import Refused


class SlowReads:
    """The database answers each question when it is let, and with what was true when it was asked."""

    def __init__(self) -> None:
        self.gates: list[asyncio.Event] = []

    async def run_blocking(self, lane, work):
        rows, gate = work(), asyncio.Event()
        self.gates.append(gate)
        await gate.wait()
        return rows

    def rows(self, sql, parameters=()):
        return []


async def test_a_second_attempt_that_began_before_the_first_was_settled_pays_nothing() -> None:
    node, reads = Node(slots=5), SlowReads()
    node.runtime.run_blocking = reads.run_blocking
    node.channel.learn = lambda _observations: None
    node.sending.load(reads)
    first = asyncio.create_task(node.sending.pay(invoice()))
    second = asyncio.create_task(node.sending.pay(invoice()))
    await asyncio.sleep(0)
    reads.gates[0].set()
    for _ in range(5):  # turns of the loop: the answer, then the HTLC
        await asyncio.sleep(0)
    node.sending.part_fulfilled(HtlcKey(bytes(32), True, 1), PREIMAGE)
    assert (await first)[1].preimage == PREIMAGE
    for gate in reads.gates:
        gate.set()

    with pytest.raises(Refused):
        async with asyncio.timeout(10):
            await second
    assert len(node.channel.offers) == 1
