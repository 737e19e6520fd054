"""The client's typed calls: every call of `node.schema`, the most used ones with a result object."""
# mypy: disable-error-code="assignment"

from collections.abc import Callable
from functools import wraps
from inspect import signature
from typing import Any, ParamSpec, TypeVar

import msgspec

from node.client import results as r
from node.rpc.errors import UnexpectedAnswer
from node.schema.api import Calls as Declared
from node.schema.call import AsyncTransport, BlockingTransport, Call

P = ParamSpec("P")
T = TypeVar("T")


def converted(name: str, answer: object, kind: type[T]) -> T:
    """Raises UnexpectedAnswer."""
    try:
        return msgspec.convert(answer, kind)
    except msgspec.ValidationError as error:
        raise UnexpectedAnswer(
            f"{name}: unexpected answer: {error}; if the node is of an older release, upgrade it or use `call`"
        ) from error


class ObjectCall(Call[P, T]):
    """A call whose answer is converted to its return annotation."""

    def result(self, answer: Any) -> Any:
        kind = self.signature.return_annotation
        return None if kind is None else converted(self.name, answer, kind)


def returning(kind: type[T]) -> Callable[[Call[P, Any]], Call[P, T]]:
    """Makes the same call, with another type of result."""
    result = None if kind is type(None) else kind

    def convert(call: Call[P, Any]) -> Call[P, T]:
        declared: Any = wraps(call.declared)(lambda: None)
        declared.__annotations__ = call.declared.__annotations__ | {"return": result}
        declared.__signature__ = signature(call.declared).replace(return_annotation=result)
        return ObjectCall(declared, call.permission)

    return convert


class TypedCalls(Declared):
    """The calls that are not listed here return their TypedDict. A test ties each result class to its TypedDict."""

    getinfo = returning(r.Info)(Declared.getinfo)
    alarms = returning(list[r.Alarm])(Declared.alarms)
    peers = returning(list[r.Peer])(Declared.peers)
    connect = returning(r.Connected)(Declared.connect)
    disconnect = returning(type(None))(Declared.disconnect)
    channels = returning(list[r.Channel])(Declared.channels)
    open = returning(r.Opened)(Declared.open)
    splice = returning(r.Spliced)(Declared.splice)
    bumpsplice = returning(r.Spliced)(Declared.bumpsplice)
    close = returning(r.Closing)(Declared.close)
    forceclose = returning(r.Closing)(Declared.forceclose)
    invoice = returning(r.NewInvoice)(Declared.invoice)
    received = returning(r.Invoice)(Declared.received)
    invoices = returning(list[r.Invoice])(Declared.invoices)
    settle = returning(r.Invoice)(Declared.settle)
    cancel = returning(r.Invoice)(Declared.cancel)
    decode = returning(r.DecodedInvoice)(Declared.decode)
    pay = returning(r.PaymentResult)(Declared.pay)
    keysend = returning(r.PaymentResult)(Declared.keysend)
    createoffer = returning(r.Offer)(Declared.createoffer)
    offer = returning(r.Offer)(Declared.offer)
    offers = returning(list[r.Offer])(Declared.offers)
    offerqr = returning(r.QrCode)(Declared.offerqr)
    disableoffer = returning(r.Offer)(Declared.disableoffer)
    decodebolt12 = returning(r.DecodedBolt12)(Declared.decodebolt12)
    fetchinvoice = returning(r.DecodedBolt12)(Declared.fetchinvoice)
    payoffer = returning(r.OfferPaymentResult)(Declared.payoffer)
    createrefund = returning(r.Refund)(Declared.createrefund)
    refunds = returning(list[r.Refund])(Declared.refunds)
    disablerefund = returning(r.Refund)(Declared.disablerefund)
    claimrefund = returning(r.RefundClaim)(Declared.claimrefund)
    payment = returning(r.Payment)(Declared.payment)
    payments = returning(list[r.Payment])(Declared.payments)
    forwards = returning(list[r.Forward])(Declared.forwards)
    lsp_orders = returning(list[r.LspOrder])(Declared.lsp_orders)
    lsp_invoice = returning(r.JitInvoice)(Declared.lsp_invoice)
    wallet = returning(r.Balance)(Declared.wallet)
    stress = returning(r.Stress)(Declared.stress)
    newaddress = returning(r.Address)(Declared.newaddress)
    withdraw = returning(r.Withdrawal)(Declared.withdraw)


class BlockingCalls(TypedCalls, BlockingTransport):
    """The typed calls, for a class that implements `call` and `stream`."""


class AsyncCalls(TypedCalls, AsyncTransport):
    """The same, as coroutines."""
