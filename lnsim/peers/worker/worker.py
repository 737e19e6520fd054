"""A worker: hosts many simulated peers, full nodes and swarms of light ones, and runs commands by name.

The same object runs in its own process (cluster mode), in a deterministic simulation (world mode) or in an
actor on another machine. It does all I/O through its runtimes, and reads the time from the running loop.
"""

import asyncio
import inspect
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.swarm import LocalSwarm, SwarmConfig
from lnsim.peers.worker.breaching_peer import BreachingPeer
from lnsim.peers.worker.fast_path import FastPathPeer
from lnsim.peers.worker.habits import PeerQuirks
from lnsim.peers.worker.htlc_attacker import HtlcAttack, HtlcAttacker
from lnsim.peers.worker.latency import with_latency
from lnsim.peers.worker.message_trap import MessageTrap
from lnsim.peers.worker.prepared_payments import PreparedPayer
from lnsim.peers.worker.unchecked import UncheckedRequests
from lnsim.process.api_client import CallFailed
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.backend.link.session import Session
from node.backend.store.store import Store
from node.config.model import BackendConfig, StandaloneConfig
from node.errors import Refused
from node.runtime.runtime import Runtime
from node.standalone import StandaloneNode, open_store
from node.wire.ids import NodeId

if TYPE_CHECKING:
    from node.runtime.http.server import HttpServer

WORKER = ""  # the target that is the worker itself
RUNTIME = "worker"  # the name under which the worker asks for a runtime of its own
WATCH_INTERVAL_S = 0.05  # how exactly a reconnection is timed
PAYING = frozenset({"pay", "payoffer", "keysend", "send"})
BY_COURIER = frozenset({"prepare", "send", "offer"})
CHEATING = frozenset({"remember", "may_cheat", "cheat", "revoked", "commitments", "htlc_timeouts"})
TRAPPING = frozenset(name for name in vars(MessageTrap) if not name.startswith("_"))
SILENCE = frozenset({"fall_silent", "speak_again"})
HABITS = frozenset(name for name in vars(PeerQuirks) if not name.startswith("_"))
UNCHECKED = frozenset(name for name in vars(UncheckedRequests) if not name.startswith("_"))
EXPRESS = frozenset({"begin_express", "end_express"})

Arguments = Mapping[str, Any]
RuntimeFactory = Callable[[str], Runtime]
ChainFactory = Callable[[str], tuple[ChainClient, ChainNotifications | None]]


