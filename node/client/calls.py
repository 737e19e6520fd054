"""The client's typed calls: every call of `node.schema`, the most used ones with a result object."""
# mypy: disable-error-code="assignment"

from functools import wraps
from inspect import signature
from typing import Any, ParamSpec, TypeVar, overload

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


@overload
def returning(call: Call[P, Any], kind: type[T]) -> Call[P, T]: ...
@overload
def returning(call: Call[P, Any], kind: None) -> Call[P, None]: ...
def returning(call: Call[P, Any], kind: object) -> Call[P, Any]:
    """The same call, with another type of result."""
    declared: Any = wraps(call.declared)(lambda: None)
    declared.__annotations__ = call.declared.__annotations__ | {"return": kind}
    declared.__signature__ = signature(call.declared).replace(return_annotation=kind)
    return ObjectCall(declared, call.permission)


class Calls(Declared):
    """The calls that are not listed here return their TypedDict. A test ties each result class to its TypedDict."""

    getinfo = returning(Declared.getinfo, r.Info)
    alarms = returning(Declared.alarms, list[r.Alarm])
    peers = returning(Declared.peers, list[r.Peer])
    connect = returning(Declared.connect, r.Connected)
    disconnect = returning(Declared.disconnect, None)
    channels = returning(Declared.channels, list[r.Channel])
    open = returning(Declared.open, r.Opened)
    close = returning(Declared.close, r.Closing)
    forceclose = returning(Declared.forceclose, r.Closing)
    invoice = returning(Declared.invoice, r.NewInvoice)
    received = returning(Declared.received, r.Invoice)
    invoices = returning(Declared.invoices, list[r.Invoice])
    settle = returning(Declared.settle, r.Invoice)
    cancel = returning(Declared.cancel, r.Invoice)
    decode = returning(Declared.decode, r.DecodedInvoice)
    pay = returning(Declared.pay, r.PaymentResult)
    keysend = returning(Declared.keysend, r.PaymentResult)
    createoffer = returning(Declared.createoffer, r.Offer)
    offer = returning(Declared.offer, r.Offer)
    offers = returning(Declared.offers, list[r.Offer])
    offerqr = returning(Declared.offerqr, r.QrCode)
    disableoffer = returning(Declared.disableoffer, r.Offer)
    decodebolt12 = returning(Declared.decodebolt12, r.DecodedBolt12)
    fetchinvoice = returning(Declared.fetchinvoice, r.DecodedBolt12)
    payoffer = returning(Declared.payoffer, r.OfferPaymentResult)
    createrefund = returning(Declared.createrefund, r.Refund)
    refunds = returning(Declared.refunds, list[r.Refund])
    disablerefund = returning(Declared.disablerefund, r.Refund)
    claimrefund = returning(Declared.claimrefund, r.RefundClaim)
    payment = returning(Declared.payment, r.Payment)
    payments = returning(Declared.payments, list[r.Payment])
    forwards = returning(Declared.forwards, list[r.Forward])
    lsp_orders = returning(Declared.lsp_orders, list[r.LspOrder])
    lsp_invoice = returning(Declared.lsp_invoice, r.JitInvoice)
    wallet = returning(Declared.wallet, r.Balance)
    stress = returning(Declared.stress, r.Stress)
    newaddress = returning(Declared.newaddress, r.Address)
    withdraw = returning(Declared.withdraw, r.Withdrawal)


class BlockingCalls(Calls, BlockingTransport):
    """The typed calls, for a class that implements `call` and `stream`."""


class AsyncCalls(Calls, AsyncTransport):
    """The same, as coroutines."""
