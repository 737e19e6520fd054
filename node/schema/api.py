"""The whole API: every declared call, and typed methods over any transport."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from typing import Any

from node.schema.accounting import AccountingCalls
from node.schema.admission import AdmissionCalls
from node.schema.backup import BackupCalls
from node.schema.call import AsyncTransport, BlockingTransport, Declaration, Permission
from node.schema.channels import ChannelCalls
from node.schema.closing import ClosingCalls
from node.schema.cluster import ClusterCalls
from node.schema.events import EventCalls
from node.schema.forwards import ForwardCalls
from node.schema.graph import GraphCalls
from node.schema.invoices import InvoiceCalls
from node.schema.lsp import LspCalls
from node.schema.offers import OfferCalls
from node.schema.opening import OpeningCalls
from node.schema.payments import PaymentCalls
from node.schema.peers import PeerCalls
from node.schema.profit import ProfitCalls
from node.schema.routes import RouteCalls
from node.schema.signing import SigningCalls
from node.schema.splicing import SplicingCalls
from node.schema.status import StatusCalls
from node.schema.towers import TowerCalls
from node.schema.transactions import TransactionCalls
from node.schema.wallet import WalletCalls


class Calls(
    StatusCalls,
    ClusterCalls,
    PeerCalls,
    ChannelCalls,
    OpeningCalls,
    AdmissionCalls,
    SplicingCalls,
    ClosingCalls,
    InvoiceCalls,
    PaymentCalls,
    RouteCalls,
    GraphCalls,
    ForwardCalls,
    OfferCalls,
    WalletCalls,
    TransactionCalls,
    SigningCalls,
    AccountingCalls,
    ProfitCalls,
    BackupCalls,
    TowerCalls,
    LspCalls,
    EventCalls,
):
    """The declarations of all subjects in one namespace. It has no state and no code."""


def calls_of(subject: type) -> dict[str, Declaration]:
    return {name: each for name, each in vars(subject).items() if isinstance(each, Declaration)}


SUBJECTS = Calls.__bases__
CALLS = {name: each for subject in SUBJECTS for name, each in calls_of(subject).items()}


def calls_with(*permissions: Permission) -> frozenset[str]:
    return frozenset(name for name, each in CALLS.items() if each.permission in permissions)


def is_read_only(name: str) -> bool:
    """False for a name that is no call."""
    return name in CALLS and CALLS[name].permission is Permission.READ


class BlockingApi(Calls, BlockingTransport):
    """Typed calls over functions that take a call's name and keyword arguments. Results stay plain JSON."""

    def __init__(self, call: Callable[..., Any], stream: Callable[..., Generator[Any]] | None = None) -> None:
        self._call, self._stream = call, stream

    def call(self, name: str, /, **arguments: Any) -> Any:
        return self._call(name, **arguments)

    def stream(self, name: str, /, **arguments: Any) -> Generator[Any]:
        assert self._stream is not None, "this transport has no streams"
        return self._stream(name, **arguments)


class AsyncApi(Calls, AsyncTransport):
    """As `BlockingApi`, over coroutine functions."""

    def __init__(
        self, call: Callable[..., Awaitable[Any]], stream: Callable[..., AsyncGenerator[Any]] | None = None
    ) -> None:
        self._call, self._stream = call, stream

    async def call(self, name: str, /, **arguments: Any) -> Any:
        return await self._call(name, **arguments)

    def stream(self, name: str, /, **arguments: Any) -> AsyncGenerator[Any]:
        assert self._stream is not None, "this transport has no streams"
        return self._stream(name, **arguments)
