"""The temporary directory of a run or a demo, and the demo's control socket for other terminals."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
import psutil

DEMO = "demo"
TEMPORARY = Path(tempfile.gettempdir())
MAX_REQUEST_BYTES = 4_096
ANSWER_TIMEOUT_S = 10.0
MAX_SOCKET_PATH = 70  # what a Unix socket's 107 bytes leave for the directory

Command = dict[str, Any]

_made = count(1)


class NoDemoRunning(Exception):  # noqa: N818 - a fact, told to the user
    """No demo of this user is running."""


def _prefix(kind: str) -> str:
    return f"lnsim-{kind}-{os.getuid()}-"


def make_run_directory(kind: str = DEMO) -> Path:
    """A directory named by user and process. Those of dead processes are removed first."""
    for old in _places(kind):
        if not psutil.pid_exists(_pid(old)):
            shutil.rmtree(old, ignore_errors=True)
    name = f"{_prefix(kind)}{next(_made)}-{os.getpid()}"  # a process may have several at once
    place = TEMPORARY / name
    if len(str(place)) > MAX_SOCKET_PATH:
        place = Path("/tmp") / name  # noqa: S108 - made here, readable by us alone
    place.mkdir(mode=0o700)
    return place


def remove_run_directory(place: Path) -> None:
    shutil.rmtree(place, ignore_errors=True)


def live_run_directories(kind: str) -> list[Path]:
    """Those of this user whose process still runs, newest first."""
    return [place for place in _places(kind) if psutil.pid_exists(_pid(place))]


def _places(kind: str) -> list[Path]:
    """Newest first; only directories that belong to this user."""
    roots = {TEMPORARY, Path("/tmp")}  # noqa: S108 - see make_run_directory
    found = [path for root in roots for path in root.glob(f"{_prefix(kind)}*") if _pid(path)]
    own = [path for path in found if not path.is_symlink() and path.stat().st_uid == os.getuid()]
    return sorted(own, key=lambda path: path.stat().st_mtime, reverse=True)


def _pid(place: Path) -> int:
    text = place.name.rpartition("-")[2]
    return int(text) if text.isdigit() else 0


async def listen(place: Path, obey: Callable[[Command], Awaitable[Command]]) -> asyncio.Server:
    """Answer commands of other terminals of the same user."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            answer = await obey(msgspec.json.decode(await reader.readline(), type=Command))
        except (msgspec.DecodeError, ValueError) as error:
            answer = {"error": str(error)}
        writer.write(msgspec.json.encode(answer) + b"\n")
        writer.close()

    path = place / "control.sock"
    return await asyncio.start_unix_server(serve, path, limit=MAX_REQUEST_BYTES)


async def send_command(command: Command) -> Command:
    """Send a command to the newest demo of this user. Raises NoDemoRunning."""
    for place in _places(DEMO):
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                reader, writer = await asyncio.open_unix_connection(place / "control.sock")
                writer.write(msgspec.json.encode(command) + b"\n")
                answer = msgspec.json.decode(await reader.readline(), type=Command)
                writer.close()
                return answer
        except (OSError, TimeoutError, msgspec.DecodeError):
            continue
    raise NoDemoRunning("no demo is running; start one with `lnsim demo` in another terminal")
