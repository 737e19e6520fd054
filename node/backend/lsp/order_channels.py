"""Opens an LSP order's channel, watches its funding, and closes it if it is never paid for."""

import math
from collections.abc import Callable

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_service import ChainService
from node.backend.chain.splicer import Splicer, SpliceRequest
from node.backend.chain.wallet.fundings import NOT_FUNDED
from node.backend.channels.batch import FundingBatch, FundingRequests, FundingTxOptions
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.openings import ChannelOpener, ChannelOverrides, OpenTimedOut
from node.backend.link.session import Session
from node.backend.lsp.orders import LspOrderBook
from node.backend.relay.channel_htlcs import INTERNAL
from node.channel import events as ev
from node.channel.feerates import for_close
from node.channel.fundings import current, fundings
from node.channel.model import ENDED, Channel, ChannelLifecycle, Funding
from node.config.lsp import LspConfig
from node.errors import Refused
from node.payment.lsps.order import ChannelOrder, ChannelOrderState
from node.payment.lsps.prices import max_funding_fee_sat
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.waits.wait_table import SALE_OPEN_S, WaitKind
from node.wire.features import Feature

SIGN_S = SALE_OPEN_S
FORCE_CLOSE_BLOCKS = WaitKind.ORDER_CLOSE.deadline.blocks
LOOK_S = 5.0  # between two looks into the mempool for a funding
NOT_PUBLISHED = "bitcoind did not accept its funding transaction"

log = logs.get("lsp")


class UtxosContended(Refused):
    """An open failed while another had the wallet's UTXOs: that one's change may fund it in a moment."""


