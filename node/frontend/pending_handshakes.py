"""Tracks unfinished inbound handshakes. At the limit, the oldest of the busiest subnet is evicted.

Half-open connections cost an attacker nothing, and each holds a slot for twenty seconds. Honest peers take
milliseconds and arrive one by one, so their subnets are never the busiest.
"""

import ipaddress
from typing import Generic, TypeVar

from node.frontend.admission import site

NETWORK_BITS = {4: 24, 6: 48}  # the prefix that one owner usually controls

C = TypeVar("C")


class PendingHandshakes(Generic[C]):
    """The unfinished handshakes, by subnet. `C` is a connection."""

    def __init__(self) -> None:
        self._networks: dict[str, dict[C, None]] = {}

    def enter(self, connection: C, address: str) -> None:
        self._networks.setdefault(subnet_of(address), {})[connection] = None

    def leave(self, connection: C, address: str) -> None:
        """The connection has completed its handshake, or closed."""
        name = subnet_of(address)
        crowd = self._networks.get(name)
        if crowd is not None:
            crowd.pop(connection, None)
            if not crowd:
                del self._networks[name]

    def eviction_candidate(self) -> C | None:
        """The oldest connection of the subnet with the most pending handshakes."""
        crowd = max(self._networks.values(), key=len, default=None)
        return None if crowd is None else next(iter(crowd))


def subnet_of(address: str) -> str:
    """The subnet of an address. All circuits of an onion service count as one."""
    where = site(address)
    if not where:
        return ""
    ip = ipaddress.ip_address(where)
    return str(ipaddress.ip_network((ip, NETWORK_BITS[ip.version]), strict=False))
