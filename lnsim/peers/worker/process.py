"""A worker in its own process, commanded by JSON lines; `lnsim.peers.worker.worker.Worker` has the names."""

from multiprocess.connection import Connection

from lnsim.peers.worker.light_runtime import LightRuntime, light_store
from lnsim.peers.worker.many_hosts import ManyHosts
from lnsim.peers.worker.pool import RUDE
from lnsim.peers.worker.worker import Worker
from lnsim.process.json_lines import crash, serve
from lnsim.process.loop import run
from node.runtime import logs
from node.runtime.config.model import LogConfig
from node.runtime.files import raise_file_limit
from node.runtime.runtime import SystemRuntime


def main(connection: Connection, is_durable: bool) -> None:
    """Unless `is_durable`, its nodes sync no disk: the generator leaves that to the node that it measures."""
    raise_file_limit()
    logs.configure(LogConfig(level="warning"), process="worker")
    run(_serve(connection, is_durable))


async def _serve(connection: Connection, is_durable: bool) -> None:
    def runtime(name: str) -> SystemRuntime:
        return (ManyHosts if name == RUDE else SystemRuntime if is_durable else LightRuntime)(crash)

    worker = Worker(runtime) if is_durable else Worker(runtime, store=light_store)
    try:
        await serve(connection, worker.call)
    finally:
        await worker.stop()
