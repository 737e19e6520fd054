"""LSPS2: holds the parts of a client's first payment, opens its channel, and forwards them less the fee.

Until the fee is paid, the channel is reserved: no other HTLC enters it, and the order's parts take no other channel.
"""

from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from node.backend.chain.chain_service import ChainService
from node.backend.channels.channels import ChannelRecord
from node.backend.channels.openings import ChannelOverrides
from node.backend.graph.announcer import Announcer
from node.backend.link.session import Session
from node.backend.lsp.held_forwards import MAX_HELD, amount_msat, is_near_expiry
from node.backend.lsp.order_channels import NOT_PUBLISHED, OrderChannelOpener, UtxosContended
from node.backend.lsp.orders import LspOrderBook
from node.backend.payments.interceptor import HeldForward
from node.backend.peers.switchboard import Switchboard
from node.backend.relay.htlcs import HtlcSwitch
from node.channel.model import SAT, Channel, ChannelLifecycle, FulfillResolution
from node.config.lsp import LspConfig
from node.errors import Refused
from node.payment import relay
from node.payment.htlc import HtlcKey
from node.payment.lsps import lsps2
from node.payment.lsps.order import ChannelOrder, ChannelOrderState, JitOrderParams
from node.payment.routing_policy import NO_FEES, PolicyOverride
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.waits.wait_table import WaitKind
from node.wire.bolt4 import ExpiryTooSoon, FailureMessage, TemporaryChannelFailure, UnknownNextPeer
from node.wire.ids import ChannelId

PARTS_S = WaitKind.JIT_PAYMENT.deadline.s
MAX_PARTS = 30  # that wait for one order
ANY_MSAT = 1 << 63
UNAVAILABLE = TemporaryChannelFailure(b"")

log = logs.get("lsp")


class JitPart(NamedTuple):
    held: HeldForward
    forward: relay.ForwardDecision  # its channel id is set when it is forwarded
    until_s: float


