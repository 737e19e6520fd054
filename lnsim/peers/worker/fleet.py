"""The workers of a run and everybody in them, wherever they are: in processes of this machine, or on others."""

import asyncio
import os
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from lnsim.peers.gauges import Gauges, Measured, answered
from lnsim.peers.generator import GeneratorGauge
from lnsim.peers.hub import Purse
from lnsim.peers.worker.pool import (
    FEWEST_NODES_EACH,
    Commanded,
    NodeConfig,
    SwarmConfig,
    crews,
    hosted,
    populate,
)
from lnsim.peers.worker.process import main
from lnsim.process.json_lines import Remote
from lnsim.process.process import Supervisor
from lnsim.process.waiting import all_of
from lnsim.scenario.model import Scenario
from lnsim.scenario.network import node_names, wallets
from lnsim.scenario.stage import Group


class Hired(Commanded, Protocol):
    name: str


class Host(Protocol):
    """What workers run on."""

    is_here: bool  # this machine
    is_durable: bool  # its nodes sync their databases, and have a worker each where there is room

    async def open(self) -> int:
        """Get at it; how many workers it has room for. Raises CallFailed."""
        ...

    async def start(self, count: int) -> Sequence[Hired]:
        """That many workers, ready. Raises ProcessFailed, CallFailed."""
        ...

    def measured(self) -> Sequence[Measured]:
        """What the workers use of it."""
        ...

    async def stop(self) -> None: ...


class Processes:
    """Implements `Host`: each worker is a process of this machine."""

    is_here, is_durable = True, False

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._workers: list[Remote] = []

    async def open(self) -> int:
        return (os.cpu_count() or 1) + 1

    async def start(self, count: int) -> Sequence[Hired]:
        self._workers = [Remote(f"worker{number}", main, self.is_durable) for number in range(1, count + 1)]
        await all_of(*(worker.spawn(self._supervisor) for worker in self._workers))
        return self._workers

    def measured(self) -> Sequence[Measured]:
        return [self._supervisor.children[name] for name in self._started()]

    async def stop(self) -> None:
        await self._supervisor.stop(self._started())

    def _started(self) -> list[str]:
        return [worker.name for worker in self._workers if worker.name in self._supervisor.children]


class Fleet:
    """`hire`, `populate`, use the groups, `stop`."""

    def __init__(self, scenario: Scenario, seed: int, host: Host) -> None:
        self._topology = scenario.topology
        self.peers = hosted(scenario)
        self._seed = seed
        self.host = host
        self._crews = crews(self.peers, 1)
        self._workers: Sequence[Hired] = ()

    @property
    def workers(self) -> int:
        return len(self._workers)

    def purses(self) -> dict[str, Purse]:
        """Enough coins for what each peer will fund, and some to spare."""
        purses = wallets(self._topology)
        whole = [(group, spec) for group, spec in self.peers.items() if spec.channels is not None]
        return {name: Purse(*purses[name]) for group, spec in whole for name in node_names(group, spec)}

    async def hire(self) -> None:
        """All workers up, nobody in them. Raises ProcessFailed, CallFailed."""
        self._crews = crews(
            self.peers, await self.host.open(), 1 if self.host.is_durable else FEWEST_NODES_EACH
        )
        self._workers = await self.host.start(len(self._crews))

    async def populate(
        self, hub_id: str, node_config: NodeConfig, swarm_config: SwarmConfig
    ) -> Mapping[str, Group]:
        """Everybody there, and watched. Raises CallFailed."""
        groups = await populate(self._workers, self._crews, self.peers, self._seed, node_config, swarm_config)
        await all_of(*(worker.call("", "watch", {"hub_id": hub_id}) for worker in self._workers))
        return groups

    def measured(self) -> Sequence[Measured]:
        return self.host.measured()

    def weigh(self, gauge: GeneratorGauge) -> None:
        """What the generator itself takes, into the figures of the run."""
        gauge.sample(self.measured(), here=self.host.is_here)

    async def read(self, gauges: Gauges) -> None:
        """What the workers measured so far, into the figures of the run."""
        answers = await asyncio.gather(*(answered(worker.call("", "stats", {})) for worker in self._workers))
        told: dict[str, Mapping[str, Any]] = {
            worker.name: answer for worker, answer in zip(self._workers, answers, strict=True) if answer
        }
        gauges.workers(told)

    async def stop(self) -> None:
        await self.host.stop()
