"""One instance of a simulated process: its tasks and connections, and how it is killed or paused."""

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from enum import Enum
from typing import Any, TypeVar

from lnsim.stages.world.loop import GATE, ScheduledCallback, VirtualLoop
from lnsim.stages.world.network import WorldNetwork
from lnsim.stages.world.transport import WorldTransport

T = TypeVar("T")

NOBODY = Context()  # the context of callbacks that belong to no process

# The simulated CPU time for received data: some 250 payments a second through one node. Without it, payers
# that each wait for their last payment would have no limit at all.
CHUNK_S = 0.000_1
BYTE_S = 0.000_002
MAX_BYTES_TIMED = 1 << 16  # what has piled up is dealt with in batches, and faster


class ProcessStatus(Enum):
    RUNS = "runs"
    STANDS = "stands"  # SIGSTOP
    OVER = "over"


class WorldProcess:
    """The `CallbackOwner` of everything started in it, none of which runs while it is paused or dead.

    `on_end` runs once, when it is killed or one of its tasks has failed; `detach` gives back what it held outside.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        network: WorldNetwork,
        name: str,
        life: int,
        on_end: Callable[["WorldProcess"], None],
    ) -> None:
        self.name = name
        self.life = life  # 1 is the first
        self.state = ProcessStatus.RUNS
        self.is_open = True
        self.has_vanished = False  # with its host, so nothing has closed its connections
        self.context: Context = copy_context()
        self.context.run(GATE.set, self)
        self.ends: dict[WorldTransport, None] = {}
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.fuse: int | None = None  # it is killed after this many more network writes
        self.failure: BaseException | None = None
        self.may_end_with: Callable[[BaseException], bool] = lambda _: False  # what is no failure of its own
        self.detach: list[Callable[[], None]] = []
        self._loop = loop
        self._network = network
        self._on_end = on_end
        self._held: list[ScheduledCallback] = []
        self._free_s = 0.0  # when it has dealt with what it was given so far

    @property
    def is_over(self) -> bool:
        return self.state is ProcessStatus.OVER

    # CallbackOwner

    def defer_callback(self, turn: ScheduledCallback) -> bool:
        """Defer callbacks while paused. After its end no timer fires, but cancelled tasks may finish."""
        if self.state is ProcessStatus.STANDS:
            self._held.append(turn)
            return True
        return turn.timed

    def adopt(self, task: asyncio.Task[Any]) -> None:
        self.tasks[task] = None
        task.add_done_callback(self._left, context=NOBODY)
        if self.state is ProcessStatus.OVER:
            _abandon(task)

    def _left(self, task: asyncio.Task[Any]) -> None:
        del self.tasks[task]
        if self.state is ProcessStatus.OVER and not task.cancelled():
            task.exception()  # errors of a dead process are ignored

    # running

    def spawn(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start a task in this process, from any context."""
        return self._loop.create_task(work, name=f"{self.name}: {name}", context=self.context)

    def background(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """As `Runtime.spawn`: an exception in it ends the process."""
        task = self.spawn(work, name)
        task.add_done_callback(self._ended, context=NOBODY)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        if self.state is not ProcessStatus.OVER:
            self.failure = error
            self.kill()

    def busy_for(self) -> float:
        return self._free_s - self._loop.time()

    def occupy(self, size: int) -> None:
        now_s = self._loop.time()
        self._free_s = max(self._free_s, now_s) + CHUNK_S + BYTE_S * min(size, MAX_BYTES_TIMED)

    # faults

    def kill(self) -> None:
        """Kill it at once, like SIGKILL.

        Data that it has sent still arrives, but none of its code has any effect.
        """
        if self.state is ProcessStatus.OVER:
            return
        self.state, self.is_open = ProcessStatus.OVER, False
        self._network.lose(self)
        for give_back in self.detach:
            give_back()
        for task in list(self.tasks):  # cancel explicitly, since garbage collection is not deterministic
            _abandon(task)
        self._loop.again([turn for turn in self._held if not turn.timed])
        self._held.clear()
        self._on_end(self)

    def dies_at_write(self) -> bool:
        """Count one write, and kill the process if its countdown has run out."""
        if self.fuse is None:
            return False
        self.fuse -= 1
        if self.fuse < 0:
            self.kill()
        return self.fuse < 0

    def pause(self) -> None:
        if self.state is ProcessStatus.RUNS:
            self.state, self.is_open = ProcessStatus.STANDS, False

    def go_on(self) -> None:
        if self.state is ProcessStatus.STANDS:
            self.state, self.is_open = ProcessStatus.RUNS, True
            held, self._held = self._held, []
            self._loop.again(held)


def _abandon(task: asyncio.Task[Any]) -> None:
    """Cancel a task of a dead process. Its clean-up may never finish, which is not an error."""
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # no public way  # noqa: SLF001 - same
    task.cancel()
