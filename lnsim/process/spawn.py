"""Runs a function in a new process with `multiprocess`, for the workers of runs and of `explore`."""

import io
import os
import signal
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, TypeVar

from msgspec import Struct
from multiprocess import context, popen_spawn_posix, reduction, spawn, util
from multiprocess.connection import Connection, Pipe, wait

from lnsim.process.process import STOP_GRACE_S
from node.inputs.startup import prepare_process
from node.runtime.portable import die_with, watch_child

T = TypeVar("T")
R = TypeVar("R")


class _Launcher(popen_spawn_posix.Popen):  # type: ignore[misc]  # multiprocess has no types
    """The start method "spawn", for a library that is called from other people's programs.

    The stock one runs the caller's main script again in the child, and starts a resource tracker that stays as long as
    the caller does. Our children need nothing from that script, and share no semaphores or memory.
    """

    def _launch(self, process: "SpawnedProcess") -> None:
        pickled = io.BytesIO()
        context.set_spawning_popen(self)
        try:
            reduction.dump({"sys_path": sys.path}, pickled)
            reduction.dump(process, pickled)
        finally:
            context.set_spawning_popen(None)
        self.sentinel, held_by_child = os.pipe()
        read_by_child, to_child = os.pipe()
        self.finalizer = util.Finalize(self, util.close_fds, (self.sentinel, to_child))
        inherited = [*self._fds, read_by_child, held_by_child]
        # Ctrl-C is for the parent, which stops its children in order. They inherit the mask.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            argv = spawn.get_command_line(pipe_handle=read_by_child)
            self.pid = util.spawnv_passfds(spawn.get_executable(), argv, inherited)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            util.close_fds(read_by_child, held_by_child)
        with os.fdopen(to_child, "wb", closefd=False) as file:
            file.write(pickled.getbuffer())


class SpawnedProcess(context.SpawnProcess):  # type: ignore[misc]  # multiprocess has no types
    """Runs `main(connection, *arguments)` in a new interpreter. The kernel ends it with the thread that started it."""

    _Popen = _Launcher

    def __init__(self, main: Callable[..., None], *arguments: Any, log: Path | None = None) -> None:
        """`log` gets its stdout and stderr; without one they are ours."""
        super().__init__(daemon=True)
        # Unpickling imports modules for a second, so it waits until the child has its log and its
        # parent-death signal.
        self._work = bytes(reduction.ForkingPickler.dumps((main, arguments)))
        self._log = log

    def open(self) -> Connection:
        """Start it. Returns our end of its connection, which reads end of file once it is gone."""
        ours, self._connection = Pipe()
        with self._connection:
            self.start()
        watch_child(self.pid)
        return ours

    def run(self) -> None:
        os.setsid()
        die_with(self._parent_pid)
        if self._log is not None:
            with self._log.open("ab") as log:
                os.dup2(log.fileno(), sys.stdout.fileno())
                os.dup2(log.fileno(), sys.stderr.fileno())
        prepare_process()
        main, arguments = reduction.ForkingPickler.loads(self._work)
        main(self._connection, *arguments)


class WorkerDied(Struct, frozen=True):
    """Takes the place of a result if the worker died."""

    status: int


def in_pool(
    work: Callable[[T], R], items: Iterator[T], jobs: int
) -> Generator[tuple[T, R | WorkerDied], None, None]:
    """Each item with its result, as they end. Closing it ends the workers.

    `multiprocess.Pool` waits for ever for a worker that has died. Here the death is reported, and another
    worker continues.
    """
    workers: dict[Connection, SpawnedProcess] = {}
    running: dict[Connection, T] = {}
    try:
        while True:
            for item in islice(items, jobs - len(running)):
                if len(workers) == len(running):
                    process = SpawnedProcess(_work, work)
                    workers[process.open()] = process
                idle = next(each for each in workers if each not in running)
                running[idle] = item
                with suppress(ConnectionError):  # reported below
                    idle.send(item)
            if not running:
                return
            connection = wait(running)[0]
            try:
                result = connection.recv()
            except (EOFError, ConnectionError):
                result = WorkerDied(_end(connection, workers.pop(connection)))
            yield running.pop(connection), result
    finally:
        for connection, process in workers.items():
            _end(connection, process)


def _work(connection: Connection, work: Callable[[Any], Any]) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # so that the work cleans up after itself
    with suppress(EOFError):
        while True:
            connection.send(work(connection.recv()))


def _end(connection: Connection, process: SpawnedProcess) -> int:
    """Stop a worker, and return its exit status."""
    process.terminate()
    process.join(STOP_GRACE_S)
    process.kill()
    process.join()
    connection.close()
    return int(process.exitcode)
