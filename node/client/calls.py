"""The typed calls, declared once for the blocking and the asynchronous client.

A declaration has no body. Only the arguments that are given are sent, so the defaults that apply are the node's.
"""
# mypy: disable-error-code="empty-body"

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from functools import wraps
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

import msgspec

from node.client import results as r
from node.rpc.errors import UnexpectedAnswer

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


class TypedCall(Generic[P, T]):
    """A method that blocks on `BlockingCalls`, and is a coroutine function on `AsyncCalls`."""

    def __init__(self, declared: Callable[Concatenate[Any, P], T]) -> None:
        self.declared = declared
        self.__doc__ = declared.__doc__
        name, signature = declared.__name__, inspect.signature(declared)

        def given(*args: Any, **kwargs: Any) -> dict[str, Any]:
            return dict(list(signature.bind(None, *args, **kwargs).arguments.items())[1:])

        def result(answer: object) -> Any:
            return None if (kind := signature.return_annotation) is None else converted(name, answer, kind)

        @wraps(declared)
        def blocking(client: Any, /, *args: Any, **kwargs: Any) -> Any:
            return result(client.call(name, **given(*args, **kwargs)))

        @wraps(declared)
        async def asynchronous(client: Any, /, *args: Any, **kwargs: Any) -> Any:
            return result(await client.call(name, **given(*args, **kwargs)))

        self._blocking, self._asynchronous = blocking, asynchronous

    @overload
    def __get__(self, client: None, owner: type) -> Self: ...
    @overload
    def __get__(self, client: "AsyncCalls", owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, client: "BlockingCalls", owner: type) -> Callable[P, T]: ...
    def __get__(self, client: object, owner: type) -> object:
        if client is None:
            return self
        method: Any = self._asynchronous if isinstance(client, AsyncCalls) else self._blocking
        return method.__get__(client, owner)