class StartNode(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    config: StandaloneConfig
    latency_s: float = 0.0


class StartSwarm(Struct, frozen=True, forbid_unknown_fields=True):
    group: str
    seed: str  # of this part of the group: no two parts draw the same
    config: SwarmConfig
    latency_s: float = 0.0


class PeerWorker:
    """Its interface is `call`. The target is the worker (""), a node's name or a group's name.

    The worker's own commands: `start_node {name, config}` -> {node_id, listen}; `start_swarm {group, seed, config}`;
    `stop_node {name}`; `is_running {name}`; `restart_node {name}`; `serve_api {name}` -> its address;
    `watch {hub_id}`; `stats` -> {nodes, swarms: {group: its stats}, snapshot: what was measured so far}.
    A node takes the commands of its API, `prepare`/`send`/`offer` (`lnsim.peers.worker.prepared_payments`),
    `remember`/`cheat`/`revoked` (`lnsim.peers.worker.breaching_peer`), `contest` (`lnsim.peers.worker.htlc_attacker`), `fall_silent`/`speak_again`,
    those of `lnsim.peers.worker.habits`, `lnsim.peers.worker.message_trap` and `lnsim.peers.worker.unchecked`, and
    `begin_express {node_id, address}`/`express_commitments`/`end_express` (`lnsim.peers.worker.fast_path`); payments come back with `latency_ms`. A group
    takes the commands of `lnsim.peers.swarm.swarm.LocalSwarm`.
    """

    def __init__(
        self,
        runtime: RuntimeFactory,
        chain: ChainFactory | None = None,
        store: Callable[[BackendConfig], Store] = open_store,
    ) -> None:
        """`runtime` and `chain` are factories by peer name.

        Without `chain`, a node uses its configured bitcoind.
        """
        began_s = asyncio.get_running_loop().time()
        self._runtime = runtime
        self._chain = chain
        self._store = store
        self._recorder = MetricsRecorder(lambda: asyncio.get_running_loop().time() - began_s)
        self._nodes: dict[str, StandaloneNode] = {}
        self._started: dict[str, StartNode] = {}
        self._couriers: dict[str, PreparedPayer] = {}
        self._expresses: dict[str, FastPathPeer] = {}
        self._cheaters: dict[str, BreachingPeer] = {}
        self._habits: dict[str, PeerQuirks] = {}
        self._traps: dict[str, MessageTrap] = {}
        self._silences = Counter[str]()
        self._swarms: dict[str, LocalSwarm] = {}
        self._apis: dict[str, HttpServer] = {}
        self._stop_watchers: dict[str, asyncio.Task[None]] = {}
        self._stopping = asyncio.Lock()
        self._watch: asyncio.Task[None] | None = None

    async def call(self, target: str, name: str, arguments: Arguments) -> Any:
        """The command's answer, as plain data. Raises CallFailed if it is refused or fails."""
        try:
            return await self._call(target, name, arguments)
        except (Refused, msgspec.ValidationError, TypeError, TimeoutError, OSError) as error:
            who = f"{target}: " if target else ""
            code = error.error_code if isinstance(error, Refused) else ""
            raise CallFailed(f"{who}{name}: {str(error) or type(error).__name__}", error_code=code) from error

    @property
    def nodes(self) -> Mapping[str, StandaloneNode]:
        """The nodes by name, for callers in the same process."""
        return self._nodes

    async def stop(self) -> None:
        """Stop all peers gracefully."""
        if self._watch is not None:
            self._watch.cancel()
        async with self._stopping:
            for watcher in self._stop_watchers.values():
                watcher.cancel()
        await asyncio.gather(*(swarm.stop() for swarm in self._swarms.values()))
        await asyncio.gather(*(self._apis[name].stop() for name in self._apis.keys() & self._nodes.keys()))
        await asyncio.gather(*(node.stop() for node in self._nodes.values()))

    async def _call(self, target: str, name: str, arguments: Arguments) -> Any:
        if target == WORKER:
            return await self._own(name, arguments)
        if target in self._nodes and name == "stop":
            await self._stop_node(target)
            return {}
        if target in self._nodes:
            return await self._node_call(target, name, arguments)
        if target in self._swarms:
            return await self._swarms[target].call(name, dict(arguments))
        raise Refused("nobody of that name is here")

    async def _own(self, name: str, arguments: Arguments) -> Any:
        match name:
            case "start_node":
                return await self._start_node(msgspec.convert(arguments, StartNode))
            case "stop_node":
                return await self._stop_node(arguments["name"])
            case "is_running":
                async with self._stopping:
                    node = self._nodes.get(arguments["name"])
                    return node is not None and not node.backend.stop_requested.is_set()
            case "restart_node":
                return await self._restart_node(arguments["name"])
            case "serve_api":
                name = arguments["name"]
                return (self._apis.get(name) or await self._serve_api(name)).address
            case "start_swarm":
                return self._start_swarm(msgspec.convert(arguments, StartSwarm))
            case "watch":
                return self._start_watch(bytes.fromhex(arguments["hub_id"]))
            case "stats":
                return await self._stats()
            case _:
                raise Refused("no such command")

    async def _start_node(self, start: StartNode) -> dict[str, str]:
        self._check_name(start.name)
        node = await self._begin(start)
        self._started[start.name] = replace(start, config=replace(start.config, listen=node.listen_address))
        return {"node_id": node.node_id.hex(), "listen": node.listen_address}

    async def _stop_node(self, name: str) -> None:
        async with self._stopping:
            watcher = self._stop_watchers.pop(name, None)
            if watcher is not None and watcher is not asyncio.current_task():
                watcher.cancel()
            if name not in self._nodes:
                return
            if name in self._apis:
                await self._apis[name].stop()
            await self._nodes.pop(name).stop()

    async def _stop_on_request(self, name: str) -> None:
        """The API's `stop` only sets an event, for which a node's own process would wait."""
        await self._nodes[name].backend.stop_requested.wait()
        await self._stop_node(name)

    async def _restart_node(self, name: str) -> None:
        await self._stop_node(name)  # a requested stop may be under way
        await self.revive(name)
        if name in self._apis:
            await self._serve_api(name)

    async def _serve_api(self, name: str) -> "HttpServer":
        from node.backend.api.server import ApiServer  # noqa: PLC0415 - few runs need it
        from node.runtime.http.server import HttpServer  # noqa: PLC0415 - likewise

        address = self._started[name].config.backend.api_address
        server = self._apis[name] = HttpServer(ApiServer(self._nodes[name].commands, "").application, address)
        await server.start()
        self._stop_watchers[name] = asyncio.create_task(self._stop_on_request(name))
        return server

    async def revive(self, name: str) -> None:
        """Restart a stopped or killed node at its old address.

        After a kill, the caller supplies a new runtime.
        """
        self._cheaters.pop(name, None)
        self._habits.pop(name, None)
        self._traps.pop(name, None)
        self._silences.pop(name, None)
        await self._begin(self._started[name])

    async def _begin(self, start: StartNode) -> StandaloneNode:
        client, hints = self._chain(start.name) if self._chain else (None, None)
        runtime = with_latency(self._runtime(start.name), start.latency_s)
        node = StandaloneNode(start.config, runtime, client, hints, opened=self._store)
        self._nodes[start.name] = node
        self._couriers[start.name] = PreparedPayer(node.backend)
        await node.start()
        return node

    def _start_swarm(self, start: StartSwarm) -> None:
        self._check_name(start.group)
        runtime = with_latency(self._runtime(start.group), start.latency_s)
        runtime.random.seed(start.seed)
        self._swarms[start.group] = LocalSwarm(runtime, start.group, start.config, self._recorder)

    def _check_name(self, name: str) -> None:
        if name == WORKER or name in self._nodes or name in self._swarms:
            raise Refused(f'"{name}" is taken')

    async def _node_call(self, target: str, name: str, arguments: Arguments) -> Any:
        commands, loop = self._nodes[target].commands, asyncio.get_running_loop()
        if name in CHEATING:
            cheater = self._cheaters.setdefault(target, BreachingPeer(self._nodes[target].backend))
            return await cheater.cheat() if name == "cheat" else getattr(cheater, name)(**arguments)
        if name in TRAPPING:
            if target not in self._traps:
                self._traps[target] = MessageTrap(self._nodes[target].backend)
            return await getattr(self._traps[target], name)(**arguments)
        if name == "contest":
            return await HtlcAttacker(
                self._nodes[target].backend, msgspec.convert(arguments, HtlcAttack)
            ).run()
        if name in HABITS:
            if target not in self._habits:
                self._habits[target] = PeerQuirks(self._nodes[target].backend)
            return await getattr(self._habits[target], name)(**arguments)
        if name in UNCHECKED:
            return await getattr(UncheckedRequests(self._nodes[target].backend), name)(**arguments)
        if name in SILENCE:
            return await self._silence(target, begins=name == "fall_silent")
        if name == "express_commitments":
            return self._expresses[target].commitments()
        if name in EXPRESS:
            return await self._express(target, **arguments)
        began_s = loop.time()
        called = self._couriers[target] if name in BY_COURIER else commands
        command = None if name.startswith("_") else getattr(called, name, None)
        if not inspect.iscoroutinefunction(command):
            raise Refused("no such command")
        result = await command(**typed(command, arguments))
        if name in PAYING:
            result = {**result, "latency_ms": (loop.time() - began_s) * 1_000}
        return result

    async def _silence(self, target: str, *, begins: bool) -> None:
        """Stop or restart a node's frontend; its backend still follows the chain.

        Overlapping silences nest.
        """
        frontend, before = self._nodes[target].frontend, self._silences[target]
        self._silences[target] = before + 1 if begins else max(0, before - 1)
        if begins and before == 0:
            await frontend.stop()
        elif not begins and before == 1:
            await frontend.start()

    async def _express(self, target: str, node_id: str = "", address: str = "") -> None:
        """Begin the fast path if there is an address, or else end it."""
        node = self._nodes[target]
        if address:
            await node.frontend.stop()
            await node.backend.journal.settled()
            express = FastPathPeer(node.backend, self._couriers[target], NodeId(bytes.fromhex(node_id)))
            await express.begin(address)
            self._expresses[target] = express
        else:
            await self._expresses.pop(target).end()
            await node.frontend.start()

    def _start_watch(self, hub_id: bytes) -> None:
        if self._watch is None:
            self._watch = self._runtime(RUNTIME).spawn(self._watch_sessions(hub_id), "watch sessions")

    async def _watch_sessions(self, hub_id: bytes) -> None:
        """Time each node's reconnections to the hub: from the last poll with a session to the first with the next."""
        loop = asyncio.get_running_loop()
        held: dict[str, tuple[Session, float]] = {}
        while True:
            now_s = loop.time()
            for name, node in self._nodes.items():
                session = node.backend.switchboard.session_of(NodeId(hub_id))
                if session is None:
                    continue
                before, seen_s = held.get(name, (session, now_s))
                if before is not session:
                    self._recorder.observe("reconnect", now_s - seen_s)
                held[name] = session, now_s
            await asyncio.sleep(WATCH_INTERVAL_S)

    async def _stats(self) -> dict[str, Any]:
        return {
            "nodes": len(self._nodes),
            "swarms": {group: await swarm.stats() for group, swarm in self._swarms.items()},
            "snapshot": self._recorder.snapshot().to_plain(),
        }


def typed(command: Callable[..., Any], arguments: Arguments) -> Arguments:
    """Lists and maps of plain data as the types that the command declares, as the HTTP API does. Raises ValidationError."""
    declared = command.__annotations__
    return {
        name: msgspec.convert(value, declared[name])
        if isinstance(value, list | dict) and name in declared
        else value
        for name, value in arguments.items()
    }
