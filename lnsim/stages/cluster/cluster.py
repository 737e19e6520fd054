"""A node and peers as real processes with no scenario, for tests that configure, connect and disturb them by hand."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from lnsim.peers.hub import FLUSH_INTERVAL_S, HUB, InitialUtxos, NodeUnderTest, peer_config
from lnsim.peers.worker.pool import HostedNode
from lnsim.peers.worker.process import main
from lnsim.process.json_lines import RemoteProcess
from lnsim.process.process import Supervisor
from lnsim.process.waiting import all_of


class DedicatedPeer(HostedNode):
    """A simulated peer in a worker process of its own, whose database is durable."""

    _worker: RemoteProcess

    def __init__(self, name: str) -> None:
        super().__init__(RemoteProcess(name, main, True), name)

    async def spawn(self, supervisor: Supervisor) -> None:
        """Start the process; it loads its code and waits for `begin`."""
        await self._worker.spawn(supervisor)


class ManualCluster(NodeUnderTest):
    """A node under test and simulated peers, each in a process of its own. `start`, use, `stop`."""

    def __init__(
        self,
        directory: Path,
        frontends: int,
        peers: list[str],
        report: Callable[[str, str], None],
        channels: Mapping[str, Any] | None = None,
        *,
        tls: bool = False,
        features: Mapping[str, Any] | None = None,
    ) -> None:
        """`channels` and `features` are those sections of every node's configuration; `tls`: the link is TLS over TCP."""
        super().__init__(directory, frontends, report)
        if tls:
            self.use_tls()
        self._sections = {"channels": dict(channels or {}), "features": dict(features or {})}
        self.peers = [DedicatedPeer(name) for name in peers]

    async def start(self) -> None:
        """Start the chain, then all other processes concurrently. Raises ProcessFailed."""
        await all_of(self._start_hub(), *(peer.spawn(self.supervisor) for peer in self.peers))
        await all_of(*map(self._begin, self.peers))

    async def stop(self, first: Sequence[str] = ()) -> None:
        await super().stop([*first, *(peer.name for peer in self.peers)])

    async def _start_hub(self) -> None:
        await self.start_chain(dict.fromkeys((HUB, *(peer.name for peer in self.peers)), InitialUtxos()))
        await all_of(
            self.start_backend(self._sections),
            *(self.start_frontend(name, {}) for name in self.frontends),
        )

    async def _begin(self, peer: DedicatedPeer) -> None:
        config = peer_config(self.directory, peer.name, self.endpoint, FLUSH_INTERVAL_S)
        config["backend"] |= self._sections
        await peer.begin(config)
