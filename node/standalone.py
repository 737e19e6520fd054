"""A standalone node: a backend and one frontend in one process. Simulated full peers run it too."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing

from node.backend.api.commands import Commands
from node.backend.backend import Backend
from node.backend.chain.bitcoind.bitcoinds import Bitcoinds
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.credentials import credentials as credentials  # noqa: PLC0414 - released here
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.bitcoind.source import Server
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.backend.start_checks import start_check
from node.backend.store import leadership
from node.backend.store.damage import loading
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.store import Store
from node.config.model import BackendConfig, BitcoindConfig, FrontendConfig, StandaloneConfig
from node.errors import Refused
from node.frontend.frontend import Frontend
from node.membership.host_checks import StartCheck
from node.membership.standby import OnWaiting
from node.membership.start_problem import StartProblem
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.http.client import HttpClient
from node.runtime.release import release
from node.runtime.runtime import Runtime
from node.runtime.zmq_client import ZmqSubscriber

START_TIMEOUT_S = 30.0


def chain_client(config: BitcoindConfig) -> tuple[ChainClient, HttpClient]:
    """A client of the configured bitcoind, and its HTTP connection, which the caller closes."""
    http = HttpClient(config.url)
    rpc = BitcoindRpc(http, credentials(config), wallet=config.wallet or None)
    return BitcoindClient(rpc), http


async def check_own_bitcoind(config: BackendConfig) -> list[StartProblem]:
    """A `StartCheck` for a process that follows no chain."""
    client, http = chain_client(config.bitcoind)
    try:
        return await start_check(client)(config)
    finally:
        await http.close()


class BitcoindConnections:
    """The configured bitcoinds with their ZMQ endpoints, as one client."""

    def __init__(self, runtime: Runtime, config: BackendConfig, *, with_zmq: bool = True) -> None:
        self._https: list[HttpClient] = []
        self._zmqs = ExitStack()
        servers = []
        for field, each in config.bitcoind.by_field.items():
            self._https.append(HttpClient(each.url))
            wallet = each.wallet if isinstance(each, BitcoindConfig) else ""
            rpc = BitcoindRpc(self._https[-1], credentials(each, field), wallet=wallet or None)
            hints = (
                self._zmqs.enter_context(closing(ZmqSubscriber(each.zmq))) if each.zmq and with_zmq else None
            )
            servers.append(Server(each.url, BitcoindClient(rpc), hints, each.zmq))
        self.clients = [server.client for server in servers]
        several = Bitcoinds(runtime, config, servers) if len(servers) > 1 else None
        self.client: ChainClient = several or servers[0].client
        self.hints: ChainNotifications | None = several or servers[0].hints

    def close_zmq(self) -> None:
        self._zmqs.close()

    async def close(self) -> None:
        for http in self._https:
            await http.close()
        self.close_zmq()


def open_store(config: BackendConfig) -> Store:
    """The SQLite database of this host. Raises Refused."""
    if config.require_replication:
        raise Refused("require_replication: SQLite has no replica; set `database`, or remove this setting")
    config.directory.mkdir(parents=True, exist_ok=True)
    return SqliteStore(config.directory / DATABASE)


async def lead(
    config: BackendConfig,
    runtime: Runtime,
    opened: Callable[[BackendConfig], Store],
    *,
    standby: bool,
    on_waiting: OnWaiting | None = None,
    start_check: StartCheck | None = None,
    on_database_error: Callable[[str], None] | None = None,
    candidate: leadership.Candidate | None = None,
) -> Store:
    """Open the configured database, waiting for the lease on PostgreSQL. `opened` opens a local one. Raises Refused.

    `start_check`: of this host's bitcoind, for the changes of settings that are proposed meanwhile.
    """
    if not config.database:
        if standby:
            raise Refused("--standby: two backends share a PostgreSQL database; set `database`")
        return opened(config)
    config.directory.mkdir(parents=True, exist_ok=True)
    return await leadership.lead(
        config,
        runtime,
        standby=standby,
        on_waiting=on_waiting,
        start_check=start_check,
        on_database_error=on_database_error,
        candidate=candidate,
    )


class StandaloneNode:
    """A backend and a frontend on one runtime, linked by a Unix socket."""

    def __init__(
        self,
        config: StandaloneConfig,
        runtime: Runtime,
        client: ChainClient | None = None,
        hints: ChainNotifications | None = None,
        *,
        opened: Callable[[BackendConfig], Store] = open_store,
        accept_older: bool = False,
        host: HostMonitor | None = None,
    ) -> None:
        """Without `client` it connects to the configured bitcoind, and without `hints` to its ZMQ endpoint too."""
        self._chain: BitcoindConnections | None = None
        with ExitStack() as on_failure:
            if client is None:
                self._chain = BitcoindConnections(runtime, config.backend, with_zmq=hints is None)
                on_failure.callback(self._chain.close_zmq)
                client, hints = self._chain.client, hints or self._chain.hints
            store = on_failure.enter_context(closing(opened(config.backend)))
            with loading(config.backend.directory):
                self.backend = Backend(
                    runtime,
                    config.backend,
                    client,
                    store,
                    release(),
                    hints,
                    accept_older=accept_older,
                    host=host,
                )
            on_failure.pop_all()
        frontend = FrontendConfig(listen=config.listen, backend=config.backend.link_address, reconnect_s=0.1)
        # Two nodes on one port would each get some of the other's peers.
        self.frontend = Frontend(runtime, frontend, "standalone", release(), share_port=False)

    @property
    def commands(self) -> Commands:
        return self.backend.commands

    @property
    def node_id(self) -> bytes:
        return self.backend.node_id

    @property
    def listen_address(self) -> str:
        return self.frontend.address

    async def start(self) -> None:
        """Returns once peers can connect. Raises Refused."""
        await self.backend.start()
        await self.frontend.start()
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                await self.frontend.listening.wait()
        except TimeoutError:
            raise Refused("the frontend did not open its port in time") from None

    async def stop(self) -> None:
        await self.frontend.stop()
        await self.backend.stop()
        if self._chain is not None:
            await self._chain.close()
