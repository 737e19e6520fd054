"""How much a run of the benchmarks does, and where it may put files."""

from pathlib import Path
from typing import Any

from msgspec import Struct

from lnsim.scenario.graph_generator import CHANNELS, NODES
from lnsim.stages.target.target import ChainEndpoint, Target

Figures = dict[str, Any]


class Plan(Struct, frozen=True, kw_only=True):
    """The defaults are the sizes that the project's figures are given for."""

    directory: Path  # for sockets and databases; its owner removes it
    seconds: float = 5.0  # of measuring: each benchmark, each load of `forwards`
    channels: int = CHANNELS
    nodes: int = NODES
    signed_channels: int = 2_000  # making signatures takes longer than verifying them
    idle_peers: int = 2_000
    routes: int = 300
    closes: int = 1_000
    stored_channels: tuple[int, ...] = (10, 1_000, 10_000, 50_000)  # of one backend, ascending
    crowd: int = 20_000
    past_htlcs: int = 10_000_000
    past_forwards: int = 1_000_000
    in_flight: tuple[int, ...] = (1, 10, 50, 100, 300)
    database: str = ""  # an empty PostgreSQL database, for `store`
    targets: tuple[Target, ...] = ()  # for `relay`: nodes that are there already,
    chain: ChainEndpoint | None = None  # all on this chain
    pids: tuple[int, ...] = ()  # of a target that is not found by its port

    def scratch(self, name: str) -> Path:
        """An empty directory for one benchmark."""
        path = self.directory / name
        path.mkdir()
        return path


def quick(directory: Path) -> Plan:
    """Seconds instead of minutes; the figures are rougher, and the graph a tenth."""
    return Plan(
        directory=directory,
        seconds=1.0,
        channels=CHANNELS // 10,
        nodes=NODES // 10,
        signed_channels=300,
        idle_peers=300,
        routes=60,
        closes=100,
        stored_channels=(10, 1_000),
        crowd=1_000,
        past_htlcs=100_000,
        past_forwards=10_000,
        in_flight=(1, 10, 100),
    )
