"""RPC over JSON lines, between a process and a child that it started with `multiprocess`.

In: `{"id": 1, "target": "", "call": NAME, "arguments": {...}}`. Out: `{"id": 1, "result": ...}` or
`{"id": 1, "error": "...", "code": "..."}`.
"""

import asyncio
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec import Struct
from multiprocess.connection import Connection

from lnsim.process.api_client import CallFailed
from lnsim.process.fork_server import ForkedChild, ForkServer
from lnsim.process.process import MAX_LINE_BYTES, ChildProcess, Supervisor
from lnsim.process.spawn import SpawnedProcess
from node.runtime import logs

Answer = Callable[[str, str, Mapping[str, Any]], Awaitable[Any]]  # target, name, arguments; raises CallFailed


class JsonLineRequest(Struct, frozen=True):
    id: int
    call: str
    target: str = ""
    arguments: dict[str, Any] = {}


class _Outbox:
    """Batches the lines of one event-loop iteration into one write: under load, each payment is a request."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self._lines: list[bytes] = []

    def send(self, message: object) -> None:
        if not self._lines:
            asyncio.get_running_loop().call_soon(self._flush)
        self._lines.append(msgspec.json.encode(message) + b"\n")

    def _flush(self) -> None:
        if not self._writer.is_closing():  # otherwise the reader is gone
            self._writer.write(b"".join(self._lines))
        self._lines.clear()


async def _streams(connection: Connection) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A connection's own methods block, so the loop takes its socket over."""
    with connection:
        taken = socket.socket(fileno=os.dup(connection.fileno()))
    return await asyncio.open_unix_connection(sock=taken, limit=MAX_LINE_BYTES)


def crash(task: str, error: BaseException) -> None:
    """Exit at once on an internal error in a child process, so that a half-working one is not measured."""
    logs.get("worker").error("task_failed", task=task, exc_info=error)
    os._exit(1)


async def serve(connection: Connection, answer: Answer) -> None:
    """In the process that was started: say that it is ready, then answer until end of file or SIGTERM."""
    reader, writer = await _streams(connection)
    outbox, tasks = _Outbox(writer), set[asyncio.Task[None]]()

    async def respond(request: JsonLineRequest) -> None:
        try:
            result = await answer(request.target, request.call, request.arguments)
            outbox.send({"id": request.id, "result": result})
        except CallFailed as error:
            outbox.send({"id": request.id, "error": str(error), "code": error.error_code})
        except Exception as error:  # noqa: BLE001 - a fault of ours
            crash(request.call, error)

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, writer.transport.abort)
    outbox.send({"pid": os.getpid()})
    async for line in reader:
        if writer.is_closing():
            break
        task = asyncio.create_task(respond(msgspec.json.decode(line, type=JsonLineRequest)))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
    for task in tasks:
        task.cancel()


class _SpawnedChild(ChildProcess):
    """A `SpawnedProcess` under a supervisor. Its connection takes the place of stdin and stdout."""

    outbox: _Outbox  # from `start` on

    def __init__(self, name: str, directory: Path, work: tuple[Any, ...]) -> None:
        super().__init__(name, (), directory)
        self._work = work

    async def _spawn(self) -> asyncio.subprocess.Process:
        process = SpawnedProcess(*self._work, log=self._log)
        handle = _ProcessHandle(process, *await _streams(process.open()))
        self.outbox = _Outbox(handle.stdin)
        return cast(asyncio.subprocess.Process, handle)


class _ForkedLinesChild(ForkedChild):
    outbox: _Outbox  # from `start` on

    async def _spawn(self) -> asyncio.subprocess.Process:
        process = await super()._spawn()
        assert process.stdin is not None
        self.outbox = _Outbox(process.stdin)
        return process


class _ProcessHandle:
    """As much of asyncio's subprocess as a `ChildProcess` uses."""

    def __init__(
        self, process: SpawnedProcess, stdout: asyncio.StreamReader, stdin: asyncio.StreamWriter
    ) -> None:
        self.pid: int = process.pid
        self.returncode: int | None = None
        self.stdout, self.stdin = stdout, stdin
        self._gone = asyncio.Event()
        asyncio.get_running_loop().add_reader(process.sentinel, self._reap, process)

    def send_signal(self, number: int) -> None:
        os.kill(self.pid, number)

    async def wait(self) -> int | None:
        await self._gone.wait()
        return self.returncode

    def _reap(self, process: SpawnedProcess) -> None:
        asyncio.get_running_loop().remove_reader(process.sentinel)
        process.join()
        self.returncode = process.exitcode
        process.close()
        self.stdin.close()
        self._gone.set()


class RemoteProcess:
    """Our end of a process that runs `main(connection, *arguments)`, which calls `serve`: `spawn` it, then `call`."""

    def __init__(self, name: str, main: Callable[..., None] | str, *arguments: Any) -> None:
        self.name = name
        self._work = main, *arguments
        self._child: _SpawnedChild | _ForkedLinesChild | None = None
        self._ids = count(1)
        self._waiting: dict[int, asyncio.Future[Any]] = {}

    async def spawn(self, supervisor: Supervisor) -> None:
        """Returns once it is ready. Raises ProcessFailed."""
        child = _SpawnedChild(self.name, supervisor.directory, self._work)
        child.on_line = self._line
        child.on_exit.append(self._gone)
        await supervisor.supervise(child)
        self._child = child

    def forked(self, server: ForkServer, directory: Path) -> ChildProcess:
        """In place of `spawn`: a child to start, whose `main` finds its connection on stdin."""
        main, *arguments = self._work
        assert isinstance(main, str), "a fork server takes MODULE:FUNCTION"
        child = self._child = _ForkedLinesChild(self.name, server, directory, main, *arguments)
        child.on_line = self._line
        child.on_exit.append(self._gone)
        return child

    async def call(self, target: str, name: str, arguments: Mapping[str, Any]) -> Any:
        """Raises CallFailed with the other side's error message, or if the process is gone."""
        if self._child is None or self._child.pid is None or not self._child.ready:
            raise CallFailed(f"{self.name} is not running")
        number = next(self._ids)
        self._child.outbox.send(JsonLineRequest(number, name, target, dict(arguments)))
        future = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            return await future
        finally:
            del self._waiting[number]

    def _line(self, line: bytes) -> None:
        answer = msgspec.json.decode(line, type=dict[str, Any])
        future = self._waiting.get(answer["id"])
        if future is None or future.done():
            return
        if "error" in answer:
            future.set_exception(CallFailed(answer["error"], error_code=answer.get("code", "")))
        else:
            future.set_result(answer["result"])

    def _gone(self, child: ChildProcess, status: int) -> None:
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(CallFailed(f"{self.name} ended with status {status}"))
