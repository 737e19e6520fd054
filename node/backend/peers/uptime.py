"""Records, for each open channel, when its peer is connected and what our balance is (decision 81).

Only peers with an open channel have a history, so strangers cause no writes. When a channel closes, its row gets a
copy of that history.
"""

import math
from collections.abc import Callable, Iterator

from msgspec import Struct, msgpack

from node.accounting import outages
from node.accounting.observation import ObservationClock, Run, Span
from node.accounting.outages import PeerHistory, Uptime
from node.backend.books import capital
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.bulk import Statement
from node.backend.store.deferred import DeferredWrites
from node.backend.store.journal import Journal
from node.backend.store.report_queries import BALANCES_BEFORE, DELETE_BALANCE_SAMPLES, OPEN_CHANNEL_UPTIME
from node.backend.store.store import Store
from node.backend.store.tables import (
    BALANCE_SAMPLES,
    CHANNEL_UPTIME,
    LAST,
    META,
    PEER_UPTIME,
    SHORT_CHANNEL_IDS,
    BalanceSampleRow,
)
from node.channel.model import ENDED, SAT, Channel, ChannelLifecycle
from node.runtime.batched_iteration import in_batches
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

RUNS_KEY, LAST_RUN_KEY = "observation_runs", "observation_last_run"
INTERVAL_S = 60.0  # between samples of the balances; also the most that an idle node leaves unwritten
CHANNELS_PER_TURN = 2_000


class ChannelSpan(Struct, frozen=True, gc=False, omit_defaults=True):
    """When a channel was open, by the observation clock. This is a stored format."""

    opened_s: float
    is_older: bool = False  # it was open before: an earlier release did not record that time
    closed_s: float | None = None
    peer: PeerHistory | None = None  # as it was at the close

    @property
    def span(self) -> Span:
        return Span(self.opened_s, math.inf if self.closed_s is None else self.closed_s)


