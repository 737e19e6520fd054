"""A regtest cluster for an application's tests: the stage of `lnsim run`, driven from a thread of its own."""

import asyncio
import os
import secrets
import threading
import time
import warnings
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Self, TypeVar

from msgspec.structs import replace

from lnsim.chain.model import in_coins
from lnsim.client import Client, InvalidArgument
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ProcessFailed
from lnsim.process.waiting import all_of
from lnsim.run.builder import NetworkBuilder
from lnsim.scenario.load import load
from lnsim.scenario.model import OURS, Scenario
from lnsim.scenario.running import check_simulated
from lnsim.scenario.workloads import BACKEND
from lnsim.stages.cluster.stage import ClusterStage
from lnsim.testing.lnd_endpoint import LndEndpoint, start_lnd_api
from lnsim.testing.peers import ExternalPeer, SimulatedPeer
from lnsim.testing.snapshot import SnapshotPeer, SnapshotStage, read_snapshot
from lnsim.testing.topology import scenario_of
from node.client.calls import BlockingCalls
from node.errors import Invalid, Refused
from node.rpc.errors import refusal
from node.schema.api import BlockingApi

T = TypeVar("T")

WAIT_S = 60.0
CALL_S, START_S = 300.0, 1_800.0  # limits of one step, and of building the network
POLL_S = 0.05
MAX_ADVANCE_S = 365 * 86_400
TOPOLOGY_ALONE = ("duration_s=1", "warmup_s=0", "workloads=[]", "expect=[]", "modes=[cluster]")
NOT_RUNNING = "this Cluster is not running; use it within `with`"
TO_BE_USABLE = ("funding_confirmed", "normal")  # phases of a channel


