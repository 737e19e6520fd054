"""The node as an LSPS2 client: invoices whose HTLCs may arrive short by the fee that we agreed to."""

from msgspec.structs import replace

from node.backend.channels.channels import ChannelRegistry
from node.backend.payments.interceptor import HeldForward
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import LSP_PURCHASES, LspPurchaseRow
from node.payment import relay


class JitPurchases:
    def __init__(self, journal: Journal, channels: ChannelRegistry, htlcs: HtlcSwitch) -> None:
        self._journal = journal
        self._channels = channels
        self._htlcs = htlcs
        self._by_hash: dict[bytes, LspPurchaseRow] = {}  # no more than there are open invoices

    def load(self, store: Store) -> None:
        self._by_hash = {row.payment_hash: row for row in LSP_PURCHASES.all.read(store)}

    def add(self, row: LspPurchaseRow) -> None:
        self._by_hash[row.payment_hash] = row
        self._journal.write(LSP_PURCHASES.put, *row)

    def prune(self, now_s: float) -> None:
        for row in [each for each in self._by_hash.values() if each.expires_s < now_s]:
            del self._by_hash[row.payment_hash]
            self._journal.write(LSP_PURCHASES.delete, row.payment_hash)

    def take(self, held: HeldForward) -> bool:
        """Accept an HTLC that is short of its onion's amount, if the difference is the agreed fee."""
        htlc, extra_msat = held.htlc, held.effect.htlc.extra_fee_msat
        bought = self._by_hash.get(htlc.payment_hash)
        if (
            bought is None
            or bought.node_id != held.record.node_id
            or held.opened.payload.payment_data is None
        ):
            return False
        channels = (record.channel for record in self._channels.of_peer(bought.node_id))
        parts = [h for ch in channels for h in ch.received.values() if h.payment_hash == htlc.payment_hash]
        # blip52.client.fee
        if sum(each.extra_fee_msat for each in parts if each.resolution is None) > bought.fee_msat:
            return False
        whole = replace(htlc, amount_msat=htlc.amount_msat + extra_msat)
        decision = relay.decide(whole, held.opened, self._htlcs.late_height, lambda *_: ())
        if not isinstance(decision, relay.FinalHopDecision) or decision.payload.keysend_preimage is not None:
            return False
        self._htlcs.payee.part_arrived(htlc, decision)
        return True