class JitChannels:
    def __init__(
        self,
        runtime: Runtime,
        switchboard: Switchboard,
        htlcs: HtlcSwitch,
        announcer: Announcer,
        orders: LspOrderBook,
        supply: OrderChannelOpener,
        chain: ChainService,
        config: LspConfig,
    ) -> None:
        self._runtime = runtime
        self._switchboard = switchboard
        self._htlcs = htlcs
        self._announcer = announcer
        self._orders = orders
        self._supply = supply
        self._chain = chain
        self.config = config
        self._parts: dict[int, dict[HtlcKey, JitPart]] = {}  # by order
        self._opening: dict[int, ChannelOrder] = {}

    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))

    @property
    def held(self) -> list[HeldForward]:
        return [part.held for parts in self._parts.values() for part in parts.values()]

    # parts

    def is_reserved(self, channel: Channel) -> bool:
        """Whether it was opened for an order whose fee is not paid."""
        order = self._orders.get(channel.alias)
        if (
            order is None
            or not isinstance(order.terms, JitOrderParams)
            or order.state is ChannelOrderState.PAID
        ):
            return False
        return self._with_paid_fee(order).state is not ChannelOrderState.PAID

    def is_part(self, held: HeldForward) -> bool:
        """Whether a forward that another channel of the client could carry pays for an order.

        The client's ordinary invoices may name the same SCID. Their route hints have a fee, and an order's has none.
        A payer may overpay that, so a payment that is known to be the order's is told by its hash.
        """
        order = self._orders.unpaid.get(held.opened.payload.short_channel_id or 0)
        if order is None or not isinstance(order.terms, JitOrderParams):
            return False
        waiting = (part.held.htlc.payment_hash for part in self._parts.get(order.alias, {}).values())
        is_known = held.htlc.payment_hash in (order.opening_hash, *waiting)
        return is_known or amount_msat(held) in (held.htlc.amount_msat, order.terms.payment_msat)

    def take(self, held: HeldForward) -> bool:
        """Hold or fail a forward that is for a JIT order. Returns False if it is not for one."""
        order = self._orders.get(held.opened.payload.short_channel_id or 0)
        if (
            order is None
            or not isinstance(order.terms, JitOrderParams)
            or order.state in {ChannelOrderState.PAID, ChannelOrderState.FAILED}
        ):
            return False
        order = self._with_paid_fee(order)
        if order.state is ChannelOrderState.PAID:  # a moment ago: its channel is an ordinary one now
            self._htlcs.htlc_ready(held.record, held.effect, held.opened)
        elif held.htlc.key not in self._parts.get(order.alias, ()):
            part = self._part(order, held)
            if isinstance(part, JitPart):
                self._parts.setdefault(order.alias, {})[held.htlc.key] = part
                self._advance(order)
            else:
                self._htlcs.refuse(held.htlc, held.opened, part)
        return True

    def _part(self, order: ChannelOrder, held: HeldForward) -> JitPart | FailureMessage:
        params, height, waiting = (
            _order_params(order),
            self._htlcs.late_height,
            self._parts.get(order.alias, {}),
        )
        if self._runtime.now() >= order.expires_s or len(waiting) >= MAX_PARTS:  # blip52.parts.expired
            return UnknownNextPeer()
        decision = relay.decide(held.htlc, held.opened, height, lambda *_: (_as_promised(params),))
        if isinstance(decision, relay.FailDecision):
            return decision.failure
        assert isinstance(decision, relay.ForwardDecision), "its onion names a next channel"
        if is_near_expiry(held, height):
            return ExpiryTooSoon(b"")
        others = [each for each in waiting.values() if each.held.htlc.payment_hash == held.htlc.payment_hash]
        if params.payment_msat is None:
            if lsps2.size_refusal(params.quote, decision.amount_msat) is not None:  # blip52.parts.variable
                return UnknownNextPeer()
        elif _total_msat(others) + decision.amount_msat > 2 * params.payment_msat:  # as a payee would, BOLT 4
            return UnknownNextPeer()
        # the HTLC limit would otherwise refuse it only once its channel has been paid for
        if len(self) >= MAX_HELD or not self._chain.htlc_limit.admits(held.htlc.key):
            return UNAVAILABLE
        return JitPart(held, decision, others[0].until_s if others else self._runtime.monotonic() + PARTS_S)

    def usable(self, record: ChannelRecord) -> None:
        if record.channel.alias in self._parts and (order := self._orders.get(record.channel.alias)):
            self._advance(order)

    def on_tick(self) -> None:
        for alias in list(self._parts):
            if (order := self._orders.get(alias)) is not None:
                self._advance(order)
            else:
                self._refuse(alias, list(self._parts[alias].values()), UnknownNextPeer())
        for order in self.count_fees():
            self._expire(order)

    def count_fees(self) -> list[ChannelOrder]:
        """Update the unpaid JIT orders from their channels, and return them."""
        return [
            self._with_paid_fee(each)
            for each in list(self._orders.unpaid.values())
            if isinstance(each.terms, JitOrderParams)
        ]

    def _advance(self, order: ChannelOrder) -> None:
        order = self._with_paid_fee(order)
        self._refuse_late(order)
        if order.state is ChannelOrderState.PAID:
            for part in self._parts.pop(order.alias, {}).values():
                self._htlcs.htlc_ready(part.held.record, part.held.effect, part.held.opened)
            return
        record = self._orders.channel(order)
        if not (parts := self._payment(order, None if record is None else record.channel)):
            return
        if record is not None and record.channel.is_usable and order.is_published:
            if not record.channel.is_paused:
                self._forward(order, record.channel, parts)
        elif order.state is ChannelOrderState.WAITING and self._has_room(order):
            session = self._switchboard.session_of(order.node_id)
            if session is not None:
                if order.opening_hash != (payment_hash := parts[0].held.htlc.payment_hash):
                    order = self._orders.put(replace(order, opening_hash=payment_hash))
                self._opening[order.alias] = order
                self._runtime.spawn(self._open(order, session, parts), "jit channel")

    def _refuse_late(self, order: ChannelOrder) -> None:
        parts = list(self._parts.get(order.alias, {}).values())
        has_begun = order.channel_id is not None or order.alias in self._opening
        if order.state is ChannelOrderState.FAILED or (
            self._runtime.now() >= order.expires_s and not has_begun
        ):
            self._refuse(order.alias, parts, UnknownNextPeer())
        else:
            # blip52.parts.timeout
            self._refuse(order.alias, [part for part in parts if not self._can_wait(part)], UNAVAILABLE)

    def _can_wait(self, part: JitPart) -> bool:
        held = part.held
        return (
            self._runtime.monotonic() < part.until_s
            and not is_near_expiry(held, self._htlcs.late_height)
            and held.is_open
            and held.record.channel.has_live_funding
            and self._htlcs.is_claimable(held.htlc.key)
            and self._chain.htlc_refusal(held.htlc.key.channel_id) is None
        )

    def _payment(self, order: ChannelOrder, channel: Channel | None) -> list[JitPart]:
        """The parts of the first payment that is complete. One payment at a time, or each would pay the fee."""
        # the client has claimed some parts, but not those that carry the fee
        if channel is not None and channel.totals.sent_msat:
            return []
        size_msat = _order_params(order).payment_msat
        offered = [] if channel is None else list(channel.offered.values())
        by_hash: dict[bytes, list[JitPart]] = {}
        for part in self._parts.get(order.alias, {}).values():
            by_hash.setdefault(part.held.htlc.payment_hash, []).append(part)
        for payment_hash, parts in by_hash.items():
            if size_msat is None:
                return [] if offered else parts[:1]
            sent_msat = sum(htlc.amount_msat + htlc.extra_fee_msat for htlc in offered)
            is_alone = all(h.payment_hash == payment_hash and h.resolution is None for h in offered)
            if is_alone and sent_msat + _total_msat(parts) >= size_msat:  # blip52.parts.wait
                return parts
        return []

    def _forward(self, order: ChannelOrder, channel: Channel, parts: list[JitPart]) -> None:
        shares = _shares(order, channel, parts)
        if shares is None and channel.offered:  # surplus parts wait for those that carry the fee
            return
        if shares is None or self._is_underpriced(order, channel, parts):
            self._refuse(order.alias, parts, UnknownNextPeer())
            return
        self._drop(order.alias, parts)
        for part, share_msat in zip(parts, shares, strict=True):
            less_msat = part.forward.amount_msat - share_msat
            forward = replace(part.forward, channel_id=channel.channel_id, amount_msat=less_msat)
            self._htlcs.forwards.begin(part.held.htlc, forward, share_msat)  # blip52.forward.extra_fee

    def _refuse(self, alias: int, parts: list[JitPart], failure: FailureMessage) -> None:
        self._drop(alias, parts)
        for part in parts:
            if part.held.is_open:
                self._htlcs.refuse(part.held.htlc, part.held.opened, failure)

    def _drop(self, alias: int, parts: list[JitPart]) -> None:
        for part in parts:
            del self._parts[alias][part.held.htlc.key]
        if parts and not self._parts[alias]:
            del self._parts[alias]

    # the channel

    def _has_room(self, order: ChannelOrder) -> bool:
        """Whether one more channel may be opened on trust: one for each client, and few in all."""
        risked = self._orders.unpaid | self._opening
        return len(risked) < self.config.max_unpaid_channels and all(
            each.node_id != order.node_id for each in risked.values()
        )

    def _capacity_sat(self, params: JitOrderParams, parts: list[JitPart]) -> int:
        total_msat = _total_msat(parts)
        wanted_sat = -(-(total_msat + (params.payment_msat or total_msat)) // SAT)
        return min(max(self.config.min_channel_sat, wanted_sat), self.config.max_channel_sat)

    def _is_underpriced(self, order: ChannelOrder, channel: Channel, parts: list[JitPart]) -> bool:
        """Without an agreed amount, one payment could size the channel and fail, and a smaller one set the fee."""
        params = _order_params(order)
        return (
            params.payment_msat is None
            and self._capacity_sat(params, parts) < channel.funding_sat
            and params.quote.fee_msat(_total_msat(parts))
            < params.quote.fee_msat(channel.funding_sat * SAT // 2)
        )

    async def _open(self, order: ChannelOrder, session: Session, parts: list[JitPart]) -> None:
        params, peer = _order_params(order), self._switchboard.peer(order.node_id)
        capacity_sat, errors = self._capacity_sat(params, parts), peer.errors
        delay = params.quote.max_client_to_self_delay
        # blip52.open.options
        choices = ChannelOverrides(
            zero_conf=True, max_to_self_delay=delay, fees=PolicyOverride(disabled=True)
        )
        rejection_reason, fee_msat = partial(self._rejection_reason, order), _fee_msat(params, parts)
        try:
            await self._supply.open(
                order, session, capacity_sat, choices, rejection_reason, fee_msat=fee_msat
            )
        except Refused as error:
            log.warning("lsp_not_opened", order=order.order_id, peer=order.node_id.hex(), error=str(error))
            is_rejected = peer.errors is not errors
            if is_rejected or not isinstance(error, UtxosContended):  # else the next tick tries again
                waiting = list(self._parts.get(order.alias, {}).values())
                # blip52.open.rejected
                self._refuse(order.alias, waiting, UnknownNextPeer() if is_rejected else UNAVAILABLE)
        finally:
            del self._opening[order.alias]
        if self._with_paid_fee(order).is_published and not self._htlcs.resting:
            self._advance(order)

    def _rejection_reason(self, order: ChannelOrder, channel: Channel) -> str:
        """Why not to fund the channel after all; empty if there is no reason."""
        parts = self._payment(order, None)
        if not parts or not all(map(self._can_wait, parts)) or self._is_underpriced(order, channel, parts):
            return "the payment is gone"
        shares, limits = _shares(order, channel, parts), channel.remote
        if (
            shares is None
            or len(parts) > limits.max_accepted_htlcs
            or _total_msat(parts) - sum(shares) > limits.max_htlc_value_in_flight_msat
        ):
            return "the payment does not fit htlc_minimum_msat, max_accepted_htlcs or max_htlc_value_in_flight_msat"
        limit = self._chain.htlc_limit
        if limit.is_enforced and (
            refusal := limit.expected_refusal(channel, _total_msat(parts), is_offered=True)
        ):
            limit.note_refusal(refusal)
            return "the payment cannot be forwarded now"
        return ""

    def _with_paid_fee(self, order: ChannelOrder) -> ChannelOrder:
        """The order with its paid fee updated from the channel.

        The channel counts the fee withheld from claimed HTLCs, in the transaction that stores their preimage.
        """
        order = self._orders.current(order)
        record = self._orders.channel(order) if order.is_unpaid else None
        if record is None or record.channel.totals.withheld_msat == order.paid_msat:
            return order
        order = replace(order, paid_msat=record.channel.totals.withheld_msat)
        if order.paid_msat < (order.fee_msat or 0):
            return self._orders.put(order)
        own_policies, channel_id = self._announcer.own_policies, record.channel.channel_id
        own_policies.set(channel_id, replace(own_policies.setting(channel_id), disabled=None))
        if record.channel.phase is ChannelLifecycle.NORMAL and own_policies.renew(record):
            self._announcer.renewed(record, self._switchboard.session_of(order.node_id))
        return self._orders.put(replace(order, state=ChannelOrderState.PAID, failure=""))

    def _expire(self, order: ChannelOrder) -> None:
        if order.state is not ChannelOrderState.OPENED:
            return
        record, height = self._orders.channel(order), self._chain.height
        if record is None or record.channel.phase not in {
            ChannelLifecycle.FUNDING_CONFIRMED,
            ChannelLifecycle.NORMAL,
        }:
            self._orders.fail(order, "its channel was closed before the fee was paid", height)
        elif record.channel.totals.sent_msat and not record.channel.offered:
            self._orders.fail(order, "the client claimed only a part of the payment", height)
        elif self._runtime.now() >= order.expires_s and not (
            record.channel.offered or order.alias in self._parts
        ):
            why = "the client did not claim the payment" if order.is_published else NOT_PUBLISHED
            self._orders.fail(order, why, height)


def _order_params(order: ChannelOrder) -> JitOrderParams:
    assert isinstance(order.terms, JitOrderParams), "only these have parts"
    return order.terms


def _total_msat(parts: list[JitPart]) -> int:
    return sum(amount_msat(part.held) for part in parts)


def _fee_msat(params: JitOrderParams, parts: list[JitPart]) -> int:
    return params.quote.fee_msat(params.payment_msat or _total_msat(parts))


def _shares(order: ChannelOrder, channel: Channel, parts: list[JitPart]) -> list[int] | None:
    """Each part's share of the fee that is still owed and not in flight; None if one cannot get its share."""
    fee_msat = _fee_msat(_order_params(order), parts)
    pending_msat = sum(
        h.extra_fee_msat for h in channel.offered.values() if not isinstance(h.resolution, FulfillResolution)
    )
    owed_msat = max(0, fee_msat - channel.totals.withheld_msat - pending_msat)
    amounts = [amount_msat(part.held) for part in parts]
    shares = lsps2.withhold(amounts, owed_msat, max(1, channel.remote.htlc_minimum_msat))
    if shares is None:
        return None
    size_msat, pairs = _order_params(order).payment_msat or sum(amounts), zip(shares, amounts, strict=True)
    return shares if all(lsps2.is_fair_share(*each, fee_msat, size_msat) for each in pairs) else None


def _as_promised(params: JitOrderParams) -> relay.OutgoingChannel:
    """The channel of the route hint, for the checks that any forward gets."""
    return relay.OutgoingChannel(
        channel_id=ChannelId(b""),
        fees=NO_FEES,
        cltv_expiry_delta=params.cltv_delta,
        htlc_minimum_msat=1,
        htlc_maximum_msat=ANY_MSAT,
        enabled=True,
        usable=True,
        spendable_msat=ANY_MSAT,
    )
