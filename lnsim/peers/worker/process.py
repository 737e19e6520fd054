"""Runs a `PeerWorker` in its own process, commanded by JSON lines, or as a Ray actor."""

import asyncio
import contextlib
import os
import shutil
import tempfile
from pathlib import Path
from typing import Any

import msgspec
import psutil
from multiprocess.connection import Connection

from lnsim.peers.worker.light_runtime import LightRuntime, MultiAddressRuntime, light_store
from lnsim.peers.worker.worker import WORKER, PeerWorker
from lnsim.process.api_client import CallFailed
from lnsim.process.clock import follow
from lnsim.process.json_lines import crash, serve
from lnsim.process.loop import run
from lnsim.scenario.stage import RUDE
from node.config.model import LogConfig
from node.runtime import logs
from node.runtime.files import raise_file_limit
from node.runtime.runtime import SystemRuntime


def main(connection: Connection, is_durable: bool, clock: Path | None = None) -> None:
    """Unless `is_durable`, its nodes skip fsync, which leaves the disk to the node under test."""
    if clock is not None:
        follow(clock)
    raise_file_limit()
    logs.configure(LogConfig(level="warning"), process="worker")
    run(_serve(connection, is_durable))


async def _serve(connection: Connection, is_durable: bool) -> None:
    def runtime(name: str) -> SystemRuntime:
        return (MultiAddressRuntime if name == RUDE else SystemRuntime if is_durable else LightRuntime)(crash)

    worker = PeerWorker(runtime) if is_durable else PeerWorker(runtime, store=light_store)
    try:
        await serve(connection, worker.call)
    finally:
        await worker.stop()


# A worker as an actor of a Ray cluster: the same object as in a process, with a directory of its own where it is.

LOG_LEVEL = "warning"


class RayWorker:
    """An asynchronous Ray actor, whose calls run concurrently: all methods but `__init__` are coroutines."""

    def __init__(self) -> None:
        raise_file_limit()
        logs.configure(LogConfig(level=LOG_LEVEL), process="worker")
        self._worker: PeerWorker | None = None
        self._place: Path | None = None

    async def begin(self) -> int:
        """Create the worker, and return its pid."""
        self._place = Path(await asyncio.to_thread(tempfile.mkdtemp, prefix="lnsim-ray-"))
        self._worker = PeerWorker(lambda _name: LightRuntime(crash), store=light_store)
        return os.getpid()

    async def call(self, target: str, name: str, arguments: bytes) -> tuple[bool, Any]:
        """(True, the answer), or (False, a refusal's message and code); arguments and answer are plain data as JSON."""
        assert self._worker is not None
        own = msgspec.json.decode(arguments)
        if target == WORKER and name == "start_node":
            own["config"]["backend"]["data_dir"] = str(self._home(own["name"]))
        try:
            return True, msgspec.json.encode(await self._worker.call(target, name, own))
        except CallFailed as error:
            return False, (str(error), str(error.error_code))

    async def usage(self) -> tuple[float, float]:
        """CPU seconds so far, and MB of memory."""
        process = psutil.Process()
        times = process.cpu_times()
        return times.user + times.system, process.memory_info().rss / 1e6

    async def stop(self) -> None:
        """Stop all peers gracefully, and remove their files from this machine."""
        if self._worker is not None:
            await self._worker.stop()
        if self._place is not None:
            with contextlib.suppress(OSError):
                await asyncio.to_thread(shutil.rmtree, self._place)

    def _home(self, name: str) -> Path:
        assert self._place is not None
        return self._place / name
