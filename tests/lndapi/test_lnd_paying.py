"""A payment is told to have failed when it has, and never because another attempt at the same invoice did."""

import asyncio

import pytest

from lndapi.errors import Code, Failed
from lndapi.handlers import payments
from lndapi.handlers.payments import send_payment, track_payment
from lndapi.news import News
from lndapi.node import Node
from lndapi.protos.lightning_pb2 import Payment
from lndapi.protos.router_pb2 import SendPaymentRequest, TrackPaymentRequest
from node.crypto.hashes import sha256

PREIMAGE = b"\7" * 32
HASH = sha256(PREIMAGE).hex()
ORDER = SendPaymentRequest(
    dest=b"\2" * 33, amt=5, payment_hash=sha256(PREIMAGE), dest_custom_records={5482373484: PREIMAGE}
)


class Backend:
    """Tells what it is given to tell, and answers `keysend` when it is let."""

    def __init__(self):
        self.events, self.answer = asyncio.Queue(), asyncio.get_running_loop().create_future()
        self.asked, self.status, self.attempt_id = asyncio.Event(), "running", ""

    def tell(self, status, **changes):
        self.status = status
        self.events.put_nowait({"kind": "payment", **self.view(), **changes})

    def view(self):
        amounts = {"amount_msat": 5_000, "fee_msat": 0, "begun_s": 1.0, "number": 1}
        preimage = PREIMAGE.hex() if self.status == "settled" else None
        return {
            **amounts, "payment_hash": HASH, "status": self.status, "destination": "02", "preimage": preimage, "failure_code": "no_route",
            "attempt_id": self.attempt_id,
        }  # fmt: skip

    async def lines(self, name, **_):
        yield {"kind": "missed", "events": 0}
        while True:
            yield await self.events.get()
            self.events.task_done()

    async def __call__(self, name, **arguments):
        if name == "payment":
            return self.view()
        self.attempt_id = arguments["attempt_id"]
        self.asked.set()
        return await self.answer


@pytest.fixture
async def backend():
    return Backend()


async def paid(backend):
    return [each.status async for each in send_payment(Node(backend, News(backend)), ORDER)]


async def test_another_attempt_fails_first(backend):
    paying = asyncio.create_task(paid(backend))
    await backend.asked.wait()
    for status in ("failed", "running", "settled"):
        backend.tell(status)
    await backend.events.join()
    assert not paying.done()
    backend.answer.set_result({"status": "settled"})
    assert await paying == [Payment.IN_FLIGHT, Payment.SUCCEEDED]


async def test_one_that_the_payee_holds(backend):
    paying = asyncio.create_task(paid(backend))
    await backend.asked.wait()
    backend.tell("running")
    backend.answer.set_exception(Failed(Code.DEADLINE_EXCEEDED, "not yet"))
    await backend.events.join()
    assert not paying.done()
    backend.tell("failed")
    assert await paying == [Payment.IN_FLIGHT, Payment.FAILED]


async def test_a_backend_that_goes_away_has_not_failed_it(backend):
    backend.answer.set_exception(Failed(Code.UNAVAILABLE, "gone"))
    with pytest.raises(Failed) as failed:
        await paid(backend)
    assert failed.value.code is Code.UNAVAILABLE


async def test_a_request_that_waits_in_a_queue_is_not_answered_with_an_older_failure(backend, monkeypatch):
    monkeypatch.setattr(payments, "START_S", 0.05)
    paying = asyncio.create_task(paid(backend))
    await backend.asked.wait()
    for status in ("running", "failed"):
        backend.tell(status, attempt_id="another")
    backend.answer.set_exception(Failed(Code.DEADLINE_EXCEEDED, "not yet"))
    with pytest.raises(Failed) as failed:
        await paying
    assert failed.value.code is Code.UNAVAILABLE


async def test_tracking_ignores_the_late_event_of_an_earlier_attempt(backend):
    updates = track_payment(Node(backend, News(backend)), TrackPaymentRequest(payment_hash=sha256(PREIMAGE)))
    assert (await anext(updates)).status == Payment.IN_FLIGHT
    backend.tell("failed", number=0)
    backend.tell("settled", number=2)
    assert [each.status async for each in updates] == [Payment.SUCCEEDED]
