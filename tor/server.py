"""The lntor daemon: feeds events to `service_state.step`, and runs its effects."""

import asyncio
import contextlib
import signal
import time
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

import structlog
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from node.rpc.asgi import AsgiServer
from tor import admin, first_start, keyfile, service, service_state, status
from tor.config import Config, TargetConfig, load
from tor.control import CLOSED, ControlConnection
from tor.errors import PermanentError, TransientError
from tor.following import RosterFollower, with_members
from tor.joining import MembershipClient
from tor.offload import run_in_thread
from tor.probe import probe
from tor.publisher import AddressAnnouncer
from tor.publishing import AnnounceTick as PublisherTick
from tor.unit import feed_watchdog
from tor.watch import DuplicateKeyMonitor

TICK_S = 0.25
MAX_ASKS = 8  # control commands in one job, each with its own timeout


class LntorServer:
    """Runs one service. `await run(stop)` returns once `stop` is set, and raises PermanentError at once."""

    def __init__(self, config: Config, path: Path) -> None:
        self.config = config = with_members(config)
        self.state = service_state.new_state(rules(config), config.targets)
        self._path = path
        self._log = structlog.get_logger()
        self._connection: ControlConnection | None = None
        self._turn = asyncio.Lock()
        self._wake = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._probes: dict[str, asyncio.Task[None]] = {}
        self._failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._was_connected = False
        self._newcomer = first_start.FirstStartCheck(config)
        self._key_watch = DuplicateKeyMonitor(config, self._off_loop)
        member = MembershipClient(Path(config.cluster.directory)) if config.cluster.directory else None
        self.follower = RosterFollower(member, config.service) if member else None
        self.publisher = AddressAnnouncer(config, self._spawn, member)

    async def run(self, stop: asyncio.Event, ready: Callable[[], None] = lambda: None) -> None:
        holder = self._hold_key()
        endpoints = self._endpoints()
        try:
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._reload)
            self._announce(None)
            self.publisher.start()
            self._watch_targets()
            self._spawn(self._keep_connected())
            self._spawn(self._tick())
            self._spawn(feed_watchdog())
            if self.follower:
                self._spawn(self.follower.run(self._follow, lambda: status.trouble(self.state)))
            if self.config.service.watch_key_s:
                self._spawn(self._key_watch.run(self._served_address, self.post))
            for endpoint in endpoints:
                await endpoint.start()
            ready()
            stopped = asyncio.ensure_future(stop.wait())
            stopped.add_done_callback(self._stopped)
            await self._failure
        finally:
            await self._end(endpoints)
            admin.remove(self.config.admin.socket)
            holder.close()

    def post(self, event: service_state.Event) -> None:
        self.state, effects = service_state.step(self.state, event, time.monotonic())
        for effect in effects:
            match effect:
                case service_state.LogEffect(level, name, facts):
                    getattr(self._log, level)(name, **facts)
                case service_state.AnnounceAddress(address):
                    self._announce(address)
                    self.publisher.serves(address)
                case service_state.ApplyPorts():
                    self._spawn(self._apply(effect))

    def picture(self) -> dict[str, Any]:
        picture = status.status(self.state, self.config, time.monotonic(), self.publisher.state)
        return picture | {"membership": {"problem": self.follower.problem or None} if self.follower else None}

    def drain(self, address: str, on: bool) -> None:
        if address not in {target.address for target in self.state.targets}:
            known = ", ".join(target.address for target in self.state.targets)
            raise PermanentError(f'"{address}" is no target of this service; there are {known}')
        self.post(service_state.DrainTarget(address, on))

    def _hold_key(self) -> Any:
        """Lock the key against other lntors on this host, and validate it."""
        settings = self.config.service
        place = Path(settings.directory if settings.mode == "directory" else settings.key_file)
        try:
            holder = keyfile.lock(place.with_name(f"{place.name}.lock"))
        except TransientError as error:
            raise PermanentError(str(error)) from error
        try:
            if settings.mode == "directory":
                keyfile.check_directory(place)
            else:
                keyfile.read_key(place)
        except PermanentError:
            holder.close()
            raise
        return holder

    def _endpoints(self) -> list[AsgiServer]:
        registry = CollectorRegistry()
        registry.register(status.LntorMetrics(self))
        full = admin.application(self.picture, self.drain, registry)
        endpoints = [AsgiServer(full, [admin.listen_unix(Path(self.config.admin.socket))])]
        if self.config.admin.metrics:
            listening = admin.listen_tcp(self.config.admin.metrics)
            endpoints.append(AsgiServer(admin.metrics_application(registry), [listening]))
        return endpoints

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and not self._failure.done():
            self._failure.set_exception(error)

    def _stopped(self, _: object) -> None:
        if not self._failure.done():
            self._failure.set_result(None)

    async def _end(self, endpoints: list[AsgiServer]) -> None:
        tasks = [*self._tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for endpoint in endpoints:
            await endpoint.stop()
        await self.publisher.end()
        connection, self._connection = self._connection, None
        if connection is not None:
            try:
                if not self.config.service.keep:
                    self._announce(None)
                    await self._off_loop(partial(service.remove_service, connection, self.config.service))
            except (TransientError, TimeoutError) as error:
                self._log.warning("not_taken_away", why=str(error))
            connection.close()

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            self.post(service_state.ServiceTick())
            self.publisher.post(PublisherTick())

    def _reload(self) -> None:
        """On SIGHUP, reload the targets from the configuration file. Other changes need a restart."""
        try:
            fresh = load(self._path)
        except PermanentError as error:
            self._log.error("not_reloaded", why=str(error))
            return
        if fresh != _with_targets(self.config, fresh.targets):
            self._log.warning("reloaded_targets_only", why="other changes take a restart of lntor")
        if not self.follower and not fresh.cluster.directory:
            self._retarget(fresh.targets)

    def _follow(self, targets: tuple[TargetConfig, ...]) -> None:
        if targets != self.config.targets:
            self._retarget(targets)

    def _retarget(self, targets: tuple[TargetConfig, ...]) -> None:
        self.config = _with_targets(self.config, targets)
        self.post(service_state.TargetsChanged(targets))
        self._watch_targets()

    def _watch_targets(self) -> None:
        wanted = {target.address: target for target in self.config.targets}
        for task in self._probes.values():
            task.cancel()
        self._probes = {address: self._spawn(self._watch(target)) for address, target in wanted.items()}

    async def _watch(self, target: TargetConfig) -> None:
        rules = self.config.check
        while True:
            ok, detail = await probe(target, rules.timeout_s)
            self.post(service_state.TargetProbed(target.address, ok, detail))
            await asyncio.sleep(rules.interval_s)

    async def _keep_connected(self) -> None:
        while True:
            try:
                await self._attend()
            except (TransientError, TimeoutError) as error:
                self._lose(str(error) or "tor took too long")
            except PermanentError as error:
                if not self._was_connected:
                    raise
                self._lose(str(error))
            await asyncio.sleep(self.config.control.retry_s)

    def _lose(self, why: str) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        self._key_watch.forget()
        self.post(service_state.ControlLost(why))

    async def _attend(self) -> None:
        """Connect to tor and poll its state, also at once after each of its change events."""
        loop = asyncio.get_running_loop()

        def told(text: str) -> None:
            with contextlib.suppress(RuntimeError):  # the loop has ended before tor's last event
                loop.call_soon_threadsafe(self._told, text)

        connection = await self._off_loop(partial(service.connect, self.config, told))
        self._connection = connection
        self._was_connected = True
        self.post(service_state.ControlConnected(connection.tor_version))
        while True:
            self._wake.clear()
            await self._look(connection)
            try:
                async with asyncio.timeout(self.config.control.watch_s):
                    await self._wake.wait()
            except TimeoutError:
                continue

    async def _look(self, connection: ControlConnection) -> None:
        settings = self.config.service
        async with self._turn:
            term = self.state.term
            work = partial(service.observe_service, connection, settings, self.state.address)
            ports, circuits = await self._off_loop(work)
            if settings.mode == "ephemeral" and ports is not None:
                ports = self.state.serving  # tor does not tell the ports of an ephemeral service
            self.post(service_state.ServiceObserved(term, ports, circuits))

    async def _apply(self, effect: service_state.ApplyPorts) -> None:
        connection = self._connection
        if connection is None:
            return
        work = partial(service.apply, connection, self.config.service, effect.ports, replaces=effect.replaces)
        try:
            await self._off_loop(partial(self._newcomer.admit, connection), first_start.LIMIT_S)
            async with self._turn:
                address = await self._off_loop(work)
        except (TransientError, PermanentError, TimeoutError) as error:
            if isinstance(error, first_start.ServedElsewhereError):
                self.post(service_state.DuplicateDetected())
            self.post(service_state.ApplyFailed(effect.term, str(error) or "tor took too long"))
        else:
            self.post(service_state.PortsApplied(effect.term, effect.ports, address))

    def _served_address(self) -> str:
        return self.state.address if self.state.serving is not None else ""

    async def _off_loop(self, work: Callable[[], Any], more_s: float = 0.0) -> Any:
        return await run_in_thread(work, MAX_ASKS * self.config.control.timeout_s + more_s)

    def _told(self, text: str) -> None:
        """Handle an asynchronous event from tor."""
        if text == CLOSED:
            self._wake.set()
            return
        words = text.split()
        if words[0] != "HS_DESC":
            self._wake.set()
            return
        if len(words) > 2 and words[2] == self.state.address:
            self._key_watch.hear(text)
        if len(words) > 2 and (words[1] == "UPLOADED" or "REASON=UPLOAD_REJECTED" in words):
            self.post(service_state.DescriptorUploaded(words[2], words[1] == "UPLOADED"))
            if words[1] == "UPLOADED" and words[2] == self.state.address:
                self._note_served()

    def _note_served(self) -> None:
        try:
            self._newcomer.published(self.state.address)
        except PermanentError as error:
            self._log.error("not_remembered", why=str(error))

    def _announce(self, address: str | None) -> None:
        """Write or remove `service.address_file`, from which the backend reads the address."""
        settings = self.config.service
        if not settings.address_file:
            return
        path = Path(settings.address_file)
        try:
            if settings.announce and address is not None:
                keyfile.write_atomically(path, f"{address}.onion:{settings.port}\n".encode(), 0o644)
            elif not settings.announce or not settings.keep:
                path.unlink(missing_ok=True)
        except (OSError, PermanentError) as error:
            self._log.error("address_file", path=str(path), why=str(error))


def rules(config: Config) -> service_state.ServiceRules:
    replace_s = config.service.replace_s if config.service.mode == "ephemeral" else 0.0
    return service_state.ServiceRules(config.service.port, config.check.rise, config.check.fall, replace_s)


def _with_targets(config: Config, targets: tuple[TargetConfig, ...]) -> Config:
    return replace(config, targets=targets)
