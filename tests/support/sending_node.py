"""The payment sender alone, over one fake channel, and invoices for it to pay."""

import asyncio

from node.backend.books.books import Accounting
from node.backend.payments.searches import RouteSearchQueue
from node.backend.payments.sending import PaymentSender
from node.backend.relay.htlcs import HtlcKey
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import ErrorCode
from node.payment.builders import pay_keysend
from node.payment.route import PathHop
from node.payment.send import OutgoingPayment

US, PEER = public_key(bytes(31) + b"\1"), public_key(bytes(31) + b"\2")
AMOUNT_MSAT = 5_000
DEADLINE_S = 60.0


class FakeJournal:
    """Everything is durable at once; `commit` is a transaction's end."""

    def __init__(self):
        self.hooks = []

    def after_commit(self, hook):
        self.hooks.append(hook)

    def commit(self):
        for hook in self.hooks:
            hook()

    def store(self, value):
        pass

    def write(self, sql, *parameters):
        pass

    def reply(self, output):
        output()


class FakeChannel:
    """One channel to the payee; channels, HTLC desk and pathfinder in one."""

    def __init__(self, slots):
        self.slots = slots
        self.offers = []
        self.in_flight = 0
        self.search_us = 1
        self.has_route = True
        self.height = self.late_height = 100

    def tell(self, news):
        news()

    def offer(self, channel_id, add):
        self.offers.append(add.amount_msat)
        self.slots -= 1
        return HtlcKey(channel_id, True, len(self.offers))

    def is_full(self, channel_id):
        return not self.slots

    def full_channels(self, request):
        yield 1
        return {} if self.slots else {bytes(32): PEER}

    def awaited_peers(self, request, *, was_full):
        yield 1
        return (PEER,) if was_full and self.has_route else ()

    def track(self, route, *, is_in_flight):
        self.in_flight += 1 if is_in_flight else -1

    def search(self, request):
        slots = self.slots
        yield self.search_us
        if not slots or not self.has_route:
            return "no route"
        return ((PathHop(PEER, 1, request.amount_msat, 18),),)

    def failure_code(self, request):
        yield 1
        return ErrorCode.NO_ROUTE


class FakeRuntime:
    def __init__(self):
        self.now_s = 0.0

    def now(self):
        return self.now_s

    def spawn(self, work, name):
        self.task = asyncio.create_task(work, name=name)

    def entropy(self, size):
        return bytes(range(size))


class Node:
    def __init__(self, slots):
        self.runtime, self.journal, self.channel = FakeRuntime(), FakeJournal(), FakeChannel(slots)
        channel = self.channel
        books = Accounting(self.runtime.now, self.journal)
        self.sending = PaymentSender(
            self.runtime,
            self.journal,
            books,
            channel,
            channel,
            channel,
            RouteSearchQueue(self.runtime),
            lambda _: bytes(32),
        )

    async def pay(self, number):
        payment = pay_keysend(
            PEER,
            source=US,
            amount_msat=AMOUNT_MSAT,
            preimage=number.to_bytes(32, "big"),
            max_fee_msat=0,
            extra_expiry_delta=0,
            now_s=0.0,
            deadline_s=DEADLINE_S,
        )
        running = asyncio.create_task(self.sending.pay(payment))
        await asyncio.sleep(0)
        return running


PREIMAGE = bytes(range(32))


def invoice() -> OutgoingPayment:
    return OutgoingPayment(
        payment_hash=sha256(PREIMAGE),
        source=US,
        destination=PEER,
        amount_msat=5_000,
        max_fee_msat=0,
        max_parts=1,
        deadline_s=60.0,
        final_expiry_delta=18,
        payment_secret=bytes(32),
    )
