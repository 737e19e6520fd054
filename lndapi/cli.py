"""The command `lnd-api`: LND's API in front of a node of ours, from one configuration file."""

import asyncio
import datetime as dt
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from lndapi.authority import FollowedAuthority
from lndapi.authorization import MAX_CALLS, CallAuthorizer
from lndapi.backend import BackendClient
from lndapi.config import Config
from lndapi.credentials import CredentialFiles
from lndapi.errors import GrpcCode, LndError
from lndapi.events import EventFanout
from lndapi.node import HandlerContext
from lndapi.rest import application
from lndapi.websockets import WebSocketServer
from node.config.loading import load
from node.errors import Refused
from node.inputs.addresses import expand_home
from node.inputs.console import REFUSED, reporting
from node.inputs.help_page import HelpCommand
from node.inputs.settings import documented_defaults
from node.runtime import logs
from node.runtime.extras import pip_install
from node.runtime.files import raise_file_limit
from node.runtime.http.server import HttpServer
from node.schema.api import AsyncApi

if TYPE_CHECKING:  # its dependencies are an extra
    from lndapi.rpc import GrpcServer

WRONG_CONFIGURATION = REFUSED
RETRY_S = 1.0  # until the backend is there
# Longer than clients keep a connection: one that we close as it is reused loses its request.
REST_IDLE_S = 300

app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)
log = logs.get("lnd-api")


def main() -> None:
    """Entry point: a refusal is one line on stderr and exit status 2."""
    with reporting("lnd-api"):
        app()


@app.command(cls=HelpCommand)
def run(
    config: Annotated[
        Path | None, typer.Argument(help="YAML configuration file. If omitted, the defaults apply.")
    ] = None,
    defaults: Annotated[
        bool, typer.Option(help="Print every setting with its default and description.")
    ] = False,
) -> None:
    """Serve LND's REST and gRPC API, with macaroons, in front of an lnnode backend."""
    if defaults:
        typer.echo(documented_defaults(Config), nl=False)
        return
    settings = load(Config, config)
    logs.configure(settings.log, process="lnd-api")
    asyncio.run(_serve(settings))


@asynccontextmanager
async def _backend(settings: Config) -> AsyncIterator[BackendClient]:
    backend = BackendClient(settings.api, settings.api_password, settings.api_authority)
    if not backend.uses_tls:
        async with backend:
            yield backend
        return
    CredentialFiles(settings.place, "")  # refuses the directory of a real LND
    authority = FollowedAuthority(expand_home(settings.api_authority, "api_authority"), settings.place)
    async with BackendClient(settings.api, settings.api_password, str(authority.path)) as backend:
        following = asyncio.create_task(authority.follow(backend), name="authority")
        try:
            yield backend
        finally:
            following.cancel()


async def _serve(settings: Config) -> None:
    rpc_server = _rpc_server() if settings.rpc_listen else None
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with _backend(settings) as backend:
        network = await _network(backend, settings.api, stop)
        if network is None:
            return
        keyring = CredentialFiles(settings.place, network)
        bakery = keyring.fill(settings.names, dt.datetime.now(dt.UTC))
        node, gate = HandlerContext(backend, EventFanout(backend), bakery), CallAuthorizer(bakery)
        raise_file_limit()  # each stream over REST is a connection
        sockets = WebSocketServer(node, gate)
        server = HttpServer(
            application(node, gate),
            settings.listen,
            (str(keyring.certificate), str(keyring.key)),
            max_callers=MAX_CALLS,
            idle_s=REST_IDLE_S,
            websocket=sockets.protocol,
        )
        calls = rpc_server(node, gate, keyring, settings.rpc_listen) if rpc_server else None
        await server.start()
        if calls is not None:
            await calls.start()
        logs.announce(
            ready="lnd-api",
            rest=server.address,
            rpc=calls.address if calls else None,
            certificate=str(keyring.certificate),
            macaroons=str(keyring.macaroons),
        )
        await stop.wait()
        node.news.stop()
        if calls is not None:
            await calls.stop()
        await sockets.stop()
        await server.stop()


def _rpc_server() -> "type[GrpcServer]":
    """Import the gRPC server, before the long wait for the node. Raises Refused if its extra is missing."""
    try:
        from lndapi.rpc import GrpcServer  # noqa: PLC0415 - what it takes is an extra
    except ImportError as error:
        raise Refused(f'rpc_listen: {pip_install("lnd")}, or set it to "" for REST alone') from error
    return GrpcServer


async def _network(backend: BackendClient, address: str, stop: asyncio.Event) -> str | None:
    """Wait for the node, and return its network; None if stopped. Raises Refused on a permanent error."""
    waits = False
    while not stop.is_set():
        try:
            info = await AsyncApi(backend).getinfo()
        except LndError as error:
            if error.code not in (GrpcCode.UNAVAILABLE, GrpcCode.DEADLINE_EXCEEDED):
                raise Refused(f"api: {error.text}; see api and api_password") from error
            if not waits:
                log.warning("waiting_for_the_node", api=address)
            waits = True
            try:
                await asyncio.wait_for(stop.wait(), RETRY_S)
            except TimeoutError:
                continue
        else:
            return str(info["network"])
    return None
