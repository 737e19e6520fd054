"""What a backend does while another one leads: it checks its bitcoind and its disks, loads the graph, and listens to frontends."""

import asyncio
from collections.abc import Sequence

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_probe import ChainProbe
from node.backend.graph.stored_graph import StoredGraph
from node.backend.link.standby_links import StandbyLinks
from node.backend.store.identity import CHAIN_HASHES
from node.backend.store.tables import RowReader
from node.config.fitness import Fitness
from node.config.model import BackendConfig
from node.errors import Refused
from node.link.messages import TakenOver
from node.membership.host_checks import own_api
from node.membership.standby import CurrentLeader
from node.runtime import logs
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.files import share_with_group
from node.runtime.runtime import BoundListener, Runtime
from node.runtime.socket_files import is_listened_on
from node.runtime.tls import mutual as tls
from node.runtime.tls.certificates import MemberRole

DIAL_S = 5.0  # for frontends to learn of a standby, and dial it

log = logs.get("leadership")


class Standby:
    """Implements `leadership.Candidate`."""

    def __init__(
        self,
        config: BackendConfig,
        runtime: Runtime,
        bitcoinds: Sequence[ChainClient],
        host: HostMonitor | None = None,
    ) -> None:
        self._config = config
        self._runtime = runtime
        self._host = host or HostMonitor()
        self._probe = ChainProbe(bitcoinds, lambda: self._config)
        self._tasks: list[asyncio.Task[None]] = []
        self._warm: tuple[StoredGraph, RowReader] | None = None
        self._links = StandbyLinks(runtime)
        self._listener: BoundListener | None = None
        self._tls: tls.MutualTls | None = None
        self._last_error = ""
        self._dialled_by_s = float("inf")

    @property
    def is_listening(self) -> bool:
        return self._listener is not None

    @property
    def fitness(self) -> Fitness | None:
        if not self._probe.count:
            return None
        return Fitness(
            chain=self._probe.problem,
            height=self._probe.height,
            probes=self._probe.count,
            disk=self._host.disk_fault,
            frontends=self._links.frontends
            or (() if self._runtime.monotonic() > self._dialled_by_s else None),
        )

    def is_leader_heard(self, epoch: int, within_s: float) -> bool | None:
        return self._links.is_leader_heard(epoch, within_s)

    def warm_up(self, reader: RowReader, node_id: bytes) -> None:
        self._warm = StoredGraph(CHAIN_HASHES[self._config.network], node_id), reader

    def take_graph(self) -> StoredGraph | None:
        warm, self._warm = self._warm, None
        return None if warm is None else warm[0]

    async def stand_by(self, leader: CurrentLeader, config: BackendConfig) -> None:
        self._config = config
        if not self._tasks:
            self._tasks.append(self._runtime.spawn(self._probe.run(), "chain probe"))
            if self._warm is not None:
                graph, reader = self._warm
                self._tasks.append(self._runtime.spawn(graph.follow(self._runtime, reader), "stored graph"))
        self._host.poll()
        if self._tls is not None:
            self._tls.on_tick()
        if self._listener is None and self._has_own_address(leader):
            await self._listen()

    def _has_own_address(self, leader: CurrentLeader) -> bool:
        """A shared address belongs to the leader."""
        theirs, ours = leader.api, own_api(self._config)
        is_apart = theirs is not None and (theirs.host != ours.host or theirs.link not in ("", ours.link))
        return (is_apart or self._config.cluster.is_managed) and not is_listened_on(ours.link)

    async def _listen(self) -> None:
        config, runtime = self._config, self._runtime
        try:
            self._tls = self._tls or tls.load(config.tls, MemberRole.BACKEND, runtime.now)
            self._listener = await runtime.listen(config.link_address, self._links.accept, tls=self._tls)
            self._dialled_by_s = runtime.monotonic() + DIAL_S
            if config.link_group_access:
                share_with_group(config.link_address)
        except Refused as error:
            if str(error) != self._last_error:
                log.warning("standby_link_off", error=str(error))
            self._last_error = str(error)

    def stop(self, epoch: int | None) -> None:
        while self._tasks:
            self._tasks.pop().cancel()
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        self._links.close(None if epoch is None else TakenOver(epoch))
