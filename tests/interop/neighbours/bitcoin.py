"""The chain that all neighbours share: a real bitcoind where there is one, else `lnsim chain`."""

import asyncio
import json
import signal
from collections.abc import Awaitable, Callable
from typing import Self

from chain_rpc import JsonRpc, RpcFailed
from ports import HOST, free_port
from processes import Child
from programs import find, ours
from waiting import until

from lnsim.peers.foreign.bitcoind import cli_for, command
from lnsim.peers.foreign.driver import BitcoindAccess

USER, PASSWORD = "alice", "secret"
START_S = 30
MEMPOOL_S = 60
FIRST_BLOCKS = 110
COINS = 10  # for each wallet, so that several channels can be funded from confirmed ones
COIN_BTC = 1


class Bitcoin:
    """`async with Bitcoin() as chain`: a process with RPC and ZMQ, and a miner's wallet with coins."""

    def __init__(self, *options: str, embedded: bool = False) -> None:
        """`options` are a real bitcoind's."""
        self.bitcoind = None if embedded else find("bitcoind")
        self.options = options
        self.child = Child("bitcoin")
        self.port, self.zmq_blocks, self.zmq_transactions = free_port(), free_port(), free_port()
        self.url = f"http://{HOST}:{self.port}"
        self.rpc = JsonRpc(f"{self.url}/wallet/miner", USER, PASSWORD)
        self.name = "bitcoind" if self.bitcoind else "lnsim chain"
        self.place = BitcoindAccess(
            port=self.port,
            user=USER,
            password=PASSWORD,
            zmq_blocks=f"tcp://{HOST}:{self.zmq_blocks}",
            zmq_transactions=f"tcp://{HOST}:{self.zmq_transactions}",
            cli=cli_for(self.bitcoind),
        )

    async def __aenter__(self) -> Self:
        try:
            await self._start()
            await self.rpc.call("createwallet", "miner")
            await self.mine(FIRST_BLOCKS)
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.child.end(lambda process: process.send_signal(signal.SIGTERM))

    async def _start(self) -> None:
        await self.child.start(*(self._core() if self.bitcoind else self._embedded()))
        await until(self._answers, START_S, f"{self.name} answers")

    async def restart(self) -> None:
        """It keeps its blocks, and forgets which wallets were loaded."""
        if self.bitcoind:
            self.child.process.send_signal(signal.SIGTERM)
            await asyncio.wait_for(self.child.process.wait(), START_S)
            await self._start()
        else:
            await self.rpc.call("restart")
        await self.rpc.call("loadwallet", "miner")

    def _core(self) -> list[str]:
        return [*command(self.bitcoind, self.child.directory, self.place), *self.options]

    def _embedded(self) -> list[str]:
        return [
            *(ours("lnsim"), "chain", "--datadir", str(self.child.directory)),
            *("--rpc-port", str(self.port), "--rpcuser", USER, "--rpcpassword", PASSWORD),
            *("--zmq-port", str(self.zmq_blocks), "--zmq-tx-port", str(self.zmq_transactions)),
        ]

    async def _answers(self) -> bool:
        self.child.check()
        try:
            await self.rpc.call("getblockcount")
        except (OSError, RpcFailed):
            return False
        return True

    async def height(self) -> int:
        return await self.rpc.call("getblockcount")

    async def mine(self, blocks: int = 1, *synced) -> None:
        """Make blocks of what the mempool holds, and wait until these nodes have seen them."""
        await self.rpc.call("generatetoaddress", blocks, await self.rpc.call("getnewaddress"))
        height = await self.height()
        await asyncio.gather(*(node.synced(height) for node in synced))

    async def reorganise(self, blocks: int, *synced) -> None:
        """The last blocks are undone, and one more is made of what they held."""
        first = await self.rpc.call("getblockhash", await self.height() - blocks + 1)
        await self.rpc.call("invalidateblock", first)
        await self.mine(blocks + 1, *synced)

    async def mine_until(
        self, done: Callable[[], Awaitable], timeout_s: float, what: str, *synced, step: int = 1
    ):
        """So many blocks after another, all seen by these nodes, until it is so."""

        async def block() -> object:
            if value := await done():
                return value
            await self.mine(step, *synced)
            return await done()

        return await until(block, timeout_s, what)

    async def mempool(self, transactions: int = 1) -> list[str]:
        """The ids of what waits to be mined, once it is at least so many transactions."""

        async def waiting() -> list[str] | None:
            known = await self.rpc.call("getrawmempool")
            return known if len(known) >= transactions else None

        return await until(waiting, MEMPOOL_S, f"{transactions} transactions in the mempool")

    async def pay(self, *addresses: str) -> None:
        """Coins for each, in a block."""
        for address in addresses:
            await self.rpc.call("sendtoaddress", address, COIN_BTC)
        await self.mine(1)

    async def wallet(self, name: str) -> dict[str, str]:
        """A new wallet with coins, as our configuration names it."""
        await self.rpc.call("createwallet", name)
        own = JsonRpc(f"{self.url}/wallet/{name}", USER, PASSWORD)
        await self.pay(*[await own.call("getnewaddress", "", "bech32") for _ in range(COINS)])
        place = {"url": self.url, "user": USER, "password": PASSWORD, "wallet": name}
        return {**place, "zmq": f"tcp://{HOST}:{self.zmq_blocks}"}

    def __repr__(self) -> str:
        return json.dumps({"chain": self.name, "url": self.url})
