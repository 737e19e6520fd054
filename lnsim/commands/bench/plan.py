"""The sizes, durations and scratch directory of a benchmark run."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec import Struct

from lnsim.commands.bench.rivals import RivalConfig
from lnsim.scenario.graph_generator import CHANNELS, NODES
from lnsim.stages.target.target import ChainEndpoint, TargetNode
from node.config.model import BackendConfig
from node.errors import Refused

Figures = dict[str, Any]
MAX_PEERS = 50
MAX_IN_FLIGHT = 20_000


class RelayLoad(Struct, frozen=True):
    """A load of `relay`: the number of payers, with as many payees, and the total of payments in flight."""

    peers: int
    in_flight: int

    def __str__(self) -> str:
        return f"{self.peers}:{self.in_flight}"

    @staticmethod
    def parse(text: str) -> "RelayLoad":
        """Raises Refused."""
        found = re.fullmatch(r"([0-9]{1,9}):([0-9]{1,9})", text.strip())
        load = RelayLoad(int(found[1]), int(found[2])) if found else RelayLoad(0, 0)
        if not (0 < load.peers <= MAX_PEERS and load.peers <= load.in_flight <= MAX_IN_FLIGHT):
            raise Refused(
                f"--load {text}: write PEERS:PAYMENTS, such as 2:100, with 1 to {MAX_PEERS} peers "
                f"and from one payment for each to {MAX_IN_FLIGHT:,} in all"
            )
        return load


class BenchmarkPlan(Struct, frozen=True, kw_only=True):
    """The defaults are the sizes that the project's figures are given for."""

    directory: Path  # for sockets and databases; its owner removes it
    seconds: float = 5.0  # of measuring: each benchmark, each load of `forwards`
    channels: int = CHANNELS
    nodes: int = NODES
    signed_channels: int = 2_000  # making signatures takes longer than verifying them
    idle_peers: int = 2_000
    routes: int = 300
    closes: int = 1_000
    planned_closes: int = 200  # of `planner`
    market_seeds: int = 2  # for each trace of `fee_market`
    stored_channels: tuple[int, ...] = (10, 1_000, 10_000, 50_000)  # of one backend, ascending
    open_channels: int = 10_000  # of `large`
    crowd: int = 20_000
    past_htlcs: int = 10_000_000
    past_forwards: int = 1_000_000
    in_flight: tuple[int, ...] = (1, 10, 50, 100, 300)
    database: str = ""  # an empty PostgreSQL database, for `store`
    targets: tuple[TargetNode, ...] = ()  # for `relay`: nodes that are there already,
    chain: ChainEndpoint | None = None  # all on this chain
    pids: tuple[int, ...] = ()  # of a target that is not found by its port
    rivals: Mapping[str, RivalConfig] = {}  # for `relay`: nodes that it starts itself
    loads: tuple[RelayLoad, ...] = ()  # of `relay`, in place of its own
    active_channels: int = 1_000  # for `active`
    host_cores: float = 0.1  # of each process of `hosts`
    frontends: tuple[int, ...] = (0, 1, 2, 4)  # of `hosts`; 0 is a standalone node
    reconnecting_peers: int = 1_000  # of `hosts` and `sizing`
    graph_file: Path | None = None  # for `payments`, in place of a generated graph
    first_seed: int = 1
    seeds: int = 10
    payments: int = 10  # for each seed, model of balances and amount
    remembers: bool = False  # one payer makes them all, and what it pays moves balances
    failover_rounds: int = 20  # for each kind of process
    lease_s: float = BackendConfig().lease_s  # of `failover`

    def scratch(self, name: str) -> Path:
        """An empty directory for one benchmark."""
        path = self.directory / name
        path.mkdir()
        return path


def quick(directory: Path) -> BenchmarkPlan:
    """Seconds instead of minutes; the figures are rougher, and the graph a tenth."""
    return BenchmarkPlan(
        directory=directory,
        seconds=1.0,
        channels=CHANNELS // 10,
        nodes=NODES // 10,
        signed_channels=300,
        idle_peers=300,
        routes=60,
        seeds=2,
        payments=5,
        closes=100,
        market_seeds=1,
        stored_channels=(10, 1_000),
        open_channels=300,
        crowd=1_000,
        active_channels=100,
        frontends=(1,),
        reconnecting_peers=100,
        past_htlcs=100_000,
        past_forwards=10_000,
        in_flight=(1, 10, 100),
        failover_rounds=2,
    )
