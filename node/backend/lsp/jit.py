"""LSPS2: holds the parts of a client's first payment, opens its channel, and forwards them less the fee.

Until the fee is paid, the channel is reserved: no other HTLC enters it, and the order's parts take no other channel.
"""

from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.channels.channels import Record
from node.backend.channels.openings import Choices
from node.backend.graph.announcer import Announcer
from node.backend.link.session import Session
from node.backend.lsp.held import MAX_HELD, amount_msat, is_near_expiry
from node.backend.lsp.orders import Orders
from node.backend.lsp.supply import NOT_PUBLISHED, Contended, Supply
from node.backend.payments.intercepting import Held
from node.backend.peers.switchboard import Switchboard
from node.backend.relay.htlcs import Htlcs
from node.backend.wait_table import Wait
from node.channel.model import SAT, Channel, Fulfilled, Phase
from node.errors import Refused
from node.payment import relay
from node.payment.htlc import HtlcKey
from node.payment.lsps import lsps2
from node.payment.lsps.order import Jit, Order, State
from node.payment.terms import NO_FEES, Setting
from node.runtime import logs
from node.runtime.config.lsp import LspConfig
from node.runtime.runtime import Runtime
from node.wire.bolt4 import ExpiryTooSoon, Failure, TemporaryChannelFailure, UnknownNextPeer
from node.wire.ids import ChannelId

PARTS_S = Wait.JIT_PAYMENT.deadline.s
MAX_PARTS = 30  # that wait for one order
ANY_MSAT = 1 << 63
UNAVAILABLE = TemporaryChannelFailure(b"")

log = logs.get("lsp")


class Part(NamedTuple):
    held: Held
    forward: relay.Forward  # but for its channel
    until_s: float


