"""The HTTP servers of a backend process: the API, which a standby serves too, and the web page."""

import asyncio
from functools import partial

from node.backend.api.cause_alarms import database_alarm
from node.backend.api.commands import Commands
from node.backend.api.forwarded import ForwardedCalls
from node.backend.api.payer import AllowancePayer
from node.backend.api.server import AllowanceAccess, ApiServer
from node.backend.api.standby_api import StandbyApi
from node.backend.api.web_page import WebPage
from node.backend.backend import Backend
from node.config.model import BackendConfig
from node.errors import Refused
from node.inputs.addresses import check_address
from node.membership.host_checks import own_api
from node.membership.standby import CurrentLeader
from node.runtime import logs
from node.runtime.diagnosis.alarm import readiness
from node.runtime.http.server import HttpServer
from node.runtime.runtime import Runtime
from node.runtime.socket_files import is_listened_on
from node.waits.wait_table import WaitKind

START_ALARM_S = WaitKind.BITCOIND_START.row.alarm.s

log = logs.get("api")


class HttpServers:
    """The API keeps its listener through a takeover, so its callers wait instead of failing."""

    def __init__(self, config: BackendConfig, runtime: Runtime) -> None:
        self._config = config
        self._runtime = runtime
        self._tls = (config.tls.certificate, config.tls.key) if config.api_tls else None
        self._standby = StandbyApi(config, runtime)
        self._running: list[HttpServer] = []
        self._bound: list[HttpServer] = []
        self._closed_api: HttpServer | None = None  # has its address, and does not listen yet
        self._forwarded: ForwardedCalls | None = None
        self._last_error = ""
        self._early: asyncio.Task[None] | None = None
        self._opening = asyncio.Lock()
        self.has_api = False  # as a standby

    async def stand_by(self, leader: CurrentLeader) -> None:
        """Serve the standby API while another backend leads. A shared address belongs to the leader."""
        config = self._config
        self._standby.follow(leader)
        theirs, ours = leader.api, own_api(config)
        is_apart = theirs is not None and (theirs.host, theirs.address) != (ours.host, ours.address)
        if self.has_api or not (config.cluster.is_managed or is_apart):
            return
        try:
            if is_listened_on(config.api_address):
                raise Refused(f"{config.api_address}: another process listens there")  # noqa: TRY301 - as for TCP
            server = HttpServer(self._standby, config.api_address, self._tls)
            self._running.append(server)
            self.has_api = True
            await server.start()
            await self._open_local_socket()
        except Refused as error:
            if str(error) != self._last_error:
                log.warning("standby_api_off", error=str(error))
            self._last_error = str(error)

    def note_database_error(self, why: str) -> None:
        """While this backend waits for the lease; empty once the database answers."""
        self._standby.note_database_error(why)

    def standby_problems(self) -> list[str]:
        return readiness(self._standby.alarms())

    def take_over(self, node: Backend) -> None:
        """Take the addresses before the node starts. Raises Refused."""
        config, self._node = self._config, node
        self._standby.follow(None)
        limited = AllowanceAccess(
            config.allowance.password, Commands(node, AllowancePayer(node, node.allowance))
        )
        passwords = (config.api_password, config.api_read_password, config.api_onion_password)
        self._api = ApiServer(node.commands, *passwords, limited=limited)
        self._api.starting = lambda: node.waits_for or "it is loading its state"
        self._api.outage = partial(database_alarm, node)
        self._api.give_way = node.journal.give_way
        self._early = self._runtime.spawn(self._answer_early(), "early API")
        if not self.has_api:
            self._closed_api = HttpServer(self._api.application, config.api_address, self._tls)
        if config.web.listen:
            self._bound.append(
                HttpServer(WebPage(node.commands, config.web).application, config.web.listen, self._tls)
            )

    async def _answer_early(self) -> None:
        """Open the API early if bitcoind delays the start, so that `alarms` can report it."""
        while self._api.starting is not None:
            await asyncio.sleep(START_ALARM_S)
            if self._node.waits_for:
                await self._open_api()
                return

    async def _open_api(self) -> None:
        async with self._opening:
            self._standby.lead(self._api)
            if (server := self._closed_api) is not None:
                self._closed_api = None
                self._running.append(server)
                await server.start()
                await self._open_local_socket()

    async def _open_local_socket(self) -> None:
        """Beside an API on TCP, for the settings that cannot be changed there."""
        address = self._config.local_api_address
        if address == self._config.api_address:
            return
        try:
            check_address(address, "data_dir")
            self._running.append(server := HttpServer(self._standby, address))
            await server.start()
        except (Refused, OSError) as error:
            log.warning("local_socket_off", error=str(error))

    async def start(self) -> None:
        """Once the node has started."""
        self._api.starting = None
        await self._open_api()
        if self._node.join_port is not None:
            self._forwarded = ForwardedCalls(self._node, self._api)
            self._node.join_port.forwarded = self._forwarded.accept
        for server in self._bound:
            await server.start()

    async def stop(self) -> None:
        if self._early is not None:
            self._early.cancel()
        parts: list[HttpServer | ForwardedCalls] = [*self._running, *self._bound]
        parts += [each for each in (self._closed_api, self._forwarded) if each]
        await asyncio.gather(*(each.stop() for each in parts))
