"""Electrum as a process of a test: the simulator's driver, started and given coins."""

import signal

from chain_rpc import JsonRpc
from peers import START_S, Peer
from processes import WHERE
from waiting import until

from lnsim.peers.foreign.electrum import ElectrumDriver

FUNDS_BTC = 1


class ElectrumPeer(ElectrumDriver, Peer):
    def __init__(self, chain: JsonRpc, name: str = "electrum") -> None:
        Peer.__init__(self, chain, name)
        ElectrumDriver.__init__(self, str(WHERE["electrum"]), name, self.child.directory, self.chain_at)

    async def start(self) -> None:
        """With a confirmed coin of the chain's: mines a block."""
        await self.child.start(*await self.command(), **self.environment)

        async def ready() -> bool:
            self.child.check()
            return await self.is_ready()

        await until(ready, START_S, f"{self.name}: its daemon")
        await self.chain.call("sendtoaddress", await self.new_address(), FUNDS_BTC)
        await self.chain.call("generatetoaddress", 1, await self.chain.call("getnewaddress"))
        await until(self.wallet_sat, START_S, f"{self.name}: its coin")

    async def stop(self) -> None:
        await self.child.end(lambda process: process.send_signal(signal.SIGTERM))
        await self.leave()

    async def synced(self, height: int) -> None:
        async def there() -> bool:
            return await self.height() >= height

        await until(there, START_S, f"{self.name}: block {height}")
