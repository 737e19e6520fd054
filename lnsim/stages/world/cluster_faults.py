"""Partitions, lost hosts, hung disks and database failovers of a simulated cluster."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import product

from lnsim.scenario import workloads as wl
from lnsim.stages.world.cluster import WorldCluster
from lnsim.stages.world.world import World

MIN_USABLE_BYTES_PER_S = 16_000  # a slower path counts as none


class WorldClusterFaults:
    """Implements `lnsim.run.host.ClusterFaults`. The database and bitcoind are hosts of the network too."""

    def __init__(self, world: World, cluster: WorldCluster) -> None:
        self.lasting = 0
        self._world = world
        self._network = world.network
        self._cluster = cluster

    def hosts(self, role: str) -> list[str]:
        cluster = self._cluster
        match role:
            case wl.BACKEND | wl.STANDBY:
                return [cluster.service(role).name]
            case wl.ALL_BACKENDS:
                return list(cluster.backends)
            case wl.ALL_FRONTENDS:
                return list(cluster.frontends)
            case wl.PEERS:
                return [name for name in self._world.names if name not in cluster.services]
            case _:
                return [role]

    @contextmanager
    def partition(
        self,
        senders: Sequence[str],
        receivers: Sequence[str],
        how: str,
        *,
        one_way: bool = False,
        bytes_per_s: int = 0,
    ) -> Iterator[None]:
        with ExitStack() as stack:
            stack.callback(self._cluster.update_database)
            for pair in product(senders, receivers):
                for sender, receiver in (pair,) if one_way else (pair, pair[::-1]):
                    stack.enter_context(self._network.impaired(sender, receiver, how, bytes_per_s))
            self._cluster.update_database()
            yield

    @contextmanager
    def host_lost(self, name: str) -> Iterator[None]:
        """The others get their resets only once it is back, as they would in answer to a retransmission."""
        service = self._cluster.services[name]
        others = [other for other in (*self._world.names, wl.DATABASE, wl.BITCOIND) if other != name]
        if service.runtime is not None:
            service.runtime.process.has_vanished = True
        with self.partition([name], others, "drop"), service.held_down():
            yield

    def is_cut_off(self, peer: str) -> bool:
        paths = (self._network.link(peer, frontend) for frontend in self._cluster.frontends)
        return any(end.owner.name == peer for path in paths if path.is_down for end in path.ends)

    def kill_leader(self) -> None:
        self._cluster.service(wl.BACKEND).keep_down(0.0)

    def disk_hung(self, name: str) -> AbstractContextManager[None]:
        return self._cluster.machine.disk_hung(name)

    @property
    def can_serve(self) -> bool:
        cluster, peers = self._cluster, self.hosts(wl.PEERS)
        return any(
            backend not in cluster.machine.hung_disks
            and self._reaches(backend, (wl.DATABASE, wl.BITCOIND, frontend))
            and self._reaches(frontend, peers)
            for backend, frontend in product(cluster.backends, cluster.frontends)
        )

    def _reaches(self, name: str, others: Sequence[str]) -> bool:
        paths = [self._network.link(name, other) for other in others]
        rates = (rate for path in paths for _, rate in path.limits)
        return not any(path.is_down for path in paths) and all(
            rate >= MIN_USABLE_BYTES_PER_S for rate in rates
        )