class UptimeRecorder:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        is_connected: Callable[[NodeId], bool],
        is_reachable: Callable[[], bool],
    ) -> None:
        """`is_reachable`: whether a peer could connect to us now."""
        self._runtime = runtime
        self._channels = channels
        self._is_connected = is_connected
        self._is_reachable = is_reachable
        self.clock = ObservationClock(runtime.now, runtime.monotonic)
        self.peers: dict[NodeId, PeerHistory] = {}
        self.open_channels: dict[int, ChannelSpan] = {}  # by key index
        self._balances: dict[int, BalanceSampleRow] = {}  # the newest of each
        self._sampled_s = 0.0  # by the observation clock
        self._writes = DeferredWrites(journal, self._clock_rows)
        self._stored_runs = self.clock.runs
        self._written_s = runtime.monotonic()
        self._has_changed = False  # a peer or a channel, since the last write
        self._is_first_tick = True

    def load(self, store: Store) -> None:
        """Every peer is offline now, by our fault unless it was so before."""
        clock = self.clock
        if (data := store.meta(LAST_RUN_KEY)) is not None:
            clock.last_run = msgpack.decode(data, type=Run)
        if (data := store.meta(RUNS_KEY)) is not None:
            clock.runs = self._stored_runs = msgpack.decode(data, type=tuple[Run, ...])
        self._sampled_s = clock.read()
        stopped_s = 0.0 if clock.last_run is None else clock.last_run.end_time_s
        for node_id, data in PEER_UPTIME.all.read(store):
            history = msgpack.decode(data, type=PeerHistory)
            self.peers[node_id] = outages.disconnected(history, self._sampled_s, stopped_s, is_our_fault=True)
        for row in OPEN_CHANNEL_UPTIME.read(store):
            self.open_channels[row.key_index] = msgpack.decode(row.data, type=ChannelSpan)
        samples = BALANCES_BEFORE.read(store, LAST)
        self._balances = {row.key_index: row for row in samples if row.key_index in self.open_channels}

    def resume(self) -> None:
        """Take up the channels of an earlier release, and whatever a crash has left unwritten."""
        for record in self._channels.by_id.values():
            if record.channel.ready.sent and record.channel.ready.received and not _is_over(record.channel):
                self._open(record, is_older=True)
        records = [record for record in self._channels.by_id.values() if not _is_over(record.channel)]
        peer_of = {record.key_index: record.node_id for record in self._channels.by_id.values()}
        for key_index in sorted(self.open_channels.keys() - {record.key_index for record in records}):
            self._close(key_index, self.peers.get(peer_of.get(key_index, NodeId(b""))))
        for node_id in list(self.peers):
            self._forget_if_unused(node_id)

    # events

    def connected(self, node_id: NodeId) -> None:
        if (history := self.peers.get(node_id)) is not None:
            self._put_peer(node_id, outages.connected(history, self.read(), self._runtime.now()))

    def disconnected(self, node_id: NodeId, is_our_fault: bool) -> None:
        if (history := self.peers.get(node_id)) is not None:
            observed_s, time_s = self.read(), self._runtime.now()
            is_our_fault = is_our_fault or not self.clock.is_running
            self._put_peer(
                node_id, outages.disconnected(history, observed_s, time_s, is_our_fault=is_our_fault)
            )

    def phase_changed(self, record: ChannelRecord) -> None:
        channel, key_index = record.channel, record.key_index
        if channel.phase is ChannelLifecycle.NORMAL:
            self._open(record)
            self.note_short_ids(record)
        elif _is_over(channel) and key_index in self.open_channels:
            self.note_short_ids(record)
            self._close(key_index, self.peers.get(record.node_id))
            self._forget_if_unused(record.node_id)
        if channel.phase is ChannelLifecycle.FORGOTTEN and channel.ready.sent:  # its own row is deleted too
            self._writes.put((CHANNEL_UPTIME, key_index), (CHANNEL_UPTIME.delete, (key_index,)))
            self._writes.put((BALANCE_SAMPLES, key_index), (DELETE_BALANCE_SAMPLES, (key_index,)))

    def note_short_ids(self, record: ChannelRecord) -> None:
        """Forwards are stored under the id of the moment, which a splice or a reorg changes."""
        for short_id in record.channel.short_channel_ids:
            row = short_id, record.channel.channel_id, record.node_id
            self._writes.put((SHORT_CHANNEL_IDS, short_id), (SHORT_CHANNEL_IDS.put, row))

    def _open(self, record: ChannelRecord, *, is_older: bool = False) -> None:
        node_id, key_index = record.node_id, record.key_index
        if node_id not in self.peers:
            history = PeerHistory(offline_since_s=self.read(), is_our_fault=True)
            if self._is_connected(node_id):
                history = PeerHistory(connected_time_s=self._runtime.now())
            self._put_peer(node_id, history)
        if key_index not in self.open_channels:
            self.open_channels[key_index] = ChannelSpan(self.read(), is_older)
            self._put_channel(key_index, self.open_channels[key_index])
        if key_index not in self._balances:
            self._sample(record, self.open_channels[key_index].opened_s)

    def _close(self, key_index: int, peer: PeerHistory | None) -> None:
        opened = self.open_channels.pop(key_index)
        self._balances.pop(key_index, None)
        self._put_channel(key_index, ChannelSpan(opened.opened_s, opened.is_older, self.read(), peer))

    def _forget_if_unused(self, node_id: NodeId) -> None:
        if not any(record.key_index in self.open_channels for record in self._channels.of_peer(node_id)):
            self.peers.pop(node_id, None)
            self._writes.put((PEER_UPTIME, node_id), (PEER_UPTIME.delete, (node_id,)))

    # figures

    def read(self) -> float:
        """The observation clock, which this also starts and pauses."""
        if self._is_reachable() != self.clock.is_running:
            if self.clock.is_running:
                self.clock.pause()
            else:
                self.clock.start()
        return self.clock.read()

    def lifetime_uptime(self, record: ChannelRecord) -> Uptime:
        """Since the channel opened; nothing unless it is open."""
        opened, history = self.open_channels.get(record.key_index), self.peers.get(record.node_id)
        if opened is None or history is None:
            return Uptime()
        return outages.uptime(history, [opened.span], self.read())

    def peer_uptime(self, node_id: NodeId) -> Uptime:
        """Since the oldest of its open channels opened."""
        spans = (self.open_channels.get(record.key_index) for record in self._channels.of_peer(node_id))
        starts_s = [span.opened_s for span in spans if span is not None]
        if (history := self.peers.get(node_id)) is None or not starts_s:
            return Uptime()
        return outages.uptime(history, [Span(min(starts_s), math.inf)], self.read())

    def absent_s(self, node_id: NodeId) -> float:
        """For how long the peer has been offline, without our own downtime."""
        history = self.peers.get(node_id)
        if history is None or history.offline_since_s is None:
            return 0.0
        return max(0.0, self.read() - history.offline_since_s)

    def last_seen_s(self, node_id: NodeId) -> float | None:
        history = self.peers.get(node_id)
        if self._is_connected(node_id) or (history is not None and history.is_online):
            return self._runtime.now()
        return None if history is None else history.seen_time_s or None

    # storage

    def on_beat(self) -> None:
        self.read()

    async def on_tick(self) -> None:
        if self._is_first_tick:  # the others are back by now, and their rows are right again
            self._is_first_tick = False
            for node_id, history in self.peers.items():
                if history.is_our_fault:
                    self._put_peer(node_id, history)
        if self.read() - self._sampled_s >= INTERVAL_S:
            await self._sample_all()
        if not self.peers:
            return
        self._writes.touch()
        if self._has_changed or self._runtime.monotonic() - self._written_s >= INTERVAL_S:
            self._writes.write()

    def stop(self) -> None:
        if self.peers or self._has_changed:
            self._writes.write()

    async def stored(self) -> None:
        """Sample the balances, and wait until everything is durable."""
        await self._sample_all()
        await self._writes.stored()

    async def _sample_all(self) -> None:
        """A change counts from the previous round."""
        previous_s, self._sampled_s = self._sampled_s, self.read()
        async for records in in_batches(self._channels.by_id.values(), CHANNELS_PER_TURN):
            for record in records:
                if record.key_index in self._balances:
                    self._sample(record, previous_s)

    def _sample(self, record: ChannelRecord, observed_s: float) -> None:
        totals, previous = record.channel.local_view, self._balances.get(record.key_index)
        balance_sat = (totals.local_msat + totals.offered_msat) // SAT
        if previous is None or previous.balance_sat != balance_sat:
            row = capital.next_sample(record.key_index, previous, observed_s, balance_sat)
            self._balances[record.key_index] = row
            self._writes.put((BALANCE_SAMPLES, row.key_index, row.hour), (BALANCE_SAMPLES.put, row))

    def _put_peer(self, node_id: NodeId, history: PeerHistory) -> None:
        self.peers[node_id], self._has_changed = history, True
        self._writes.put((PEER_UPTIME, node_id), (PEER_UPTIME.put, (node_id, msgpack.encode(history))))

    def _put_channel(self, key_index: int, span: ChannelSpan) -> None:
        row = key_index, int(span.closed_s is not None), msgpack.encode(span)
        self._has_changed = True
        self._writes.put((CHANNEL_UPTIME, key_index), (CHANNEL_UPTIME.put, row))

    def _clock_rows(self) -> Iterator[Statement]:
        """With every write, so that no stored reading is ahead of the stored clock."""
        clock = self.clock
        clock.read()
        self._written_s, self._has_changed = self._runtime.monotonic(), False
        if clock.runs is not self._stored_runs:
            self._stored_runs = clock.runs
            yield META.put, (RUNS_KEY, msgpack.encode(clock.runs))
        if clock.last_run is not None:
            yield META.put, (LAST_RUN_KEY, msgpack.encode(clock.last_run))


def _is_over(channel: Channel) -> bool:
    return channel.phase in ENDED or channel.phase is ChannelLifecycle.CLOSING
