"""Eclair's cluster mode on loopback: a backend with a preloaded graph, and `eclair-front` processes."""

import shutil
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

import psutil

from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.process.api_client import CallFailed
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ExternalProgram, Supervisor
from lnsim.process.waiting import all_of
from node.config.addresses import join_address
from node.crypto.hashes import hash256
from node.gossip import raw as gossip
from node.gossip.graph import ChannelAdded, ChannelUpdated, Delta, NodeAnnounced

FRONT_PROGRAM = "eclair-front.sh"
START_S = 600.0  # of several JVMs on a busy machine
SEED_FILE = "node_seed.dat"
TYPE_SIZE = 2  # Eclair stores messages without their type
# It asks bitcoind about each stored channel at a random time of this window, and ours are on no chain.
UNWATCHED = "-Declair.router.watch-spent-window=200d"
# By default a frontend exits if an overloaded backend is silent for a few seconds.
OVERLOAD_TOLERANCE = {"akka.cluster.failure-detector.acceptable-heartbeat-pause": "120s"}
NETWORK_TABLES = """
CREATE TABLE versions (db_name PRIMARY KEY, version);
INSERT INTO versions VALUES ('network', 2);
CREATE TABLE nodes (node_id PRIMARY KEY, data);
CREATE TABLE channels (
    short_channel_id INTEGER PRIMARY KEY, txid, channel_announcement, capacity_sat, channel_update_1, channel_update_2
);
"""
STORE_UPDATE = (
    "UPDATE channels SET channel_update_1 = ? WHERE short_channel_id = ?",
    "UPDATE channels SET channel_update_2 = ? WHERE short_channel_id = ?",
)


class EclairCluster:
    """A standalone node if it has no frontends. `start` it, and `leave` it once its processes are stopped."""

    def __init__(
        self, backend: EclairDriver, front_path: str, frontends: Sequence[str], *, fails_over: bool = False
    ) -> None:
        """`fails_over`: processes notice a dead one as soon as by default, and those that end are restarted."""
        self.frontends = frontends
        self._fails_over = fails_over
        self.backend = backend
        self.processes: dict[str, ExternalProgram] = {}
        self._front_path = front_path
        self._fronts = {name: ReservedPort(LOOPBACK) for name in frontends}
        self._akka = {name: ReservedPort(LOOPBACK) for name in (backend.name, *frontends)}
        fronts = {name: port.number for name, port in self._fronts.items()}
        self._peer_ports = fronts or {backend.name: backend.port}

    @property
    def addresses(self) -> list[str]:
        """Where peers connect. Frontends cannot share a port."""
        return [join_address(LOOPBACK, port) for port in self._peer_ports.values()]

    async def start(self, supervisor: Supervisor, graph: Iterable[Delta], java_options: str) -> None:
        """Raises ProcessFailed, CallFailed."""
        backend = self.backend

        async def start(name: str, argv: Sequence[str]) -> None:
            is_ready = backend.is_ready if name == backend.name else partial(self._listens, name)
            argv = [*argv, *_properties(self._membership(name) if self._fronts else {})]
            child = ExternalProgram(name, argv, supervisor.directory, is_ready, START_S)
            child.environment = {"JAVA_OPTS": java_options}
            self.processes[name] = child
            await supervisor.supervise(child, restart=self._fails_over)

        _store_graph(backend.directory / "regtest" / "network.sqlite", graph)
        await start(backend.name, [*await backend.command(), UNWATCHED])
        await all_of(*(start(name, self._front_command(name)) for name in self._fronts))

    async def leave(self) -> None:
        await self.backend.leave()
        for port in (*self._fronts.values(), *self._akka.values()):
            port.close()

    async def peers_by_frontend(self) -> list[list[str]]:
        """Node ids. The API does not name a peer's frontend, so its socket does. Raises CallFailed."""
        ids = {peer.get("address"): peer["nodeId"] for peer in await self.backend.call("peers")}
        return [[ids[each] for each in self._sockets(name) if each in ids] for name in self._peer_ports]

    async def _listens(self, name: str) -> bool:
        """A frontend binds its port once it has the graph."""
        try:
            return bool(self._sockets(name))
        except CallFailed:
            return False

    def _sockets(self, name: str) -> list[str]:
        """The remote address of each socket at a process's port for peers; empty for the listening one."""
        try:
            sockets = psutil.Process(self.processes[name].pid).net_connections("tcp")
        except psutil.Error as error:
            raise CallFailed(f"{name}: {error}") from error
        own = [each for each in sockets if each.laddr.port == self._peer_ports[name]]
        return [join_address(LOOPBACK, each.raddr.port) if each.raddr else "" for each in own]

    def _front_command(self, name: str) -> list[str]:
        (directory := self.backend.directory.with_name(name)).mkdir()
        shutil.copy(self.backend.directory / SEED_FILE, directory)
        settings = {
            "eclair.datadir": directory,
            "eclair.chain": "regtest",
            "eclair.enable-kamon": "false",
            "eclair.front.priv-key-provider": "seed",
            "eclair.front.pub": self.backend.node_id,
            "eclair.server.binding-ip": LOOPBACK,
            "eclair.server.port": self._peer_ports[name],
        }
        return [self._front_path, *_properties(settings), *self.backend.logging()]

    def _membership(self, name: str) -> dict[str, object]:
        seed = join_address(LOOPBACK, self._akka[self.backend.name].number)
        return {
            "akka.actor.provider": "cluster",
            "akka.actor.creation-timeout": "120s",  # several JVMs start at once
            "akka.extensions.0": "akka.cluster.pubsub.DistributedPubSub",
            "akka.remote.artery.canonical.hostname": LOOPBACK,
            "akka.remote.artery.canonical.port": self._akka[name].number,
            "akka.cluster.seed-nodes.0": f"akka://eclair-node@{seed}",
            **({} if self._fails_over else OVERLOAD_TOLERANCE),
            "akka.cluster.shutdown-after-unsuccessful-join-seed-nodes": "120s",
        }


def _properties(settings: Mapping[str, object]) -> list[str]:
    return [f"-D{name}={value}" for name, value in settings.items()]


def _store_graph(path: Path, graph: Iterable[Delta]) -> None:
    """Eclair has no setting to take gossip without a funding output, but it trusts its own database."""
    path.parent.mkdir()
    with closing(sqlite3.connect(path)) as database, database:
        database.executescript(NETWORK_TABLES)
        for delta in graph:
            match delta:
                case ChannelAdded(raw, capacity_sat):
                    number = gossip.channel_fields(raw).short_channel_id
                    row = number, hash256(raw).hex(), raw[TYPE_SIZE:], capacity_sat
                    database.execute("INSERT INTO channels VALUES (?, ?, ?, ?, NULL, NULL)", row)
                case ChannelUpdated(raw):
                    update = gossip.update_fields(raw)
                    statement = STORE_UPDATE[update.channel_flags & 1]
                    database.execute(statement, (raw[TYPE_SIZE:], update.short_channel_id))
                case NodeAnnounced(raw):
                    node = gossip.node_id(raw), raw[TYPE_SIZE:]
                    database.execute("INSERT INTO nodes VALUES (?, ?)", node)
                case _:
                    raise AssertionError("a generated graph only adds")