class OrderChannelOpener:
    def __init__(
        self,
        runtime: Runtime,
        client: ChainClient,
        channels: ChannelRegistry,
        openings: ChannelOpener,
        splicer: Splicer,
        orders: LspOrderBook,
        chain: ChainService,
        config: LspConfig,
    ) -> None:
        self._runtime = runtime
        self._client = client
        self.config = config
        self._channels = channels
        self._openings = openings
        self._splicer = splicer
        self._orders = orders
        self._chain = chain
        self._funding: set[int] = set()  # orders whose funding is being made, signed or broadcast
        self._opened = 0
        self._cancel_heights: dict[int, int] = {}  # by failed order: the last try to cancel its funding
        self._look_s: dict[int, float] = {}  # by order: when to look for its funding again

    async def open(
        self,
        order: ChannelOrder,
        session: Session,
        capacity_sat: int,
        choices: ChannelOverrides,
        rejection_reason: Callable[[Channel], str],
        *,
        fee_msat: int,
        announce: bool = False,
    ) -> None:
        """Open the order's channel. Raises Refused.

        `rejection_reason` returns a reason not to fund it, once the client's accept_channel has given its limits.
        """
        tx_options = FundingTxOptions(
            max_fee_sat=max_funding_fee_sat(fee_msat, self.config.chain_fee_percent)
        )
        async with self._chain.spend_lock.sale():
            opened = self._opened
            try:
                await self._open(
                    order, session, capacity_sat, choices, rejection_reason, tx_options, announce=announce
                )
            except Refused as error:
                is_contended = self._opened != opened or self._funding - {order.alias}
                self._funding.discard(order.alias)
                await self._chain.fundings.unlock_released()
                # a timeout is final, or stalling clients would keep each other's retries going
                if is_contended and not isinstance(error, OpenTimedOut):
                    raise UtxosContended(str(error)) from error
                raise
            finally:
                self._funding.discard(order.alias)
            self._opened += 1
        await self._look(order)

    async def _open(
        self,
        order: ChannelOrder,
        session: Session,
        capacity_sat: int,
        choices: ChannelOverrides,
        rejection_reason: Callable[[Channel], str],
        tx_options: FundingTxOptions,
        *,
        announce: bool,
    ) -> None:
        chain = self._chain

        def fund(wants: FundingRequests) -> None:
            ((record, _),) = wants
            if why := rejection_reason(record.channel):
                self._channels.tell(lambda: self._channels.apply_all([record], ev.AbandonOpening(why)))
            elif chain.sweeper.open.lacking_sat:
                # clients that never sign could keep the UTXOs locked for as long as they like
                abandon = ev.AbandonOpening("force closes need the wallet's UTXOs for their fees", NOT_FUNDED)
                self._channels.tell(lambda: self._channels.apply_all([record], abandon))
            else:
                self._funding.add(order.alias)
                chain.fund(wants, tx_options)

        async with chain.reserve.promise(capacity_sat):
            if self._channels.delivery.session_of(order.node_id) is not session:
                raise Refused("the client has disconnected")
            anchors = session.features.supports(Feature.OPTION_ANCHORS)
            record = await self._openings.open(
                session,
                funding_sat=capacity_sat,
                push_msat=0,
                feerate_per_kw=chain.commitment_feerate_per_kw(anchors=anchors),
                announce=announce,
                kind=None,
                batch=FundingBatch(self._channels, 1, fund, timeout_s=SIGN_S, options=tx_options),
                choices=replace(choices, alias=order.alias, memo=f"{order.protocol} order {order.order_id}"),
            )
        await chain.publisher.tried(record.channel.funded.funding.txid)
        await chain.stress.refresh_limit()  # the forward may count on the funding's change

    async def grow(
        self, order: ChannelOrder, sat: int, rejection_reason: Callable[[], str], *, announce: bool
    ) -> bool:
        """Fill the order by a splice into a channel of its client. Returns False if one must be opened."""
        if self.is_splicing(order):
            return True
        able = (r for r in self._channels.of_peer(order.node_id) if _can_grow(r.channel, announce=announce))
        record = max(able, key=lambda each: each.channel.funding_sat, default=None)
        if record is not None and self.config.grow_by_splice:
            limit_sat = max_funding_fee_sat(order.fee_msat or 0, self.config.chain_fee_percent)
            async with self._chain.spend_lock.sale():
                order = await self._splice(order, record, sat, limit_sat, rejection_reason)
            await self._look(order)
        if order.splice is not None and not self.is_splicing(order) and self._orders.splice(order) is None:
            order = self._orders.put(replace(order, splice=None))
        return order.splice is not None

    async def _splice(
        self,
        order: ChannelOrder,
        record: ChannelRecord,
        sat: int,
        limit_sat: int | None,
        rejection_reason: Callable[[], str],
    ) -> ChannelOrder:
        def begin() -> str:
            """The order is stored with the splice's first message, so that no restart fills it twice."""
            if self._chain.sweeper.open.lacking_sat:
                return "force closes need the wallet's UTXOs for their fees"
            if not (why := rejection_reason()):
                place = record.channel.channel_id, current(record.channel).index + 1
                self._orders.put(replace(order, splice=place, splice_label=order.alias))
            return why

        try:
            await self._splicer.splice(
                record, SpliceRequest(sat, label=order.alias), FundingTxOptions(max_fee_sat=limit_sat), begin
            )
        except Refused as error:
            log.warning("lsp_not_spliced", order=order.order_id, peer=order.node_id.hex(), error=str(error))
        return self._orders.current(order)

    def is_splicing(self, order: ChannelOrder) -> bool:
        """Whether the order's splice has begun, and its client may still complete it."""
        record = None if order.splice is None else self._channels.by_id.get(order.splice[0])
        attempt = None if record is None or record.channel.phase in ENDED else record.channel.splicing.attempt
        return attempt is not None and attempt.label == order.splice_label

    def may_be_signed(self, order: ChannelOrder) -> bool:
        """Whether the client may have signed the order's splice, so that only its return is missing."""
        if order.splice is None or not self.is_splicing(order):
            return False
        attempt = self._channels.by_id[order.splice[0]].channel.splicing.attempt
        return attempt is not None and attempt.may_be_signed_by_peer and not attempt.is_withdrawn

    def abort_splice(self, order: ChannelOrder) -> None:
        if order.splice is not None and self.is_splicing(order):
            self._channels.apply_all(
                [self._channels.by_id[order.splice[0]]], ev.WithdrawSplice("its order has expired")
            )

    async def _look(self, order: ChannelOrder) -> None:
        """Check whether the funding is published. A restart or timeout can lose a broadcast's answer."""
        if (found := self._orders.funding(order)) is None:
            return
        self._look_s[order.alias] = math.inf
        # the client may have replaced it by RBF
        versions = [each.info for each in fundings(found[0].channel) if _is_version(each, found[1])]
        try:
            is_published = any(each.height for each in versions)
            for each in versions:
                is_published = is_published or await self._client.mempool_entry(each.txid) is not None
        except Refused as error:
            log.debug("not_seen", error=str(error))
            return
        finally:
            self._look_s[order.alias] = self._runtime.monotonic() + LOOK_S
        order = self._orders.current(order)
        if is_published and order.awaits_broadcast:
            self._orders.put(replace(order, is_published=True))

    async def is_missing(self, channel: Channel) -> bool:
        """Whether bitcoind says that neither its mempool nor a block has the funding. No answer is no proof."""
        return not await self._chain.has_funding(channel)

    def _follow_fundings(self) -> None:
        waiting = [each for each in self._orders.unpaid.values() if each.awaits_broadcast]
        self._look_s = {each.alias: self._look_s.get(each.alias, 0.0) for each in waiting}
        for order in waiting:
            if self._runtime.monotonic() >= self._look_s[order.alias]:
                self._look_s[order.alias] = math.inf
                self._runtime.spawn(self._look(order), "funding of an order")

    def on_tick(self) -> None:
        self._follow_fundings()
        chain = self._chain
        for order in list(self._orders.unpaid.values()):
            record = self._orders.channel(order) if order.state is ChannelOrderState.FAILED else None
            if (
                record is None
                or record.channel.phase in ENDED
                or record.channel.phase is ChannelLifecycle.CLOSING
            ):
                continue
            channel = record.channel
            if (
                chain.height >= order.failed_height + FORCE_CLOSE_BLOCKS
                and not channel.restart.deferred_close_reason
            ):
                self._channels.apply_all(
                    [record], ev.StartForceClose(INTERNAL, "the opening fee was not paid")
                )
            elif channel.closing is None:
                feerates = for_close(channel, self._channels.policy)
                self._channels.apply_all(
                    [record], ev.StartMutualClose(INTERNAL, chain.shutdown_script, feerates)
                )
        self._cancel_fundings()

    def _cancel_fundings(self) -> None:
        """Once a block: nobody pays for the unpublished funding of a failed order, nor for its close."""
        chain, before, self._cancel_heights = self._chain, self._cancel_heights, {}
        for order in self._orders.unpaid.values():
            if order.state is not ChannelOrderState.FAILED or order.is_published:
                continue
            self._cancel_heights[order.alias] = chain.height
            if before.get(order.alias) != chain.height and (record := self._orders.channel(order)):
                self._runtime.spawn(chain.canceller.cancel(record, chain.feerate_per_kw), "cancel a funding")


def _is_version(funding: Funding, of: Funding) -> bool:
    return funding.index == of.index and (funding.splice and funding.splice.label) == (
        of.splice and of.splice.label
    )


def _can_grow(channel: Channel, *, announce: bool) -> bool:
    is_idle = not channel.is_paused and not channel.splicing.candidates
    return channel.is_usable and channel.features.splice and channel.announce is announce and is_idle
