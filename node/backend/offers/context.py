"""The parts of the backend that the BOLT 12 code depends on."""

from collections.abc import Callable
from typing import NamedTuple

from node.backend.books.books import Accounting
from node.backend.offers.exchanges import OnionExchanges
from node.backend.offers.inbound_gate import OfferMessageGate
from node.backend.payments.receiving import PaymentReceiver
from node.backend.payments.sending import PaymentSender
from node.backend.peers.messenger import OnionMessenger
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.errors import Refused
from node.payment.bolt12 import invoice, origin
from node.payment.bolt12.keyring import OfferKeys
from node.payment.bolt12.request import InvoiceRequest
from node.runtime.runtime import Runtime


class Bolt12Context(NamedTuple):
    runtime: Runtime
    journal: Journal
    store: Store
    books: Accounting
    receiving: PaymentReceiver
    sending: PaymentSender
    messenger: OnionMessenger
    exchanges: OnionExchanges
    gate: OfferMessageGate
    keyring: OfferKeys
    chain_hash: bytes
    check_chain: Callable[[], None]  # raises Refused while no HTLC may be offered

    def invoice(
        self, asked: InvoiceRequest, amount_msat: int, secret: bytes, *, is_hidden: bool
    ) -> tuple[bytes, bytes]:
        """The payment hash and the TLV stream of a new invoice. Nothing is stored. Raises Refused."""
        # bolt12.invoice_writer.other_ways: the preimage follows from the path_id
        named = [path.first_node_id for path in asked.fields.offer_paths or ()] if is_hidden else None
        issued = self.receiving.blinded_invoice(
            amount_msat, invoice.DEFAULT_EXPIRY_S, origin.encode(asked), hidden=is_hidden, named=named
        )
        if is_hidden and any(path.first_node_id == self.keyring.node_id for path in issued.paths):
            # else a request for an amount that no channel carries would have us name ourselves
            raise Refused("no channel peer can take a blinded payment of this amount")
        return issued.payment_hash, invoice.write(
            asked,
            secret=secret,
            amount_msat=amount_msat,
            payment_hash=issued.payment_hash,
            created_at_s=issued.created_at_s,
            expiry_s=issued.expiry_s,
            paths=issued.paths,
            payinfos=issued.payinfos,
        )
