"""What the stages in real processes share: a directory, a supervisor, workers with the peers, and their gauges."""

import asyncio
import os
import time
from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.gauges import LoadGeneratorSampler, MeasuredProcess, ProcessSampler, answer_or_none
from lnsim.peers.hub import InitialUtxos
from lnsim.peers.worker.fleet import WorkerHandle, WorkerHost
from lnsim.peers.worker.pool import FEWEST_NODES_EACH, WorkerAssignment, assign_workers, hosted, populate
from lnsim.peers.worker.process import main
from lnsim.process.json_lines import RemoteProcess
from lnsim.process.process import Supervisor
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.process.waiting import all_of
from lnsim.scenario.model import PeersSpec, Scenario
from lnsim.scenario.network import node_names, wallets
from lnsim.scenario.stage import MAX_VIOLATIONS, Stage

WORKERS = "workers"  # all of them, in figures


class LocalWorkerHost:
    """Implements `WorkerHost`: each worker is a process of this machine."""

    is_here, is_durable = True, False

    def __init__(self, supervisor: Supervisor, clock: Path | None = None) -> None:
        self._supervisor = supervisor
        self._clock = clock
        self._workers: list[RemoteProcess] = []

    async def open(self) -> int:
        return (os.cpu_count() or 1) + 1

    async def start(self, count: int) -> Sequence[WorkerHandle]:
        self._workers = [
            RemoteProcess(f"worker{number}", main, self.is_durable, self._clock)
            for number in range(1, count + 1)
        ]
        await all_of(*(worker.spawn(self._supervisor) for worker in self._workers))
        return self._workers

    def measured(self) -> Sequence[MeasuredProcess]:
        return [self._supervisor.children[name] for name in self._started()]

    async def stop(self) -> None:
        await self._supervisor.stop(self._started())

    def _started(self) -> list[str]:
        return [worker.name for worker in self._workers if worker.name in self._supervisor.children]


class ProcessStage(Stage):
    """The base of stages with real processes. To start: `_hire`, then `_populate` once the node is up."""

    def __init__(
        self,
        scenario: Scenario,
        seed: int,
        recorder: MetricsRecorder,
        say: Callable[[str, str], None],
        host: WorkerHost | None,
        directory: Path | None = None,
    ) -> None:
        """The peers live on `host`, or in processes of this machine. Without a `directory` it makes one, and removes it."""
        super().__init__(scenario, seed, recorder)
        self.gauges = ProcessSampler(recorder, time.monotonic)
        self._generator = LoadGeneratorSampler(recorder, time.monotonic)
        self._tell = say
        self._owns_place = directory is None
        self._place = directory or make_run_directory("run")
        self._supervisor = Supervisor(self._place, self._say)
        self.workers_host = host or LocalWorkerHost(self._supervisor)
        self._peers = hosted(scenario)
        self._crews: Sequence[WorkerAssignment] = ()
        self._workers: Sequence[WorkerHandle] = ()
        self._is_started = False

    def left_over(self) -> int:
        return self._supervisor.left_over()

    async def sample(self) -> None:
        """Sample everything concurrently, skipping what does not answer.

        During startup, only CPU and memory.
        """
        self.gauges.processes(self.rows())
        if self._is_started:
            self._generator.sample(self.workers_host.measured(), here=self.workers_host.is_here)
            await asyncio.gather(self._sample_node(), self._sample_chain(), self._sample_workers())

    def rows(self) -> dict[str, Sequence[MeasuredProcess]]:
        """The processes that are measured, by their names in figures."""
        return {WORKERS: self.workers_host.measured()}

    async def _sample_node(self) -> None:
        """Sample the metrics of the node under test, on stages that have its API."""

    async def _sample_chain(self) -> None:
        if self.chain is not None and (height := await answer_or_none(self.chain.height())) is not None:
            self.gauges.chain(height)

    async def _sample_workers(self) -> None:
        answers = await asyncio.gather(
            *(answer_or_none(worker.call("", "stats", {})) for worker in self._workers)
        )
        self.gauges.workers({str(number): answer for number, answer in enumerate(answers) if answer})

    def _utxos_by_node(self) -> dict[str, InitialUtxos]:
        """The initial UTXOs of each peer in a worker: enough for the channels that it funds, and some to spare."""
        utxos_by_node = wallets(self.scenario.topology)
        whole = [(group, spec) for group, spec in self._peers.items() if spec.channels is not None]
        return {
            name: InitialUtxos(*utxos_by_node[name])
            for group, spec in whole
            for name in node_names(group, spec)
        }

    async def _hire(self) -> None:
        """Start the workers, still without peers. Raises ProcessFailed, CallFailed."""
        host = self.workers_host
        self._crews = assign_workers(
            self._peers, await host.open(), 1 if host.is_durable else FEWEST_NODES_EACH
        )
        self._workers = await host.start(len(self._crews))

    async def _populate(self) -> None:
        """Start the peers in their workers, and begin to time their reconnections. Raises CallFailed."""
        self.groups = await populate(
            self._workers, self._crews, self._peers, self.seed, self._node_config, self._swarm_config
        )
        await all_of(*(worker.call("", "watch", {"hub_id": self.hub_id}) for worker in self._workers))

    @abstractmethod
    def _node_config(self, name: str) -> Mapping[str, Any]: ...

    @abstractmethod
    def _swarm_config(self, spec: PeersSpec) -> Mapping[str, Any]: ...

    def _started(self, text: str) -> None:
        self._is_started = True
        self.gauges.before(self.rows())
        self._say("info", text)

    def _leave_place(self) -> None:
        if self._owns_place:
            remove_run_directory(self._place)

    def _say(self, kind: str, text: str) -> None:
        """Report a message. A bad one from a process or the supervisor fails the run."""
        if kind == "bad" and len(self.complaints) < MAX_VIOLATIONS:
            self.complaints.append(text)
        self._tell(kind, text)
