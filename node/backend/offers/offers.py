"""Routes BOLT 12 onion messages and invoice payments to our offers, refunds and pending requests."""

from collections.abc import Callable

from node.backend.books.books import Accounting
from node.backend.channels.channels import ChannelRegistry
from node.backend.offers.claiming import RefundClaimer
from node.backend.offers.context import Bolt12Context
from node.backend.offers.exchanges import OnionExchanges
from node.backend.offers.inbound_gate import OfferMessageGate
from node.backend.offers.issuing import OfferIssuer
from node.backend.offers.reachability import OfferReachability
from node.backend.offers.refunding import RefundPayer
from node.backend.payments.receiving import InvoiceRecord, PaymentReceiver
from node.backend.payments.sending import PaymentSender
from node.backend.peers.messenger import OnionMessenger
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.errors import Refused
from node.gossip.graph import NetworkGraph
from node.payment.bolt12 import origin
from node.payment.bolt12.keyring import OfferKeys
from node.payment.onion_messages import ReceivedOnionMessage
from node.runtime.runtime import Runtime
from node.wire.bolt12 import INVOICE, INVOICE_ERROR, INVOICE_REQUEST


class Bolt12Service:
    """Implements `receiving.Bolt12Handler`."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        books: Accounting,
        receiving: PaymentReceiver,
        sending: PaymentSender,
        messenger: OnionMessenger,
        channels: ChannelRegistry,
        graph: NetworkGraph,
        node_secret: bytes,
        check_chain: Callable[[], None],
    ) -> None:
        keyring = OfferKeys(node_secret)
        self._channels = channels
        self._graph = graph
        self.parts = Bolt12Context(
            runtime,
            journal,
            store,
            books,
            receiving,
            sending,
            messenger,
            OnionExchanges(runtime, messenger),
            OfferMessageGate(runtime, messenger, keyring),
            keyring,
            graph.chain_hash,
            check_chain,
        )
        self.issuing = OfferIssuer(self.parts)
        self.refunding = RefundPayer(self.parts)
        self.claiming = RefundClaimer(self.parts)
        messenger.listen(INVOICE_REQUEST, self.issuing.answer)
        messenger.listen(INVOICE, self._invoice)
        messenger.listen(INVOICE_ERROR, self._error)

    def load(self, store: Store) -> None:
        self.issuing.table.load()
        self.refunding.table.load()

    def restored(self) -> Statements:
        return self.refunding.restored()

    def reach(self) -> OfferReachability:
        return OfferReachability(self._channels, self.parts.messenger.ways, self._graph)

    def on_tick(self) -> None:
        self.parts.gate.on_tick()

    def _invoice(self, message: ReceivedOnionMessage) -> None:
        if not self.parts.exchanges.take(message):
            self.refunding.take(message)

    def _error(self, message: ReceivedOnionMessage) -> None:
        if not self.parts.exchanges.take(message):
            raise Refused("nothing waits for this invoice_error")

    def describe(self, data: bytes) -> str | None:
        found = origin.decode(data)
        return found.text if found.is_refund else self.issuing.description(found.id)

    def hides_us(self, data: bytes) -> bool:
        found = origin.decode(data)
        return not found.is_refund and self.issuing.is_blinded(found.id)

    def paid(self, row: InvoiceRecord) -> None:
        self.parts.gate.attempts.paid(row.payment_hash)
        found = origin.decode(row.origin)
        if found.is_refund:
            self.claiming.was_paid(row.payment_hash)
        else:
            self.issuing.count(found.id, row.received_msat)
