"""Chooses the peers that we sync gossip from, and rotates them.

Peers send gossip only when asked, so our sync peers could withhold it. Each costs traffic, so we ask only a
few: the first to connect, and peers with channels. Those that disconnect are replaced, and from time to time
another is added. If there is no other, one is asked again, since LND relays nothing that it learned during
its own initial sync.
"""

from node.backend.link.session import Session, SessionState
from node.runtime.runtime import Runtime
from node.wire.features import Feature

SYNC_PEERS = 5  # peers who are asked, and as many of them with channels, where there are
ANOTHER_EVERY_S = 600.0  # security: the first five peers are not our only sources for long
AGAIN_EVERY_S = 3_600.0  # LND compares its graph as often; a megabyte of the public network's


class GossipSyncPeers:
    """Tracks the gossip sync peers. Mutable; one per backend."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._here: dict[Session, bool] = {}  # connected candidates, each with whether it has channels
        self._asked: dict[Session, bool] = {}  # those that were asked
        self._another_s = runtime.monotonic() + ANOTHER_EVERY_S
        self._again_s = runtime.monotonic() + AGAIN_EVERY_S

    def wants(self, session: Session, *, has_channels: bool) -> bool:
        """Whether to sync from this newly connected peer. If so, it counts as asked."""
        if not session.features.supports(Feature.GOSSIP_QUERIES):
            return False
        _forget(self._asked)  # they are few, and of those who are here there may be thousands
        known = sum(self._asked.values())
        is_wanted = len(self._asked) < SYNC_PEERS or (has_channels and known < SYNC_PEERS)
        (self._asked if is_wanted else self._here)[session] = has_channels
        return is_wanted

    def add(self, session: Session, *, has_channels: bool) -> None:
        """A candidate whose session has outlived a backend."""
        if session.features.supports(Feature.GOSSIP_QUERIES):
            self._here[session] = has_channels

    @property
    def asked(self) -> list[Session]:
        _forget(self._asked)
        return list(self._asked)

    def another(self) -> Session | None:
        """The next connected peer to sync from, if one is due."""
        _forget(self._asked)
        _forget(self._here)
        now_s = self._runtime.monotonic()
        if not self._here:
            return self._again(now_s)
        is_time = now_s >= self._another_s
        if sum(not each.ignores_queries for each in self._asked) >= SYNC_PEERS and not is_time:
            return None
        if is_time:
            self._another_s = now_s + ANOTHER_EVERY_S
        known = [each for each, has_channels in self._here.items() if has_channels]
        session = self._runtime.random.choice(known or list(self._here))
        self._asked[session] = self._here.pop(session)
        return session

    @property
    def silent(self) -> Session | None:
        """A sync peer, if none of them has answered."""
        _forget(self._asked)
        return next(iter(self._asked), None) if all(each.ignores_queries for each in self._asked) else None

    def _again(self, now_s: float) -> Session | None:
        if not self._asked or now_s < self._again_s:
            return None
        self._again_s = now_s + AGAIN_EVERY_S
        return self._runtime.random.choice(list(self._asked))


def _forget(sessions: dict[Session, bool]) -> None:
    """Remove the ended sessions."""
    for session in [each for each in sessions if each.state is not SessionState.READY]:
        del sessions[session]
