"""Limits the channels that peers have opened and whose funding has not confirmed.

Such a channel costs its opener nothing, so there are few slots. When they run out, we evict a channel whose
funding has not been seen rather than reject the new one. But a peer that has our signature broadcasts its
funding at once, and would pay for a channel that we have forgotten. So each has a grace period, and there are
extra slots for those that are still in it.
"""

import ipaddress
from collections import Counter
from math import inf
from typing import Protocol

from msgspec import Struct

from node.backend.channels.batch import FundingRequests, FundingTxOptions
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.link.session import Session
from node.channel import events as ev
from node.channel.model import Channel
from node.config.addresses import split_address
from node.config.model import ChannelConfig
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

LOOK_INTERVAL_S = 5.0
CROWDED_SHARE = 0.5  # of the slots: from here on we check which channels are really funded
GRACE_S = 20.0  # to create the funding, and again for it to reach our mempool
OVERFLOW = 5  # times as many slots, for channels in their grace period
IPV4_SITE_BITS, IPV6_SITE_BITS = 24, 48  # the subnet that one attacker gets easily

log = logs.get("places")


class ChainHealthCheck(Protocol):
    """Checks that our view of the chain is current."""

    zero_fee_problem: str

    def check_channels(self) -> None:
        """Raise Refused if no channel may be opened now."""
        ...


class FundingChain(Protocol):
    """The chain and wallet operations that opening a channel needs."""

    height: int

    @property
    def shutdown_script(self) -> bytes: ...

    @property
    def feerate_per_kw(self) -> int: ...

    @property
    def health(self) -> ChainHealthCheck: ...

    def fund(self, wants: FundingRequests, tx_options: FundingTxOptions) -> None: ...
    async def has_funding(self, channel: Channel) -> bool: ...


class _PendingSlot(Struct):
    site: str  # the peer's subnet
    since_s: float  # when it was taken, and again when we have signed
    is_signed: bool = False
    is_funded: bool = False
    is_idle: bool = False  # its grace period is over


class PendingOpenLimiter:
    def __init__(
        self,
        runtime: Runtime,
        channels: ChannelRegistry,
        config: ChannelConfig,
        chain: FundingChain,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._config = config
        self._chain = chain
        self._slots: dict[ChannelRecord, _PendingSlot] | None = None  # oldest first
        self._next_look_s = 0.0

    def taken(self) -> dict[ChannelRecord, _PendingSlot]:
        if self._slots is None:  # after a restart; where they came from is not known any more
            now_s = self._runtime.monotonic()
            records = self._channels.by_id.values()
            self._slots = {
                record: _PendingSlot("", now_s) for record in records if record.channel.is_pending_inbound
            }
        self._slots = {
            record: slot for record, slot in self._slots.items() if record.channel.is_pending_inbound
        }
        return self._slots

    def check(self, session: Session) -> None:
        """Raise Refused if there can be no slot for another channel of this peer."""
        taken = self.taken()
        if sum(record.node_id == session.node_id for record in taken) >= self._config.max_pending_per_peer:
            raise Refused("too many of your channels are pending")
        if self._channels.has_funded_channel(session.node_id):
            return  # only its per-peer limit applies
        strangers = self._slots_of_unknown_peers()
        if len(strangers) >= self._config.max_pending and all(slot.is_funded for slot in strangers.values()):
            raise Refused("too many channels are pending")

    def take(self, record: ChannelRecord, session: Session) -> None:
        """Give a slot to a new channel, which may evict another."""
        self.taken()[record] = _PendingSlot(site(session.address), self._runtime.monotonic())
        self._make_room()

    def _slots_of_unknown_peers(self) -> dict[ChannelRecord, _PendingSlot]:
        """The slots of peers that have no funded channel."""
        return {
            r: slot for r, slot in self.taken().items() if not self._channels.has_funded_channel(r.node_id)
        }

    def _make_room(self) -> None:
        if len(self.taken()) <= self._config.max_pending:
            return
        strangers = self._slots_of_unknown_peers()
        excess = len(strangers) - self._config.max_pending
        going = {each: slot.site for each, slot in strangers.items() if slot.is_idle}
        if not going and len(strangers) > OVERFLOW * self._config.max_pending:
            going, excess = {each: slot.site for each, slot in strangers.items() if not slot.is_funded}, 1
        while excess > 0 and going:
            # from the subnet with the most: node ids are free, and addresses are not
            ((busiest, _),) = Counter(going.values()).most_common(1)
            least = next(each for each, site in going.items() if site == busiest)
            log.warning("place_taken", peer=least.node_id.hex(), site=busiest)
            self._channels.apply(
                least, ev.AbandonOpening("others wait, and your funding transaction was not seen")
            )
            del going[least]
            excess -= 1

    def on_tick(self) -> None:
        """While slots are scarce, check periodically which channels are funded."""
        now_s = self._runtime.monotonic()
        if now_s >= self._next_look_s and len(self.taken()) >= CROWDED_SHARE * self._config.max_pending:
            self._next_look_s = inf  # one look at a time
            self._runtime.spawn(self.look(), "places")

    async def look(self) -> None:
        for record, slot in list(self.taken().items()):
            slot.is_funded = await self._chain.has_funding(record.channel)
            now_s = self._runtime.monotonic()
            if record.channel.funding is not None and not slot.is_signed:
                slot.is_signed, slot.since_s = True, now_s
            slot.is_idle = not slot.is_funded and now_s - slot.since_s >= GRACE_S
        self._make_room()
        self._next_look_s = self._runtime.monotonic() + LOOK_INTERVAL_S


def site(address: str) -> str:
    """The /24 or /48 subnet of an address; empty if it is not an IP address."""
    try:
        _, host, _ = split_address(address)
        ip = ipaddress.ip_address(host.partition("%")[0])
    except (Refused, ValueError):
        return ""
    ip = getattr(ip, "ipv4_mapped", None) or ip
    bits = IPV4_SITE_BITS if ip.version == 4 else IPV6_SITE_BITS
    return str(ipaddress.ip_network((ip, bits), strict=False))
