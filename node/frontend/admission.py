"""Admission control: per-address and total limits on inbound connections, handshakes and gossip replies.

Inbound connections count from their first byte. One IPv6 host has a whole /64, so that counts as one address.
Sans-IO: time is an argument.
"""

import ipaddress
from collections.abc import Callable, Iterable
from functools import lru_cache

from node.link.messages import LimitShares
from node.runtime.token_bucket import TokenBucket

MAX_TRACKED = 100_000  # addresses; beyond that, the least recently seen is forgotten
ADDRESS_BURST_S = 3.0  # seconds of unused rate that an address may save up
IPV6_SITE_BITS = 64
# The source addresses in tor's PROXY headers (HiddenServiceExportCircuitID haproxy). The last 32 bits are the
# circuit id.
TOR_CIRCUITS = ipaddress.IPv6Network("fc00:dead:beef:4dad::/64")
UNLIMITED = LimitShares(0, 1 << 31, 1 << 31, 1e9, 0.0)  # in force until the backend sends shares

CROWDED = "node_handshakes"

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class IpNetworks:
    """A set of IP networks from the configuration."""

    def __init__(self, listed: Iterable[str]) -> None:
        self._networks: list[Network] = [ipaddress.ip_network(each, strict=False) for each in listed]

    def __contains__(self, address: str) -> bool:
        """`address` with or without its port."""
        ip = _ip(address)
        return ip is not None and any(ip in network for network in self._networks)


class _AddressUsage:
    """The connection and handshake counts of one source address."""

    __slots__ = ("connections", "fresh", "handshakes")

    def __init__(self, fresh: TokenBucket) -> None:
        self.connections = 0
        self.handshakes = 0
        self.fresh = fresh


class ConnectionLimiter:
    """Accepts or rejects inbound connections, within this frontend's share of the node's limits."""

    def __init__(self, exempt: Iterable[str], max_connections: int, now_s: float) -> None:
        self.exempt = IpNetworks(exempt)
        self._max_connections = max_connections  # of this process, whatever its share
        self._shares = UNLIMITED
        self._fresh = TokenBucket(0.0, now_s)
        self._sources: dict[str, _AddressUsage] = {}
        self.connections = 0
        self.handshakes = 0
        self.refused: dict[str, int] = {}
        self.accepted = 0

    def share(self, shares: LimitShares) -> None:
        """Apply new shares of the limits. UNLIMITED until a backend has sent any."""
        if self._shares is UNLIMITED:
            self._fresh.level = shares.connections_per_s
        self._shares = shares

    def is_exempt(self, address: str) -> bool:
        """Whether the address is exempt from the per-address limits."""
        return address in self.exempt

    @property
    def shares(self) -> int:
        """The sequence number of the `LimitShares` in force."""
        return self._shares.number

    def enter(self, address: str, now_s: float, make_room: Callable[[], bool] = lambda: False) -> str:
        """Count a new connection and return "", or return one word for why it is rejected.

        If all handshake slots are taken, `make_room` may evict a handshake, and returns whether it did.
        """
        source = self._source(address, now_s)
        cause = (self._of_source(source, now_s) if source else "") or self._of_node(now_s)
        if cause == CROWDED and make_room():
            cause = self._of_node(now_s)
        if cause:
            self.refused[cause] = self.refused.get(cause, 0) + 1
            return cause
        self.accepted += 1
        self.connections += 1
        self.handshakes += 1
        self._fresh.level -= 1
        if source is not None:
            source.connections += 1
            source.handshakes += 1
            source.fresh.level -= 1
        return ""

    def handshake_completed(self, address: str) -> None:
        """A connection has completed its handshake."""
        self.handshakes -= 1
        if source := self._sources.get(site(address)):
            source.handshakes -= 1

    def leave(self, address: str, *, shaking: bool) -> None:
        """A connection has closed. `shaking`: before its handshake was complete."""
        if shaking:
            self.handshake_completed(address)
        self.connections -= 1
        if source := self._sources.get(site(address)):
            source.connections -= 1

    def on_tick(self, now_s: float) -> None:
        """Forget idle addresses. Call it periodically."""
        per_s = self._shares.connections_per_s_per_address
        limit = per_s * ADDRESS_BURST_S
        for name, source in list(self._sources.items()):
            if not source.connections and source.fresh.refill(now_s, per_s, limit) >= limit:
                del self._sources[name]

    def _source(self, address: str, now_s: float) -> _AddressUsage | None:
        if address in self.exempt or _ip(address) is None:
            return None
        name = site(address)
        source = self._sources.pop(name, None)
        if source is None:
            limit = self._shares.connections_per_s_per_address * ADDRESS_BURST_S
            source = _AddressUsage(TokenBucket(limit, now_s))
            if len(self._sources) >= MAX_TRACKED:
                del self._sources[next(iter(self._sources))]
        self._sources[name] = source
        return source

    def _of_node(self, now_s: float) -> str:
        if self.connections >= self._max_connections:
            return "no_room"
        shares = self._shares
        if self.connections >= shares.connections:
            return "node_connections"
        if self.handshakes >= shares.handshakes:
            return CROWDED
        if self._fresh.refill(now_s, shares.connections_per_s, shares.connections_per_s) < 1:
            return "node_connection_rate"
        return ""

    def _of_source(self, source: _AddressUsage, now_s: float) -> str:
        limits = self._shares
        if 0 < limits.connections_per_address <= source.connections:
            return "address_connections"
        if 0 < limits.handshakes_per_address <= source.handshakes:
            return "address_handshakes"
        per_s = limits.connections_per_s_per_address
        if per_s and source.fresh.refill(now_s, per_s, per_s * ADDRESS_BURST_S) < 1:
            return "address_connection_rate"
        return ""


