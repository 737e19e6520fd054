"""A payment is told to have failed when it has, and never because another attempt at the same invoice did."""

import asyncio

import pytest
from payment_views import ANOTHER, HASH, OURS, PREIMAGE, view

from lndapi.errors import GrpcCode, LndError
from lndapi.events import EventFanout
from lndapi.handlers.payments import send_payment, track_payment
from lndapi.node import HandlerContext
from lndapi.protos.lightning_pb2 import Payment
from lndapi.protos.router_pb2 import SendPaymentRequest, TrackPaymentRequest

ORDER = {"dest": b"\2" * 33, "amt": 5, "payment_hash": HASH, "dest_custom_records": {5482373484: PREIMAGE}}


class Backend:
    """Tells what it is given to tell, and answers `startpayment` when it is let."""

    def __init__(self):
        self.events, self.answer = asyncio.Queue(), asyncio.get_running_loop().create_future()
        self.asked = asyncio.Queue()

    def tell(self, *about, **more):
        self.events.put_nowait({"kind": "attempt", **view(*about, **more)})

    async def lines(self, name, **_):
        yield {"kind": "missed", "events": 0}
        while True:
            yield await self.events.get()
            self.events.task_done()

    async def __call__(self, name, **arguments):
        if name == "paymentdetails":
            return [view("running")]
        self.asked.put_nowait((name, arguments))
        return await self.answer


@pytest.fixture
async def backend():
    return Backend()


async def paid(backend, **more):
    updates = send_payment(HandlerContext(backend, EventFanout(backend)), SendPaymentRequest(**ORDER, **more))
    return [each.status async for each in updates]


async def test_another_attempt_fails_first(backend):
    paying = asyncio.create_task(paid(backend))
    await backend.asked.get()
    backend.tell("failed", ANOTHER)
    backend.tell("running")
    backend.tell("settled", pending_parts=1)
    backend.answer.set_result(view("running"))
    await backend.events.join()
    assert not paying.done()
    backend.tell("settled")
    assert await paying == [Payment.IN_FLIGHT, Payment.IN_FLIGHT, Payment.SUCCEEDED]


@pytest.mark.parametrize("code", [GrpcCode.UNAVAILABLE, GrpcCode.DEADLINE_EXCEEDED, GrpcCode.INTERNAL])
async def test_a_backend_that_does_not_answer_has_not_failed_it(backend, code):
    backend.tell("failed", ANOTHER)
    backend.answer.set_exception(LndError(code, "gone"))
    with pytest.raises(LndError) as failed:
        await paid(backend)
    assert failed.value.code is GrpcCode.UNAVAILABLE


async def test_a_cancelable_payment_is_cancelled_when_its_client_leaves(backend):
    backend.answer.set_result(view("running"))
    paying = asyncio.create_task(paid(backend, cancelable=True))
    await backend.asked.get()
    paying.cancel()
    assert await backend.asked.get() == ("cancelpayment", {"payment_hash": HASH.hex(), "index": OURS})


async def test_tracking_ignores_the_late_event_of_an_earlier_attempt(backend):
    updates = track_payment(
        HandlerContext(backend, EventFanout(backend)), TrackPaymentRequest(payment_hash=HASH)
    )
    assert (await anext(updates)).status == Payment.IN_FLIGHT
    backend.tell("failed", ANOTHER, number=99)
    backend.tell("settled", number=101)
    assert [each.status async for each in updates] == [Payment.SUCCEEDED]
