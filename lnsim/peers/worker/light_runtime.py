"""Cheaper runtimes for simulated peers: no fsync, and an in-memory link between frontend and backend.

Such a peer is never killed and restarted, so it needs no durability. Its frontend and backend share a
process, so their link needs no socket. What it sends to the node under test is unchanged.
"""

import asyncio
import sys
from collections.abc import Callable
from itertools import count
from typing import Any, TypeVar

from node.backend.store.sqlite_store import COMMITS, DATABASE, SqliteStore
from node.backend.store.store import Statements, Store
from node.backend.store.tables import META
from node.config.addresses import split_address
from node.config.model import BackendConfig
from node.runtime.runtime import BoundListener, ProtocolFactory, SystemRuntime
from node.runtime.socks import SocksProxy
from node.runtime.tls.mutual import MutualTls

T = TypeVar("T")

DISK = "store"  # the lane in which a node commits
COMMIT_INTERVAL_S = 0.002  # of a busy peer: what comes together meanwhile is signed together, as with a disk


def light_store(config: BackendConfig) -> Store:
    """The node's SQLite store, whose file is complete only once the node has stopped."""
    config.directory.mkdir(parents=True, exist_ok=True)
    return _SingleTransactionStore(config.directory / DATABASE)


class _SingleTransactionStore(SqliteStore):
    """Keeps one transaction open until the node stops, so a row that changes often is written once."""

    has_reader = False

    def _prepare(self) -> None:
        super()._prepare()
        self._db.execute("PRAGMA synchronous=OFF")

    def commit(self, statements: Statements) -> None:
        if not self._db.in_transaction:
            self._db.execute("BEGIN IMMEDIATE")
        for sql, rows in statements:
            self._db.executemany(sql, rows)
        self.commits += 1

    def close(self) -> None:
        if self._db.in_transaction:
            self._db.execute(META.put, (COMMITS, self.position.commits.to_bytes(8, "big")))
            self._db.execute("COMMIT")
        super().close()


class LightRuntime(SystemRuntime):
    """A runtime for one peer, with in-memory Unix sockets that are private to it."""

    def __init__(self, on_failure: Callable[[str, BaseException], None]) -> None:
        super().__init__(on_failure)
        self._places: dict[str, ProtocolFactory] = {}
        self._committed_s = 0.0

    async def run_blocking(self, lane: str, work: Callable[[], T]) -> T:
        if lane != DISK:
            return await super().run_blocking(lane, work)
        wait_s = self._committed_s + COMMIT_INTERVAL_S - self.monotonic()
        await asyncio.sleep(max(0.0, wait_s))
        self._committed_s = self.monotonic()
        return work()

    async def listen(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        share_port: bool = False,
        tls: MutualTls | None = None,
    ) -> BoundListener:
        if split_address(address)[0] != "unix":
            return await super().listen(address, factory, share_port=share_port, tls=tls)
        self._places[address] = factory
        return _InMemoryListener(self._places, address)

    async def connect(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        tls: MutualTls | None = None,
        proxy: SocksProxy | None = None,
    ) -> asyncio.Protocol:
        if split_address(address)[0] != "unix":
            return await super().connect(address, factory, tls=tls, proxy=proxy)
        if address not in self._places:
            raise ConnectionRefusedError(f"{address}: nobody listens")
        near, far = _InMemoryTransport(), _InMemoryTransport()
        near.other, far.other = far, near
        far.begin(self._places[address]())
        protocol = factory()
        near.begin(protocol)
        return protocol


class _InMemoryListener:
    """Implements `node.runtime.runtime.BoundListener`."""

    def __init__(self, places: dict[str, ProtocolFactory], address: str) -> None:
        self.address = address
        self._places = places

    def close(self) -> None:
        self._places.pop(self.address, None)


class _InMemoryTransport(asyncio.Transport):
    """One side of a connection within this process. What is written in one turn of the loop arrives together, in the next."""

    other: "_InMemoryTransport"

    def __init__(self) -> None:
        super().__init__()
        self._protocol: asyncio.Protocol
        self.arrived: list[bytes] = []
        self._closing = False
        self._reads = True

    def begin(self, protocol: asyncio.Protocol) -> None:
        self._protocol = protocol
        protocol.connection_made(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._closing and data:
            self.other.take(bytes(data))

    def take(self, data: bytes) -> None:
        if not self.arrived:
            asyncio.get_running_loop().call_soon(self._deliver)
        self.arrived.append(data)

    def _deliver(self) -> None:
        if self.arrived and self._reads and not self._closing:
            arrived, self.arrived = self.arrived, []
            self._protocol.data_received(b"".join(arrived))

    def pause_reading(self) -> None:
        self._reads = False

    def resume_reading(self) -> None:
        self._reads = True
        asyncio.get_running_loop().call_soon(self._deliver)

    def get_write_buffer_size(self) -> int:
        return sum(map(len, self.other.arrived))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """There is no limit: both ends are in the same process."""

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        """Both ends get `connection_lost`, after the data that was written."""
        if not self._closing:
            loop = asyncio.get_running_loop()
            loop.call_soon(self.other.lose)
            loop.call_soon(self.lose)

    def abort(self) -> None:
        self.close()

    def lose(self) -> None:
        if not self._closing:
            self._deliver()
            self._closing = True
            self._protocol.connection_lost(None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


# Misbehaving peers connect from many hosts: here, from many loopback addresses.

HOSTS = 140  # each in a network of its own, and none that honest peers come from
LOOPBACK = "127."


class MultiAddressRuntime(SystemRuntime):
    """Connects from many different source addresses. Only Linux has more than one on loopback."""

    def __init__(self, on_failure: Callable[[str, BaseException], None]) -> None:
        super().__init__(on_failure)
        self._turns = count()

    async def connect(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        tls: MutualTls | None = None,
        proxy: SocksProxy | None = None,
    ) -> asyncio.Protocol:
        kind, host, port = split_address(address)
        if kind == "unix" or proxy or tls or not host.startswith(LOOPBACK) or sys.platform != "linux":
            return await super().connect(address, factory, tls=tls, proxy=proxy)
        source = f"127.66.{next(self._turns) % HOSTS}.1"
        _, protocol = await asyncio.get_running_loop().create_connection(
            factory, host, port, local_addr=(source, 0)
        )
        return protocol
