"""Starts Python processes by forking one that has already imported their modules, which takes seconds.

`python -m lnsim.process.fork_server CONTROL_FD LIFELINE_FD MODULE...` is the server. A request is one byte with two
sockets: the child's stdin and stdout, and a status socket. On that, the client writes what to run, and the server
answers with the pid and later the exit status.
"""

import asyncio
import contextlib
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn, cast

import psutil

from lnsim.process.process import MAX_LINE_BYTES, POLL_S, ChildProcess, ProcessFailed, child_environment

UNKNOWN_STATUS = 255  # of a child that outlived its server


class ForkServer:
    """The client. The server imports in the background from now on. All children are killed at `close`, or at our end."""

    def __init__(self, modules: Sequence[str], environment: Mapping[str, str]) -> None:
        self._modules = modules
        # A fork takes no thread along, so numpy must have none.
        self._environment = {**child_environment(), **environment, "OPENBLAS_NUM_THREADS": "1"}
        self._lifeline = os.pipe()  # only this process holds the writing end
        self._start()

    @property
    def pid(self) -> int:
        return self._server.pid

    @contextlib.contextmanager
    def forking(self, request: Mapping[str, Any]) -> Iterator[tuple[socket.socket, socket.socket]]:
        """Our ends of the child's stdin and stdout, and of its status socket.

        Leave it only once the server has answered: macOS may discard a socket that is closed while it is being passed.
        """
        if self._server.poll() is not None:
            self._control.close()
            self._start()
        (stdio, their_stdio), (status, their_status) = socket.socketpair(), socket.socketpair()
        with their_stdio, their_status:
            status.sendall(json.dumps(request).encode() + b"\n")
            socket.send_fds(self._control, [b"f"], [their_stdio.fileno(), their_status.fileno()])
            yield stdio, status

    async def answer(self, status: asyncio.StreamReader, server_pid: int) -> int | None:
        """The child's pid, or None if that server has ended. No end of file tells that while we hold both ends."""
        while True:
            has_ended = self.pid != server_pid or self._server.poll() is not None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    return await _read_number(status)
            if has_ended:
                return None

    def close(self) -> None:
        self._control.close()
        for end in self._lifeline:
            os.close(end)
        self._server.kill()
        self._server.wait()

    def _start(self) -> None:
        self._control, theirs = socket.socketpair()
        with theirs:
            inherited = theirs.fileno(), self._lifeline[0]
            self._server = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__, *map(str, inherited), *self._modules],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=inherited,
                env=self._environment,
                start_new_session=True,
            )


class ForkedChild(ChildProcess):
    """Runs `main`, which is MODULE:FUNCTION, with arguments that JSON can carry."""

    def __init__(self, name: str, server: ForkServer, directory: Path, main: str, *arguments: Any) -> None:
        super().__init__(name, (), directory)
        self._server = server
        self._request = {"main": main, "arguments": arguments, "log": str(self._log)}

    async def _spawn(self) -> asyncio.subprocess.Process:
        with self._server.forking(self._request) as (stdio, status):
            server_pid = self._server.pid
            streams = await asyncio.open_unix_connection(sock=stdio, limit=MAX_LINE_BYTES)
            reports = await asyncio.open_unix_connection(sock=status)
            pid = await self._server.answer(reports[0], server_pid)
        if pid is None:
            for _, writer in (streams, reports):
                writer.close()
            raise ProcessFailed(f"{self.name}: the fork server has ended; try again")
        return cast(asyncio.subprocess.Process, _ForkedProcess(pid, *streams, *reports))


class _ForkedProcess:
    """As much of asyncio's subprocess as a `ChildProcess` uses."""

    def __init__(
        self,
        pid: int,
        stdout: asyncio.StreamReader,
        stdin: asyncio.StreamWriter,
        status: asyncio.StreamReader,
        status_writer: asyncio.StreamWriter,
    ) -> None:
        self.pid, self.stdout, self.stdin = pid, stdout, stdin
        self.returncode: int | None = None
        self._watch = asyncio.create_task(self._follow(status, status_writer))

    def send_signal(self, number: int) -> None:
        os.kill(self.pid, number)

    async def wait(self) -> int | None:
        await asyncio.shield(self._watch)
        return self.returncode

    async def _follow(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        status = await _read_number(reader)
        with contextlib.suppress(psutil.Error):
            while status is None and psutil.Process(self.pid).status() != psutil.STATUS_ZOMBIE:  # noqa: ASYNC110 - nobody tells us
                await asyncio.sleep(POLL_S)
        self.returncode = UNKNOWN_STATUS if status is None else status
        writer.close()
        self.stdin.close()


async def _read_number(reader: asyncio.StreamReader) -> int | None:
    """None once the server is gone."""
    with contextlib.suppress(ConnectionError, ValueError):
        return int(await reader.readline())
    return None


def _serve(control: socket.socket, lifeline: int) -> None:
    statuses: dict[int, socket.socket] = {}
    with contextlib.suppress(ConnectionError):
        _fork_on_request(control, lifeline, statuses)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    for pid in list(statuses):  # the client is gone, which a stopped child cannot notice
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _fork_on_request(control: socket.socket, lifeline: int, statuses: dict[int, socket.socket]) -> None:
    def reap(*_: object) -> None:
        with contextlib.suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                with statuses.pop(ended[0]) as status, contextlib.suppress(OSError):
                    status.sendall(b"%d\n" % os.waitstatus_to_exitcode(ended[1]))

    signal.signal(signal.SIGCHLD, reap)
    while fds := socket.recv_fds(control, 1, 2)[1]:
        stdio, status = fds[0], socket.socket(fileno=fds[1])
        status.setblocking(True)
        with status.makefile("rb") as lines:
            request = json.loads(lines.readline())
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})  # until the child is in `statuses`
        if (pid := os.fork()) == 0:
            for inherited in (control, status, *statuses.values()):
                inherited.close()
            _run_child(request, stdio, lifeline)
        os.close(stdio)
        statuses[pid] = status
        status.sendall(b"%d\n" % pid)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})


def _run_child(request: Mapping[str, Any], stdio: int, lifeline: int) -> NoReturn:
    status = 1
    try:
        os.setsid()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        log = os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        for source, target in ((stdio, 0), (stdio, 1), (log, 2)):
            os.dup2(source, target)
        os.close(stdio)
        os.close(log)
        threading.Thread(target=_die_with_client, args=(lifeline,), daemon=True).start()
        module, _, function = request["main"].partition(":")
        getattr(import_module(module), function)(*request["arguments"])
        status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:  # noqa: BLE001 - it must not return into the server's loop
        traceback.print_exc()
    finally:
        with contextlib.suppress(OSError):
            sys.stderr.flush()
        os._exit(status)


def _die_with_client(lifeline: int) -> None:
    os.read(lifeline, 1)
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    gc.disable()
    for _module in sys.argv[3:]:
        with contextlib.suppress(ImportError):  # the child that needs it reports that in its log
            import_module(_module)
    gc.freeze()  # or each child's first collection would copy every page
    gc.enable()
    _serve(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2]))
