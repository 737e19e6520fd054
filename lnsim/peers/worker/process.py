"""A worker in its own process, commanded by JSON lines (`lnsim.process.json_lines`); `lnsim.peers.worker.worker.Worker` has the names.

Load runs in here, so that a payment costs its maker no trip between processes. With `--light`, what its nodes promise is
not synced to a disk (`lnsim.peers.worker.light_runtime`): so the generator leaves the disk to the node that it measures.
"""

import os
import sys

from lnsim.peers.worker.light_runtime import LightRuntime, light_store
from lnsim.peers.worker.many_hosts import ManyHosts
from lnsim.peers.worker.pool import RUDE
from lnsim.peers.worker.worker import Worker
from lnsim.process.json_lines import Server
from lnsim.process.loop import run
from node.runtime import logs
from node.runtime.config.model import LogConfig
from node.runtime.files import raise_file_limit
from node.runtime.runtime import SystemRuntime

LIGHT = "--light"


async def _serve() -> None:
    worker = Worker(_light, store=light_store) if LIGHT in sys.argv else Worker(_whole)
    try:
        await Server(worker.call, _fail).run({"ready": "worker", "pid": os.getpid()})
    finally:
        await worker.stop()


def _whole(name: str) -> SystemRuntime:
    return ManyHosts(_fail) if name == RUDE else SystemRuntime(_fail)


def _light(name: str) -> SystemRuntime:
    return ManyHosts(_fail) if name == RUDE else LightRuntime(_fail)


def _fail(task: str, error: BaseException) -> None:
    """A fault of ours: end at once, so that nobody measures half a worker."""
    logs.get("worker").error("task_failed", task=task, exc_info=error)
    os._exit(1)


def main() -> None:
    raise_file_limit()
    logs.configure(LogConfig(level="warning"), process="worker")
    run(_serve())


if __name__ == "__main__":
    main()
