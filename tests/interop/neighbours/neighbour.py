"""A real neighbour as a process of its own, on the chain that all share; the simulator's driver of its kind commands it."""

import signal
from typing import Any

import pytest
from bitcoin import Bitcoin
from processes import Child
from programs import VARIABLES, find
from waiting import until

from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.driver import COINS, NodeDriver
from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.peers.foreign.lnd import Lnd
from lnsim.peers.foreign.native_ldk import LdkNodeDriver

SYNC_S = 240  # Core Lightning starts two processes for a block
NEIGHBOURS = {"lnd": Lnd, "core-lightning": CoreLightningDriver, "eclair": EclairDriver}
KINDS = {
    **NEIGHBOURS,
    "ldk-node": LdkNodeDriver,
}  # it does not show its HTLCs, which the general stories ask for


def needs(*names: str):
    """A mark that skips before anything starts where one of these neighbours' programs is missing."""
    missing = [program for name in names if find(program := KINDS[name].program) is None]
    why = "; ".join(f"{program} is neither in PATH nor named by {VARIABLES[program]}" for program in missing)
    return pytest.mark.skipif(bool(missing), reason=why)


def installed(*names: str):
    """The parameters of a story with these neighbours."""
    return pytest.param(*names, marks=needs(*names))


class Neighbour:
    """`async with Neighbour(Lnd, chain, "lnd") as friend`; whatever its driver can be told, it can be told here."""

    def __init__(self, kind: type[NodeDriver], bitcoin: Bitcoin, name: str, *settings: str) -> None:
        self.bitcoin = bitcoin
        self.child = Child(name)
        self.driver = kind(find(kind.program), name, self.child.directory, bitcoin.place)
        self.driver.settings = settings

    def __getattr__(self, name: str) -> Any:
        return getattr(self.driver, name)

    async def __aenter__(self):
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.stop()

    @property
    def address(self) -> str:
        return f"{self.node_id}@{self.host}:{self.port}"

    async def start(self) -> None:
        await self.child.start(*await self.driver.command(), **self.driver.environment)
        await until(self._ready, self.driver.start_s, f"{self.name} is ready")

    async def _ready(self) -> bool:
        self.child.check()
        return await self.driver.is_ready()

    async def stop(self) -> None:
        await self.child.end(lambda process: process.send_signal(signal.SIGTERM))
        await self.driver.leave()

    async def synced(self, height: int) -> None:
        """Until it has seen the block of that height."""

        async def there() -> bool:
            return await self.driver.height() >= height

        await until(there, SYNC_S, f"{self.name}: block {height}")

    async def fund(self) -> None:
        """Coins for its wallet, confirmed."""
        await self.bitcoin.pay(*[await self.driver.new_address() for _ in range(COINS)])
        await self.synced(await self.bitcoin.height())

        async def there() -> bool:
            return await self.driver.wallet_sat() > 0

        await until(there, SYNC_S, f"{self.name}: its coins")

    async def graph_size(self) -> int:
        """Directed edges of the public graph that it would use."""
        return sum(sum(edge.updates) for edge in await self.driver.edges())
