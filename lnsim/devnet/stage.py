"""A kept network as the `Stage` of a scenario's builder and workloads, with the faults of the hub's host."""

import asyncio
import shutil
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from lnsim.devnet.directory import copy_files
from lnsim.devnet.network import KeptNetwork
from lnsim.devnet.nodes import LINKS, LND_API
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed
from lnsim.process.waiting import all_of
from lnsim.scenario.model import Scenario
from lnsim.scenario.network import node_names
from lnsim.scenario.stage import LinkState, PeerGroup, Stage
from lnsim.scenario.workloads import BACKEND, HUB
from node.backend.recovery.static_backups import FILE as STATIC_BACKUP
from node.backend.store.identity import SEED_FILE
from node.backend.store.watermark import FILE as WATERMARK


class NetworkStage(Stage):
    """A view of a network that is running already, and that outlasts it."""

    def __init__(
        self, network: KeptNetwork, scenario: Scenario, recorder: MetricsRecorder, seed: int
    ) -> None:
        super().__init__(scenario, seed, recorder)
        self.network = network
        self.hub, self.hub_id, self.hub_address = network.hub, network.hub.node_id, network.hub.address
        self.chain, self.onion, self.frontends = network.chain_control(), network.onion, network.frontends
        self.frontend_addresses = network.frontend_addresses
        self.complaints, self.host_faults = network.complaints, network.faults
        self.groups: Mapping[str, PeerGroup] = {
            group: PeerGroup(group, spec, [network.nodes[name] for name in node_names(group, spec)])
            for group, spec in scenario.topology.peers.items()
            if spec.channels is not None
        }

    async def start(self) -> None:
        """The network runs already."""

    async def stop(self) -> None:
        """The network goes on."""

    def left_over(self) -> int:
        return 0

    async def sample(self) -> None:
        """A kept network has no report to sample for."""

    async def kill(self, what: str) -> None:
        await self.network.stop_processes([self._process(what)], kill=True)
        self.network.restart_later(what)

    async def restart(self, what: str) -> None:
        await self.network.stop_processes([self._process(what)])
        await self.network.start_process(what)

    async def pause(self, what: str, for_s: float) -> None:
        await self.network.supervisor.children[self._process(what)].pause(for_s)

    def is_up(self, what: str) -> bool:
        return self.network.is_up(what)

    def _process(self, what: str) -> str:
        if what not in self.network.factories:
            raise CallFailed(f"{what} has no process of its own; `lnsim net status` lists the processes")
        return what

    async def set_link(self, frontend: str, state: LinkState, delay_s: float = 0.0) -> None:
        if (links := self.network.factory.links) is None:
            raise CallFailed("the hub has no frontends")
        total_s = self.scenario.topology.cluster.hosts.link_delay_s + delay_s
        await links.call(frontend, "set", {"state": state.value, "delay_s": total_s})

    async def open_links(self) -> None:
        for frontend in self.frontends if self.is_up(LINKS) else ():
            await self.set_link(frontend, LinkState.OPEN)

    async def set_disk_delay(self, delay_s: float) -> None:
        self.network.faults.change(commit_delay_s=delay_s)

    async def set_database_unreachable(self, *, is_unreachable: bool, leader_alone: bool = False) -> None:
        self.network.faults.change(is_database_away=is_unreachable)


class NetworkStageWithHost(NetworkStage):
    """For the workloads that `lnsim run` has in world mode only."""

    @property
    def host(self) -> "ProcessHost":
        return ProcessHost(self.network)


class ProcessHost:
    """The part of `lnsim.run.host.HubHost` that real processes can have."""

    def __init__(self, network: KeptNetwork) -> None:
        self._network = network

    def skip(self, by_s: float) -> None:
        self._network.plan.clock_offset_s += by_s
        self._network.save()
        self._network.clock.advance(by_s)

    def rpc(self, wallet: str | None, method: str, *params: Any) -> Any:
        """Blocks, as the interface asks. Raises CallFailed."""
        with ThreadPoolExecutor(1) as thread:
            call = self._network.bitcoind.wallet(wallet).call(method, *params)
            return thread.submit(asyncio.run, call).result()

    def is_confirmed(self, txid: str) -> bool:
        return bool(self.rpc(None, "getrawtransaction", txid, 1).get("confirmations"))

    async def copy_disk(self) -> None:
        """Keep the hub's data directory as it is now, for `lose_disk`."""
        copy = self._network.run_directory / "hub.copy"
        shutil.rmtree(copy, ignore_errors=True)
        await self._network.while_frozen(lambda: copy_files(self._network.directory.node(HUB), copy))

    async def lose_disk(self, restore: str, down_s: float) -> None:
        """Kill the hub, and start it after `down_s` from what `restore` names. `lnd-api` keeps its credentials."""
        network, directory = self._network, self._network.directory.node(HUB)
        processes = [BACKEND, *network.frontends]
        await network.stop_processes(processes, kill=True)
        kept = {
            LND_API,
            SEED_FILE,
            *{"static_backup": [STATIC_BACKUP], "database": [STATIC_BACKUP, WATERMARK]}.get(restore, []),
        }
        for path in directory.iterdir():
            if path.name not in kept and not path.is_dir():
                path.unlink()
        for path in (network.run_directory / "hub.copy").iterdir() if restore != "static_backup" else ():
            if path.name not in kept and path.is_file():
                shutil.copy(path, directory)
        network.factory.hub_flags = ["--accept-older-database"] * (restore == "database")
        try:
            await asyncio.sleep(down_s)
        except asyncio.CancelledError:
            for process in processes:
                network.restart_later(process)
            raise
        await all_of(*map(network.start_process, processes))
