"""A regtest cluster for an application's tests: the stage of `lnsim run`, driven from a thread of its own."""

import asyncio
import secrets
import threading
import time
import warnings
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any, Self, TypeVar

from lnsim.chain.model import in_coins
from lnsim.client import Client, InvalidArgument
from lnsim.metrics.recorder import Recorder
from lnsim.process.api_client import CallFailed
from lnsim.process.process import ProcessFailed
from lnsim.run.builder import Builder
from lnsim.scenario.load import as_text, load
from lnsim.scenario.stage import PeerNode
from lnsim.stages.cluster.stage import ClusterStage
from node.client.calls import BlockingCalls
from node.errors import Refused
from node.rpc.errors import refusal

T = TypeVar("T")

WAIT_S = 60.0
POLL_S = 0.05
NOT_RUNNING = "this Cluster is not running; use it within `with`"
TO_BE_USABLE = ("funding_confirmed", "normal")  # phases of a channel


class SimulatedPeer(BlockingCalls):
    """A whole node beside the cluster, with `call` and the typed calls of `Client`.

    It has a `name`, a `node_id`, and the `address` at which it listens.
    """

    def __init__(self, node: PeerNode, wait: Callable[[Coroutine[Any, Any, Any]], Any]) -> None:
        self.name, self.node_id, self.address = node.name, node.node_id, node.address
        self._node, self._wait = node, wait

    def call(self, name: str, /, **arguments: Any) -> Any:
        return self._wait(self._node.call(name, **arguments))


class Cluster:
    """A backend, its frontends, a regtest chain and peers, as real processes from `with` to its end.

    | Attribute | Meaning |
    |---|---|
    | `node` | A `Client` of the cluster. |
    | `api`, `config` | The API's address and the backend's configuration file, for the application under test. |
    | `node_id`, `address` | What a peer connects to. |
    | `peers` | A list of `SimulatedPeer`. |
    | `frontends` | Their names: f1, f2 and so on. |
    """

    node: Client
    api: str
    config: Path
    node_id: str
    address: str
    peers: list[SimulatedPeer]
    frontends: list[str]

    def __init__(
        self,
        *,
        peers: int = 2,
        frontends: int = 2,
        capacity_sat: int = 1_000_000,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        """Each peer has one public channel with the cluster, half on either side, and every wallet has coins.

        `settings` are added to the backend's configuration. Invalid arguments raise `Refused`.
        """
        group = {"peer": {"count": peers, "channels": {"capacity_sat": capacity_sat}}} if peers else {}
        topology = {"cluster": {"frontends": frontends, "backend": settings or {}}, "peers": group}
        fields = {"duration_s": 1, "modes": ["cluster"], "topology": topology}
        self._scenario = load(Path("Cluster"), text=as_text(fields))
        self._running: tuple[ClusterStage, threading.Thread] | None = None

    def __enter__(self) -> Self:
        if self._running is not None:
            raise Refused("this Cluster is running already; make another one")
        stage = ClusterStage(self._scenario, secrets.randbits(32), Recorder(time.monotonic), _unheard)
        self._loop, self._ended = asyncio.new_event_loop(), asyncio.Event()
        self._starting: asyncio.Task[Any] | None = None
        thread = threading.Thread(target=self._serve, name="lnsim cluster", daemon=True)
        self._running = stage, thread
        thread.start()
        try:
            self._wait(self._start())
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        assert self._running is not None
        stage, thread = self._running
        self._loop.call_soon_threadsafe(self._ended.set)
        thread.join()
        self._running = None
        for complaint in stage.complaints:
            warnings.warn(f"lnsim cluster: {complaint}", RuntimeWarning, stacklevel=2)

    def mine(self, blocks: int = 1) -> int:
        """Mine blocks, wait until every node has processed them, and return the height."""
        if blocks < 1:
            raise InvalidArgument(f"blocks: {blocks} is out of range; use 1 or more")
        height = self._wait(self._stage.chain.mine(blocks))
        nodes = self._nodes().items()
        self._until(
            lambda: [
                f"{name} lacks block {height}" for name, node in nodes if node.getinfo().block_height < height
            ]
        )
        return height

    def fund(self, address: str, amount_sat: int) -> str:
        """Pay an address from the miner's wallet, and return the txid. It is unconfirmed until `mine`."""
        return str(
            self._wait(self._stage.cluster.miner.call("sendmany", "", {address: in_coins(amount_sat)}))
        )

    def kill_frontend(self, name: str | None = None) -> str:
        """SIGKILL this frontend, or the one with most peers, and return its name. It restarts after about 2 s."""
        peers = self.node.peers()
        running = [each for each in self.frontends if self._stage.is_up(each)]
        name = name or max(running, key=[peer.frontend for peer in peers].count, default=None)
        if name is None or name not in running:
            raise InvalidArgument(f"name: {name} is not a running frontend; those are: {running}")
        self._wait(self._stage.kill(name))
        lost = {peer.session for peer in peers if peer.frontend == name}
        self._until(
            lambda: [f"{peer.session} is still open" for peer in self.node.peers() if peer.session in lost]
        )
        return name

    def wait_ready(self, timeout_s: float = WAIT_S) -> None:
        """Wait until every frontend runs and every channel that is not closing is usable, or raise `TimeoutError`."""
        self._until(self._not_ready, timeout_s)

    @property
    def _stage(self) -> ClusterStage:
        if self._running is None:
            raise Refused(NOT_RUNNING)
        return self._running[0]

    def _not_ready(self) -> list[str]:
        return [f"{name} is down" for name in self.frontends if not self._stage.is_up(name)] + [
            f"channel {channel.channel_id[:8]} of {name} is not usable ({channel.state})"
            for name, node in self._nodes().items()
            for channel in node.channels()
            if channel.phase in TO_BE_USABLE and not channel.usable
        ]

    def _nodes(self) -> dict[str, BlockingCalls]:
        return {"the cluster": self.node, **{peer.name: peer for peer in self.peers}}

    def _until(self, missing: Callable[[], list[str]], timeout_s: float = WAIT_S) -> None:
        deadline_s = time.monotonic() + timeout_s
        while found := missing():
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"after {timeout_s:g} s, {'; '.join([*found, *self._stage.complaints])}")
            time.sleep(POLL_S)

    def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        if self._running is None:
            work.close()
            raise Refused(NOT_RUNNING)
        try:
            return asyncio.run_coroutine_threadsafe(work, self._loop).result()
        except CallFailed as error:
            raise refusal(str(error), error.error_code) from None
        except ProcessFailed as error:
            raise Refused(str(error)) from None

    def _serve(self) -> None:
        """The kernel kills the processes when this thread ends, also if the tests themselves are killed."""
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._ended.wait())
            runner.run(self._stop())

    async def _start(self) -> None:
        self._starting, stage = asyncio.current_task(), self._stage
        await stage.start()
        await Builder(stage, _unheard).build()
        self.config = stage.cluster.directory / "backend.yaml"
        self.api = stage.cluster.supervisor.children["backend"].ready["api"]
        self.node = Client(self.api)
        self.node_id, self.address, self.frontends = stage.hub_id, stage.hub_address, list(stage.frontends)
        self.peers = [
            SimulatedPeer(node, self._wait) for group in stage.groups.values() for node in group.nodes
        ]

    async def _stop(self) -> None:
        if self._starting is not None and self._starting.cancel():  # Ctrl-C during the start
            await asyncio.wait([self._starting])
        await self._stage.stop()


def _unheard(_kind: str, _text: str) -> None:
    """What is bad is in the stage's complaints too."""
