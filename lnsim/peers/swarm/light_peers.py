"""The light peers of a swarm: they stay connected, send pings and receive gossip."""

import asyncio
from collections import deque
from collections.abc import Sequence
from hashlib import sha256
from itertools import islice
from random import Random
from typing import NamedTuple

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from lnsim.peers.swarm.dialler import MAX_BACK_OFF_S, SwarmDialler
from lnsim.peers.swarm.stamp import stamped_s
from lnsim.peers.swarm.sync import EVER, GraphDownload, SharedShortIds
from node.errors import MalformedMessage
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.wire import bolt1
from node.wire.bolt4 import OnionMessage
from node.wire.bolt7 import GossipTimestampFilter
from node.wire.codec import encode
from node.wire.features import Feature, Features

# A light peer: a node id that stays connected, and reconnects when it has to.

CIRCUIT_SIZE = 16  # characters of a circuit's name: no two peers of a run share one


class LightPeer(ConnectionHandler):
    """A peer without channels. Implements `dialler.DialRequester`."""

    __slots__ = (
        "_connected",
        "_crowd",
        "connection",
        "failures",
        "lost_s",
        "secret",
        "since_s",
        "sync",
        "wanted",
    )

    def __init__(self, crowd: "LightPeerPool", secret: bytes) -> None:
        self._crowd = crowd
        self.secret = secret
        self.connection: LightConnection | None = None
        self.wanted = True
        self.failures = 0
        self.since_s = 0.0  # of its last attempt, then of its session
        self.lost_s: float | None = None  # None: connected, or not yet for the first time
        self.sync: GraphDownload | None = None
        self._connected = False

    @property
    def circuit(self) -> str:
        """The name of its Tor circuit: unique to this peer, and the same for all of its connections."""
        return sha256(self.secret).hexdigest()[:CIRCUIT_SIZE]

    @property
    def session(self) -> LightConnection | None:
        """Its connection, once init messages have been exchanged."""
        return self.connection if self._connected else None

    def dial(self, settled: asyncio.Future[None]) -> LightConnection:
        self.connection = self._crowd.connection(self, settled)
        return self.connection

    def dismiss(self) -> None:
        """Disconnect, and do not reconnect."""
        self.wanted = False
        if self.connection is not None:
            self.connection.abort()

    # ConnectionHandler

    def ready(self) -> None:
        self._connected = True
        self._crowd.joined(self)

    def received(self, raw: bytes) -> None:
        self._crowd.gossip(self, raw)

    def ponged(self, as_asked: bool) -> None:
        assert self.connection is not None
        assert self.connection.ping_sent_s is not None
        self._crowd.answered(self.connection.ping_sent_s, as_asked)

    def lost(self) -> None:
        was_ready, self._connected = self._connected, False
        self.connection = self.sync = None
        self._crowd.left(self, was_ready)


# The pings of a swarm: one pass visits every peer once per interval.

TICK_S = 0.1
PONG_TIMEOUT_S = 10.0
MAX_PONG_SIZE = 256  # asked for: some cover traffic, little cost


class _SentPing(NamedTuple):
    judged_s: float
    sent_s: float
    peer: LightPeer


class PingTracker:
    """Sends pings, and remembers those of the last PONG_TIMEOUT_S in order."""

    def __init__(self, interval_s: float, chance: Random) -> None:
        self._interval_s = interval_s
        self._chance = chance
        self._place = 0
        self._due = 0.0
        self._last_tick_s: float | None = None
        self._sent: deque[_SentPing] = deque()

    def on_tick(self, peers: Sequence[LightPeer], now_s: float) -> int:
        """Ping the peers that are due, and return their number."""
        passed_s = 0.0 if self._last_tick_s is None else now_s - self._last_tick_s
        self._last_tick_s = now_s
        self._due = min(self._due + len(peers) * passed_s / self._interval_s, float(len(peers)))
        pinged = 0
        while self._due >= 1:
            self._due -= 1
            self._place = (self._place + 1) % len(peers)
            pinged += self._ping(peers[self._place], now_s)
        return pinged

    def _ping(self, peer: LightPeer, now_s: float) -> bool:
        session = peer.session
        # A pong would be queued behind the graph, and only measure that queue.
        if session is None or session.ping_sent_s is not None or peer.sync is not None:
            return False
        session.ping(now_s, self._chance.randrange(MAX_PONG_SIZE))
        self._sent.append(_SentPing(now_s + PONG_TIMEOUT_S, now_s, peer))
        return True

    def late(self, now_s: float) -> list[LightConnection]:
        """Connections whose ping has waited too long for its pong."""
        found = []
        while self._sent and self._sent[0].judged_s <= now_s:
            _, sent_s, peer = self._sent.popleft()
            session = peer.session
            if session is None or session.ping_sent_s != sent_s:
                continue
            if peer.sync is None:
                found.append(session)
            else:  # its download began meanwhile
                self._sent.append(_SentPing(now_s + PONG_TIMEOUT_S, sent_s, peer))
        return found


