"""Divides the node-wide connection and rate limits among the frontends.

At each heartbeat, a frontend's share of a limit is set to what it uses, plus an equal part of what nobody
uses. A shrinking share of connections counts as the larger one until the frontend confirms it, so the shares
never add up to more than the limit. Only a new frontend gets its equal part at once.
"""

import math
from collections.abc import Mapping, Sized
from typing import Protocol

from msgspec.structs import replace

from node.config.limits import LimitsConfig
from node.link import frames
from node.link.messages import ONIONS, FrontendStatus, LimitShares

CAPABILITY = "shares"
MIN_RATE = 1.0  # a second: nobody is shut out for ever


class LimitedLink(Protocol):
    capabilities: tuple[str, ...]
    status: FrontendStatus | None

    @property
    def sessions(self) -> Sized: ...

    def write(self, frame: bytes) -> None: ...


class _FrontendShare:
    """One frontend's; `ceilings` is what it may believe to have."""

    __slots__ = ("ceilings", "granted", "link", "number")

    def __init__(self, link: LimitedLink) -> None:
        self.link = link
        self.number = 0
        self.granted = [0, 0]
        self.ceilings = [0, 0]

    def used(self, which: int, part: int) -> int:
        """The frontend's reported use, capped at an equal part of the limit or at what we see."""
        status = self.link.status
        if status is None:
            return 0
        said = (status.handshakes, status.sessions)[which]
        return min(max(said, 0), max(part, len(self.link.sessions)))

    def confirm(self) -> None:
        if self.link.status is not None and self.link.status.shares == self.number:
            self.ceilings = list(self.granted)


class SharedLimits:
    def __init__(self, config: LimitsConfig, links: Mapping[str, LimitedLink]) -> None:
        self._counts = (config.handshakes, config.connections)
        self._connections_per_s = float(config.connections_per_s)
        self._gossip_bytes_per_s = float(config.gossip_bytes_per_s)
        self._config = config
        self._uniform = LimitShares(
            0,
            0,
            0,
            0.0,
            0.0,
            config.handshakes_per_address,
            config.connections_per_address,
            config.connections_per_s_per_address,
            config.gossip_bytes_per_s_per_peer,
            config.gossip_burst_per_peer,
        )
        self._links = links
        self._shares: dict[str, _FrontendShare] = {}

    def beat(self) -> None:
        """Send every frontend its shares."""
        links = {name: link for name, link in self._links.items() if CAPABILITY in link.capabilities}
        shares = {name: self._share(name, link) for name, link in links.items()}
        self._shares = shares
        if not shares:
            return
        for share in shares.values():
            share.confirm()
        for which, limit in enumerate(self._counts):
            _divide(limit, which, list(shares.values()))
        statuses = [each.link.status for each in shares.values()]
        fresh = _rates(
            self._connections_per_s, [each.connections_per_s if each else 0.0 for each in statuses]
        )
        gossip = _rates(
            self._gossip_bytes_per_s, [each.gossip_bytes_per_s if each else 0.0 for each in statuses]
        )
        onions = _rates(
            self._config.onion_messages_per_s,
            [each.onion_messages_per_s if each else 0.0 for each in statuses],
        )
        for share, connections_per_s, gossip_bytes_per_s, onions_per_s in zip(
            shares.values(), fresh, gossip, onions, strict=True
        ):
            share.number += 1
            handshakes, connections = share.granted
            told = replace(
                self._uniform,
                number=share.number,
                handshakes=handshakes,
                connections=connections,
                connections_per_s=connections_per_s,
                gossip_bytes_per_s=gossip_bytes_per_s,
            )
            if ONIONS in share.link.capabilities:
                per_peer = self._config.onion_messages_per_s_per_peer
                told = replace(
                    told, onion_messages_per_s=onions_per_s, onion_messages_per_s_per_peer=per_peer
                )
            share.link.write(frames.control(told))

    def _share(self, name: str, link: LimitedLink) -> _FrontendShare:
        known = self._shares.get(name)
        return known if known is not None and known.link is link else _FrontendShare(link)


def _divide(limit: int, which: int, shares: list[_FrontendShare]) -> None:
    """Grant each its part of a limit on how many there are at a time."""
    used = [share.used(which, limit // len(shares)) for share in shares]
    held = [max(share.ceilings[which], use) for share, use in zip(shares, used, strict=True)]
    spare = max(0, limit - sum(used)) // len(shares)
    free = max(0, limit - sum(held))
    for share, use in zip(shares, used, strict=True):
        wanted, ceiling = use + spare, share.ceilings[which]
        if share.number == 0:
            share.granted[which] = share.ceilings[which] = wanted
        elif wanted <= ceiling:
            share.granted[which] = wanted
        else:
            growth = min(wanted - ceiling, free)
            free -= growth
            share.granted[which] = share.ceilings[which] = ceiling + growth


def _rates(limit: float, used: list[float]) -> list[float]:
    """Parts of a limit on how much there is a second; half of an equal one is everybody's, whatever others claim."""
    part = limit / len(used)
    used = [min(max(use, 0.0), limit) if math.isfinite(use) else 0.0 for use in used]
    total = sum(used)
    if total >= limit:
        return [max(MIN_RATE, part / 2 + limit / 2 * use / total) for use in used]
    return [use + (limit - total) / len(used) for use in used]
