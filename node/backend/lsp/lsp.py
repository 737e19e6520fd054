"""The LSP: wires its parts together, and takes the HTLCs that concern its orders or offline clients."""

from node.backend.books.events import Events
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.channels.channels import Channels, Record
from node.backend.channels.openings import Openings
from node.backend.graph.announcer import Announcer
from node.backend.lsp.jit import JitChannels
from node.backend.lsp.methods import Methods
from node.backend.lsp.offline import OfflineHolds
from node.backend.lsp.orders import Orders
from node.backend.lsp.prepaid import PrepaidChannels
from node.backend.lsp.purchases import Purchases
from node.backend.lsp.supply import Supply
from node.backend.lsp.transport import Transport
from node.backend.payments.intercepting import Held
from node.backend.payments.receiving import Receiving
from node.backend.peers.switchboard import Switchboard
from node.backend.relay.htlcs import Htlcs
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.channel import effects as fx
from node.payment import relay
from node.payment.lsps.rpc import MESSAGE_TYPE
from node.runtime.config.model import BackendConfig
from node.runtime.runtime import Runtime
from node.wire.bolt4 import Failure, FinalIncorrectHtlcAmount, TemporaryChannelFailure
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
        channels: Channels,
        events: Events,
        switchboard: Switchboard,
        openings: Openings,
        announcer: Announcer,
        htlcs: Htlcs,
        receiving: Receiving,
        client: ChainClient,
        chain: ChannelsOnChain,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._htlcs = htlcs
        settings, session_of = config.lsp, switchboard.session_of
        orders = self.orders = Orders(runtime, journal, channels, events, settings)
        supply = self._supply = Supply(runtime, client, channels, openings, orders, chain, settings)
        self.jit = JitChannels(runtime, switchboard, htlcs, announcer, orders, supply, chain, settings)
        self._prepaid = PrepaidChannels(runtime, session_of, htlcs, receiving, orders, supply, settings)
        self.holds = OfflineHolds(
            runtime, channels, switchboard, htlcs, events, announcer.lookup, settings.hold_s
        )
        self.purchases = Purchases(journal, channels, htlcs)
        self._methods = Methods(runtime, config, node_secret, openings, orders, self._prepaid, chain)
        self.transport = Transport(runtime, journal, session_of, self._methods.by_name)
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
        """Before HTLCs are decided: a channel may have been stored, and its order not told, when we were killed."""
        for order in self.orders:
            self.orders.current(order)
        self._prepaid.resume()

    def takes(
        self,
        record: Record,
        effect: fx.HtlcReady,
        htlc: relay.IncomingHtlc,
        opened: relay.Opened,
        failure: Failure,
    ) -> bool:
        held = Held(record, effect, htlc, opened)
        if opened.next_onion is None:
            return isinstance(failure, FinalIncorrectHtlcAmount) and self.purchases.take(held)
        return self.jit.take(held) or self.holds.take(held)

    def diverts(
        self,
        record: Record,
        effect: fx.HtlcReady,
        htlc: relay.IncomingHtlc,
        opened: relay.Opened,
        decision: relay.Forward,
    ) -> bool:
        if not self.orders.unpaid:
            return False
        held = Held(record, effect, htlc, opened)
        if self.is_reserved(decision.channel_id):  # the operator has enabled its routing policy
            if not self.jit.take(held):
                self._htlcs.refuse(htlc, opened, TemporaryChannelFailure(b""))
            return True
        return self.jit.is_part(held) and self.jit.take(held)

    def is_reserved(self, channel_id: ChannelId) -> bool:
        record = self._channels.by_id.get(channel_id)
        return record is not None and self.jit.is_reserved(record.channel)

    def usable(self, record: Record) -> None:
        if not self._htlcs.resting:
            self.jit.usable(record)
            self.holds.usable(record)

    def sweep(self) -> None:
        if self._htlcs.resting:
            return
        for part in (self.jit, self._prepaid, self.holds, self._supply):
            part.sweep()
        if self._runtime.monotonic() >= self._prune_s:
            self._prune_s = self._runtime.monotonic() + PRUNE_S
            self.orders.prune(self._prepaid.is_in_use, self._prepaid.deleted)
            self.purchases.prune(self._runtime.now())
            self.transport.prune()
