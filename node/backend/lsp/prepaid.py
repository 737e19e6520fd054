"""LSPS1: a hold invoice for each order, settled once the funding is published, and cancelled if it cannot be."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from node.backend.channels.openings import ChannelOverrides
from node.backend.link.session import Session
from node.backend.lsp.order_channels import NOT_PUBLISHED, OrderChannelOpener, UtxosContended
from node.backend.lsp.orders import LspOrderBook
from node.backend.payments.receiving import PaymentReceiver, Sale
from node.backend.peers.switchboard import IN_MAINTENANCE
from node.backend.relay.htlcs import HtlcSwitch
from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.fundings import on_funding
from node.channel.model import STEADY
from node.config.lsp import LspConfig
from node.errors import ErrorCode, Refused
from node.payment.lsps.order import ChannelOrder, ChannelOrderState, PrepaidOrderParams
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

GONE = frozenset({ErrorCode.INVOICE_NOT_HELD, ErrorCode.HOLD_EXPIRED, ErrorCode.NOT_FOUND})
CLIENT_OFFLINE = "the client did not connect in time"

log = logs.get("lsp")


class PrepaidChannels:
    def __init__(
        self,
        runtime: Runtime,
        session_of: Callable[[NodeId], Session | None],
        htlcs: HtlcSwitch,
        receiving: PaymentReceiver,
        orders: LspOrderBook,
        supply: OrderChannelOpener,
        config: LspConfig,
    ) -> None:
        self._runtime = runtime
        self._session_of = session_of
        self._htlcs = htlcs
        self._receiving = receiving
        self._orders = orders
        self._supply = supply
        self.config = config
        self._by_hash: dict[bytes, int] = {}
        self._busy: dict[int, None] = {}
        self._splicing: list[int] = []  # orders whose splice may be under way

    def resume(self) -> None:
        self._by_hash = {
            o.terms.payment_hash: o.alias for o in self._orders if isinstance(o.terms, PrepaidOrderParams)
        }
        self._splicing = [order.alias for order in self._orders if order.splice is not None]

    async def create(self, order: ChannelOrder) -> ChannelOrder:
        """Add an order and create its hold invoice. Raises Refused.

        The order comes first: it counts against the limits, and pruning it deletes the invoice.
        """
        params = _order_params(order)
        self._orders.add(order)
        self._by_hash[params.payment_hash] = order.alias
        self._busy[order.alias] = None
        about = f"Channel of {params.asked.lsp_balance_sat} sat, LSPS1 order {order.order_id}"
        sale = Sale.of(params.preimage, hold=True)  # blip51.payment.hold
        try:
            row = await self._receiving.invoice(order.fee_msat, about, self.config.valid_s, sale)
        finally:
            del self._busy[order.alias]
        return self._orders.put(replace(order, terms=replace(params, bolt11=row.bolt11)))

    def is_in_use(self, order: ChannelOrder) -> bool:
        """Whether a task works on it, and would store it again. `on_tick` starts one for each held payment."""
        return order.alias in self._busy

    def deleted(self, order: ChannelOrder) -> None:
        if isinstance(order.terms, PrepaidOrderParams):
            del self._by_hash[order.terms.payment_hash]
            if order.channel_id is None:
                self._receiving.delete_unpaid(order.terms.payment_hash)

    def is_held(self, order: ChannelOrder) -> bool:
        return _order_params(order).payment_hash in self._receiving.held()

    def on_tick(self) -> None:
        if not self._by_hash:
            return
        held = [self._by_hash[each] for each in self._receiving.held() if each in self._by_hash]
        # also those whose invoice is held no more: it may have been settled just before we were killed
        opened = [
            alias for alias, order in self._orders.unpaid.items() if order.state is ChannelOrderState.OPENED
        ]
        # and those whose splice must be withdrawn if their payment is gone
        self._splicing = [
            alias for alias in dict.fromkeys((*self._splicing, *held)) if self._is_splicing(alias)
        ]
        for alias in (*held, *opened, *self._splicing):
            order = self._orders.get(alias)
            if order is not None and isinstance(order.terms, PrepaidOrderParams) and alias not in self._busy:
                self._busy[alias] = None
                self._runtime.spawn(self._advance(order), "prepaid channel")

    def _is_splicing(self, alias: int) -> bool:
        order = self._orders.get(alias)
        return (
            order is not None and order.state is ChannelOrderState.WAITING and self._supply.is_splicing(order)
        )

    async def _advance(self, order: ChannelOrder) -> None:
        try:
            if self._orders.current(order).state is ChannelOrderState.WAITING:
                await self._open(order)
            order = self._orders.current(order)
            # one that is held no more was failed back, or settled just before we were killed
            if order.state is ChannelOrderState.OPENED and (order.is_published or not self.is_held(order)):
                await self._settle(order)
            elif order.state is ChannelOrderState.FAILED or await self._give_up(order):
                await self._receiving.cancel(_order_params(order).payment_hash)  # blip51.payment.refund
        except Refused as error:  # the next tick tries again
            log.debug("lsp_not_settled", order=order.order_id, error=str(error))
        finally:
            del self._busy[order.alias]

    async def _give_up(self, order: ChannelOrder) -> bool:
        """Fails an order whose funding is overdue, or whose channel is gone before that was published."""
        if not order.awaits_broadcast:
            return False
        found = self._orders.funding(order)
        if found is not None and found[0].channel.phase in STEADY:
            is_overdue = self._runtime.now() >= order.opened_s + self.config.valid_s
            if not (is_overdue and await self._supply.is_missing(on_funding(found[0].channel, found[1]))):
                return False
            if not (order := self._orders.current(order)).awaits_broadcast:
                return False
        self._orders.fail(order, NOT_PUBLISHED, self._htlcs.height)
        return True

    async def _open(self, order: ChannelOrder) -> None:
        if reason := self._refund_reason(order):
            self._supply.abort_splice(order)
            self._orders.fail(order, reason, self._htlcs.height)
            return
        session, asked = self._session_of(order.node_id), _order_params(order).asked
        if session is None:  # blip51.open.connected
            return
        choices = ChannelOverrides(allows_zero_conf=True, max_to_self_delay=self.config.max_to_self_delay)
        rejection_reason, announce = partial(self._rejection_reason, order), asked.announce_channel
        capacity_sat, fee_msat = int(asked.lsp_balance_sat), order.fee_msat or 0
        if await self._supply.grow(order, capacity_sat, rejection_reason, announce=announce):
            return
        try:
            await self._supply.open(
                self._orders.current(order),
                session,
                capacity_sat,
                choices,
                lambda _: rejection_reason(),
                fee_msat=fee_msat,
                announce=announce,
            )
        except Refused as error:
            log.warning("lsp_not_opened", order=order.order_id, peer=order.node_id.hex(), error=str(error))
            has_left = self._session_of(order.node_id) is not session
            if not (
                has_left or self._htlcs.resting or isinstance(error, UtxosContended)
            ):  # else it is tried again
                self._orders.fail(order, str(error), self._htlcs.height)

    def _refund_reason(self, order: ChannelOrder) -> str:
        """Why an order that has no funding yet is refunded now; empty if it may still be filled."""
        # then it is filled when the client returns, while we can charge for it
        if self._supply.may_be_signed(order):
            return CLIENT_OFFLINE if self._is_payment_late(order) else ""
        # no channel is opened in maintenance, and a held payment would keep the node from being safe to stop
        if self._htlcs.refuses_new:
            return IN_MAINTENANCE
        return CLIENT_OFFLINE if self._runtime.now() >= order.expires_s else ""

    def _rejection_reason(self, order: ChannelOrder) -> str:
        row = self._receiving.held().get(_order_params(order).payment_hash)
        if row is None or row.is_in_doubt or row.state.stranded_msat:
            return "the payment is gone"
        if self._htlcs.limit.preimage_refusal(part.key for part in row.state.parts):
            return "the payment cannot be accepted now"
        return "the payment is about to expire" if self._is_payment_late(order) else ""

    def _is_payment_late(self, order: ChannelOrder) -> bool:
        row = self._receiving.held().get(_order_params(order).payment_hash)
        return row is None or self._htlcs.late_height + CONFIRMATION_BLOCKS >= (row.state.release_height or 0)

    async def _settle(self, order: ChannelOrder) -> None:
        try:
            await self._receiving.settle(_order_params(order).preimage, is_owed=True)
        except Refused as error:
            if error.error_code not in GONE:
                raise
            why = "the payment was failed back before it was settled"
            self._orders.fail(self._orders.current(order), why, self._htlcs.height)
        else:
            order = self._orders.current(order)
            self._orders.put(replace(order, state=ChannelOrderState.PAID, paid_msat=order.fee_msat or 0))


def _order_params(order: ChannelOrder) -> PrepaidOrderParams:
    assert isinstance(order.terms, PrepaidOrderParams), "only these have an invoice"
    return order.terms
