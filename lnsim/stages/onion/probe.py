"""Measures the onion service's availability, by connecting repeatedly with BOLT 8 and init."""

import asyncio
from collections.abc import Callable

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from lnsim.peers.swarm.dialler import SwarmDialler, attempt
from lnsim.peers.swarm.light_peers import SECRET_SIZE, SwarmTarget
from node.runtime.runtime import Runtime

# The effect of faults on connections through the onion service: the last failure, and the first success after
# it.
#
# No IO; times are arguments.

Observe = Callable[[str, float], None]


class OutageTracker:
    """Derives outage times from the faults and connection attempts, and passes them to `observe` in seconds.

    onion.failing, of each fault that leaves tor running: from the fault to the begin of the last connection that failed,
    0 where none did. onion.reachable, of each start of tor: until the first connection was there that began after it.
    """

    def __init__(self, observe: Observe) -> None:
        self._observe = observe
        self._fault_s: float | None = None
        self._failing_s = 0.0
        # since when tor's way back is timed, and when it was down
        self._outage: tuple[float, float] | None = None

    def fault(self, now_s: float) -> None:
        """Record a fault that leaves tor running."""
        self.close()
        self._fault_s = now_s

    def tor_away(self, since_s: float, now_s: float) -> None:
        """Record that tor is down. Its recovery is timed from `since_s`."""
        self.close()
        self._outage = since_s, now_s

    def tried(self, began_s: float, now_s: float, *, came_through: bool) -> None:
        """Record a connection attempt that has just succeeded or failed."""
        if self._outage is not None and came_through and began_s >= self._outage[1]:
            self._observe("onion.reachable", now_s - self._outage[0])
            self._outage = None
        if self._fault_s is not None and not came_through and began_s >= self._fault_s:
            self._failing_s = max(self._failing_s, began_s - self._fault_s)

    def close(self) -> None:
        """Finish measuring the last fault."""
        if self._fault_s is not None:
            self._observe("onion.failing", self._failing_s)
        self._fault_s, self._failing_s = None, 0.0
        self._outage = None


class TargetReturnTracker:
    """Measures onion.put_back: the time from a frontend's return until tor has it as a target again."""

    def __init__(self, observe: Observe) -> None:
        self._observe = observe
        self._was_up: dict[str, bool] = {}
        self._back_s: dict[str, float] = {}

    def look(self, name: str, now_s: float, *, is_up: bool, is_target: bool) -> None:
        if is_up and self._was_up.get(name) is False:
            self._back_s[name] = now_s
        self._was_up[name] = is_up
        if not is_up:
            self._back_s.pop(name, None)
        elif is_target and name in self._back_s:
            self._observe("onion.put_back", now_s - self._back_s.pop(name))


INTERVAL_S = 0.2
CIRCUITS = 4  # in turn
MAX_OPEN = 100  # a tor that is away lets each of them wait


class _ProbeHandler(ConnectionHandler):
    was_ready = False

    def ready(self) -> None:
        self.was_ready = True


class OnionServiceProbe:
    """`run` until cancelled. Counts onion.streams and onion.streams_failed, and reports each to `outages`."""

    def __init__(
        self,
        runtime: Runtime,
        place: SwarmTarget,
        address: str,
        socks: str,
        recorder: MetricsRecorder,
        outages: OutageTracker,
    ) -> None:
        self._runtime = runtime
        self._place = place
        self._dialler = SwarmDialler(runtime, [address], socks)
        self._recorder = recorder
        self._outages = outages
        self._traffic = SwarmTraffic()
        self._open: set[asyncio.Task[None]] = set()
        for name in ("onion.streams", "onion.streams_failed"):
            recorder.count(name, 0)  # reported even if it stays 0

    async def run(self) -> None:
        try:
            turn = 0
            while True:
                if len(self._open) < MAX_OPEN:
                    turn += 1
                    self._begin(f"probe{turn % CIRCUITS}")
                await asyncio.sleep(INTERVAL_S)
        finally:
            for task in self._open:
                task.cancel()

    def _begin(self, circuit: str) -> None:
        task = self._runtime.spawn(self._knock(circuit), "onion probe")
        self._open.add(task)
        task.add_done_callback(self._open.discard)

    async def _knock(self, circuit: str) -> None:
        began_s, visitor = self._runtime.monotonic(), _ProbeHandler()
        settled = asyncio.get_running_loop().create_future()
        handshake = self._place.handshake(self._runtime, self._runtime.entropy(SECRET_SIZE))
        connection = LightConnection(visitor, self._traffic, handshake, self._place.init, settled)
        try:
            await attempt(self._runtime, self._dialler.way(circuit), connection, settled)
        finally:
            connection.abort()
        now_s = self._runtime.monotonic()
        self._recorder.count("onion.streams")
        self._recorder.count("onion.streams_failed", not visitor.was_ready)
        if visitor.was_ready:
            self._recorder.observe("onion.stream", now_s - began_s)
        self._outages.tried(began_s, now_s, came_through=visitor.was_ready)