class Cluster:
    """A backend, its frontends, a regtest chain and peers, as real processes from `with` to its end.

    | Attribute | Meaning |
    |---|---|
    | `node` | A `Client` of the cluster. |
    | `api`, `api_password`, `config` | The API's address, its password, and the backend's configuration file. |
    | `lnd_endpoint` | With `lnd=True` an `LndEndpoint`, else None. |
    | `node_id`, `address` | What a peer connects to. |
    | `peers` | A list of `SimulatedPeer`; a real node is an `ExternalPeer`. |
    | `frontends` | Their names: f1, f2 and so on. |
    | `chain_url` | The chain's JSON-RPC, with its credentials. |
    """

    node: Client
    api: str
    api_password: str
    config: Path
    lnd_endpoint: LndEndpoint | None
    node_id: str
    address: str
    peers: list[SimulatedPeer]
    frontends: list[str]
    chain_url: str

    def __init__(
        self,
        *,
        peers: int | Sequence[str] | Mapping[str, str] = 2,
        frontends: int = 2,
        capacity_sat: int = 1_000_000,
        settings: Mapping[str, object] | None = None,
        channels: Sequence[tuple[str, str]] | None = None,
        tcp: bool = False,
        lnd: bool = False,
        snapshot: str | os.PathLike[str] | None = None,
    ) -> None:
        """`peers` is their number, their names, or names with implementations: ours, lnd, cln or eclair.

        Each has one channel with the cluster, unless `channels` lists the pairs that have one; the cluster's name is
        "hub". Channels are public, with half on either side, and every wallet has coins. `tcp` serves the API on
        loopback with a password, and `lnd` serves LND's API. `settings` are added to the backend's configuration.
        Invalid arguments raise `Refused`, and a real peer that is not in PATH raises `ProgramMissing` at the start.

        `snapshot` is the path DIR/snapshots/NAME of a kept network. The cluster is then a copy of that, with its nodes, keys,
        channels and history, on new ports. Only `lnd` goes with it, and the API is always served over TCP.
        """
        if snapshot is not None and (peers, frontends, capacity_sat, settings, channels) != (
            2,
            2,
            1_000_000,
            None,
            None,
        ):
            raise Invalid(
                "snapshot: has its own topology; leave out peers, frontends, capacity_sat, settings and channels"
            )
        self._snapshot = None if snapshot is None else read_snapshot(Path(snapshot))
        self._scenario = scenario_of(peers, channels, frontends, capacity_sat, settings or {})
        self._has_tcp, self._has_lnd_api = tcp, lnd
        self._running: tuple[ClusterStage | SnapshotStage, threading.Thread] | None = None

    @classmethod
    def from_file(cls, path: str | os.PathLike[str], *, tcp: bool = False, lnd: bool = False) -> Self:
        """The `topology` of a scenario file. Nothing else of the file runs."""
        cluster, scenario = cls(tcp=tcp, lnd=lnd), load(Path(path), TOPOLOGY_ALONE)
        check_simulated(scenario, "a Cluster")
        if scenario.topology.cluster.standby:
            raise Refused(f"{path}: topology.cluster.standby: a Cluster has one backend; leave it out")
        cluster._scenario = scenario
        return cluster

    def __enter__(self) -> Self:
        if self._running is not None:
            raise Refused("this Cluster is running already; make another one")
        with ExitStack() as held:
            stage = self._new_stage(held)
            self._held = held.pop_all()
        self._is_backend_stopped = False
        self._loop, self._ended = asyncio.new_event_loop(), asyncio.Event()
        self._starting: asyncio.Task[Any] | None = None
        thread = threading.Thread(target=self._serve, name="lnsim cluster", daemon=True)
        self._running = stage, thread
        thread.start()
        try:
            self._wait(self._start(), START_S, "the start")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        assert self._running is not None
        stage, thread = self._running
        self._loop.call_soon_threadsafe(self._ended.set)
        thread.join()
        self._held.close()
        self._running = None
        for violation in stage.complaints:
            warnings.warn(f"lnsim cluster: {violation}", RuntimeWarning, stacklevel=2)

    def mine(self, blocks: int = 1) -> int:
        """Mine blocks, wait until every node has processed them, and return the height."""
        if blocks < 1:
            raise InvalidArgument(f"blocks: {blocks} is out of range; use 1 or more")
        height = self._wait(self._stage.chain.mine(blocks))
        nodes = self._nodes().items()
        self._until(
            lambda: [
                f"{name} lacks block {height}"
                for name, node in nodes
                if BlockingApi(node.call).getinfo()["block_height"] < height
            ]
        )
        return height

    def fund(self, address: str, amount_sat: int) -> str:
        """Pay an address from the miner's wallet, and return the txid. It is unconfirmed until `mine`."""
        return str(
            self._wait(self._stage.cluster.miner.call("sendmany", "", {address: in_coins(amount_sat)}))
        )

    def peer(self, name: str) -> SimulatedPeer:
        """The peer of this name. Numbered peers are peer1, peer2 and so on."""
        known = {peer.name: peer for peer in self.peers}
        if name not in known:
            raise InvalidArgument(f"name: {name!r} is not a peer; those are: {list(known)}")
        return known[name]

    def advance_time(self, seconds: float) -> None:
        """Move the wall clock of the nodes forward, so that invoices and offers expire.

        The chain and your own process keep their clock, and no block is mined.
        """
        if not 0 < seconds <= MAX_ADVANCE_S:
            raise InvalidArgument(
                f"seconds: {seconds} is out of range; use more than 0, up to {MAX_ADVANCE_S}"
            )
        if any(isinstance(each, ExternalPeer) for each in self.peers):
            raise Refused("advance_time: the clock of a real peer cannot be moved; leave it out")
        self._clock.advance(seconds)

    def stop_backend(self, *, kill: bool = False) -> None:
        """Shut the backend down, or with `kill` SIGKILL it. The frontends keep the peers' connections."""
        if self._is_backend_stopped:
            raise Refused("the backend is stopped already")
        self._wait(self._stop_backend(kill=kill))
        self._is_backend_stopped = True

    def start_backend(self) -> None:
        """Start the stopped backend at the same addresses, and `wait_ready`."""
        if not self._is_backend_stopped:
            raise Refused("the backend is running already")
        self._wait(self._stage.cluster.supervisor.start_again(BACKEND))
        self._is_backend_stopped = False
        self.wait_ready()

    @property
    def failures(self) -> list[str]:
        """What went wrong in the cluster's processes so far, such as one that ended by itself."""
        return list(self._stage.complaints)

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
        """Wait until every frontend runs and every open channel between running nodes is usable, or raise `TimeoutError`."""
        self._until(self._not_ready, timeout_s)

    @property
    def _stage(self) -> ClusterStage | SnapshotStage:
        if self._running is None:
            raise Refused(NOT_RUNNING)
        return self._running[0]

    def _new_stage(self, held: ExitStack) -> ClusterStage | SnapshotStage:
        if self._snapshot is not None:
            return SnapshotStage(self._snapshot, has_lnd_api=self._has_lnd_api)
        scenario = self._with_tcp_api(held) if self._has_tcp else self._scenario
        stage = ClusterStage(scenario, secrets.randbits(32), MetricsRecorder(time.monotonic), _unheard)
        self._clock = stage.share_clock()
        return stage

    def _with_tcp_api(self, held: ExitStack) -> Scenario:
        port, topology = held.enter_context(closing(ReservedPort(LOOPBACK))), self._scenario.topology
        api = {"api": f"{LOOPBACK}:{port.number}", "api_password": secrets.token_hex(16)}
        cluster = replace(topology.cluster, backend=api | topology.cluster.backend)
        return replace(self._scenario, topology=replace(topology, cluster=cluster))

    def _not_ready(self) -> list[str]:
        nodes = self._nodes()
        if self._is_backend_stopped:
            return [f"{name} is down" for name in self.frontends if not self._stage.is_up(name)]
        if down := [f"{name} is down" for name in (BACKEND, *self.frontends) if not self._stage.is_up(name)]:
            return down
        stopped = {peer.node_id for peer in self.peers if not peer.is_running}
        return [
            f"channel {channel['channel_id'][:8]} of {name} is {'still' if channel['usable'] else 'not'} usable "
            f"({channel.get('state', channel['phase'])})"
            for name, node in nodes.items()
            for channel in BlockingApi(node.call).channels()
            if channel["phase"] in TO_BE_USABLE and channel["usable"] == (channel["node_id"] in stopped)
        ]

    def _nodes(self) -> dict[str, BlockingCalls]:
        """Those that run."""
        for peer in self.peers:
            peer._notice_stop()  # noqa: SLF001 - not for applications
        own = {} if self._is_backend_stopped else {"the cluster": self.node}
        return {**own, **{peer.name: peer for peer in self.peers if peer.is_running}}

    def _until(self, missing: Callable[[], list[str]], timeout_s: float = WAIT_S) -> None:
        deadline_s = time.monotonic() + timeout_s
        while found := missing():
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"after {timeout_s:g} s, {'; '.join([*found, *self._stage.complaints])}")
            time.sleep(POLL_S)

    def _wait(self, work: Coroutine[Any, Any, T], limit_s: float = CALL_S, what: str = "the cluster") -> T:
        if self._running is None:
            work.close()
            raise Refused(NOT_RUNNING)
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result(limit_s)
        except TimeoutError:
            if not future.cancel():  # it has ended after all, or raised this itself
                return future.result()
            causes = [*["the backend is stopped"] * self._is_backend_stopped, *self._stage.complaints]
            silence = f"{what}: no answer in {limit_s:g} s, and it may still take effect"
            raise TimeoutError("; ".join([silence, *causes])) from None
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
        if isinstance(stage, SnapshotStage):
            self._adopt_copy(stage)
        else:
            await self._build(stage)

    def _adopt_copy(self, stage: SnapshotStage) -> None:
        network, hub = stage.cluster, stage.cluster.hub
        self._clock, self.lnd_endpoint, self.config = network.clock, stage.lnd_endpoint(), Path(hub.config)
        self.api, self.api_password, self.chain_url = hub.api, hub.api_password, network.login_url
        self.node = Client(self.api, self.api_password)
        self.node_id, self.address, self.frontends = hub.node_id, hub.address, network.frontends
        self.peers = [
            ExternalPeer(node, self._wait, self.wait_ready, network.supervisor)
            if node.driver is not None
            else SimulatedPeer(
                SnapshotPeer(network, node) if node.api_socket else node, self._wait, self.wait_ready
            )
            for node in network.nodes.values()
            if node is not hub
        ]

    async def _build(self, stage: ClusterStage) -> None:
        lnd_api = [start_lnd_api(stage.cluster)] if self._has_lnd_api else []
        _, *endpoint = await all_of(NetworkBuilder(stage, _unheard).build(hurry=True), *lnd_api)
        stage.limit_cpu(is_limited=True)
        self.lnd_endpoint = endpoint[0] if endpoint else None
        self.config = stage.cluster.directory / "backend.yaml"
        hub = stage.cluster
        self.api, self.api_password = hub.api_address, hub.api_password
        self.node = Client(self.api, self.api_password)
        chain = hub.endpoint
        self.chain_url = chain["rpc_url"].replace("://", f"://{chain['user']}:{chain['password']}@")
        self.node_id, self.address, self.frontends = stage.hub_id, stage.hub_address, list(stage.frontends)
        self.peers = [
            SimulatedPeer(node, self._wait, self.wait_ready)
            if group.spec.implementation == OURS
            else ExternalPeer(node, self._wait, self.wait_ready, hub.supervisor)
            for group in stage.groups.values()
            for node in group.nodes
        ]

    async def _stop_backend(self, *, kill: bool) -> None:
        backend = self._stage.cluster.supervisor.children[BACKEND]
        if kill:
            backend.kill()
        await backend.stop()

    async def _stop(self) -> None:
        if self._starting is not None and self._starting.cancel():  # Ctrl-C during the start
            await asyncio.wait([self._starting])
        await self._stage.stop()


def _unheard(_kind: str, _text: str) -> None:
    """What is bad is in the stage's complaints too."""
