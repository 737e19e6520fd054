"""Forwards that wait for a wallet to come online, instead of failing at once."""

from collections import Counter

from msgspec.structs import replace

from node.backend.books.events import EventBus
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.lsp.held_forwards import MAX_HELD, amount_msat, is_near_expiry
from node.backend.payments.interceptor import HeldForward
from node.backend.peers.switchboard import Switchboard
from node.backend.relay.htlcs import HtlcSwitch
from node.channel.limits import spendable_msat
from node.channel.model import ChannelLifecycle, PeerConnectivity
from node.payment import relay
from node.payment.htlc import HtlcKey
from node.runtime.runtime import Runtime
from node.wire.bolt4 import TemporaryChannelFailure
from node.wire.ids import ChannelId, NodeId

MAX_PER_CLIENT = 16


class OfflineHolds:
    def __init__(
        self,
        runtime: Runtime,
        channels: ChannelRegistry,
        switchboard: Switchboard,
        htlcs: HtlcSwitch,
        events: EventBus,
        lookup: relay.Lookup,
        hold_s: float,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._switchboard = switchboard
        self._htlcs = htlcs
        self._events = events
        self._lookup = lookup
        self._hold_s = hold_s
        self._held: dict[
            ChannelRecord, list[tuple[HeldForward, float]]
        ] = {}  # by outgoing channel, each with its deadline
        self._keys: set[HtlcKey] = set()
        self._by_incoming = Counter[ChannelId]()
        self.outcomes = Counter(resumed=0, expired=0)

    def __len__(self) -> int:
        return len(self._keys)

    @property
    def held(self) -> list[tuple[NodeId, HeldForward, float]]:
        """Each forward with its client and its deadline."""
        return [(record.node_id, *each) for record, waiting in self._held.items() for each in waiting]

    def take(self, held: HeldForward) -> bool:
        """Hold a forward that would succeed if the wallet were online, and return whether it is held."""
        if not self._hold_s:
            return False
        if held.htlc.key in self._keys:
            return True
        height = self._htlcs.late_height
        decision = relay.decide(held.htlc, held.opened, height, self._as_if_online)
        if not isinstance(decision, relay.ForwardDecision):
            return False
        record = self._channels.by_id[decision.channel_id]
        waiting = sum(len(self._held.get(each, ())) for each in self._channels.of_peer(record.node_id))
        if (
            waiting >= MAX_PER_CLIENT
            or len(self) >= MAX_HELD
            # the other half of the incoming channel's slots stays free for forwards that move
            or self._by_incoming[held.htlc.key.channel_id]
            >= held.record.channel.local.max_accepted_htlcs // 2
            or is_near_expiry(held, height)
            or not self._htlcs.limit.admits(held.htlc.key)
        ):
            return False
        self._held.setdefault(record, []).append((held, self._runtime.monotonic() + self._hold_s))
        self._keys.add(held.htlc.key)
        self._by_incoming[held.htlc.key.channel_id] += 1
        if not waiting:
            self._events.emit("lsp_hold", self._switchboard.peer(record.node_id))
        return True

    def _as_if_online(self, short_channel_id: int, came_by: ChannelId) -> list[relay.OutgoingChannel]:
        """The wallet's offline channels as if online, with their balances less the held forwards."""
        found = []
        for outgoing in self._lookup(short_channel_id, came_by):
            record = self._channels.by_id[outgoing.channel_id]
            if not record.channel.announce and _is_only_offline(record):
                held_msat = sum(amount_msat(each) for each, _ in self._held.get(record, ()))
                left_msat = spendable_msat(record.channel, self._channels.policy) - held_msat
                found.append(replace(outgoing, usable=True, spendable_msat=left_msat))
        return found

    def usable(self, record: ChannelRecord) -> None:
        if record.channel.is_usable:
            for held, _ in self._held.pop(record, ()):
                if self._release(held, "resumed"):
                    self._htlcs.htlc_ready(held.record, held.effect, held.opened)

    def on_tick(self) -> None:
        now_s, height = self._runtime.monotonic(), self._htlcs.late_height
        for record in list(self._held):
            kept = []
            for held, until_s in self._held.pop(record):
                if now_s < until_s and _is_only_offline(record) and not is_near_expiry(held, height):
                    kept.append((held, until_s))
                elif self._release(held, "expired"):
                    self._htlcs.refuse(held.htlc, held.opened, TemporaryChannelFailure(b""))
            if kept:
                self._held[record] = kept

    def _release(self, held: HeldForward, outcome: str) -> bool:
        """Stop holding a forward, and return whether its HTLC is still unresolved."""
        incoming = held.htlc.key.channel_id
        self._keys.remove(held.htlc.key)
        self._by_incoming[incoming] -= 1
        if not self._by_incoming[incoming]:
            del self._by_incoming[incoming]
        self.outcomes[outcome] += 1
        return held.is_open


def _is_only_offline(record: ChannelRecord) -> bool:
    channel = record.channel
    return (
        channel.phase is ChannelLifecycle.NORMAL
        and channel.link is not PeerConnectivity.ONLINE
        and channel.has_live_funding
    )
