"""A simulated cluster: a backend, an optional standby and frontends, each a supervised simulated process."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lnsim.conformance.listener import ConformanceChecker, ForwardChecker, ForwardingPolicy, LinkTap
from lnsim.peers.hub import HUB
from lnsim.process.waiting import wait_until
from lnsim.scenario import workloads as wl
from lnsim.scenario.clusters import BACKENDS, process_names
from lnsim.scenario.model import ClusterSpec
from lnsim.stages.cluster.standby import share_seed
from lnsim.stages.world.api import WorldApi
from lnsim.stages.world.chain import ClusterChain
from lnsim.stages.world.checks.sizes import place
from lnsim.stages.world.database import LeasedStore, SharedDatabase, WorldStore
from lnsim.stages.world.machine import WorldMachine
from lnsim.stages.world.runtime import KillPoint, WorldRuntime
from lnsim.stages.world.service import START_TIMEOUT_S, WorldProgram, WorldService
from lnsim.stages.world.world import World
from node.backend.backend import Backend
from node.backend.graph.graph_service import CHUNK_BYTES
from node.backend.standby import Standby
from node.backend.store import leadership
from node.backend.store.identity import SEED_SIZE
from node.backend.store.sqlite_store import DATABASE
from node.backend.store.store import Store, StoreUnavailable
from node.channel.model import ENDED
from node.config.model import BackendConfig, FrontendConfig
from node.errors import FatalError, Refused
from node.frontend.frontend import Frontend
from node.link import frames
from node.link.messages import LinkRejected, SessionSettings
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.release import release
from node.wire.ids import ChannelId

RECONNECT_S = 0.1
# A session's flow-control window, chosen per simulation: with a small one, leaked credit shows soon.
WINDOWS_BYTES = (8_192, SessionSettings().session_window_bytes)
CHUNKS_BYTES = (200, CHUNK_BYTES)  # likewise for graph chunks, since these graphs are small
FIRST_COMMITS = 4  # and reads after a start: a recovery stores its channels within them
SHARED = "postgresql://world"  # never dialled; with a URL, frontends wait for the standby


class WorldEnvironment(Struct, frozen=True):
    """What all clusters of one simulation share."""

    world: World
    chain: ClusterChain
    plant: Callable[[Store], None]  # preloads the background graph into a new database
    took_over: Callable[[str], None]  # called with the name of the new leader
    tables: Store | None = None  # that a backend shares with its standby; None: a SQLite file


class WorldCluster:
    """One node's simulated processes. Mutable: `start`, use, `stop`."""

    def __init__(
        self,
        ground: WorldEnvironment,
        name: str,
        address: str,
        spec: ClusterSpec,
        config: BackendConfig,
        policies: Sequence[Mapping[str, int]] = (),
    ) -> None:
        """`policies`: those of its channels that differ from the configuration."""
        world = self._world = ground.world
        self.address = address
        self.node_id = ""
        self.directory = config.directory
        self.api = WorldApi(world.trace, world.random("api" if name == HUB else f"{name} api"))
        self.machine = WorldMachine()
        self._hosts: dict[str, HostMonitor | None] = {}  # of each backend's latest instance
        self.fronts: dict[str, Frontend] = {}  # the current or last instance of each
        self._leader, *self.frontends = process_names(name, spec.frontends)
        self.backends = BACKENDS if spec.standby else (self._leader,)
        self.services = {each: WorldService(world, each, self._backend) for each in self.backends}
        self.services |= {each: WorldService(world, each, self._frontend) for each in self.frontends}
        self._ground = ground
        self._spec = spec
        self._config = config
        self._database = self._share() if spec.standby else None
        self._store: WorldStore | None = None  # without a standby: that of the latest instance
        self._leaderships = 0
        self._doomed_lives = 0
        self._started: Backend | None = None  # the last whose start succeeded
        self._accepts_older = False  # until a start has succeeded with it
        self._disk_delay_s = 0.0
        self._is_database_unreachable = False
        self._without_database: Sequence[str] = ()
        self.machine.has_database = not spec.standby
        world.network.hosts |= {(_link(each), 0): each for each in self.backends}
        fees = self.first_fees = config.fees
        self.has_policies = bool(policies)
        least = (
            min([getattr(fees, field), *(each[field] for each in policies if field in each)])
            for field in ForwardingPolicy.__struct_fields__
        )
        forwards = ForwardChecker(ForwardingPolicy(*least), self._is_over, lambda: ground.chain.height)
        self.neighbour = ConformanceChecker(world.report_violation, forwards)
        self.neighbour.is_confirmed = ground.chain.is_confirmed

    async def start(self) -> None:
        """Raises CallFailed."""
        for service in self.services.values():
            await service.start()

    async def stop(self) -> None:
        """Stop all processes: the leader last, or the standby would take over."""
        for name in (*self.frontends, *sorted(self.backends, key=self._leader.__eq__)):
            await self.services[name].stop()
        if self._database is not None:
            self._database.tables.close()

    # faults

    def service(self, what: str) -> WorldService:
        """`backend` names the current or last leader, and `standby` the other backend."""
        if what == wl.STANDBY:
            return next(self.services[name] for name in self.backends if name != self._leader)
        return self.services[self._leader if what in self.backends else what]

    def is_up(self, what: str) -> bool:
        return self.api.backend is not None if what in self.backends else self.service(what).up.is_set()

    async def restart(self, what: str) -> None:
        """Returns when it is back, or another leads. Raises CallFailed."""

        async def is_back() -> bool:
            return self.is_up(what)

        await self.service(what).restart()
        await wait_until(is_back, START_TIMEOUT_S, f"{what} back")

    async def fail(self, down_s: float, kills: int, *, accept_older: bool) -> None:
        """Kill the whole host at a kill point. Frontends that stayed up would refuse the epoch of a backup."""
        await self.service(self._leader).kill()
        for service in self.services.values():
            service.keep_down(down_s)
        self._accepts_older, self._doomed_lives = accept_older, kills
        self.neighbour.forget()

    def set_disk_delay(self, delay_s: float) -> None:
        self._disk_delay_s = delay_s
        for name in self.backends:
            if (runtime := self.services[name].runtime) is not None:
                runtime.disk_delay_s = delay_s

    def set_database_unreachable(self, *, is_unreachable: bool, leader_alone: bool) -> None:
        self._is_database_unreachable = is_unreachable
        if self._store is not None:
            self._store.is_unreachable = is_unreachable
        whom = (self._leader,) if leader_alone else self.backends
        self._without_database = whom if is_unreachable else ()
        self.update_database()

    def update_database(self) -> None:
        """After an outage or a partition has begun or ended."""
        if self._database is not None:
            cut_off = (name for name in self.backends if self._world.network.link(name, wl.DATABASE).is_down)
            self._database.unreachable_for = frozenset((*self._without_database, *cut_off))

    # the processes

    def _share(self) -> SharedDatabase:
        directory = self._config.directory
        share_seed(directory, self._world.random("seed").randbytes(SEED_SIZE))
        tables = self._ground.tables or WorldStore(directory / DATABASE, self._world.trace, "database")
        self._ground.plant(tables)
        return SharedDatabase(tables)

    def _backend(self, runtime: WorldRuntime) -> WorldProgram:
        runtime.disk_delay_s = self._disk_delay_s
        self._hosts[runtime.process.name] = runtime.run_on(self.machine)
        self.machine.check_disk()
        if self._doomed_lives:
            self._doomed_lives -= 1
            passed = self._world.random(f"doom {runtime.process.life}").randrange(FIRST_COMMITS)
            runtime.kill_at(KillPoint.AFTER_COMMIT, passed)
        if self._database is not None:
            own = self._own_config(runtime)
            self._world.network.taps.pop((_link(runtime.process.name), 0), None)
            bitcoind, _ = self._ground.chain.client(own.bitcoind.wallet, runtime)
            standby = Standby(own, runtime, [bitcoind], self._hosts[runtime.process.name])
            return _StandbyProgram(runtime, self._database, own, standby, self._take_over)
        store = self._store = self._world.store(runtime.process, self._config.directory / DATABASE)
        if not self._leaderships:
            self._ground.plant(store)
        store.is_unreachable, store.check_disk = self._is_database_unreachable, self.machine.check_disk
        self._world.network.taps[_link(runtime.process.name), 0] = self.neighbour.link
        return self._lead(runtime, store, self._config)

    def _take_over(self, runtime: WorldRuntime, store: LeasedStore) -> "_BackendProgram":
        process = runtime.process
        if not store.is_deposed:  # it may have been paused since
            if process.name != self._leader:
                self._ground.took_over(process.name)
            self._leader = process.name
        process.may_end_with = lambda error: isinstance(error, FatalError) and store.is_deposed
        self._world.network.taps[_link(process.name), 0] = partial(
            FencedLinkTap, self.neighbour, store, self._world.report_violation
        )
        return self._lead(runtime, store, self._own_config(runtime))

    def _own_config(self, runtime: WorldRuntime) -> BackendConfig:
        """Of one backend of a pair."""
        name = runtime.process.name
        return replace(
            self._config,
            data_dir=str(self._config.directory / name),
            database=SHARED,
            link=f"unix:{_link(name)}",
        )

    def _lead(self, runtime: WorldRuntime, store: Store, config: BackendConfig) -> "_BackendProgram":
        # Each epoch raises the base fee a little, so that every restart causes a channel_update that peers
        # must get.
        more_msat = 0 if "base_msat" in self._spec.backend.get("fees", ()) else self._leaderships
        self._leaderships += 1
        fees = replace(config.fees, base_msat=config.fees.base_msat + more_msat)
        config = replace(config, fees=fees, link=f"unix:{_link(runtime.process.name)}")
        client, hints = self._ground.chain.client(config.bitcoind.wallet, runtime, config)
        backend = Backend(runtime, config, client, store, release(), hints, accept_older=self._accepts_older)
        if host := self._hosts[runtime.process.name]:
            backend.host = host
        self._excuse_failed_start(runtime, backend)
        window_bytes = self._world.random("credit").choice(WINDOWS_BYTES)
        backend.limits = replace(backend.limits, session_window_bytes=window_bytes)
        backend.graph_service.chunk_bytes = self._world.random("chunks").choice(CHUNKS_BYTES)
        self.node_id, self.neighbour.node_id = backend.node_id.hex(), backend.node_id
        return _BackendProgram(backend, partial(self._serve, backend, runtime))

    def _serve(self, backend: Backend, runtime: WorldRuntime) -> None:
        self._accepts_older, self._started = False, backend
        self.api.serve(backend, runtime)

    def _excuse_failed_start(self, runtime: WorldRuntime, backend: Backend) -> None:
        """A start that bitcoind answers with errors may end the process; its supervisor tries again."""
        otherwise, chain = runtime.process.may_end_with, self._ground.chain
        failures = chain.failures
        runtime.process.may_end_with = lambda error: (
            otherwise(error)
            or (isinstance(error, Refused) and backend is not self._started and chain.failures > failures)
        )

    def _frontend(self, runtime: WorldRuntime) -> WorldProgram:
        name = runtime.process.name
        config = FrontendConfig(
            id=name,
            listen=self.address,
            backend=tuple(f"unix:{_link(each)}" for each in self.backends),
            max_connections=self._spec.max_connections,
            reconnect_s=RECONNECT_S,
        )
        host = runtime.run_on(self.machine)
        frontend = self.fronts[name] = Frontend(runtime, config, name, release())
        if host is not None:
            frontend.host = frontend.uplink.host = host
        if self._world.random("stutter").random() < STUTTER_SHARE:
            runtime.spawn(_stutter(frontend), "stutter")
        return _FrontendProgram(frontend)

    def _is_over(self, channel_id: bytes) -> bool:
        """Whether the backend has the channel as closed.

        True while the backend is down, since it sends nothing.
        """
        backend = self.api.backend
        record = None if backend is None else backend.channels.by_id.get(ChannelId(channel_id))
        return record is None or record.channel.phase in ENDED


