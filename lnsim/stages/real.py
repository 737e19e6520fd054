"""What the stages in real processes share: a directory, a supervisor, workers with the peers, and their gauges."""

import asyncio
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from lnsim.metrics.recorder import Recorder
from lnsim.peers.gauges import Gauges, Measured, answered
from lnsim.peers.generator import GeneratorGauge
from lnsim.peers.worker.fleet import Fleet, Host, Processes
from lnsim.process.place import make_place, remove_place
from lnsim.process.process import Supervisor
from lnsim.scenario.model import Scenario
from lnsim.scenario.stage import MAX_COMPLAINTS, Stage

WORKERS = "workers"  # all of them, in figures


class RealStage(Stage):
    def __init__(
        self,
        scenario: Scenario,
        seed: int,
        recorder: Recorder,
        say: Callable[[str, str], None],
        host: Host | None,
        directory: Path | None = None,
    ) -> None:
        """The peers live on `host`, or in processes of this machine. Without a `directory` it makes one, and removes it."""
        super().__init__(scenario, seed, recorder)
        self.gauges = Gauges(recorder, time.monotonic)
        self._generator = GeneratorGauge(recorder, time.monotonic)
        self._tell = say
        self._owns_place = directory is None
        self._place = directory or make_place("run")
        self._supervisor = Supervisor(self._place, self._say)
        self.fleet = Fleet(scenario, seed, host or Processes(self._supervisor))
        self._is_started = False

    def left_over(self) -> int:
        return self._supervisor.left_over()

    async def sample(self) -> None:
        """Everything is asked at once, and whoever does not answer has no figures this time. Processes only, while it starts."""
        self.gauges.processes(self.rows())
        if self._is_started:
            self.fleet.weigh(self._generator)
            await asyncio.gather(self._sample_node(), self._sample_chain(), self.fleet.read(self.gauges))

    def rows(self) -> dict[str, Sequence[Measured]]:
        """The processes that are measured, by their names in figures."""
        return {WORKERS: self.fleet.measured()}

    async def _sample_node(self) -> None:
        """What the node under test tells, where it can be asked."""

    async def _sample_chain(self) -> None:
        if self.chain is not None and (height := await answered(self.chain.height())) is not None:
            self.gauges.chain(height)

    def _started(self, text: str) -> None:
        self._is_started = True
        self.gauges.before(self.rows())
        self._say("info", text)

    def _leave_place(self) -> None:
        if self._owns_place:
            remove_place(self._place)

    def _say(self, kind: str, text: str) -> None:
        """What a process or its supervisor found bad counts against the run."""
        if kind == "bad" and len(self.complaints) < MAX_COMPLAINTS:
            self.complaints.append(text)
        self._tell(kind, text)
