"""Authorizes each call by its macaroon, and limits the number of long-running calls."""

import asyncio
import string
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lndapi.bakery import MacaroonBakery
from lndapi.calls import RpcMethod
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.macaroon import CaveatContext
from lndapi.node import HandlerContext, now_s
from lndapi.permissions import allows
from node.runtime import logs

WRONG_MACAROON_S = 1.0  # delay after each wrong macaroon, against guessing

# Each kind of long call has its own limit, over REST and gRPC together. The servers allow the sum, plus short
# calls.
MAX_PAYMENTS = 2_048  # calls that wait for the payment that they began
MAX_WATCHES = 2_048  # streams about one invoice or payment
MAX_SUBSCRIPTIONS = 128  # all other endless streams: a console has about ten
MAX_CHANNEL_STREAMS = 100  # that wait for an open or a close to confirm
MAX_SHORT_CALLS = 256
MAX_CALLS = MAX_PAYMENTS + MAX_WATCHES + MAX_SUBSCRIPTIONS + MAX_CHANNEL_STREAMS + MAX_SHORT_CALLS

log = logs.get("gate")


class CallAuthorizer:
    def __init__(self, bakery: MacaroonBakery) -> None:
        self._bakery = bakery
        self._open = Counter[str]()

    async def admit(self, node: HandlerContext, call: RpcMethod, text: str, host: str) -> HandlerContext:
        """Check the macaroon (`text`, in hex), and return this caller's context. Raises LndError with LND's texts."""
        if not call.permissions:
            return node._replace(client_host=host, held=frozenset())
        if not text:
            raise request_error("expected 1 macaroon, got 0")
        try:
            held = self._bakery.permissions(_unhexed(text), CaveatContext(now_s(), host))
        except LndError:
            log.warning("wrong_macaroon", call=call.name, address=host)
            await asyncio.sleep(WRONG_MACAROON_S)
            raise
        if not allows(held, call.uri, call.permissions):
            raise request_error("permission denied")
        return node._replace(client_host=host, held=held)

    @contextmanager
    def place(self, call: RpcMethod) -> Iterator[None]:
        """Hold a slot for as long as the call lasts. Raises LndError if too many of its kind are open."""
        kind, most = _kind(call)
        if self._open[kind] >= most:
            raise LndError(GrpcCode.RESOURCE_EXHAUSTED, f"{most} {kind} are open; retry when one has ended")
        self._open[kind] += 1
        try:
            yield
        finally:
            self._open[kind] -= 1


def _kind(call: RpcMethod) -> tuple[str, int]:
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
    """Raises LndError."""
    try:
        return bytes.fromhex(text)
    except ValueError as error:
        bad = next((letter for letter in text if letter not in string.hexdigits), "")
        why = f"invalid byte: U+{ord(bad):04X} {bad!a}" if bad else "odd length hex string"
        raise request_error(f"encoding/hex: {why}") from error