def _link(backend: str) -> str:
    return f"/{backend}/link"


class _BackendProgram:
    """A backend is ready when its API answers."""

    def __init__(self, backend: Backend, serve: Callable[[], None]) -> None:
        self._backend = backend
        self._serve = serve
        self.handed_over = backend.succession.handed_over

    async def start(self) -> None:
        await self._backend.start()
        self._serve()

    async def stop(self) -> None:
        await self._backend.stop()


class _StandbyProgram:
    """`lnnode backend --standby`: ready at once, and starts a backend when it acquires the lease."""

    def __init__(
        self,
        runtime: WorldRuntime,
        database: SharedDatabase,
        config: BackendConfig,
        standby: Standby,
        make: Callable[[WorldRuntime, LeasedStore], _BackendProgram],
    ) -> None:
        self._runtime = runtime
        self._elect = partial(
            leadership.lead,
            config,
            runtime,
            standby=True,
            database=database.of(runtime, config.lease_s),
            candidate=standby,
        )
        self._make = make
        self._backend: _BackendProgram | None = None
        self._waiting: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._waiting = self._runtime.spawn(self._lead(), "standby")

    async def stop(self) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
        if self._backend is not None:
            self._stopping = self._stopping or asyncio.ensure_future(self._backend.stop())
            await self._stopping

    async def _step_down(self, backend: _BackendProgram) -> None:
        """A real one stands by on a new event loop, and this one in a new process."""
        await backend.handed_over.wait()
        await self.stop()
        self._runtime.process.kill()

    async def _lead(self) -> None:
        try:
            store = await self._elect()
            assert isinstance(store, LeasedStore)
            self._backend = self._make(self._runtime, store)
            self._runtime.spawn(self._step_down(self._backend), "handover")
            await self._backend.start()
        except StoreUnavailable:  # a real backend exits too, and is restarted
            self._runtime.process.kill()


