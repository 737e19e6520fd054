"""Routes BOLT 12 onion messages and invoice payments to our offers, refunds and pending requests."""

from collections.abc import Callable

from node.backend.books.books import Books
from node.backend.channels.channels import Channels
from node.backend.offers.claiming import Claiming
from node.backend.offers.exchanges import Exchanges
from node.backend.offers.front_door import FrontDoor
from node.backend.offers.issuing import Issuing
from node.backend.offers.parts import Parts
from node.backend.offers.reach import Reach
from node.backend.offers.refunding import Refunding
from node.backend.payments.receiving import Received, Receiving
from node.backend.payments.sending import Sending
from node.backend.peers.messenger import Messenger
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.errors import Refused
from node.gossip.graph import Graph
from node.payment.bolt12 import origin
from node.payment.bolt12.keyring import Keyring
from node.payment.onion_messages import Delivered
from node.runtime.runtime import Runtime
from node.wire.bolt12 import INVOICE, INVOICE_ERROR, INVOICE_REQUEST


class Offers:
    """Implements `receiving.Bolt12Handler`."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        books: Books,
        receiving: Receiving,
        sending: Sending,
        messenger: Messenger,
        channels: Channels,
        graph: Graph,
        node_secret: bytes,
        check_chain: Callable[[], None],
    ) -> None:
        keyring = Keyring(node_secret)
        self._channels = channels
        self._graph = graph
        self.parts = Parts(
            runtime,
            journal,
            store,
            books,
            receiving,
            sending,
            messenger,
            Exchanges(runtime, messenger),
            FrontDoor(runtime, messenger, keyring),
            keyring,
            graph.chain_hash,
            check_chain,
        )
        self.issuing = Issuing(self.parts)
        self.refunding = Refunding(self.parts)
        self.claiming = Claiming(self.parts)
        messenger.listen(INVOICE_REQUEST, self.issuing.answer)
        messenger.listen(INVOICE, self._invoice)
        messenger.listen(INVOICE_ERROR, self._error)

    def load(self, store: Store) -> None:
        self.issuing.shelf.load()
        self.refunding.shelf.load()

    def restored(self) -> Statements:
        return self.refunding.restored()

    def reach(self) -> Reach:
        return Reach(self._channels, self.parts.messenger.ways, self._graph)

    def sweep(self) -> None:
        self.parts.door.sweep()

    def _invoice(self, message: Delivered) -> None:
        if not self.parts.exchanges.take(message):
            self.refunding.take(message)

    def _error(self, message: Delivered) -> None:
        if not self.parts.exchanges.take(message):
            raise Refused("nothing waits for this invoice_error")

    def describe(self, data: bytes) -> str | None:
        found = origin.decode(data)
        return found.text if found.is_refund else self.issuing.description(found.id)

    def hides_us(self, data: bytes) -> bool:
        found = origin.decode(data)
        return not found.is_refund and self.issuing.is_blinded(found.id)

    def paid(self, row: Received) -> None:
        self.parts.door.attempts.paid(row.payment_hash)
        found = origin.decode(row.origin)
        if found.is_refund:
            self.claiming.was_paid(row.payment_hash)
        else:
            self.issuing.count(found.id, row.received_msat)
