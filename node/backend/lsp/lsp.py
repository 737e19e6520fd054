"""The LSP: wires its parts together, and takes the HTLCs that concern its orders or offline clients."""

from node.backend.books.events import EventBus
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_service import ChainService
from node.backend.chain.splicer import Splicer
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.backend.graph.announcer import Announcer
from node.backend.lsp.jit import JitChannels
from node.backend.lsp.methods import LspsMethods
from node.backend.lsp.offline import OfflineHolds
from node.backend.lsp.order_channels import OrderChannelOpener
from node.backend.lsp.orders import LspOrderBook
from node.backend.lsp.prepaid import PrepaidChannels
from node.backend.lsp.purchases import JitPurchases
from node.backend.lsp.transport import LspsTransport
from node.backend.payments.interceptor import HeldForward
from node.backend.payments.receiving import PaymentReceiver
from node.backend.peers.switchboard import Switchboard
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.channel import effects as fx
from node.config.model import BackendConfig
from node.payment import relay
from node.payment.lsps.rpc import MESSAGE_TYPE
from node.runtime.runtime import Runtime
from node.wire.bolt4 import FailureMessage, FinalIncorrectHtlcAmount, TemporaryChannelFailure
from node.wire.ids import ChannelId

PRUNE_S = 30.0


class Lsp:
    """Implements `htlcs.LspHooks`. Orders are honoured even after their protocol is switched off."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        config: BackendConfig,
        node_secret: bytes,
        channels: ChannelRegistry,
        events: EventBus,
        switchboard: Switchboard,
        openings: ChannelOpener,
        splicer: Splicer,
        announcer: Announcer,
        htlcs: HtlcSwitch,
        receiving: PaymentReceiver,
        client: ChainClient,
        chain: ChainService,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._htlcs = htlcs
        settings, session_of = config.lsp, switchboard.session_of
        orders = self.orders = LspOrderBook(runtime, journal, channels, events, settings)
        supply = self._supply = OrderChannelOpener(
            runtime, client, channels, openings, splicer, orders, chain, settings
        )
        self.jit = JitChannels(runtime, switchboard, htlcs, announcer, orders, supply, chain, settings)
        self._prepaid = PrepaidChannels(runtime, session_of, htlcs, receiving, orders, supply, settings)
        self.holds = OfflineHolds(
            runtime, channels, switchboard, htlcs, events, announcer.lookup, settings.hold_s
        )
        self.purchases = JitPurchases(journal, channels, htlcs)
        self._methods = LspsMethods(runtime, config, node_secret, openings, orders, self._prepaid, chain)
        self.transport = LspsTransport(runtime, journal, session_of, self._methods.by_name)
        self._prune_s = 0.0
        switchboard.custom_messages.handlers[MESSAGE_TYPE] = self.transport.receive

    def configure(self, config: BackendConfig) -> None:
        """New prices and limits. An order keeps the price that it was quoted."""
        for part in (self.orders, self._supply, self.jit, self._prepaid, self._methods):
            part.config = config.lsp
        self._methods.cltv_delta = config.fees.cltv_delta

    def load(self, store: Store) -> None:
        self.orders.load(store)
        self.purchases.load(store)

    def resume(self) -> None:
        """Update the orders before HTLCs are processed: a crash may have stored only their channels."""
        for order in self.orders:
            self.orders.current(order)
        self._prepaid.resume()

    def takes(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        opened: relay.DecodedOnion,
        failure: FailureMessage,
    ) -> bool:
        held = HeldForward(record, effect, htlc, opened)
        if opened.next_onion is None:
            return isinstance(failure, FinalIncorrectHtlcAmount) and self.purchases.take(held)
        return self.jit.take(held) or self.holds.take(held)

    def diverts(
        self,
        record: ChannelRecord,
        effect: fx.HtlcLockedIn,
        htlc: relay.IncomingHtlc,
        opened: relay.DecodedOnion,
        decision: relay.ForwardDecision,
    ) -> bool:
        if not self.orders.unpaid:
            return False
        held = HeldForward(record, effect, htlc, opened)
        if self.is_reserved(decision.channel_id):  # the operator has enabled its routing policy
            if not self.jit.take(held):
                self._htlcs.refuse(htlc, opened, TemporaryChannelFailure(b""))
            return True
        return self.jit.is_part(held) and self.jit.take(held)

    def is_reserved(self, channel_id: ChannelId) -> bool:
        record = self._channels.by_id.get(channel_id)
        return record is not None and self.jit.is_reserved(record.channel)

    def usable(self, record: ChannelRecord) -> None:
        if not self._htlcs.resting:
            self.jit.usable(record)
            self.holds.usable(record)

    def on_tick(self) -> None:
        if self._htlcs.resting:
            return
        for part in (self.jit, self._prepaid, self.holds, self._supply):
            part.on_tick()
        if self._runtime.monotonic() >= self._prune_s:
            self._prune_s = self._runtime.monotonic() + PRUNE_S
            self.orders.prune(self._prepaid.is_in_use, self._prepaid.deleted)
            self.purchases.prune(self._runtime.now())
            self.transport.prune()
