"""The full-node peers of a simulation. Each can be killed, and restarts from its database."""

import asyncio
from collections.abc import Callable, Mapping
from contextvars import Context
from typing import Any

from lnsim.peers.worker.worker import PeerWorker
from lnsim.process.api_client import CallUnanswered
from lnsim.stages.world.chain import WorldChain
from lnsim.stages.world.database import UnsyncedStore
from lnsim.stages.world.process import WorldProcess
from lnsim.stages.world.runtime import KillPoint, WorldRuntime
from lnsim.stages.world.service import BOOT_S, RESTART_PAUSE_S, kill_sometime
from lnsim.stages.world.world import World
from node.backend.backend import Backend
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.backend.store.sqlite_store import DATABASE
from node.backend.store.store import Store
from node.config.model import BackendConfig
from node.schema.api import is_read_only


class WorldPeers:
    """A `WorkerHandle` for the worker that hosts them. A call to a peer is lost if that peer is killed."""

    def __init__(self, world: World, chain: WorldChain, plant: Callable[[Store], None]) -> None:
        """`plant`: preloads the background graph into a new database."""
        self.worker = PeerWorker(self._runtime, self._client, self._store)
        self._world = world
        self._chain = chain
        self._plant = plant
        self._runtimes: dict[str, WorldRuntime] = {}
        self._up: dict[str, asyncio.Event] = {}  # of those that were killed
        self._chance = world.random("lives of peers")
        self._are_wanted = True

    async def call(self, target: str, name: str, arguments: Mapping[str, Any]) -> Any:
        """A call to a peer that is down waits for it. A call that a kill interrupts may have taken effect."""
        while target in self.worker.nodes:
            if target in self._up:
                await self._up[target].wait()
            runtime = self._runtimes[target]
            asked = runtime.process.spawn(self.worker.call(target, name, arguments), f"api {name}")
            try:
                await asyncio.wait([asked])
            finally:
                asked.cancel()
            if not asked.cancelled():
                if not is_read_only(name) and runtime.is_due(KillPoint.AFTER_ANSWER):
                    runtime.process.kill()
                return asked.result()
            if not is_read_only(name):
                raise CallUnanswered(f"{target}/{name}: connection reset")
        return await self.worker.call(target, name, arguments)

    def backends(self) -> dict[str, Backend]:
        return {name: node.backend for name, node in self.worker.nodes.items()}

    def is_up(self, name: str) -> bool:
        return name not in self._up or self._up[name].is_set()

    async def kill(self, name: str) -> None:
        if self.is_up(name):
            await kill_sometime(self._runtimes[name], self._chance)

    async def stop(self) -> None:
        self._are_wanted = False
        await self.worker.stop()
        for runtime in list(self._runtimes.values()):
            runtime.process.kill()

    # starting and stopping

    def _ended(self, process: WorldProcess) -> None:
        if self._are_wanted:
            self._up.setdefault(process.name, asyncio.Event()).clear()
            wait_s = RESTART_PAUSE_S + self._chance.uniform(*BOOT_S)
            self._world.loop.call_later(wait_s, self._revive, process.name, context=Context())

    def _revive(self, name: str) -> None:
        if self._are_wanted:
            del self._runtimes[name]
            self._runtime(name).process.background(self._live(name), "main")

    async def _live(self, name: str) -> None:
        await self.worker.revive(name)
        self._up[name].set()

    # factories for the worker

    def _runtime(self, name: str) -> WorldRuntime:
        if name not in self._runtimes:
            self._runtimes[name] = self._world.process(name, self._ended)
        return self._runtimes[name]

    def _client(self, name: str) -> tuple[ChainClient, ChainNotifications | None]:
        return self._chain.client(name, self._runtime(name))

    def _store(self, config: BackendConfig) -> Store:
        store, process = UnsyncedStore(config.directory / DATABASE), self._runtime(config.alias).process
        process.detach.append(store.close)
        if process.life == 1:
            self._plant(store)
        return store
