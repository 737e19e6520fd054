"""The places for channels that peers open and that no block holds yet.

They are few, since such a channel costs its opener nothing. When they run out it is not the newcomer that stays
outside: the one that has proven least goes. But who has our signature publishes the funding at once, and would pay for a
channel that we have forgotten: so everybody has a while to show it, and until then there are more places.
"""

import ipaddress
from collections import Counter
from math import inf
from typing import Protocol

from msgspec import Struct

from node.backend.channels.batch import Purse, Wants
from node.backend.channels.channels import Channels, Record
from node.backend.link.session import Session
from node.channel import events as ev
from node.channel.model import Channel
from node.errors import Refused
from node.runtime import logs
from node.runtime.addresses import split_address
from node.runtime.config.model import ChannelConfig
from node.runtime.runtime import Runtime

LOOK_INTERVAL_S = 5.0
CROWDED_SHARE = 0.5  # of the places taken: from here on we look who has really funded
PATIENCE_S = 20.0  # until a funding is made, and again until it is in our mempool
OVERFLOW = 5  # times as many places, for those who still have that time
IPV4_SITE_BITS, IPV6_SITE_BITS = 24, 48  # what one attacker gets easily

log = logs.get("places")


class Outlook(Protocol):
    """What the chain looks like from here."""

    def check_channels(self) -> None:
        """Raises Refused where it is in no state for new channels."""
        ...


class Chain(Protocol):
    """What openings ask of it."""

    height: int

    @property
    def shutdown_script(self) -> bytes: ...

    @property
    def outlook(self) -> Outlook: ...

    def fund(self, wants: Wants, purse: Purse) -> None: ...
    async def has_funding(self, channel: Channel) -> bool: ...


class _Place(Struct):
    site: str  # where it came from
    since_s: float  # when it was taken, and then when it was seen that we have signed
    is_signed: bool = False
    is_funded: bool = False
    is_idle: bool = False  # it has had its time


class Places:
    def __init__(
        self,
        runtime: Runtime,
        channels: Channels,
        config: ChannelConfig,
        chain: Chain,
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._config = config
        self._chain = chain
        self._places: dict[Record, _Place] | None = None  # oldest first
        self._next_look_s = 0.0

    def taken(self) -> dict[Record, _Place]:
        if self._places is None:  # after a restart; where they came from is not known any more
            now_s = self._runtime.monotonic()
            records = self._channels.by_id.values()
            self._places = {
                record: _Place("", now_s) for record in records if record.channel.is_pending_inbound
            }
        self._places = {
            record: place for record, place in self._places.items() if record.channel.is_pending_inbound
        }
        return self._places

    def check(self, session: Session) -> None:
        """Raises Refused where there can be no place for one more channel of this peer."""
        taken = self.taken()
        if sum(record.node_id == session.node_id for record in taken) >= self._config.max_pending_per_peer:
            raise Refused("too many of your channels are pending")
        if self._channels.has_real(session.node_id):
            return  # it has places of its own
        strangers = self._strangers()
        if len(strangers) >= self._config.max_pending and all(
            place.is_funded for place in strangers.values()
        ):
            raise Refused("too many channels are pending")

    def take(self, record: Record, session: Session) -> None:
        """For a channel that could come to be; another one may have to go."""
        self.taken()[record] = _Place(site(session.address), self._runtime.monotonic())
        self._make_room()

    def _strangers(self) -> dict[Record, _Place]:
        """The places of peers that have no other channel."""
        return {r: place for r, place in self.taken().items() if not self._channels.has_real(r.node_id)}

    def _make_room(self) -> None:
        if len(self.taken()) <= self._config.max_pending:
            return
        strangers = self._strangers()
        excess = len(strangers) - self._config.max_pending
        going = {each: place.site for each, place in strangers.items() if place.is_idle}
        if not going and len(strangers) > OVERFLOW * self._config.max_pending:
            going, excess = {each: place.site for each, place in strangers.items() if not place.is_funded}, 1
        while excess > 0 and going:
            # of the site with the most of them: node ids cost nothing, addresses a little
            ((busiest, _),) = Counter(going.values()).most_common(1)
            least = next(each for each, site in going.items() if site == busiest)
            log.warning("place_taken", peer=least.node_id.hex(), site=busiest)
            self._channels.apply(least, ev.Abandon("others wait, and your funding transaction was not seen"))
            del going[least]
            excess -= 1

    def sweep(self) -> None:
        """Now and then, where places run out: see who has funded."""
        now_s = self._runtime.monotonic()
        if now_s >= self._next_look_s and len(self.taken()) >= CROWDED_SHARE * self._config.max_pending:
            self._next_look_s = inf  # one look at a time
            self._runtime.spawn(self.look(), "places")

    async def look(self) -> None:
        for record, place in list(self.taken().items()):
            place.is_funded = await self._chain.has_funding(record.channel)
            now_s = self._runtime.monotonic()
            if record.channel.funding is not None and not place.is_signed:
                place.is_signed, place.since_s = True, now_s
            place.is_idle = not place.is_funded and now_s - place.since_s >= PATIENCE_S
        self._make_room()
        self._next_look_s = self._runtime.monotonic() + LOOK_INTERVAL_S


def site(address: str) -> str:
    """Whoever comes from there may be one and the same."""
    try:
        _, host, _ = split_address(address)
        ip = ipaddress.ip_address(host.partition("%")[0])
    except (Refused, ValueError):
        return ""
    ip = getattr(ip, "ipv4_mapped", None) or ip
    bits = IPV4_SITE_BITS if ip.version == 4 else IPV6_SITE_BITS
    return str(ipaddress.ip_network((ip, bits), strict=False))
