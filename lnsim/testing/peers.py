"""The peers of a test cluster, with blocking calls."""

import time
from collections.abc import Callable, Generator
from typing import Any

from lnsim.client import Client, EventStream
from lnsim.peers.worker.pool import HostedNode
from lnsim.process.process import Supervisor
from lnsim.scenario.stage import PeerNode
from lnsim.testing.snapshot import SnapshotPeer
from node.client.calls import BlockingCalls
from node.errors import Refused

SIMULATED = HostedNode | SnapshotPeer
Wait = Callable[..., Any]  # takes a coroutine, and optionally its time limit and its name

CALL_S = 120.0  # for an answer, as a `Client` waits
MARGIN_S = 30.0  # beyond a call's own `timeout_s`, which does not recall an HTLC that is stuck
MAX_TIMEOUT_S = 86_400.0


class SimulatedPeer(BlockingCalls):
    """A whole node beside the cluster, with `call` and the typed calls of `Client`.

    It has a `name`, a `node_id`, the `address` at which it listens, and `is_running`.
    """

    def __init__(self, node: PeerNode, wait: Wait, changed: Callable[[], None] = lambda: None) -> None:
        """`changed` returns once the other nodes have noticed a stop or a start."""
        self.name, self.node_id, self.address = node.name, node.node_id, node.address
        self.is_running = True
        self._node, self._wait, self._changed = node, wait, changed

    def call(self, name: str, /, **arguments: Any) -> Any:
        """Make any call of the HTTP API, and return its answer as plain data.

        Without an answer in 120 s, or 30 s after the call's own `timeout_s`, it raises `TimeoutError`.
        """
        self._check_running()
        if name == "stop":
            self.stop()
            return {}
        own_s: Any = arguments.get("timeout_s")
        is_valid = isinstance(own_s, int | float) and 0 <= own_s <= MAX_TIMEOUT_S
        limit_s = own_s + MARGIN_S if is_valid else CALL_S
        return self._wait(self._node.call(name, **arguments), limit_s, f"{self.name}: {name}")

    def _notice_stop(self) -> None:
        """Another process may have stopped it through its HTTP API."""
        if self.is_running and isinstance(self._node, SIMULATED):
            self.is_running = self._wait(self._node.is_running())

    def stream(self, name: str, /, **arguments: Any) -> Generator[Any]:
        """Read any stream of the HTTP API, as `Client.stream` does."""
        self._check_running()
        return Client(self._wait(self._hosted(name).serve_api())).stream(name, **arguments)

    @property
    def api(self) -> str | None:
        """The address of its HTTP API, for another process; None unless it is a simulated peer."""
        self._check_running()
        return self._wait(self._node.serve_api()) if isinstance(self._node, SIMULATED) else None

    def events(self, *kinds: str, timeout_s: float | None = None) -> EventStream:  # type: ignore[override]  # yields objects
        """Subscribe to the peer's events, as `Client.events` does."""
        self._check_running()
        return Client(self._wait(self._hosted("events").serve_api())).events(*kinds, timeout_s=timeout_s)

    def stop(self) -> None:  # type: ignore[override]  # it also waits for the other nodes
        """Shut the peer down, and wait until its channels are unusable. It keeps its data."""
        self._check_running()
        self._wait(self._stop())
        self.is_running = False
        self._changed()

    def start(self) -> None:
        """Start a stopped peer, and wait until its channels are usable."""
        self._notice_stop()
        if self.is_running:
            raise Refused(f"{self.name} is running already")
        self._wait(self._start())
        self.is_running = True
        self._changed()

    async def _stop(self) -> None:
        await self._hosted("stop").stop()

    async def _start(self) -> None:
        await self._hosted("start").start_again()

    def _check_running(self) -> None:
        self._notice_stop()
        if not self.is_running:
            raise Refused(f"{self.name} is stopped; call its `start` first")

    def _hosted(self, method: str) -> SIMULATED:
        if not isinstance(self._node, SIMULATED):
            raise Refused(f"{self.name}: `{method}` needs a simulated peer without frontends of its own")
        return self._node


class ExternalPeer(SimulatedPeer):
    """A real LND, Core Lightning or Eclair. Its typed calls are `invoice`, `pay` and `keysend`, and it has no `events`.

    `call` also takes connect, disconnect, open, close, forceclose, channels, payments, graph and getinfo, whose answers
    have fewer fields than ours.
    """

    def __init__(
        self, node: PeerNode, wait: Wait, changed: Callable[[], None], supervisor: Supervisor
    ) -> None:
        super().__init__(node, wait, changed)
        self._supervisor = supervisor

    def call(self, name: str, /, **arguments: Any) -> Any:
        began_s = time.monotonic()
        answer = super().call(name, **arguments)
        if name in ("pay", "keysend"):
            return {
                "preimage": None,
                "reason": "",
                "duration_ms": 1e3 * (time.monotonic() - began_s),
            } | answer
        return {"number": 0} | answer if name == "invoice" else answer

    async def _stop(self) -> None:
        await self._supervisor.stop([self.name])

    async def _start(self) -> None:
        await self._supervisor.start_again(self.name)