class JitChannels:
    def __init__(
        self,
        runtime: Runtime,
        switchboard: Switchboard,
        htlcs: Htlcs,
        announcer: Announcer,
        orders: Orders,
        supply: Supply,
        chain: ChannelsOnChain,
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
        self._parts: dict[int, dict[HtlcKey, Part]] = {}  # by order
        self._opening: dict[int, Order] = {}

    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))

    @property
    def held(self) -> list[Held]:
        return [part.held for parts in self._parts.values() for part in parts.values()]

    # parts

    def is_reserved(self, channel: Channel) -> bool:
        """Whether it was opened for an order whose fee is not paid."""
        order = self._orders.get(channel.alias)
        if order is None or not isinstance(order.terms, Jit) or order.state is State.PAID:
            return False
        return self._current(order).state is not State.PAID

    def is_part(self, held: Held) -> bool:
        """Of a forward that another channel of the client could carry: whether it pays for an order.

        The client's ordinary invoices may name the same SCID. Their route hints have a fee, and an order's has none.
        A payer may overpay that, so a payment that is known to be the order's is told by its hash.
        """
        order = self._orders.unpaid.get(held.opened.payload.short_channel_id or 0)
        if order is None or not isinstance(order.terms, Jit):
            return False
        waiting = (part.held.htlc.payment_hash for part in self._parts.get(order.alias, {}).values())
        is_known = held.htlc.payment_hash in (order.opening_hash, *waiting)
        return is_known or amount_msat(held) in (held.htlc.amount_msat, order.terms.payment_msat)

    def take(self, held: Held) -> bool:
        """Whether a forward is for an order, and taken care of."""
        order = self._orders.get(held.opened.payload.short_channel_id or 0)
        if order is None or not isinstance(order.terms, Jit) or order.state in {State.PAID, State.FAILED}:
            return False
        order = self._current(order)
        if order.state is State.PAID:  # a moment ago: its channel is an ordinary one now
            self._htlcs.htlc_ready(held.record, held.effect, held.opened)
        elif held.htlc.key not in self._parts.get(order.alias, ()):
            part = self._part(order, held)
            if isinstance(part, Part):
                self._parts.setdefault(order.alias, {})[held.htlc.key] = part
                self._advance(order)
            else:
                self._htlcs.refuse(held.htlc, held.opened, part)
        return True

    def _part(self, order: Order, held: Held) -> Part | Failure:
        terms, height, waiting = _terms(order), self._htlcs.late_height, self._parts.get(order.alias, {})
        if self._runtime.now() >= order.expires_s or len(waiting) >= MAX_PARTS:  # blip52.parts.expired
            return UnknownNextPeer()
        decision = relay.decide(held.htlc, held.opened, height, lambda *_: (_as_promised(terms),))
        if isinstance(decision, relay.Fail):
            return decision.failure
        assert isinstance(decision, relay.Forward), "its onion names a next channel"
        if is_near_expiry(held, height):
            return ExpiryTooSoon(b"")
        others = [each for each in waiting.values() if each.held.htlc.payment_hash == held.htlc.payment_hash]
        if terms.payment_msat is None:
            if lsps2.size_refusal(terms.quote, decision.amount_msat) is not None:  # blip52.parts.variable
                return UnknownNextPeer()
        elif _total_msat(others) + decision.amount_msat > 2 * terms.payment_msat:  # as a payee would, BOLT 4
            return UnknownNextPeer()
        # `stress.limit_htlcs` would otherwise refuse it only once its channel has been paid for
        if len(self) >= MAX_HELD or not self._chain.can_claim(held.htlc.key):
            return UNAVAILABLE
        return Part(held, decision, others[0].until_s if others else self._runtime.monotonic() + PARTS_S)

    def usable(self, record: Record) -> None:
        if record.channel.alias in self._parts and (order := self._orders.get(record.channel.alias)):
            self._advance(order)

    def sweep(self) -> None:
        for alias in list(self._parts):
            if (order := self._orders.get(alias)) is not None:
                self._advance(order)
            else:
                self._refuse(alias, list(self._parts[alias].values()), UnknownNextPeer())
        for order in self.count_fees():
            self._expire(order)

    def count_fees(self) -> list[Order]:
        """Brings the orders that were unpaid up to date."""
        return [
            self._current(each) for each in list(self._orders.unpaid.values()) if isinstance(each.terms, Jit)
        ]

    def _advance(self, order: Order) -> None:
        order = self._current(order)
        self._refuse_late(order)
        if order.state is State.PAID:
            for part in self._parts.pop(order.alias, {}).values():
                self._htlcs.htlc_ready(part.held.record, part.held.effect, part.held.opened)
            return
        record = self._orders.channel(order)
        if not (parts := self._payment(order, None if record is None else record.channel)):
            return
        if record is not None and record.channel.is_usable and order.is_published:
            self._forward(order, record.channel, parts)
        elif order.state is State.WAITING and self._has_room(order):
            session = self._switchboard.session_of(order.node_id)
            if session is not None:
                if order.opening_hash != (payment_hash := parts[0].held.htlc.payment_hash):
                    order = self._orders.put(replace(order, opening_hash=payment_hash))
                self._opening[order.alias] = order
                self._runtime.spawn(self._open(order, session, parts), "jit channel")

    def _refuse_late(self, order: Order) -> None:
        parts = list(self._parts.get(order.alias, {}).values())
        has_begun = order.channel_id is not None or order.alias in self._opening
        if order.state is State.FAILED or (self._runtime.now() >= order.expires_s and not has_begun):
            self._refuse(order.alias, parts, UnknownNextPeer())
        else:
            # blip52.parts.timeout
            self._refuse(order.alias, [part for part in parts if not self._can_wait(part)], UNAVAILABLE)

    def _can_wait(self, part: Part) -> bool:
        held = part.held
        return (
            self._runtime.monotonic() < part.until_s
            and not is_near_expiry(held, self._htlcs.late_height)
            and held.is_open
            and held.record.channel.has_live_funding
            and self._htlcs.is_claimable(held.htlc.key)
            and self._chain.htlc_refusal(held.htlc.key.channel_id) is None
        )

    def _payment(self, order: Order, channel: Channel | None) -> list[Part]:
        """The parts of the first payment that is complete. One payment at a time, or each would pay the fee."""
        # it has claimed parts, and not those with the fee
        if channel is not None and channel.totals.sent_msat:
            return []
        size_msat = _terms(order).payment_msat
        offered = [] if channel is None else list(channel.offered.values())
        by_hash: dict[bytes, list[Part]] = {}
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

    def _forward(self, order: Order, channel: Channel, parts: list[Part]) -> None:
        shares = _shares(order, channel, parts)
        if shares is None or self._is_underpriced(order, channel, parts):
            self._refuse(order.alias, parts, UnknownNextPeer())
            return
        self._drop(order.alias, parts)
        for part, share_msat in zip(parts, shares, strict=True):
            less_msat = part.forward.amount_msat - share_msat
            forward = replace(part.forward, channel_id=channel.channel_id, amount_msat=less_msat)
            self._htlcs.forwards.begin(part.held.htlc, forward, share_msat)  # blip52.forward.extra_fee

    def _refuse(self, alias: int, parts: list[Part], failure: Failure) -> None:
        self._drop(alias, parts)
        for part in parts:
            if part.held.is_open:
                self._htlcs.refuse(part.held.htlc, part.held.opened, failure)

    def _drop(self, alias: int, parts: list[Part]) -> None:
        for part in parts:
            del self._parts[alias][part.held.htlc.key]
        if parts and not self._parts[alias]:
            del self._parts[alias]

    # the channel

    def _has_room(self, order: Order) -> bool:
        """Whether one more channel may be opened on trust: one for each client, and few in all."""
        risked = self._orders.unpaid | self._opening
        return len(risked) < self.config.max_unpaid_channels and all(
            each.node_id != order.node_id for each in risked.values()
        )

    def _capacity_sat(self, terms: Jit, parts: list[Part]) -> int:
        total_msat = _total_msat(parts)
        wanted_sat = -(-(total_msat + (terms.payment_msat or total_msat)) // SAT)
        return min(max(self.config.min_channel_sat, wanted_sat), self.config.max_channel_sat)

    def _is_underpriced(self, order: Order, channel: Channel, parts: list[Part]) -> bool:
        """Without an agreed amount, one payment could size the channel and fail, and a smaller one set the fee."""
        terms = _terms(order)
        return (
            terms.payment_msat is None
            and self._capacity_sat(terms, parts) < channel.funding_sat
            and terms.quote.fee_msat(_total_msat(parts))
            < terms.quote.fee_msat(channel.funding_sat * SAT // 2)
        )

    async def _open(self, order: Order, session: Session, parts: list[Part]) -> None:
        terms, peer = _terms(order), self._switchboard.peer(order.node_id)
        capacity_sat, errors = self._capacity_sat(terms, parts), peer.errors
        delay = terms.quote.max_client_to_self_delay
        # blip52.open.options
        choices = Choices(zero_conf=True, max_to_self_delay=delay, fees=Setting(disabled=True))
        objection, fee_msat = partial(self._objection, order), _fee_msat(terms, parts)
        try:
            await self._supply.open(order, session, capacity_sat, choices, objection, fee_msat=fee_msat)
        except Refused as error:
            log.warning("lsp_not_opened", order=order.order_id, peer=order.node_id.hex(), error=str(error))
            is_rejected = peer.errors is not errors
            if is_rejected or not isinstance(error, Contended):  # else the next sweep tries again
                waiting = list(self._parts.get(order.alias, {}).values())
                # blip52.open.rejected
                self._refuse(order.alias, waiting, UnknownNextPeer() if is_rejected else UNAVAILABLE)
        finally:
            del self._opening[order.alias]
        if self._current(order).is_published and not self._htlcs.resting:
            self._advance(order)

    def _objection(self, order: Order, channel: Channel) -> str:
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
        return ""

    def _current(self, order: Order) -> Order:
        """The channel counts what was withheld of claimed HTLCs, in the transaction that stores their preimage."""
        order = self._orders.current(order)
        record = self._orders.channel(order) if order.is_unpaid else None
        if record is None or record.channel.totals.withheld_msat == order.paid_msat:
            return order
        order = replace(order, paid_msat=record.channel.totals.withheld_msat)
        if order.paid_msat < (order.fee_msat or 0):
            return self._orders.put(order)
        own_terms, channel_id = self._announcer.own_terms, record.channel.channel_id
        own_terms.set(channel_id, replace(own_terms.setting(channel_id), disabled=None))
        if record.channel.phase is Phase.NORMAL and own_terms.renew(record):
            self._announcer.renewed(record, self._switchboard.session_of(order.node_id))
        return self._orders.put(replace(order, state=State.PAID, failure=""))

    def _expire(self, order: Order) -> None:
        if order.state is not State.OPENED:
            return
        record, height = self._orders.channel(order), self._chain.height
        if record is None or record.channel.phase not in {Phase.FUNDING_CONFIRMED, Phase.NORMAL}:
            self._orders.fail(order, "its channel was closed before the fee was paid", height)
        elif record.channel.totals.sent_msat and not record.channel.offered:
            self._orders.fail(order, "the client claimed only a part of the payment", height)
        elif self._runtime.now() >= order.expires_s and not (
            record.channel.offered or order.alias in self._parts
        ):
            why = "the client did not claim the payment" if order.is_published else NOT_PUBLISHED
            self._orders.fail(order, why, height)


def _terms(order: Order) -> Jit:
    assert isinstance(order.terms, Jit), "only these have parts"
    return order.terms


def _total_msat(parts: list[Part]) -> int:
    return sum(amount_msat(part.held) for part in parts)


def _fee_msat(terms: Jit, parts: list[Part]) -> int:
    return terms.quote.fee_msat(terms.payment_msat or _total_msat(parts))


def _shares(order: Order, channel: Channel, parts: list[Part]) -> list[int] | None:
    """Of what is still owed, and is not in flight."""
    fee_msat = _fee_msat(_terms(order), parts)
    pending_msat = sum(
        h.extra_fee_msat for h in channel.offered.values() if not isinstance(h.resolution, Fulfilled)
    )
    owed_msat = max(0, fee_msat - channel.totals.withheld_msat - pending_msat)
    amounts = [amount_msat(part.held) for part in parts]
    return lsps2.withhold(amounts, owed_msat, max(1, channel.remote.htlc_minimum_msat))


def _as_promised(terms: Jit) -> relay.OutgoingChannel:
    """The channel of the route hint, for the checks that any forward gets."""
    return relay.OutgoingChannel(
        channel_id=ChannelId(b""),
        fees=NO_FEES,
        cltv_expiry_delta=terms.cltv_delta,
        htlc_minimum_msat=1,
        htlc_maximum_msat=ANY_MSAT,
        enabled=True,
        usable=True,
        spendable_msat=ANY_MSAT,
    )
