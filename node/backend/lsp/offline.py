"""Forwards that wait for a wallet to come online, instead of failing at once."""

from collections import Counter
from collections.abc import Callable

from node.backend.books.events import Events
from node.backend.channels.channels import Channels, Record
from node.backend.lsp.held import MAX_HELD, amount_msat, is_near_expiry
from node.backend.payments.intercepting import Held
from node.backend.peers.switchboard import Switchboard
from node.backend.relay.htlcs import Htlcs
from node.channel.limits import spendable_msat
from node.channel.model import Link, Phase
from node.runtime.runtime import Runtime
from node.wire.bolt4 import TemporaryChannelFailure
from node.wire.ids import ChannelId

MAX_PER_CLIENT = 16


class OfflineHolds:
    def __init__(
        self,
        runtime: Runtime,
        channels: Channels,
        switchboard: Switchboard,
        htlcs: Htlcs,
        events: Events,
        channel_of: Callable[[int], ChannelId | None],
        hold_s: float,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._switchboard = switchboard
        self._htlcs = htlcs
        self._events = events
        self._channel_of = channel_of
        self._hold_s = hold_s
        self._held: dict[Record, list[tuple[Held, float]]] = {}  # by outgoing channel, each with its deadline
        self._by_incoming = Counter[ChannelId]()
        self.outcomes = Counter(resumed=0, expired=0)

    def __len__(self) -> int:
        return self._by_incoming.total()

    def take(self, held: Held) -> bool:
        """Of a forward that pays its fee, and failed for the state of its channel: whether it waits now."""
        channel_id = self._channel_of(held.opened.payload.short_channel_id or 0) if self._hold_s else None
        record = None if channel_id is None else self._channels.by_id.get(channel_id)
        if record is None or record.channel.announce or not _is_only_offline(record):
            return False
        waiting = self._held.get(record, [])
        if any(each.htlc.key == held.htlc.key for each, _ in waiting):
            return True
        wanted_msat = amount_msat(held) + sum(amount_msat(each) for each, _ in waiting)
        if (
            len(waiting) >= MAX_PER_CLIENT
            or len(self) >= MAX_HELD
            # the other half of the incoming channel's slots stays free for forwards that move
            or self._by_incoming[held.htlc.key.channel_id]
            >= held.record.channel.local.max_accepted_htlcs // 2
            or wanted_msat > spendable_msat(record.channel, self._channels.policy)
            or is_near_expiry(held, self._htlcs.late_height)
        ):
            return False
        self._held[record] = [*waiting, (held, self._runtime.monotonic() + self._hold_s)]
        self._by_incoming[held.htlc.key.channel_id] += 1
        if not waiting:
            self._events.tell("lsp_hold", self._switchboard.peer(record.node_id))
        return True

    def usable(self, record: Record) -> None:
        if record.channel.is_usable:
            for held, _ in self._held.pop(record, ()):
                if self._release(held, "resumed"):
                    self._htlcs.htlc_ready(held.record, held.effect, held.opened)

    def sweep(self) -> None:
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

    def _release(self, held: Held, outcome: str) -> bool:
        """Whether an answer still counts."""
        incoming = held.htlc.key.channel_id
        self._by_incoming[incoming] -= 1
        if not self._by_incoming[incoming]:
            del self._by_incoming[incoming]
        self.outcomes[outcome] += 1
        return held.is_open


def _is_only_offline(record: Record) -> bool:
    channel = record.channel
    return channel.phase is Phase.NORMAL and channel.link is not Link.ONLINE and channel.is_backed