class Calls:
    """Names and arguments are those of the HTTP API."""

    @TypedCall
    def getinfo(self) -> r.Info:
        """Return the node's identity, chain state and totals."""

    @TypedCall
    def alarms(self) -> list[r.Alarm]:
        """List conditions that need the operator's attention."""

    @TypedCall
    def peers(self) -> list[r.Peer]:
        """List peers that are connected or have channels."""

    @TypedCall
    def connect(self, node_id: str, address: str = "", *, persistent: bool = False) -> r.Connected:
        """Connect to a peer. `node_id` may be ID@HOST:PORT."""

    @TypedCall
    def disconnect(self, node_id: str) -> None:
        """Disconnect a peer."""

    @TypedCall
    def channels(self, node_id: str | None = None) -> list[r.Channel]:
        """List channels, optionally those of one peer."""

    @TypedCall
    def open(
        self,
        node_id: str,
        funding_sat: int | None,
        *,
        push_msat: int = 0,
        announce: bool = True,
        channel_type: str | None = None,
        scid_alias: bool = False,
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        options: dict[str, Any] | None = None,
        zero_conf: bool = False,
    ) -> r.Opened:
        """Open a channel with a connected peer."""

    @TypedCall
    def close(
        self,
        channel_id: str,
        *,
        feerate_per_kw: int | None = None,
        address: str | None = None,
        max_feerate_per_kw: int | None = None,
    ) -> r.Closing:
        """Start a cooperative close of a channel."""

    @TypedCall
    def forceclose(self, channel_id: str, *, reason: str = "closed by the operator") -> r.Closing:
        """Force close a channel."""

    @TypedCall
    def invoice(
        self,
        amount_msat: int | None,
        description: str = "",
        *,
        expiry_s: int = 3_600,
        preimage: str | None = None,
        hold: bool = False,
        payment_hash: str | None = None,
        description_hash: str | None = None,
        min_final_cltv_expiry_delta: int | None = None,
        private: bool = False,
        route_hints: list[list[dict[str, Any]]] | None = None,
        fallback_address: str | None = None,
    ) -> r.NewInvoice:
        """Create a BOLT 11 invoice, or with `hold` a hold invoice."""

    @TypedCall
    def received(self, payment_hash: str | None = None, *, payment_secret: str | None = None) -> r.Invoice:
        """Look up an invoice or a received keysend."""

    @TypedCall
    def invoices(
        self,
        *,
        state: str | None = None,
        after: int | None = None,
        before: int | None = None,
        count: int = 10_000,
    ) -> list[r.Invoice]:
        """List invoices, newest first; with `after`, oldest first."""

    @TypedCall
    def settle(self, preimage: str) -> r.Invoice:
        """Settle a hold invoice."""

    @TypedCall
    def cancel(self, payment_hash: str) -> r.Invoice:
        """Cancel an unpaid invoice."""

    @TypedCall
    def decode(self, bolt11: str) -> r.DecodedInvoice:
        """Decode a BOLT 11 invoice."""

    @TypedCall
    def pay(
        self,
        bolt11: str,
        *,
        amount_msat: int | None = None,
        max_fee_msat: int | None = None,
        max_parts: int = 8,
        timeout_s: float = 60.0,
        out_channel: str | None = None,
        in_channel: str | None = None,
        key: str = "",
        attempt_id: str = "",
        custom_records: dict[str, str] | None = None,
    ) -> r.PaymentResult:
        """Pay an invoice and wait for the outcome. A payment that was tried and failed raises nothing."""

    @TypedCall
    def keysend(
        self,
        node_id: str,
        amount_msat: int,
        *,
        max_fee_msat: int | None = None,
        timeout_s: float = 60.0,
        preimage: str | None = None,
        key: str = "",
        attempt_id: str = "",
        custom_records: dict[str, str] | None = None,
    ) -> r.PaymentResult:
        """Pay a node without an invoice, as `pay` does."""

    @TypedCall
    def createoffer(
        self,
        amount_msat: int | None = None,
        description: str = "",
        *,
        issuer: str = "",
        expiry_s: int | None = None,
        quantity_max: int | None = None,
        blinded: bool | None = None,
    ) -> r.Offer:
        """Create a BOLT 12 offer, which can be paid any number of times."""

    @TypedCall
    def offer(self, offer_id: str) -> r.Offer:
        """Look up one of the node's offers."""

    @TypedCall
    def offers(
        self, *, after: int | None = None, before: int | None = None, count: int = 1_000
    ) -> list[r.Offer]:
        """List the node's offers, ordered as `invoices` are."""

    @TypedCall
    def offerqr(self, offer_id: str) -> r.QrCode:
        """Return the QR code of one of the node's offers."""

    @TypedCall
    def disableoffer(self, offer_id: str) -> r.Offer:
        """Refuse all further payments of an offer."""

    @TypedCall
    def decodebolt12(self, bolt12: str) -> r.DecodedBolt12:
        """Decode a BOLT 12 offer, refund, invoice request or invoice."""

    @TypedCall
    def fetchinvoice(
        self,
        offer: str,
        *,
        amount_msat: int | None = None,
        quantity: int | None = None,
        payer_note: str = "",
        timeout_s: float = 30.0,
    ) -> r.DecodedBolt12:
        """Request an invoice for an offer; `pay` pays its `bolt12`."""

    @TypedCall
    def payoffer(
        self,
        offer: str,
        *,
        amount_msat: int | None = None,
        quantity: int | None = None,
        payer_note: str = "",
        max_fee_msat: int | None = None,
        max_parts: int = 8,
        timeout_s: float = 60.0,
        key: str = "",
        attempt_id: str = "",
    ) -> r.OfferPaymentResult:
        """Pay an offer, as `pay` does. Each call is a new payment: retry only with the same `key`."""

    @TypedCall
    def createrefund(
        self,
        amount_msat: int,
        description: str,
        *,
        issuer: str = "",
        expiry_s: int = 3_600,
        max_fee_msat: int | None = None,
        blinded: bool | None = None,
        signed: bool = False,
        key: str = "",
    ) -> r.Refund:
        """Create a BOLT 12 refund, which the node pays once, to whoever claims it first."""

    @TypedCall
    def refunds(
        self, *, after: int | None = None, before: int | None = None, count: int = 1_000
    ) -> list[r.Refund]:
        """List the node's refunds, ordered as `invoices` are."""

    @TypedCall
    def disablerefund(self, refund_id: str) -> r.Refund:
        """Disable a refund. A payment that has begun goes on."""

    @TypedCall
    def claimrefund(self, refund: str, *, timeout_s: float = 60.0) -> r.RefundClaim:
        """Claim somebody else's refund, and wait to be paid."""

    @TypedCall
    def payment(self, payment_hash: str) -> r.Payment:
        """Look up an outgoing payment."""

    @TypedCall
    def payments(
        self, *, after: int | None = None, before: int | None = None, count: int = 10_000
    ) -> list[r.Payment]:
        """List outgoing payments, ordered as `invoices` are."""

    @TypedCall
    def forwards(
        self,
        *,
        failed: bool = False,
        after: int | None = None,
        before: int | None = None,
        count: int = 10_000,
        skip: int = 0,
        in_channels: Sequence[str] | None = None,
        out_channels: Sequence[str] | None = None,
    ) -> list[r.Forward]:
        """List settled forwards, or failed ones."""

    @TypedCall
    def lsp_orders(self, *, state: str = "", node_id: str = "") -> list[r.LspOrder]:
        """List the channels that wallets have ordered by LSPS1 or LSPS2, newest first."""

    @TypedCall
    def lsp_invoice(
        self,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int,
        *,
        description: str = "",
        expiry_s: int = 3_600,
        token: str = "",
    ) -> r.JitInvoice:
        """Create an invoice whose payment has a connected LSP open a JIT channel to this node (LSPS2)."""

    @TypedCall
    def wallet(self) -> r.Balance:
        """Return the on-chain balance."""

    @TypedCall
    def stress(
        self, *, feerate_per_kw: int | None = None, node_id: str | None = None, cached: bool = False
    ) -> r.Stress:
        """Forecast the fees and losses of force-closing all channels, or one peer's, at a feerate."""

    @TypedCall
    def newaddress(
        self, *, address_type: str = "bech32", change: bool = False, unused: bool = False
    ) -> r.Address:
        """Return a new on-chain address."""

    @TypedCall
    def withdraw(
        self,
        address: str,
        amount_sat: int | None = None,
        *,
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        label: str = "",
    ) -> r.Withdrawal:
        """Send on-chain funds. Without `amount_sat`, send all but the anchor reserve."""


class BlockingCalls(Calls, ABC):
    """The typed calls, for whoever implements `call`."""

    @abstractmethod
    def call(self, name: str, /, **arguments: Any) -> Any: ...


class AsyncCalls(Calls, ABC):
    """The same, as coroutines."""

    @abstractmethod
    async def call(self, name: str, /, **arguments: Any) -> Any: ...
