"""Stores the LSP's channel orders (LSPS1 and LSPS2), limits them, and links them to their channels."""

from collections import Counter
from collections.abc import Callable, Iterator

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.books.events import EventBus
from node.backend.chain.wallet.fundings import outpoint_text
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import LSP_ORDERS, LspOrderRow
from node.channel.fundings import current, fundings
from node.channel.model import Funding
from node.config.lsp import LspConfig
from node.payment.lsps.order import ChannelOrder, ChannelOrderState, PrepaidOrderParams
from node.payment.lsps.rpc import LspsErrorCode, LspsRefused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.token_bucket import TokenBucket
from node.wire.ids import NodeId

MAX_PER_CLIENT = 20  # orders without a channel
NEW_PER_S, NEW_BURST = 100.0, 1_000.0  # over all clients: node ids cost nothing, and each order is a write
KEPT_S = 600.0  # after its expiry, so that a client can still ask what became of it
KEPT_WITH_CHANNEL_S = 86_400.0  # after its expiry, and for as long as the channel is there

log = logs.get("lsp")


class LspOrderBook:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        events: EventBus,
        config: LspConfig,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._events = events
        self.config = config
        self._by_alias: dict[int, ChannelOrder] = {}
        self._without_channel = Counter[NodeId]()
        self._new = TokenBucket(NEW_BURST, runtime.monotonic())
        self.unpaid: dict[int, ChannelOrder] = {}
        self.earned_msat = Counter(lsps1=0, lsps2=0)  # since the start

    def __iter__(self) -> Iterator[ChannelOrder]:
        return iter(list(self._by_alias.values()))

    def get(self, alias: int) -> ChannelOrder | None:
        return self._by_alias.get(alias)

    def load(self, store: Store) -> None:
        stored = (msgpack.decode(row.data, type=ChannelOrder) for row in LSP_ORDERS.all.read(store))
        for order in sorted(stored, key=lambda each: (each.created_s, each.alias)):
            self._enter(order)

    def add(self, order: ChannelOrder) -> None:
        """Add an order within the limits. Raises LspsRefused."""
        if any(o.node_id == order.node_id and o.is_defaulted for o in self.unpaid.values()):
            raise LspsRefused(
                LspsErrorCode.CLIENT_REJECTED, "a channel was opened for you and not paid for; try tomorrow"
            )
        if self._without_channel[order.node_id] >= MAX_PER_CLIENT:
            raise LspsRefused(
                LspsErrorCode.CLIENT_REJECTED, f"you have {MAX_PER_CLIENT} open orders; let some expire"
            )
        if self._without_channel.total() >= self.config.max_orders:
            raise LspsRefused(LspsErrorCode.CLIENT_REJECTED, "too many orders are open; try again later")
        if self._new.refill(self._runtime.monotonic(), NEW_PER_S, NEW_BURST) < 1:
            raise LspsRefused(LspsErrorCode.RATE_LIMITED, "too many orders at once; try again in a second")
        self._new.level -= 1
        self.put(order)

    def put(self, order: ChannelOrder) -> ChannelOrder:
        before = self._by_alias.get(order.alias)
        if before is not None:
            self._uncount(before)
            self.earned_msat[order.protocol] += order.paid_msat - before.paid_msat
        self._enter(order)
        self._journal.write(LSP_ORDERS.put, *LspOrderRow(order.alias, msgpack.encode(order)))
        if before is None or before.state is not order.state:
            peer, state = order.node_id.hex(), order.state.value
            log.info("lsp_order", order=order.order_id, peer=peer, state=state, failure=order.failure)
            self._events.emit("lsp_order", order)
        return order

    def fail(self, order: ChannelOrder, why: str, height: int) -> ChannelOrder:
        return self.put(replace(order, state=ChannelOrderState.FAILED, failure=why, failed_height=height))

    def _enter(self, order: ChannelOrder) -> None:
        self._by_alias[order.alias] = order
        if order.channel_id is None:
            self._without_channel[order.node_id] += 1
        elif order.is_unpaid:
            self.unpaid[order.alias] = order

    def _uncount(self, order: ChannelOrder) -> None:
        self.unpaid.pop(order.alias, None)
        if order.channel_id is None:
            self._without_channel[order.node_id] -= 1
            if not self._without_channel[order.node_id]:
                del self._without_channel[order.node_id]

    def channel(self, order: ChannelOrder) -> ChannelRecord | None:
        """The order's channel, from its signed funding until it is fully closed."""
        for record in self._channels.of_peer(order.node_id):
            if record.channel.alias == order.alias and record.channel.local_commit is not None:
                return record
        return None

    def splice(self, order: ChannelOrder) -> tuple[ChannelRecord, Funding] | None:
        """The fully signed splice that fills the order, and its channel."""
        if order.splice is None or not isinstance(order.terms, PrepaidOrderParams):
            return None
        record, sat = self._channels.by_id.get(order.splice[0]), int(order.terms.asked.lsp_balance_sat)
        if record is None:
            return None
        found = (
            each
            for each in fundings(record.channel)
            if each.index == order.splice[1]
            and each.splice
            and each.splice.tx
            and each.splice.label == order.splice_label
            and each.splice.shared.parameters.local_sat == sat
        )
        funding = max(found, key=lambda each: (each.info.height, each.info.first_height), default=None)
        return None if funding is None else (record, funding)

    def funding(self, order: ChannelOrder) -> tuple[ChannelRecord, Funding] | None:
        """The channel that was opened or grown for the order, and the funding that did so."""
        record = self.channel(order)
        return self.splice(order) if record is None else (record, current(record.channel))

    def current(self, order: ChannelOrder) -> ChannelOrder:
        """The order's current state. Whether it was opened is read from the channel, so none opens twice."""
        order = self._by_alias.get(order.alias, order)
        is_withdrawn = order.splice is not None and order.state is ChannelOrderState.FAILED
        if order.channel_id is not None or is_withdrawn or (found := self.funding(order)) is None:
            return order
        record, funding = found
        opened = replace(
            order,
            state=ChannelOrderState.OPENED,
            channel_id=record.channel.channel_id,
            funding_outpoint=outpoint_text(funding.outpoint),
            capacity_sat=funding.sat,
            opened_s=self._runtime.now(),
        )
        return self.put(opened)

    def prune(
        self, is_in_use: Callable[[ChannelOrder], bool], deleted: Callable[[ChannelOrder], None]
    ) -> None:
        now_s = self._runtime.now()
        for known in self:
            if now_s < known.expires_s + KEPT_S or known.channel_id in self._channels.by_id:
                continue
            if is_in_use(known):  # after a long outage, its payment is yet to be refunded
                continue
            order = self.current(known)
            is_kept = order.channel_id is not None and now_s < order.expires_s + KEPT_WITH_CHANNEL_S
            if not is_kept and self.channel(order) is None:
                self._uncount(self._by_alias.pop(order.alias))
                self._journal.write(LSP_ORDERS.delete, order.alias)
                deleted(order)