class _FrontendProgram:
    """A frontend is ready when its port is open."""

    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend

    async def start(self) -> None:
        await self._frontend.start()
        await self._frontend.listening.wait()

    async def stop(self) -> None:
        await self._frontend.stop()


# Frontends that send a message twice: the link allows it, though ours never do.

STUTTER_SHARE = 0.2  # of worlds
STUTTER_EVERY_S = 0.1


async def _stutter(frontend: Frontend) -> None:
    """Keep resending each session's newest unacknowledged message to the backend."""
    write = place(frontend, "uplink._write")
    while True:
        await asyncio.sleep(STUTTER_EVERY_S)
        for connection in list(frontend.connections.values()):
            if connection.send_window.unacked_bytes and not connection.suspended:
                write(frames.peer(connection.number, *connection.send_window.unacknowledged()[-1]))


# Checks fencing: a backend that has lost its lease must send nothing.


class FencedLinkTap(LinkTap):
    """The conformance tap on a link of a backend that has a standby."""

    def __init__(
        self, neighbour: ConformanceChecker, store: LeasedStore, report_violation: Callable[[str], None]
    ) -> None:
        super().__init__(neighbour)
        self._store = store
        self._report_violation = report_violation

    def heard(self, data: bytes) -> None:
        """Ignores what reaches the backend after it has lost the lease."""
        if not self._store.is_deposed:
            super().heard(data)

    def said(self, data: bytes) -> None:
        if not self._store.is_deposed:
            super().said(data)
        elif (
            not all(_refuses_peer(kind, body) for kind, body in list(self._out.receive(data)))
            and self._store.must_be_silent
        ):
            self._report_violation(
                f"the backend of term {self._store.epoch} speaks to {self._frontend_id or 'a frontend'}, and another one leads"
            )


def _refuses_peer(kind: int, body: bytes) -> bool:
    return kind == frames.CONTROL and isinstance(frames.decode_to_frontend(body), LinkRejected)