# Features that any Lightning node accepts. A light peer only queries gossip and counts onion messages.
FEATURES = Features.of(
    optional=(
        Feature.OPTION_DATA_LOSS_PROTECT,
        Feature.GOSSIP_QUERIES,
        Feature.VAR_ONION_OPTIN,
        Feature.OPTION_STATIC_REMOTEKEY,
        Feature.PAYMENT_SECRET,
        Feature.OPTION_CHANNEL_TYPE,
        Feature.OPTION_ONION_MESSAGES,
    )
)
SECRET_SIZE = 32
MAX_DISMISSED_AT_ONCE = 100  # per loop iteration

_WARNING = bolt1.Warning.number.to_bytes(2, "big")
_NOTICES = {
    OnionMessage.number.to_bytes(2, "big"): "onion_messages.received",
    _WARNING: "swarm.warnings",
    bolt1.Error.number.to_bytes(2, "big"): "swarm.errors",
}


class SwarmTarget:
    """The node under test, and the handshake and gossip filter with which peers greet it."""

    def __init__(self, hub_id: bytes, chain_hash: bytes) -> None:
        self.hub_id = hub_id
        self.chain_hash = chain_hash
        self.init = encode(bolt1.Init(b"", FEATURES.to_bytes(), networks=chain_hash))

    def handshake(self, runtime: Runtime, secret: bytes) -> HandshakeInitiator:
        return HandshakeInitiator(secret, runtime.entropy(SECRET_SIZE), self.hub_id)

    def filter(self, first_timestamp: int, timestamp_range: int = EVER) -> bytes:
        return encode(GossipTimestampFilter(self.chain_hash, first_timestamp, timestamp_range))


