"""A deterministic asyncio loop on virtual time, which jumps to the next timer instead of waiting.

One thread, no sockets, no selector, and the same order in every run: callbacks in the order in which they were asked
for, timers by their time and then by the order in which they were set.
"""

import asyncio
import contextlib
import heapq
import math
import signal
import threading
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterator
from concurrent.futures import Executor
from contextvars import Context, ContextVar, copy_context
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any, Protocol, TypeVar, TypeVarTuple

from msgspec import Struct

from node.errors import Refused

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

MAX_TURNS_AT_ONCE = 1_000_000  # callbacks without any time passing: more is a livelock
RESOLUTION_S = 1e-9  # of the clock: a shorter sleep, left by rounding, would never advance it
MIN_CANCELLED = 200  # timers, before it is worth while to clear them out
MAX_TASKS_NAMED = 20


class SimulationStuck(Refused):
    """The simulation is in a deadlock or a livelock."""


class CallbackInterrupted(BaseException):
    """Ends a callback that never returns. `except Exception` does not catch it."""


class CallbackOwner(Protocol):
    """A simulated process as the loop sees it: it decides whether its callbacks may run now."""

    is_open: bool

    def defer_callback(self, turn: "ScheduledCallback") -> bool:
        """Called for a due callback while the process is not running. Returns whether to hold it back."""
        ...

    def adopt(self, task: asyncio.Task[Any]) -> None:
        """A task began within the process."""
        ...


GATE: ContextVar[CallbackOwner | None] = ContextVar("gate", default=None)  # of the process whose code runs


class ScheduledCallback(Struct, eq=False):
    """Takes the place of `asyncio.TimerHandle`. It belongs to the process that scheduled it."""

    callback: Callable[..., object]
    args: tuple[Any, ...]
    loop: "VirtualLoop"
    context: Context
    gate: CallbackOwner | None
    when_s: float
    timed: bool
    gone: bool = False

    def __repr__(self) -> str:
        return f"<Turn {self.callback!r} at {self.when_s}>"

    def cancel(self) -> None:
        if not self.gone:
            self.gone = True
            self.args = ()
            if self.timed:
                self.loop.timer_cancelled()

    def cancelled(self) -> bool:
        return self.gone

    def when(self) -> float:
        return self.when_s