class GossipReplyLimiter:
    """Rate-limits the bytes of replies to queries and filters: per peer, across reconnections, and in total."""

    def __init__(self, now_s: float) -> None:
        self._shares = UNLIMITED
        self._share = TokenBucket(0.0, now_s)
        self._peers: dict[bytes, TokenBucket] = {}
        self.served = 0

    def share(self, shares: LimitShares) -> None:
        self._shares = shares

    @property
    def _per_s(self) -> int:
        return self._shares.gossip_bytes_per_s_per_peer

    @property
    def _burst(self) -> int:
        return self._shares.gossip_burst_per_peer

    def allows(self, node_id: bytes, now_s: float) -> bool:
        """Whether this peer may have more now."""
        per_s = self._shares.gossip_bytes_per_s
        if per_s and self._share.refill(now_s, per_s, per_s) < 0:
            return False
        bucket = self._peers.get(node_id)
        return bucket is None or not self._per_s or bucket.refill(now_s, self._per_s, self._burst) > 0

    def spend(self, node_id: bytes, size: int, now_s: float) -> None:
        self.served += size
        self._share.level -= size
        if not self._per_s:
            return
        bucket = self._peers.get(node_id)
        if bucket is None:
            if len(self._peers) >= MAX_TRACKED:
                del self._peers[next(iter(self._peers))]
            bucket = self._peers[node_id] = TokenBucket(self._burst, now_s)
        bucket.refill(now_s, self._per_s, self._burst)
        bucket.level -= size

    def on_tick(self, now_s: float) -> None:
        """Forget the peers that have not queried for a long time. Call it periodically."""
        for node_id, bucket in list(self._peers.items()):
            if bucket.refill(now_s, self._per_s, self._burst) >= self._burst:
                del self._peers[node_id]


@lru_cache(maxsize=4_096)
def site(address: str) -> str:
    """The key for per-address limits: an IPv4 address, an IPv6 /64, or a circuit of an onion service."""
    ip = _ip(address)
    if ip is None:
        return ""
    if ip.version == 4 or ip in TOR_CIRCUITS:
        return str(ip)
    return str(ipaddress.ip_network((ip, IPV6_SITE_BITS), strict=False).network_address)


@lru_cache(maxsize=4_096)  # called for each message of a stranger
def _ip(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse the IP address of "HOST:PORT", or return None. IPv4-mapped IPv6 addresses become IPv4."""
    host = address.rpartition(":")[0] if not address.endswith("]") and address.count(":") else address
    for each in (host, address):
        try:
            ip = ipaddress.ip_address(each.strip("[]").partition("%")[0])
        except ValueError:
            continue
        return (ip.ipv4_mapped or ip) if ip.version == 6 else ip
    return None
