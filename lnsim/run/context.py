"""The context that every workload of a run gets, and the base classes of workload runners."""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, TypeVar

from msgspec import Struct, field

from lnsim.metrics.recorder import MarkKind
from lnsim.process.api_client import CallableNode
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.derived_metrics import PaymentRateSampler
from lnsim.run.payment_log import PaymentLog
from lnsim.run.timing import ScenarioClock, repeat
from lnsim.scenario.rules import WorkloadRules
from lnsim.scenario.scopes import end_s
from lnsim.scenario.stage import PeerNode, Stage, Swarm
from lnsim.scenario.workloads import HUB, Fault, Lasting, Timed

T = TypeVar("T")
S = TypeVar("S", bound=Timed)
F = TypeVar("F", bound=Fault)


class RunContext(Struct, eq=False):
    """Mutable, since faults or the user can stall blocks and pause payments."""

    stage: Stage
    ledger: ExpectedBalances
    clock: ScenarioClock
    rates: PaymentRateSampler
    background: "WorkloadTasks"  # what goes on beside a workload: payments in flight
    payment_log: PaymentLog | None = None
    logs_routes: bool = True  # which costs a call for each payment
    block_stalls: int = 0  # while there is any, no block comes by the chain's interval
    is_paused: bool = False  # payments at a rate are not offered
    exclusive: asyncio.Lock = field(
        default_factory=asyncio.Lock
    )  # a skip of time, a sample of growth, or staged blocks
    negotiating: set[str] = set()  # peers amid a splice or a dual-funded open
    each_message: asyncio.Lock = field(default_factory=asyncio.Lock)  # a workload that interrupts them all
    host_faults: list[str] = []  # that last now, each by the code of its alarm
    interrupting: int = 0  # faults that are being injected into those
    interruptions: int = 0  # grows as each of them begins, and as it ends

    def end_s(self, workload: Lasting) -> float:
        return end_s(workload, self.stage.scenario)

    def draw(self, number: int, what: str) -> random.Random:
        """The RNG of the workload at index `number`. It does not change if other kinds of workload are removed."""
        workloads = self.stage.scenario.workloads
        kind = type(workloads[number])
        nth = sum(type(earlier) is kind for earlier in workloads[:number])
        return self.stage.random(f"{kind.__name__} {nth} {what}")

    def names(self, groups: Sequence[str]) -> list[str]:
        """Names of the nodes of these groups; hub is a group of one."""
        return [
            name
            for group in groups
            for name in ([HUB] if group == HUB else [node.name for node in self.stage.groups[group].nodes])
        ]

    def node(self, name: str) -> CallableNode:
        return self.ledger.nodes[name]

    def whole(self, group: str) -> Sequence[PeerNode]:
        return self.stage.groups[group].nodes

    def swarm(self, group: str) -> Swarm:
        swarm = self.stage.groups[group].swarm
        assert swarm is not None, f"{group} is no group of light peers: the file's check let it through"
        return swarm


class WorkloadRunner(WorkloadRules[S]):
    """Runs the workload at index `number` of a scenario."""

    chance = ""  # part of its RNG's name: changing it changes what each seed generates

    def __init__(self, context: RunContext, spec: S, number: int) -> None:
        self._context = context
        self._spec = spec
        self._stage = context.stage
        self._ledger = context.ledger
        self._recorder = context.stage.recorder
        self._draw = context.draw(number, self.chance)
        for name in self.counters:
            self._recorder.count(name, 0)

    def _mark(self, text: str, for_s: float | None = None, kind: MarkKind = "fault") -> None:
        self._recorder.mark(kind, text, None if for_s is None else self._context.clock.now_s() + for_s)


class RepeatingRunner(WorkloadRunner[F], ABC):
    """Acts at the workload's start, and again every `every_s`."""

    async def run(self) -> None:
        spec, end_s = self._spec, self._stage.scenario.duration_s
        await repeat(self._context.clock, spec.start_s, spec.every_s, end_s, self._act)

    @abstractmethod
    async def _act(self) -> None: ...


class WorkloadTasks:
    """Background tasks, all of which end before the final balances are read."""

    def __init__(self) -> None:
        # a dict, since a simulation needs a deterministic order
        self._tasks: dict[asyncio.Task[object], None] = {}
        self._failed: list[BaseException] = []

    def __len__(self) -> int:
        return len(self._tasks)

    def begin(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        return task

    async def attend(self, works: Iterable[Coroutine[Any, Any, None]], name: str, for_s: float) -> None:
        """Start the tasks, and wait at most this long: an HTLC in a closed channel resolves only with blocks."""
        await asyncio.wait([self.begin(work, name) for work in works], timeout=for_s)

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the current tasks. Returns whether none is left."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)
        return not self._tasks

    async def drain(self, timeout_s: float) -> int:
        """Wait for all tasks, and return how many were abandoned. An internal error in one is raised here."""
        await self.wait(timeout_s)
        left = len(self._tasks)
        self.abandon()
        for error in self._failed:
            raise error
        return left

    def abandon(self) -> None:
        for task in list(self._tasks):
            task.cancel()

    def _ended(self, task: asyncio.Task[object]) -> None:
        self._tasks.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failed.append(error)