class VirtualLoop(asyncio.BaseEventLoop):
    """Use it with `run`, or as the loop factory of an `asyncio.Runner`."""

    def __init__(self) -> None:
        super().__init__()
        self._now_s = 0.0
        self._next: deque[ScheduledCallback] = deque()
        self._timers: list[tuple[float, int, ScheduledCallback]] = []
        self._order = count()
        self._cancelled_timers = 0
        self._turns_at_once = 0
        self._thread = threading.current_thread()
        self._visitors: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()  # tasks of no process
        self._until_s = math.inf
        self._given_up: SimulationStuck | None = None
        self.turns = 0
        self.skipped_s = 0.0  # by which the clocks of all processes are ahead of `time`

    def time(self) -> float:
        return self._now_s

    def call_soon(  # type: ignore[override]  # a Turn is as good as a handle, and made in C
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> ScheduledCallback:
        if context is None:
            context = copy_context()
        turn = ScheduledCallback(callback, args, self, context, context.get(GATE), self._now_s, timed=False)
        self._next.append(turn)
        return turn

    def call_soon_threadsafe(  # type: ignore[override]  # as call_soon
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> ScheduledCallback:
        """From the loop's own thread only: a signal's handler, the end of an asynchronous generator."""
        if threading.current_thread() is not self._thread:
            raise RuntimeError("a virtual world has no threads: use Runtime.run_blocking")
        return self.call_soon(callback, *args, context=context)

    def call_later(  # type: ignore[override]  # as call_soon
        self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> ScheduledCallback:
        when_s = self._now_s + (delay if delay > RESOLUTION_S else RESOLUTION_S if delay > 0 else 0.0)
        return self.call_at(when_s, callback, *args, context=context)

    def call_at(  # type: ignore[override]  # as call_soon
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> ScheduledCallback:
        if context is None:
            context = copy_context()
        turn = ScheduledCallback(callback, args, self, context, context.get(GATE), when, timed=True)
        heapq.heappush(self._timers, (when, next(self._order), turn))
        return turn

    def again(self, turns: list[ScheduledCallback]) -> None:
        """Queue these deferred callbacks again, behind those that are ready and ahead of all timers."""
        self._next.extend(turns)

    @property
    def has_ready_callbacks(self) -> bool:
        """Timers fire, and time passes, only once there are none."""
        return bool(self._next)

    def next_timer_s(self) -> float:
        while self._timers and self._timers[0][2].gone:
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else math.inf

    def end_by(self, until_s: float) -> None:
        """Set the virtual time after which the run raises SimulationStuck."""
        self._until_s = until_s

    def give_up(self, why: str) -> CallbackInterrupted:
        """The exception that interrupts the running callback. The loop then ends with SimulationStuck."""
        text = f"{why}, at {self._now_s:.1f} s of the world; waiting: {self._waiting()}"
        self._given_up = SimulationStuck(text)
        return CallbackInterrupted(text)

    def timer_cancelled(self) -> None:
        """Count a cancelled timer.

        It may have left the heap, so the count only estimates when to compact it.
        """
        self._cancelled_timers += 1

    def create_task(
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        task: asyncio.Task[T] = super().create_task(coro, name=name, context=context)
        gate = GATE.get() if context is None else context.get(GATE)
        if gate is None:
            self._visitors.add(task)
        else:
            gate.adopt(task)
        return task

    def run_in_executor(
        self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        raise RuntimeError("a virtual world has no threads: use Runtime.run_blocking")

    def _run_once(self) -> None:
        """Run all ready callbacks, or advance to the next timer.

        The base class's `run_forever` calls this.
        """
        following = self._next
        if not following:
            self._advance()
        for _ in range(len(following)):
            turn = following.popleft()
            if turn.gone:
                continue
            gate = turn.gate
            if gate is not None and not gate.is_open and gate.defer_callback(turn):
                continue
            self.turns += 1
            self._turns_at_once += 1
            try:
                turn.context.run(turn.callback, *turn.args)
            except (SystemExit, KeyboardInterrupt):
                raise
            except BaseException as error:  # noqa: BLE001 - as every loop does: the handler says what becomes of it
                what = f"exception in {turn.callback!r}"
                self.call_exception_handler({"message": what, "exception": error, "handle": turn})
        if self._given_up is not None:
            stuck, self._given_up = self._given_up, None
            raise stuck
        if self._turns_at_once > MAX_TURNS_AT_ONCE:
            raise SimulationStuck(f"{MAX_TURNS_AT_ONCE} turns at {self._now_s} s; next: {self._coming()}")

    def _advance(self) -> None:
        if self._cancelled_timers > MIN_CANCELLED and self._cancelled_timers > len(self._timers) // 2:
            self._timers = [timer for timer in self._timers if not timer[2].gone]
            heapq.heapify(self._timers)
            self._cancelled_timers = 0
        timers, following = self._timers, self._next
        while timers and timers[0][2].gone:
            heapq.heappop(timers)
        if not timers:
            raise SimulationStuck(f"nothing can happen any more; waiting: {self._waiting()}")
        if timers[0][0] > self._now_s:
            self._now_s = timers[0][0]
            self._turns_at_once = 0
            if self._now_s > self._until_s:
                self._until_s = math.inf  # what is cancelled now has to end
                raise SimulationStuck(
                    f"not over after {self._now_s:.0f} s of the world; waiting: {self._waiting()}"
                )
        while timers and timers[0][0] <= self._now_s:
            turn = heapq.heappop(timers)[2]
            if not turn.gone:
                following.append(turn)

    def _coming(self) -> str:
        """The next callbacks, for an error message. Those of a task are named by the task."""
        owners = [getattr(turn.callback, "__self__", turn.callback) for turn in self._next]
        return ", ".join(sorted({repr(owner) for owner in owners})[:MAX_TASKS_NAMED])

    def _waiting(self) -> str:
        """The waiting tasks: first those of no process, with their stacks, then the processes' tasks by name."""
        tasks = sorted(asyncio.all_tasks(self), key=lambda task: task.get_name())
        names = [describe_task(task) for task in tasks if task in self._visitors]
        names += [task.get_name() for task in tasks if task not in self._visitors]
        rest = f" and {len(names) - MAX_TASKS_NAMED} others" if len(names) > MAX_TASKS_NAMED else ""
        return ", ".join(names[:MAX_TASKS_NAMED]) + rest

    def _write_to_self(self) -> None:
        """There is no selector to wake."""

    def _process_events(self, event_list: Any) -> None:
        """There are no I/O events."""


def run(work: Coroutine[Any, Any, T], until_s: float = math.inf) -> T:
    """Run `work` to its end on a loop of its own. Raises SimulationStuck, also for what has not ended by `until_s`."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        loop = runner.get_loop()
        assert isinstance(loop, VirtualLoop)
        loop.end_by(until_s)
        try:
            return runner.run(work)
        except CallbackInterrupted as interrupted:  # between two callbacks
            raise SimulationStuck(str(interrupted)) from interrupted


# Where a task waits, for the message about a run that does not end.

MAX_STEPS = 6  # of a chain of calls: the innermost say most


def describe_task(task: asyncio.Task[Any]) -> str:
    """A task's name, its chain of awaits, and its current line."""
    frames = list(_frames(task.get_coro()))
    return f"{task.get_name()} ({format_frames(frames)})" if frames else task.get_name()


def format_frames(frames: list[FrameType]) -> str:
    """The outermost frame first, and the innermost with its line."""
    chain = " > ".join(frame.f_code.co_name for frame in frames[-MAX_STEPS:])
    last = frames[-1]
    return f"{chain}, {Path(last.f_code.co_filename).name}:{last.f_lineno}"


def stack(frame: FrameType | None) -> list[FrameType]:
    """The frames of a call stack, the outermost first."""
    found = []
    while frame is not None:
        found.append(frame)
        frame = frame.f_back
    return found[::-1]


def _frames(waiting: Any) -> Iterator[FrameType]:
    """The frames of a chain of awaiting coroutines. It ends at a future, which has no frame."""
    while waiting is not None:
        frame = getattr(waiting, "cr_frame", None) or getattr(waiting, "gi_frame", None)
        if frame is None:
            return
        yield frame
        waiting = getattr(waiting, "cr_await", None) or getattr(waiting, "gi_yieldfrom", None)


# A CPU-time limit for a simulation, since virtual time cannot stop a callback that never returns.

LOOK_S = 30.0  # of the processor's time, in which some time of the world has to pass; a large graph takes ten to load


@contextlib.contextmanager
def patience(loop: VirtualLoop, most_s: float = math.inf) -> Iterator[None]:
    """Limit a simulation to `most_s` of CPU time, so that other load on the machine does not count.

    The running callback is interrupted repeatedly, until the loop ends with SimulationStuck. It works only in
    the main thread, where simulations run.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    step_s = min(LOOK_S, most_s)
    spent_s, seen_s = 0.0, -1.0

    def look(_signal: int, frame: FrameType | None) -> None:
        nonlocal spent_s, seen_s
        spent_s += step_s
        before_s, seen_s = seen_s, loop.time()
        if spent_s >= most_s or before_s == seen_s:
            raise loop.give_up(
                f"not over after {spent_s:.0f} s of computing, now in {format_frames(stack(frame))}"
            )

    before = signal.signal(signal.SIGVTALRM, look)
    signal.setitimer(signal.ITIMER_VIRTUAL, step_s, step_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)
