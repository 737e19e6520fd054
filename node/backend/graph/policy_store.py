"""Stores our routing policies: the operator's overrides, and each channel's current and recent policy."""

from collections.abc import Callable, Iterable, Mapping

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.channels.channels import ChannelRecord
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import FEES, OWN_POLICIES, PolicyHistoryRow, PolicyOverrideRow
from node.config.model import FeeConfig
from node.payment import routing_policy
from node.payment.relay import OutgoingChannel
from node.payment.routing_policy import (
    ChannelRoutingPolicy,
    PolicyHistory,
    PolicyLevel,
    PolicyOverride,
    RoutingFees,
    least_delta,
)
from node.wire.ids import ChannelId, NodeId

# The scope of an override: one channel, all channels with a peer, the node's default, or MAINTENANCE.
Scope = bytes | None
MAINTENANCE = b"maintenance"
NOTHING = PolicyOverride()
NODE_ID_SIZE = 33


class RoutingPolicyStore:
    """Earlier policies are stored too, so that a restart does not end their grace period."""

    def __init__(self, now: Callable[[], float], journal: Journal, config: FeeConfig) -> None:
        self._now = now
        self._journal = journal
        self.configure(config)
        self._set: dict[bytes, PolicyOverride] = {}
        self._histories: dict[ChannelId, PolicyHistory] = {}
        self._offers: dict[ChannelId, tuple[tuple[ChannelRoutingPolicy, ...], OutgoingChannel]] = {}

    def configure(self, config: FeeConfig) -> None:
        """Set the configured policy. It applies to a channel once that is renewed."""
        self._configured = PolicyOverride(
            base_msat=config.base_msat, ppm=config.ppm, cltv_delta=config.cltv_delta
        )

    @property
    def settings(self) -> Mapping[bytes, PolicyOverride]:
        """By scope."""
        return self._set

    @property
    def histories(self) -> Mapping[ChannelId, PolicyHistory]:
        return self._histories

    def load(self, store: Store) -> None:
        for row in FEES.all.read(store):
            self._set[row.scope] = msgpack.decode(row.data, type=PolicyOverride)
        for kept in OWN_POLICIES.all.read(store):
            self._histories[kept.channel_id] = msgpack.decode(kept.data, type=PolicyHistory)

    # overrides

    def setting(self, scope: Scope) -> PolicyOverride:
        return self._set.get(scope or b"", NOTHING)

    def set(self, scope: Scope, setting: PolicyOverride) -> None:
        """Replace the override at this scope. It applies to a channel once that is renewed."""
        key = scope or b""
        if setting == NOTHING:
            self._set.pop(key, None)
            self._journal.write(FEES.delete, key)
        else:
            self._set[key] = setting
            self._journal.write(FEES.put, *PolicyOverrideRow(key, msgpack.encode(setting)))

    def clear_enabled(self, scopes: Iterable[Scope]) -> None:
        """Drop `disabled=False` from these overrides, so that it does not outrank a later, wider `disabled`."""
        for scope in scopes:
            if (setting := self.setting(scope)).disabled is False:
                self.set(scope, replace(setting, disabled=None))

    def default(self) -> tuple[ChannelRoutingPolicy, dict[str, PolicyLevel]]:
        """The node's default policy, and the level that each field comes from."""
        settings = (self.setting(MAINTENANCE), NOTHING, NOTHING, self.setting(None), self._configured)
        return routing_policy.resolve(settings), routing_policy.sources(settings)

    def sources(self, record: ChannelRecord) -> dict[str, PolicyLevel]:
        return routing_policy.sources(self._settings(record))

    def peers(self) -> dict[NodeId, PolicyOverride]:
        """Those for whom something is set."""
        return {NodeId(key): setting for key, setting in self._set.items() if len(key) == NODE_ID_SIZE}

    def _settings(self, record: ChannelRecord) -> tuple[PolicyOverride, ...]:
        places = (MAINTENANCE, record.channel.channel_id, record.node_id, None)
        return (*map(self.setting, places), self._configured)

    # effective policies

    def renew(self, record: ChannelRecord) -> bool:
        """Apply the current overrides to a channel. Returns whether its policy changed."""
        channel_id, wanted = record.channel.channel_id, routing_policy.resolve(self._settings(record))
        known = self._histories.get(channel_id)
        if known is not None and known.now == wanted:
            return False
        history = PolicyHistory(wanted) if known is None else known.change(wanted, self._now())
        self._histories[channel_id] = history
        self._journal.write(OWN_POLICIES.put, *PolicyHistoryRow(channel_id, msgpack.encode(history)))
        return known is not None

    def of(self, record: ChannelRecord) -> ChannelRoutingPolicy:
        return self._history(record).now

    def honoured(self, record: ChannelRecord) -> tuple[ChannelRoutingPolicy, ...]:
        """The policies that a forward over this channel may satisfy, the current one first."""
        history = self._history(record)
        # asked for each forward, and only former policies need the clock
        return history.honoured(self._now()) if history.former else (history.now,)

    def offer(self, record: ChannelRecord) -> OutgoingChannel:
        """The channel as a forwarding candidate, from its policy alone. Cached while that is unchanged."""
        honoured, channel_id = self.honoured(record), record.channel.channel_id
        known, offer = self._offers.get(channel_id, ((), None))
        if offer is None or known != honoured:
            offer = _offer(record, honoured)
            self._offers[channel_id] = honoured, offer
        return offer

    def resized(self, channel_id: ChannelId) -> None:
        """The largest forward follows the capacity."""
        self._offers.pop(channel_id, None)

    def former_until_s(self, record: ChannelRecord) -> float | None:
        """When the previous policies stop being honoured."""
        return self._history(record).former_until_s(self._now())

    def _history(self, record: ChannelRecord) -> PolicyHistory:
        """The channel's policy history, also if its policy is not announced yet, or any more."""
        known = self._histories.get(record.channel.channel_id)
        return PolicyHistory(routing_policy.resolve(self._settings(record))) if known is None else known

    def discounts(self, channel_id: ChannelId) -> tuple[RoutingFees, ...]:
        """The inbound fee discounts for HTLCs that arrive by this channel."""
        history = self._histories.get(channel_id)
        if history is None or not (history.former or history.now.has_discount):
            return ()
        found = (each.discount for each in history.honoured(self._now()) if each.has_discount)
        return tuple(found)

    def forget(self, channel_id: ChannelId) -> None:
        self._offers.pop(channel_id, None)
        if self._histories.pop(channel_id, None) is not None:
            self._journal.write(OWN_POLICIES.delete, channel_id)
        if self._set.pop(channel_id, None) is not None:
            self._journal.write(FEES.delete, channel_id)


