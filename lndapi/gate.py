"""Authorizes each call by its macaroon, and limits the number of long-running calls."""

import asyncio
import string
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lndapi.bakery import Bakery
from lndapi.calls import Call
from lndapi.errors import Code, Failed, wrong
from lndapi.macaroon import Caller
from lndapi.node import Node, now_s
from lndapi.permissions import allows
from node.runtime import logs

WRONG_MACAROON_S = 1.0  # delay after each wrong macaroon, against guessing

# Each kind of long call has its own limit, over REST and gRPC together. The servers have room for all, and for more.
MAX_PAYMENTS = 2_048  # calls that wait for the payment that they began
MAX_WATCHES = 2_048  # streams about one invoice or payment
MAX_SUBSCRIPTIONS = 128  # all other endless streams: a console has about ten
MAX_CHANNEL_STREAMS = 100  # that wait for an open or a close to confirm
MAX_SHORT_CALLS = 256
MAX_CALLS = MAX_PAYMENTS + MAX_WATCHES + MAX_SUBSCRIPTIONS + MAX_CHANNEL_STREAMS + MAX_SHORT_CALLS

log = logs.get("gate")


class Gate:
    def __init__(self, bakery: Bakery) -> None:
        self._bakery = bakery
        self._open = Counter[str]()

    async def admit(self, node: Node, call: Call, text: str, host: str) -> Node:
        """`node` for this caller. `text`: the macaroon in hex. Raises Failed, with LND's texts."""
        if not call.permissions:
            return node._replace(client_host=host, held=frozenset())
        if not text:
            raise wrong("expected 1 macaroon, got 0")
        try:
            held = self._bakery.permissions(_unhexed(text), Caller(now_s(), host))
        except Failed:
            log.warning("wrong_macaroon", call=call.name, address=host)
            await asyncio.sleep(WRONG_MACAROON_S)
            raise
        if not allows(held, call.uri, call.permissions):
            raise wrong("permission denied")
        return node._replace(client_host=host, held=held)

    @contextmanager
    def place(self, call: Call) -> Iterator[None]:
        """Hold a slot for as long as the call lasts. Raises LndError if too many of its kind are open."""
        kind, most = _kind(call)
        if self._open[kind] >= most:
            raise Failed(Code.RESOURCE_EXHAUSTED, f"{most} {kind} are open; retry when one has ended")
        self._open[kind] += 1
        try:
            yield
        finally:
            self._open[kind] -= 1


def _kind(call: Call) -> tuple[str, int]:
    match call.name:
        case "SendPaymentV2" | "SendToRouteV2" | "EstimateRouteFee":
            return "payment calls", MAX_PAYMENTS
        case "SubscribeSingleInvoice" | "TrackPaymentV2":
            return "streams for single invoices and payments", MAX_WATCHES
        case "OpenChannel" | "CloseChannel":
            return "streams for opens and closes", MAX_CHANNEL_STREAMS
        case _:
            return ("subscriptions", MAX_SUBSCRIPTIONS) if call.streams else ("calls", MAX_CALLS)


def _unhexed(text: str) -> bytes:
    """Raises Failed."""
    try:
        return bytes.fromhex(text)
    except ValueError as error:
        bad = next((letter for letter in text if letter not in string.hexdigits), "")
        why = f"invalid byte: U+{ord(bad):04X} {bad!a}" if bad else "odd length hex string"
        raise wrong(f"encoding/hex: {why}") from error
