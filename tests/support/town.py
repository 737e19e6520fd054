"""A town: nodes over one chain in a simulated world, of which each can be killed at any instant and begun anew."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import waiting
from program import program

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.rpc import answer
from lnsim.stages.world.chain import WorldChain
from lnsim.stages.world.loop import VirtualLoop
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.world import World
from node.backend.store.store import Store
from node.runtime.release import release

DATABASE = "lnnode.sqlite"
FIRST_PORT = 9_800
BLOCKS = 130
WAIT_S = 30.0
LOOK_S = 0.01  # of virtual time
TODAY = program()
elapse = asyncio.sleep  # virtual time: nobody waits


class Citizen:
    """One node: a backend and its frontend in one process."""

    def __init__(self, town: "Town", name: str, port: int) -> None:
        self.town, self.name = town, name
        self.address = f"127.0.0.1:{port}"
        self.directory = town.world.directory / name
        self.runtime: WorldRuntime | None = None
        self.program = TODAY
        self.database = ""  # the URL, after a move to PostgreSQL
        self.settings: dict[str, Any] = {}  # sections of its configuration, as in a file
        self.backend: Any

    async def start(self, store: Store | None = None, *, accept_older: bool = False) -> None:
        """On its SQLite database, or on one that was opened elsewhere."""
        await self.start_backend(store, accept_older=accept_older)
        await self.start_frontend(self.program, self.runtime, self.name, self.address)

    async def start_backend(self, store: Store | None = None, *, accept_older: bool = False) -> None:
        use, link = self.program, f"unix:/{self.name}/link"
        self.runtime = runtime = self.town.world.process(self.name)
        if store is None:
            self.directory.mkdir(exist_ok=True)
            store = use.SqliteStore(self.directory / DATABASE)
        runtime.process.detach.append(store.close)
        config = use.BackendConfig(
            data_dir=str(self.directory),
            database=self.database,
            alias=self.name,
            link=link,
            announce_addresses=(self.address,),
            flush_interval_s=0.2,
            bitcoind=use.BitcoindConfig(wallet=self.name),
            channels=use.ChannelConfig(minimum_depth=3),
        )
        given = msgspec.convert(self.settings, use.BackendConfig)
        config = msgspec.structs.replace(config, **{name: getattr(given, name) for name in self.settings})
        client, hints = self.town.chain.client(self.name, runtime)
        if use is not TODAY:
            line = _Line(self.town.chain.node, self.name)
            client = use.Bitcoind(use.BitcoindRpc(line, lambda: ("", ""), wallet=self.name))
        self.backend = use.Backend(
            runtime, config, client, store, release(), hints, accept_older=accept_older
        )
        await runtime.process.spawn(self.backend.start(), "start")

    async def start_frontend(self, use, runtime: WorldRuntime, name: str, address: str) -> None:
        door = use.FrontendConfig(id=name, listen=address, backend=f"unix:/{self.name}/link", reconnect_s=0.1)
        frontend = use.Frontend(runtime, door, name, release())
        await runtime.process.spawn(frontend.start(), "start frontend")
        async with asyncio.timeout(WAIT_S):
            await frontend.listening.wait()

    def kill(self) -> None:
        """At once: what is stored stays, nothing else does."""
        if self.runtime is not None:
            self.runtime.process.kill()
            self.runtime = None

    async def stop(self) -> None:
        """As an operator would."""
        assert self.runtime is not None
        await self.runtime.process.spawn(self.backend.stop(), "stop")
        self.kill()

    @property
    def node_id(self) -> str:
        return self.backend.node_id.hex()

    async def ask(self, name: str, **arguments):
        """A command, as over the API."""
        assert self.runtime is not None
        return await self.runtime.process.spawn(getattr(self.backend.commands, name)(**arguments), name)

    def begin(self, name: str, **arguments) -> None:
        """A command whose end nobody waits for."""
        assert self.runtime is not None
        self.runtime.process.spawn(getattr(self.backend.commands, name)(**arguments), name)

    async def channels_with(self, other: "Citizen") -> list[dict]:
        return await self.ask("channels", node_id=other.node_id)


class _Line:
    """To the chain, for a client that is not today's."""

    def __init__(self, node: EmbeddedBitcoind, wallet: str) -> None:
        self._session = node.session(wallet)

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        return answer(body, self._session)


class Town:
    """Made within `lnsim.stages.world.loop.run`."""

    def __init__(self, names: tuple[str, ...], seed: int, *, blocks: int = BLOCKS) -> None:
        self.world = World(seed)
        assert isinstance(self.world.loop, VirtualLoop)
        self.chain = WorldChain(self.world, blocks)
        self.citizens = {name: Citizen(self, name, FIRST_PORT + n) for n, name in enumerate(names)}

    def __getitem__(self, name: str) -> Citizen:
        return self.citizens[name]

    async def start(self) -> None:
        for citizen in self.citizens.values():
            await citizen.start()

    def mine(self, count: int) -> None:
        self.chain.node.mine(count)

    async def until(self, condition, what: str, wait_s: float = WAIT_S) -> None:
        """`condition`: a coroutine function that answers whether it has come true."""
        await waiting.until(condition, wait_s, what, poll_s=LOOK_S)

    def kill(self) -> None:
        """The power is cut, everywhere at the same instant."""
        for citizen in self.citizens.values():
            citizen.kill()

    def close(self) -> None:
        self.kill()
        self.chain.close()
        self.world.close()


def files(directory: Path) -> list[Path]:
    """What a node leaves in its data_dir."""
    return sorted(path for path in directory.iterdir() if path.is_file())
