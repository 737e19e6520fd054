"""The durable record of what the graph lacks: up to when it is synced, and which channels are unverified."""

from itertools import islice

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import GOSSIP, META, GossipRow
from node.gossip.raw import channel_fields
from node.runtime.runtime import Runtime

KEY = "graph_synced_until"
UNVERIFIED = 3  # the kind of its rows in the table `gossip`
MAX_UNVERIFIED = 100_000  # twice the public network
STORE_EVERY_S = 300  # a restart asks for that much gossip again
GRACE_S = 60.0  # without a synced peer: one that reconnects, or repeats some gossip, changes nothing


class GraphSyncRecord:
    """Mutable; owned by `GraphService`."""

    def __init__(self, runtime: Runtime, journal: Journal) -> None:
        self._runtime = runtime
        self._journal = journal
        self.synced_until_s = 0  # Unix time; 0: never
        self.round = 1  # syncs of an earlier round do not count
        self.lookup_failure = ""
        self._stored_s = 0
        self._unverified: dict[bytes, bytes] = {}  # by short_channel_id, the next to retry first
        self._unverified_since_s = self._compared_s = runtime.monotonic()
        self._is_confirmed = False  # in this round

    def load(self, store: Store) -> None:
        self.synced_until_s = self._stored_s = int.from_bytes(store.meta(KEY) or b"", "big")

    def load_unverified(self, announcement: bytes) -> None:
        self._unverified[_key(announcement)] = announcement

    @property
    def is_synced(self) -> bool:
        return self.is_compared and not self._unverified

    # up to when

    @property
    def is_compared(self) -> bool:
        """Whether we have all the gossip of a peer, now or a moment ago."""
        return self._is_confirmed and self.uncompared_s < GRACE_S

    @property
    def uncompared_s(self) -> float:
        """Since that was last so, or since the start."""
        return self._runtime.monotonic() - self._compared_s

    def confirm(self) -> None:
        """A peer's graph was compared in this round, and all its gossip since has arrived."""
        self._is_confirmed, self._compared_s = True, self._runtime.monotonic()
        self.synced_until_s = int(self._runtime.now())
        if abs(self.synced_until_s - self._stored_s) >= STORE_EVERY_S:
            self._stored_s = self.synced_until_s
            self._journal.write(META.put, KEY, self.synced_until_s.to_bytes(8, "big"))

    def begin_round(self) -> None:
        """The graph has to be compared again: channels were added late, without their updates."""
        self.round, self._is_confirmed = self.round + 1, False

    # unverified channels

    @property
    def unverified(self) -> int:
        return len(self._unverified)

    @property
    def unverified_s(self) -> float:
        """For how long some channel has been unverified."""
        return self._runtime.monotonic() - self._unverified_since_s if self._unverified else 0.0

    def add_unverified(self, announcement: bytes, why: str) -> bool:
        """Keep an announcement that bitcoind could not check, or queue it last again. False if there is no room."""
        self.lookup_failure, key = why, _key(announcement)
        if not self._unverified:
            self._unverified_since_s = self._runtime.monotonic()
        if key in self._unverified:
            self._unverified[key] = self._unverified.pop(key)
        elif len(self._unverified) < MAX_UNVERIFIED:
            self._unverified[key] = announcement
            self._journal.write(GOSSIP.put, *GossipRow(UNVERIFIED, key, 0, announcement))
        return key in self._unverified

    def remove_unverified(self, announcement: bytes, *, is_in_graph: bool) -> None:
        """A refuted announcement says nothing of another one for the same output."""
        kept = self._unverified.get(key := _key(announcement))
        if kept is not None and (is_in_graph or kept == announcement):
            del self._unverified[key]
            self._journal.write(GOSSIP.delete, UNVERIFIED, key)

    def next_unverified(self, count: int) -> list[bytes]:
        return list(islice(self._unverified.values(), count))


def _key(announcement: bytes) -> bytes:
    """Bytes, because peers choose it and int hashes are not seeded."""
    return channel_fields(announcement).short_channel_id.to_bytes(8, "big")
