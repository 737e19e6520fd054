"""Backends in one process whose bitcoinds differ, each with a file that a test can edit, lose or replace."""

import asyncio
import shutil
from contextlib import suppress
from dataclasses import dataclass, field

from joined_cluster import JoinedCluster, until
from msgspec.structs import replace

from node.access.offline_settings import OfflineSettings
from node.backend.backend import Backend
from node.backend.start_checks import start_check
from node.config import scope
from node.config.model import BackendConfig
from node.membership.installation import file_of
from node.standalone import lead, open_store


@dataclass
class Host:
    name: str
    own: dict  # the host's part of its file
    lines: dict = field(default_factory=dict)  # the node's part, by key
    is_pruned: bool = False
    core_version: int = 30
    starting: asyncio.Task | None = None  # ends when it leads
    backend: Backend | None = None
    following: asyncio.Task | None = None

    def can_start(self, values: dict) -> bool:
        needs_blocks = not values.get("assume_channels_valid")
        needs_version = values.get("features.zero_fee_commitments")
        return not ((needs_blocks and self.is_pruned) or (needs_version and self.core_version < 29))


class SettingsSite(JoinedCluster):
    def __init__(self, directory, chain, database: str = "") -> None:
        super().__init__(directory, chain, database)
        del self.settings["alias"]
        self.main = Host("main", self.settings)
        self.hosts = [self.main]

    def client(self, host: Host):
        client = self.chain.client("")
        state = client.state

        async def own_state():
            return replace(await state(), pruned_below=50 if host.is_pruned else None)

        async def own_version():
            return host.core_version

        client.state, client.version = own_state, own_version
        return client

    def file(self, host: Host) -> BackendConfig:
        return self.config(BackendConfig, host.name, scope.nested(host.lines) | host.own)

    @property
    def leading(self) -> Host | None:
        return next((host for host in self.hosts if host.backend), None)

    async def _lead(self, host: Host) -> None:
        config, client = self.file(host), self.client(host)
        is_shared = len(self.hosts) > 1
        store = await lead(
            config, self.runtime, open_store, standby=is_shared, start_check=start_check(client)
        )
        try:
            backend = Backend(self.runtime, config, client, store, "test")
            await backend.start()
        except BaseException:
            store.close()
            raise
        self.running.append(backend)
        self.leader = host.backend = backend
        host.following = asyncio.ensure_future(backend.settings.follow()) if config.database else None

    async def start(self, host: Host) -> None:
        """Returns once it leads, or the leader has taken up its report."""
        leader = self.leading
        host.starting = asyncio.ensure_future(self._lead(host))
        if leader is None:
            starting, host.starting = host.starting, None
            await starting
            return
        settings, file = leader.backend.settings, file_of(self.file(host))
        old = settings.standbys.get(host.name)

        def is_known() -> bool:
            status = settings.standbys.get(host.name)
            is_fresh = status is not None and status != old and status.report.obstacles is not None
            return is_fresh and settings.is_up(host.name) and settings.record.has_seen(host.name, file)

        await until(lambda: host.starting.done() or is_known())
        assert not host.starting.done(), host.starting.exception()

    async def halt(self, host: Host) -> None:
        """A leader hands over to the standby, if one runs."""
        for task in filter(None, (host.starting, host.following)):
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        backend, host.backend, host.starting, host.following = host.backend, None, None, None
        if backend is not None:
            await self.stop(backend)
            for other in self.hosts:
                if other.starting is not None:
                    await other.starting
                    other.starting = None
        elif self.leading is not None:  # rather than wait for its silence to be noticed
            settings = self.leader.settings
            await settings.read_reports()
            if status := settings.standbys.get(host.name):
                settings.standbys[host.name] = status._replace(heard_s=status.heard_s - 60)

    async def restart(self, host: Host) -> None:
        await self.halt(host)
        await self.start(host)

    async def _lose_disk(self, name: str) -> None:
        """The hosts share this process, so a halted standby's last sync may still be writing in its thread."""
        await self.runtime.run_blocking("cluster", lambda: shutil.rmtree(self.directory / name))

    async def add_host(self, name: str, **facts) -> Host:
        """As `lnnode join` leaves it. A member of that name is replaced."""
        if lost := next((host for host in self.hosts if host.name == name), None):
            await self.halt(lost)
            await self.api.remove(name=name)
            await self._lose_disk(name)
            self.hosts.remove(lost)
        joined = await self.join(await self.token("standby"), name)
        (self.directory / name / "seed").write_text(joined.seed)
        self.hosts.append(Host(name, joined.settings | {"data_dir": str(self.directory / name)}, **facts))
        return self.hosts[-1]

    async def recover(self, host: Host) -> None:
        """Every backend is down, and of this one's disk only the seed comes back."""
        directory = self.directory / host.name
        seed = (directory / "seed").read_bytes()
        await self._lose_disk(host.name)
        directory.mkdir()
        (directory / "seed").write_bytes(seed)
        host.own["cluster"]["name"], host.lines = host.name, {}
        await self.start(host)

    async def offline(self, host: Host, **arguments):
        settings = OfflineSettings(self.file(host), start_check=start_check(self.client(host)))
        return await asyncio.to_thread(settings.setconfig, **arguments)

    async def value(self, key: str):
        return (await self.api.getconfig())["values"][key]

    async def alarms(self) -> str:
        return "\n".join(alarm["text"] for alarm in await self.api.alarms())

    async def end(self) -> None:
        for host in sorted(self.hosts, key=lambda host: host.backend is not None):
            await self.halt(host)
        await super().end()
