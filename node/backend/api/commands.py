"""Dispatches API calls to their handlers. The HTTP server, the simulator and the tests all come through here."""

from collections.abc import Sequence
from typing import Any

from node.backend.api.handlers.accounting import AccountingHandlers
from node.backend.api.handlers.admission import AdmissionHandlers
from node.backend.api.handlers.attempts import AttemptHandlers
from node.backend.api.handlers.backup import BackupHandlers
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.channels import ChannelHandlers
from node.backend.api.handlers.closing import ClosingHandlers
from node.backend.api.handlers.cluster import ClusterHandlers
from node.backend.api.handlers.events import EventHandlers
from node.backend.api.handlers.forwards import ForwardHandlers
from node.backend.api.handlers.graph import GraphHandlers
from node.backend.api.handlers.invoices import InvoiceHandlers
from node.backend.api.handlers.lsp import LspHandlers
from node.backend.api.handlers.members import MemberHandlers
from node.backend.api.handlers.offers import OfferHandlers
from node.backend.api.handlers.opening import OpeningHandlers
from node.backend.api.handlers.payments import PaymentHandlers
from node.backend.api.handlers.peers import PeerHandlers
from node.backend.api.handlers.profit import ProfitHandlers
from node.backend.api.handlers.routes import RouteHandlers
from node.backend.api.handlers.signing import SigningHandlers
from node.backend.api.handlers.splicing import SplicingHandlers
from node.backend.api.handlers.status import StatusHandlers
from node.backend.api.handlers.towers import TowerHandlers
from node.backend.api.handlers.transactions import TransactionHandlers
from node.backend.api.handlers.wallet import WalletHandlers
from node.backend.api.payer import Payer
from node.backend.node import Node
from node.schema.api import CALLS, Calls, calls_with
from node.schema.call import Dispatcher, Permission

SUBJECTS: tuple[type[Handlers], ...] = (
    AccountingHandlers,
    AdmissionHandlers,
    AttemptHandlers,
    BackupHandlers,
    ChannelHandlers,
    ClosingHandlers,
    ClusterHandlers,
    EventHandlers,
    ForwardHandlers,
    GraphHandlers,
    InvoiceHandlers,
    LspHandlers,
    MemberHandlers,
    OfferHandlers,
    OpeningHandlers,
    PaymentHandlers,
    PeerHandlers,
    ProfitHandlers,
    RouteHandlers,
    SigningHandlers,
    SplicingHandlers,
    StatusHandlers,
    TowerHandlers,
    TransactionHandlers,
    WalletHandlers,
)
HANDLERS = {name: subject for subject in SUBJECTS for name in vars(subject) if not name.startswith("_")}
# Arguments that reach a text column; `node_id` may end in an address. All other text is stored as bytes.
STORED_AS_TEXT = ("label", "key", "address", "node_id", "name")
READS = calls_with(Permission.READ)


class Commands(Calls, Dispatcher):
    """The API of one backend, with a typed method for each declared call. A call raises Refused for the user."""

    def __init__(self, node: Node, payer: Payer | None = None) -> None:
        self._node = node
        self._payer = payer or Payer(node)

    async def call(self, name: str, /, **arguments: Any) -> Any:
        """A handler gets every argument: the declaration has the defaults."""
        for field in STORED_AS_TEXT:
            if isinstance(text := arguments.get(field), str):
                self._node.store.check_text(field, text)
        handler = getattr(HANDLERS[name](self._node, self._payer), name)
        return await handler(**CALLS[name].defaults | arguments)

    def _ways_in(self) -> Sequence[object]:
        """The channels that can be the last hop of a route hint or a blinded path. Tests wait for these."""
        return Handlers(self._node, self._payer)._inbound_hops()  # noqa: SLF001 - a public name there would be a call
