"""Real backends and frontends on loopback, in one process, that join with tokens."""

import asyncio
import time

import pytest
import yaml
from ports import free_port
from waiting import until

from node.backend.backend import Backend
from node.config.loading import load
from node.config.model import BackendConfig, FrontendConfig
from node.errors import Refused
from node.frontend.frontend import Frontend
from node.membership.joining import MemberPorts, join, parse_token
from node.runtime.runtime import SystemRuntime
from node.standalone import lead, open_store

PATIENCE_S = 30.0


async def refusal(work) -> Refused:
    with pytest.raises(Refused) as caught:
        await work
    return caught.value


class ShiftedRuntime(SystemRuntime):
    """Its wall clock can be put forward."""

    shift_s = 0.0

    def now(self) -> float:
        return time.time() + self.shift_s


class JoinedCluster:
    def __init__(self, directory, chain, database: str = "") -> None:
        self.directory, self.chain = directory, chain
        self.failures = []
        self.runtime = ShiftedRuntime(lambda _, error: self.failures.append(error))
        self.running = []
        self.settings = {
            "data_dir": str(directory / "main"),
            "alias": "joined",
            "link": f"127.0.0.1:{free_port()}",
            "database": database,
            "bitcoind": {"user": "rpc", "password": "rpc secret"},
            "cluster": {
                "directory": str(directory / "main" / "cluster"),
                "listen": f"127.0.0.1:{free_port()}",
                "host": "127.0.0.1",
                "name": "main",
            },
        }

    def config(self, kind, name: str, settings: dict):
        path = self.directory / f"{name}.yaml"
        path.write_text(yaml.safe_dump(settings))
        return load(kind, path, {})

    @property
    def api(self):
        return self.leader.commands

    @property
    def endpoint(self) -> str:
        return self.leader.config.cluster.listen

    async def start_backend(self, settings: dict | None = None, *, standby: bool = False) -> Backend:
        """Returns once it leads."""
        config = self.config(BackendConfig, "backend", settings or self.settings)
        store = await lead(config, self.runtime, open_store, standby=standby)
        try:
            backend = Backend(self.runtime, config, self.chain.client(""), store, "test")
        except BaseException:
            store.close()
            raise
        self.running.append(backend)
        await backend.start()
        self.leader = backend
        return backend

    async def token(self, role: str = "frontend", **arguments):
        return parse_token((await self.api.token(role=role, confirm_seed=True, **arguments))["token"])

    async def join(self, token, name: str, directory: str = ""):
        ports = {
            "frontend": lambda: MemberPorts(listen=free_port(), proxy_listen=free_port()),
            "standby": lambda: MemberPorts(link=free_port(), join=free_port()),
            "tor": MemberPorts,
            "balancer": lambda: MemberPorts(listen=free_port(), admin=free_port()),
        }[token.role]()
        return await asyncio.to_thread(join, token, self.directory / (directory or name), name, "", ports)

    async def add_frontend(self, name: str, token=None) -> Frontend:
        joined = await self.join(token or await self.token(), name)
        listen = joined.settings["listen"].replace("0.0.0.0", "127.0.0.1")
        settings = joined.settings | {"listen": listen, "reconnect_s": 0.05}
        frontend = await self.start_frontend(name, self.config(FrontendConfig, name, settings))
        await until(frontend.listening.is_set)
        return frontend

    async def start_frontend(self, name: str, config: FrontendConfig) -> Frontend:
        frontend = Frontend(self.runtime, config, name, "test")
        self.running.append(frontend)
        await frontend.start()
        return frontend

    async def add_standby(self, name: str) -> asyncio.Task:
        """The task ends when it leads."""
        joined = await self.join(await self.token("standby"), name)
        (self.directory / name / "seed").write_text(joined.seed)
        settings = joined.settings | {"data_dir": str(self.directory / name)}
        waiting = asyncio.ensure_future(self.start_backend(settings, standby=True))
        await until(lambda: waiting.done() or self.state(name) == "standby")
        return waiting

    def state(self, name: str) -> str:
        membership = self.leader.membership
        return membership.state(membership.registry.named(name))

    def serials(self) -> dict[str, str]:
        return {row.name: row.serial for row in self.leader.membership.registry.active}

    async def stop(self, part) -> None:
        self.running.remove(part)
        await part.stop()

    async def end(self) -> None:
        for part in reversed(self.running):
            await part.stop()
        ports = [part._join_port for part in self.running if isinstance(part, Backend)]
        await until(lambda: not any(port.connections for port in ports if port))
        assert not self.failures
