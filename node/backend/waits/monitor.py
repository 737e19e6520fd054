"""Times every wait, reconnects peers that are connected and silent, and knows which waits are overdue.

A reconnection is the only remedy that BOLT 2 has: both sides retransmit, and what was never signed is undone.
"""

import asyncio
from collections import Counter

from msgspec import Struct

from node.backend.link.session import Session
from node.backend.waits.current import WaitSources, current_waits
from node.channel.model import ENDED, OPENING, PeerConnectivity
from node.runtime import logs
from node.runtime.batched_iteration import CHUNK_SIZE, one_by_one
from node.waits.wait_table import MAX_BACKOFF, WaitKind, WaitLimit
from node.waits.waiting import PendingWait
from node.wire.ids import ChannelId, NodeId

MAX_CHANNELS_ON_DEMAND = 1_000

log = logs.get("waits")

Key = tuple[WaitKind, bytes, int]


class TimedWait(Struct):
    """A wait and its age. Mutable; owned by the monitor."""

    waiting: PendingWait
    first_height: int
    waited_s: float = 0.0
    session: Session | None = None
    session_s: float = 0.0  # of `waited_s`, on this session
    reconnections: int = 0
    is_current: bool = True  # False: a reconnection hides whether it is over
    is_overdue: bool = False  # its alarm is raised

    def waited(self, height: int) -> WaitLimit:
        """In the unit of its alarm, unless that counts from a deadline."""
        since_height, row = self.waiting.since_height, self.waiting.wait.row
        if row.alarm.blocks and isinstance(row.deadline, WaitLimit):
            blocks = height - (self.first_height if since_height is None else since_height)
            if blocks > 0:
                return WaitLimit(blocks=blocks)
        return WaitLimit(self.waited_s)

    def has_alarm(self, now_s: float, height: int) -> bool:
        waiting, alarm = self.waiting, self.waiting.wait.row.alarm
        if waiting.due_s is not None:
            return now_s >= waiting.due_s + alarm.s
        if waiting.due_height is not None:
            return height >= waiting.due_height + alarm.blocks
        return self.waited(height).blocks >= alarm.blocks if alarm.blocks else self.waited_s >= alarm.s

    @property
    def needs_reconnection(self) -> bool:
        wait = self.waiting.wait
        if not wait.row.reconnects or self.session is None:
            return False
        factor = min(MAX_BACKOFF, 1 << self.reconnections) if wait.row.backs_off else 1
        return self.session_s >= factor * wait.deadline.s


class WaitMonitor:
    """Nothing is stored: after a start, waits count from then unless their subject records its start or a deadline."""

    def __init__(self, node: WaitSources) -> None:
        self._node = node
        self._timed: dict[Key, TimedWait] = {}
        self._updated_s = node.runtime.monotonic()
        self._updating = asyncio.Lock()
        # as of the last `update`
        self.current: list[TimedWait] = []
        self.overdue: list[TimedWait] = []
        self.overdue_counts = Counter[WaitKind]()

    async def on_tick(self) -> None:
        if not self._updating.locked():  # an API call takes its time, and the tick must not wait for it
            await self.update()
        self._reconnect_late([each async for each in one_by_one(self.current) if each.needs_reconnection])

    def _reconnect_late(self, waits: list[TimedWait]) -> None:
        late: dict[NodeId, TimedWait] = {}
        for each in waits:
            if (
                each.needs_reconnection
                and each.waiting.peer is not None
                and not self._yields_to_open(each.waiting)
            ):
                each.reconnections += 1
                late[each.waiting.peer] = each
        for node_id, each in late.items():
            message = each.waiting.wait.label
            log.warning("peer_in_arrears", peer=node_id.hex(), message=message)
            self._node.switchboard.end_session(node_id, f"no {message} for {each.session_s:.0f} s")

    def _yields_to_open(self, waiting: PendingWait) -> bool:
        """A reconnection ends an open with that peer. Unless HTLCs need it, it waits: an open has its own deadline."""
        channels = self._node.channels
        record = channels.by_id.get(ChannelId(waiting.id))
        if record is None or not waiting.wait.row.backs_off:
            return False
        if waiting.wait is WaitKind.CHANNEL_REESTABLISH and (
            record.channel.offered or record.channel.received
        ):
            return False
        return any(each.channel.phase in OPENING for each in channels.of_peer(record.node_id))

    async def update_if_small(self) -> None:
        """For the alarms, which a dashboard asks for each second. On a large node they follow the timer."""
        if len(self._node.channels.by_id) <= MAX_CHANNELS_ON_DEMAND:
            await self.update()

    async def update(self) -> None:
        """Changes nothing but the ages."""
        async with self._updating:
            await self._update()

    async def _update(self) -> None:
        found, node = await current_waits(self._node), self._node
        now_s, clock_s, height = node.runtime.monotonic(), node.runtime.now(), node.chain.height
        elapsed_s, self._updated_s = now_s - self._updated_s, now_s
        before, current = dict(self._timed), dict[Key, TimedWait]()
        overdue, counts = list[TimedWait](), Counter[WaitKind]()
        async for waiting in one_by_one(found, CHUNK_SIZE):
            key = waiting.wait, waiting.id, waiting.number
            if key in current:
                continue
            session = None if waiting.peer is None else node.switchboard.session_of(waiting.peer)
            if (timed := before.pop(key, None)) is None:
                timed = TimedWait(waiting, height, self._earlier_s(waiting), session)
            else:
                timed.waited_s += elapsed_s
                is_same = timed.is_current and timed.session is session
                timed.session_s = timed.session_s + elapsed_s if is_same else 0.0
                timed.waiting, timed.session, timed.is_current = waiting, session, True
            was_overdue, timed.is_overdue = timed.is_overdue, timed.has_alarm(clock_s, height)
            if timed.is_overdue and not was_overdue:
                log.warning(
                    "wait_overdue", wait=waiting.wait.label, id=waiting.id.hex(), status=waiting.status
                )
            current[key] = self._timed[key] = timed
            if timed.is_overdue:
                overdue.append(timed)
                counts[waiting.wait] += 1
        self.current, self.overdue, self.overdue_counts = list(current.values()), overdue, counts
        async for key, timed in one_by_one(before.items()):
            timed.is_current, timed.session = False, None
            if not self._may_resume(timed.waiting):
                del self._timed[key]

    def _earlier_s(self, waiting: PendingWait) -> float:
        """A peer's absence is stored, so a restart does not make it look new."""
        if waiting.peer is None or waiting.wait not in (WaitKind.PEER_OFFLINE, WaitKind.CLIENT_OFFLINE):
            return 0.0
        return self._node.uptime.absent_s(waiting.peer)

    def _may_resume(self, waiting: PendingWait) -> bool:
        """A wait keeps its age until the channel is reestablished, or reconnections would keep every alarm off."""
        record = self._node.channels.by_id.get(ChannelId(waiting.id))
        return (
            record is not None
            and record.channel.link is not PeerConnectivity.ONLINE
            and record.channel.phase not in ENDED
        )
