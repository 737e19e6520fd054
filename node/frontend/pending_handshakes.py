"""Handshakes that are not through. When places run out, the newcomer gets one: whoever waits in the largest crowd goes.

Half-open connections cost an attacker nothing, and twenty seconds of a place each. Honest peers take milliseconds, and
come one by one: their networks are never the most crowded.
"""

import ipaddress
from typing import Generic, TypeVar

from node.frontend.admission import site

NETWORK_BITS = {4: 24, 6: 48}  # what one owner usually has whole

C = TypeVar("C")


class Shaking(Generic[C]):
    """Mutable; `C` is a connection."""

    def __init__(self) -> None:
        self._networks: dict[str, dict[C, None]] = {}

    def enter(self, connection: C, address: str) -> None:
        self._networks.setdefault(network(address), {})[connection] = None

    def leave(self, connection: C, address: str) -> None:
        """Its handshake is through, or it has gone."""
        name = network(address)
        crowd = self._networks.get(name)
        if crowd is not None:
            crowd.pop(connection, None)
            if not crowd:
                del self._networks[name]

    def least_worthy(self) -> C | None:
        """Of the most crowded network the one that has waited for longest."""
        crowd = max(self._networks.values(), key=len, default=None)
        return None if crowd is None else next(iter(crowd))


def network(address: str) -> str:
    """The neighbourhood of an address; circuits of an onion service are one."""
    where = site(address)
    if not where:
        return ""
    ip = ipaddress.ip_address(where)
    return str(ipaddress.ip_network((ip, NETWORK_BITS[ip.version]), strict=False))
