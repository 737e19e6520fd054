"""A test cluster that starts from a snapshot of `lnsim up --dir`: a copy of it, on ports of its own."""

import time
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

from lnsim.chain.chain_control import ChainControl
from lnsim.devnet.connections import connections
from lnsim.devnet.directory import Manifest, NetworkDirectory, Plan, copy_files
from lnsim.devnet.network import KeptNetwork
from lnsim.devnet.nodes import NetworkNode
from lnsim.devnet.port_book import is_listened_on
from lnsim.devnet.stage import NetworkStage
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.scenario.model import OURS
from lnsim.testing.lnd_endpoint import LndEndpoint
from node.errors import Refused

LISTENERS = ("admin", "web")  # settings whose addresses the original has


def read_snapshot(path: Path) -> NetworkDirectory:
    """Raises Refused."""
    snapshot = NetworkDirectory(path)
    if not snapshot.has_network or snapshot.path.joinpath("logs").exists() or snapshot.read_plan() is None:
        raise Refused(
            f"snapshot: {path} is none; name DIR/snapshots/NAME, which `lnsim net snapshot save` writes"
        )
    snapshot.read_manifest()
    return snapshot


class SnapshotStage:
    """As much of `ClusterStage` as a `Cluster` uses. `start`, use, `stop`."""

    cluster: KeptNetwork  # these three from `start` on
    chain: ChainControl
    _faults: NetworkStage

    def __init__(self, snapshot: NetworkDirectory, *, has_lnd_api: bool) -> None:
        self.complaints: list[str] = []
        self._snapshot, self._has_lnd_api = snapshot, has_lnd_api
        self._held = AsyncExitStack()

    async def start(self) -> None:
        """Raises Refused, ProcessFailed, CallFailed."""
        manifest, plan = self._snapshot.read_manifest(), self._snapshot.read_plan()
        assert plan is not None, "checked by read_snapshot"
        self._check_old_ports(manifest, plan)
        self._held.callback(remove_run_directory, place := make_run_directory("run"))
        directory = NetworkDirectory(place)
        forks = self._held.enter_context(closing(directory.fork_server(with_lnd_api=self._has_lnd_api)))
        copy_files(self._snapshot.state, directory.state)
        plan.serve_lnd_api_of_hub(is_served=self._has_lnd_api)
        for setting in LISTENERS:
            plan.topology.cluster.backend.pop(setting, None)
        directory.write(plan)
        originals = [*manifest.originals, str(self._snapshot.path.parent.parent)]
        directory.write(Manifest(passwords=manifest.passwords, originals=originals))
        network = self.cluster = KeptNetwork(directory, forks, lambda _kind, _text: None, is_copy=True)
        self._held.push_async_callback(network.stop)
        self.complaints, self.chain = network.complaints, network.chain_control()
        await network.start()
        if self.complaints:
            failures, self.complaints = self.complaints, []
            raise Refused(f"snapshot: did not start: {'; '.join(failures)}")
        self._faults = NetworkStage(network, network.scenario, MetricsRecorder(time.monotonic), plan.seed)
        await self._faults.open_links()
        network.limit_cpu()

    async def stop(self) -> None:
        await self._held.aclose()

    def is_up(self, process: str) -> bool:
        return self.cluster.is_up(process)

    async def kill(self, process: str) -> None:
        await self._faults.kill(process)

    def lnd_endpoint(self) -> LndEndpoint | None:
        if not self._has_lnd_api:
            return None
        hub = connections(self.cluster)[self.cluster.hub.name]
        return LndEndpoint(
            hub["lnd_rest"], hub["lnd_grpc"], Path(hub["lnd_cert_path"]), Path(hub["lnd_macaroon_path"])
        )

    def _check_old_ports(self, manifest: Manifest, plan: Plan) -> None:
        """A real node cannot be kept from dialling its old peers, whose channels it would force-close."""
        if all(spec.implementation == OURS for spec in plan.topology.peers.values()):
            return
        if any(is_listened_on(port) for key, port in manifest.ports.items() if key.endswith(".p2p")):
            raise Refused(
                "snapshot: its real nodes would dial the running network that it was taken of; "
                "stop that with `lnsim net down`"
            )


class SnapshotPeer:
    """A standalone node of the copy, with the interface of a `HostedNode`."""

    def __init__(self, network: KeptNetwork, node: NetworkNode) -> None:
        self.name, self.node_id, self.address = node.name, node.node_id, node.address
        self._network, self._node = network, node

    async def call(self, name: str, **arguments: Any) -> Any:
        return await self._node.call(name, **arguments)

    async def serve_api(self) -> str:
        return self._node.api_socket

    async def is_running(self) -> bool:
        return self._network.is_up(self._node.main_process)

    async def stop(self) -> None:
        await self._network.stop_processes(self._network.processes_of(self.name))

    async def start_again(self) -> None:
        for process in self._network.processes_of(self.name):
            await self._network.start_process(process)
