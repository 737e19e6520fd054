"""Brings a kept network up, with its control socket and web page, and takes it down."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import msgspec
from msgspec import Struct

from lnsim.devnet.commands import MAX_REQUEST_BYTES, Command
from lnsim.devnet.control import Controller
from lnsim.devnet.directory import NetworkDirectory
from lnsim.devnet.network import KeptNetwork, Say
from lnsim.devnet.stage import NetworkStage
from lnsim.devnet.status import EventLog
from lnsim.devnet.web_server import web_application
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed
from lnsim.process.fork_server import ForkServer
from lnsim.process.process import ProcessFailed
from lnsim.run.builder import NetworkBuilder
from node.errors import FatalError
from node.runtime.http.server import HttpServer

WEB = "web.page"  # the key of its port and its token


class ServedNetwork(Struct, frozen=True):
    network: KeptNetwork
    controller: Controller
    web_url: str | None


@asynccontextmanager
async def serving(
    directory: NetworkDirectory, forks: ForkServer, say: Say, hosts: list[str], *, web: bool
) -> AsyncIterator[ServedNetwork]:
    """Raises Refused."""
    events = EventLog(time.time)

    def tell(kind: str, text: str) -> None:
        events.add(kind, text=text)
        say(kind, text)

    async with AsyncExitStack() as stack:
        network = KeptNetwork(directory, forks, tell, hosts)
        stack.push_async_callback(network.stop)
        try:
            await _build_or_resume(network)
        except (ProcessFailed, CallFailed) as failure:
            raise FatalError(f"the network did not start: {failure}") from failure
        controller, url = Controller(network, events, hosts, is_watched=web), None
        stack.push_async_callback(controller.stop)
        if web:
            address, token = network.book.address(WEB), network.book.password(WEB)
            page = HttpServer(web_application(controller.answer, network.book.port(WEB), token), address)
            await page.start()
            stack.push_async_callback(page.stop)
            url = f"http://{address}/#{token}"
        await controller.start()
        await stack.enter_async_context(_control_socket(network, controller))
        yield ServedNetwork(network, controller, url)


async def _build_or_resume(network: KeptNetwork) -> None:
    await network.start()
    stage = NetworkStage(network, network.scenario, MetricsRecorder(time.monotonic), network.plan.seed)
    await stage.open_links()
    if not network.plan.is_built:
        await NetworkBuilder(stage, network.say).build(hurry=True)
        network.plan.is_built = True
        network.save()
    network.limit_cpu()


@asynccontextmanager
async def _control_socket(network: KeptNetwork, controller: Controller) -> AsyncIterator[None]:
    """In the run directory, which only this user can enter. One line in, one line out."""
    tasks: set[asyncio.Task[object] | None] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.add(asyncio.current_task())
        try:
            with suppress(asyncio.CancelledError, ConnectionError):
                try:
                    command = msgspec.json.decode(await reader.readline(), type=Command)
                except ValueError as error:
                    answer = {"error": str(error)}
                else:
                    answer = await controller.answer(command)
                writer.write(msgspec.json.encode(answer) + b"\n")
                await writer.drain()
        finally:
            tasks.discard(asyncio.current_task())
            writer.close()

    server = await asyncio.start_unix_server(
        serve, network.run_directory / "control.sock", limit=MAX_REQUEST_BYTES
    )
    try:
        yield
    finally:
        server.close()
        unfinished = [task for task in tasks if task is not None and task.cancel()]
        await asyncio.gather(*unfinished, return_exceptions=True)