def amounts_msat(record: ChannelRecord, policy: ChannelRoutingPolicy) -> tuple[int, int]:
    """The smallest and the largest HTLC that we forward over a channel."""
    channel = record.channel
    # bolt7.channel_update.maximum
    most_msat = min(channel.funding_sat * 1_000, channel.remote.max_htlc_value_in_flight_msat)
    if policy.htlc_maximum_msat is not None:
        most_msat = min(most_msat, policy.htlc_maximum_msat)
    return min(max(1, channel.remote.htlc_minimum_msat, policy.htlc_minimum_msat), most_msat), most_msat


def _offer(record: ChannelRecord, honoured: tuple[ChannelRoutingPolicy, ...]) -> OutgoingChannel:
    """The forwarding candidate from the policy alone, without the channel's current state."""
    now, *former = honoured
    amounts = [amounts_msat(record, policy) for policy in honoured]
    return OutgoingChannel(
        channel_id=record.channel.channel_id,
        fees=now.fees,
        former_fees=tuple(policy.fees for policy in former),
        cltv_expiry_delta=least_delta(honoured),
        htlc_minimum_msat=min(least for least, _ in amounts),
        htlc_maximum_msat=max(most for _, most in amounts),
        enabled=not now.disabled,
        usable=False,
        spendable_msat=0,
    )
