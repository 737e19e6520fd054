"""Peers that are clusters themselves, as real processes beside the node under test and on its chain."""

from collections.abc import Mapping

from lnsim.peers.hub import FLUSH_INTERVAL_S, Hub, peer_config
from lnsim.peers.worker.pool import ClusteredPeer, groups_of
from lnsim.process.api_client import NodeApi
from lnsim.process.ports import ReservedPort
from lnsim.process.process import command
from lnsim.process.waiting import all_of
from lnsim.scenario.clusters import clustered, other_processes, process_names
from lnsim.scenario.model import Topology
from lnsim.scenario.network import node_names, node_settings
from lnsim.scenario.stage import Group
from node.runtime.addresses import join_address


class OtherClusters:
    """`start` them once the chain is there; `close` once their processes are stopped."""

    def __init__(self, topology: Topology, listen: str) -> None:
        groups = clustered(topology).items()
        self.nodes = {name: spec for group, spec in groups for name in node_names(group, spec)}
        self.processes = other_processes(topology)
        self.groups: Mapping[str, Group] = {}
        self._topology = topology
        self._listen = listen
        self._ports = {name: ReservedPort(listen) for name in self.nodes}

    async def start(self, hub: Hub) -> None:
        """Raises ProcessFailed."""
        peers = await all_of(*(self._start(hub, name) for name in self.nodes))
        self.groups = groups_of(self._topology, {peer.name: peer for peer in peers})

    def close(self) -> None:
        for port in self._ports.values():
            port.close()

    async def _start(self, hub: Hub, name: str) -> ClusteredPeer:
        backend, *frontends = process_names(name, self.nodes[name].frontends)
        address = join_address(self._listen, self._ports[name].number)
        config = peer_config(hub.directory, name, hub.endpoint, FLUSH_INTERVAL_S)["backend"] | {
            "announce_addresses": [address],
            **node_settings(self._topology, name),
            "assume_channels_valid": self._topology.graph is not None,
        }
        argv = [*command("lnnode"), "backend", hub.write(backend, config)]
        ready = (await hub.supervisor.start(backend, argv, restart=True)).ready
        own = {"listen": address, "backend": ready["link"], "limits_exempt": [self._listen]}
        await all_of(*(hub.start_frontend(frontend, own) for frontend in frontends))
        return ClusteredPeer(name, ready["node_id"], address, NodeApi(ready["api"]))