class LightPeerPool:
    """Every peer reconnects by itself until it is dismissed."""

    def __init__(
        self,
        runtime: Runtime,
        recorder: MetricsRecorder,
        place: SwarmTarget,
        dialler: SwarmDialler,
        *,
        ping_interval_s: float,
        listens: bool,
    ) -> None:
        self._runtime = runtime
        self._recorder = recorder
        self._place = place
        self._dialler = dialler
        self._pings = PingTracker(ping_interval_s, runtime.random)
        for figure in ("ping.answered", "ping.late", "swarm.lost", "swarm.refused"):
            recorder.count(figure, 0)  # reported even if it stays 0
        self._listens = listens
        self._ping_task: asyncio.Task[None] | None = None
        self.peers: list[LightPeer] = []
        self.traffic = SwarmTraffic()
        self.pings = self.pongs = self.late_pongs = self.warnings = 0
        self.sessions = 0  # peers past their init messages
        self._changed = asyncio.Event()

    # membership

    async def reached(self, sessions: int) -> None:
        """Wait until so many are connected."""
        while self.sessions < sessions:
            self._changed.clear()
            await self._changed.wait()

    def ready(self) -> list[LightPeer]:
        """The peers that are connected now."""
        return [peer for peer in self.peers if peer.session is not None]

    def add(self) -> LightPeer:
        """Add a peer with a new key, and start dialling."""
        if self._ping_task is None:
            self._ping_task = self._runtime.spawn(self._run_pings(), "pings")
        peer = LightPeer(self, self._runtime.entropy(SECRET_SIZE))
        self.peers.append(peer)
        self._dialler.dial(peer)
        return peer

    def replace_one(self) -> bool:
        """Replace a connected peer with a new one. False if none is connected."""
        if not self.sessions:
            return False
        place = self._runtime.random.randrange(len(self.peers))
        while self.peers[place].session is None:
            place = (place + 1) % len(self.peers)
        self.peers[place].dismiss()
        self.peers[place] = self.peers[-1]
        self.peers.pop()
        self.add()
        return True

    async def shrink(self, count: int) -> None:
        """Dismiss the last ones, until so many are left."""
        leaving = iter(self.peers[count:])
        del self.peers[count:]
        while batch := list(islice(leaving, MAX_DISMISSED_AT_ONCE)):
            for peer in batch:
                peer.dismiss()
            await asyncio.sleep(0)

    def stop(self) -> None:
        if self._ping_task is not None:
            self._ping_task.cancel()
            self._ping_task = None

    # connection events

    def connection(self, peer: LightPeer, settled: asyncio.Future[None]) -> LightConnection:
        peer.since_s = self._runtime.monotonic()
        handshake = self._place.handshake(self._runtime, peer.secret)
        return LightConnection(peer, self.traffic, handshake, self._place.init, settled)

    def joined(self, peer: LightPeer) -> None:
        now_s = self._runtime.monotonic()
        self.sessions += 1
        self._changed.set()
        if peer.lost_s is None:
            self._recorder.observe("handshake", now_s - peer.since_s)
        else:
            self._recorder.observe("reconnect", now_s - peer.lost_s)
        peer.lost_s, peer.since_s = None, now_s
        if self._listens:
            self.listen(peer)

    def listen(self, peer: LightPeer) -> None:
        """Ask for gossip from now on."""
        if peer.session is not None:
            peer.session.send((self._place.filter(int(self._runtime.now())),))

    def begin_sync(
        self, peer: LightPeer, ids: SharedShortIds | None, messages: int | None
    ) -> GraphDownload | None:
        """Start to download the whole graph. None if the peer is disconnected or already downloading."""
        if peer.session is None or peer.sync is not None:
            return None
        peer.sync = GraphDownload(self._place.chain_hash, self._runtime.monotonic(), messages, ids)
        peer.session.send(peer.sync.start())
        return peer.sync

    def end_sync(self, peer: LightPeer, sync: GraphDownload) -> None:
        """Restore the gossip filter from before the download: new gossip only, or none."""
        if peer.sync is not sync:
            return
        peer.sync = None
        if self._listens:
            self.listen(peer)
        elif peer.session is not None and not sync.by_queries:
            peer.session.send((self._place.filter(EVER, 0),))

    def left(self, peer: LightPeer, was_ready: bool) -> None:
        self.sessions -= was_ready
        if not peer.wanted:
            return
        now_s = self._runtime.monotonic()
        # Back off from a node that disconnects every peer right after init.
        steady = was_ready and now_s - peer.since_s > MAX_BACK_OFF_S
        peer.failures = 0 if steady else peer.failures + 1
        if was_ready:
            peer.lost_s = now_s
        self._recorder.count("swarm.lost" if was_ready else "swarm.refused")
        self._dialler.dial_again(peer)

    def answered(self, ping_sent_s: float, as_asked: bool) -> None:
        self.pongs += 1
        self._recorder.count("ping.answered" if as_asked else "ping.wrong")
        self._recorder.observe("ping", self._runtime.monotonic() - ping_sent_s)

    def gossip(self, peer: LightPeer, raw: bytes) -> None:
        if peer.sync is not None:
            self._sync(peer, raw)
        elif (sent_s := stamped_s(raw)) is not None:
            if sent_s:
                self._propagated(peer, sent_s)
            else:
                self._recorder.count("gossip.invalid_received")
        elif (name := _NOTICES.get(raw[:2])) is not None:
            self._recorder.count(name)
            self.warnings += raw[:2] == _WARNING

    def _sync(self, peer: LightPeer, raw: bytes) -> None:
        assert peer.sync is not None
        assert peer.session is not None
        try:
            reply = peer.sync.receive(raw, self._runtime.monotonic())
        except MalformedMessage:
            peer.session.abort()
            return
        if reply is not None:
            peer.session.send((reply,))

    def _propagated(self, peer: LightPeer, sent_s: float) -> None:
        took_s = self._runtime.now() - sent_s
        # gossip that was sent before the peer connected is its filter's backlog, and is not timed
        if took_s <= self._runtime.monotonic() - peer.since_s:
            self._recorder.observe("gossip.propagation", max(took_s, 0.0))

    async def _run_pings(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            now_s = self._runtime.monotonic()
            for connection in self._pings.late(now_s):
                self.late_pongs += 1
                self._recorder.count("ping.late")
                connection.abort()
            self.pings += self._pings.on_tick(self.peers, now_s)
