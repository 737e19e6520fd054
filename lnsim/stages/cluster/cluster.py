"""A chain, a backend, frontends and simulated peers, as real processes on this machine."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from lnsim.peers.hub import (
    FLUSH_INTERVAL_S,
    HUB,
    Hub,
    Purse,
)
from lnsim.peers.peer import Peer, peer_config
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.waiting import all_of
from lnsim.scenario.stage import PeerNode
from lnsim.stages.cluster.certs import Certificates
from node.runtime.tls.certificates import Role


class Entrance(Protocol):
    """What peers come through, in place of the port that the frontends share."""

    @property
    def address(self) -> str: ...

    async def open(self) -> None:
        """Returns once peers can come. Raises ProcessFailed, CallFailed."""
        ...

    def frontend_config(self, name: str) -> Mapping[str, Any]: ...

    def peer_config(self) -> Mapping[str, Any]:
        """The section `tor` of a peer that comes this way."""
        ...


class Neighbours(Protocol):
    """Nodes of other implementations, beside the simulated peers."""

    @property
    def nodes(self) -> Sequence[PeerNode]: ...

    @property
    def names(self) -> Sequence[str]:
        """Of the processes that were started."""
        ...

    @property
    def total_sat(self) -> int:
        """What they will be given."""
        ...

    async def start(self, hub: Hub, say: Callable[[str, str], None]) -> None:
        """Raises ProcessFailed, CallFailed."""
        ...

    async def leave(self) -> None:
        """Once their processes are stopped."""
        ...


class Cluster(Hub):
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
    ) -> None:
        """`channels` is that section of every node's configuration; `tls`: the link is TLS over TCP."""
        super().__init__(directory, frontends, report)
        self.certificates = Certificates(directory / "certs") if tls else None
        self._link_port = ReservedPort(LOOPBACK)  # of TLS
        self._channels = dict(channels or {})
        self.peers = [Peer(name) for name in peers]
        self.entrance: Entrance | None = None  # to be set before `start`
        self.by_entrance: Sequence[Peer] = ()
        self.neighbours: Neighbours | None = None  # the same

    @property
    def everyone(self) -> Sequence[PeerNode]:
        """Around the node under test."""
        return [*self.peers, *(self.neighbours.nodes if self.neighbours else ())]

    async def start(self) -> None:
        """Everything up: the chain first, all others at once. Raises ProcessFailed."""
        opening = [] if self.entrance is None else [self.entrance.open()]
        await all_of(self._start_hub(), *(peer.spawn(self.supervisor) for peer in self.peers), *opening)
        await all_of(*map(self._begin, self.peers))

    async def stop(self, first: Sequence[str] = ()) -> None:
        neighbours = self.neighbours.names if self.neighbours else ()
        await super().stop([*first, *(peer.name for peer in self.peers), *neighbours])
        if self.neighbours:
            await self.neighbours.leave()
        self._link_port.close()

    async def _start_hub(self) -> None:
        purses = dict.fromkeys((HUB, *(peer.name for peer in self.peers)), Purse())
        await self.start_chain(purses, self.neighbours.total_sat if self.neighbours else 0)
        await all_of(
            *([self.neighbours.start(self, self.report)] if self.neighbours else ()),
            self.start_backend({"channels": self._channels, **self._private("main", Role.BACKEND)}),
            *(self.start_frontend(name, self._frontend(name)) for name in self.frontends),
        )

    def _frontend(self, name: str) -> dict[str, Any]:
        more = {} if self.entrance is None else self.entrance.frontend_config(name)
        return {**self._private(name, Role.FRONTEND), **more}

    def _private(self, name: str, role: Role) -> dict[str, Any]:
        """What a member's configuration says of the link, where that is TLS."""
        if self.certificates is None:
            return {}
        field = "link" if role is Role.BACKEND else "backend"
        return {
            field: f"127.0.0.1:{self._link_port.number}",
            "tls": self.certificates.section(name, role),
        }

    async def _begin(self, peer: Peer) -> None:
        config = peer_config(self.directory, peer.name, self.endpoint, FLUSH_INTERVAL_S)
        config["backend"]["channels"] = self._channels
        if self.entrance is not None and peer in self.by_entrance:
            config["backend"]["tor"] = self.entrance.peer_config()
        await peer.begin(config)
