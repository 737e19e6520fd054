"""The chain of a world: the embedded one on virtual time, asked by each process through a client that takes its time."""

import asyncio
import random
import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from urllib.parse import unquote

from lnsim.chain.embedded import EmbeddedNode, LocalHints
from lnsim.chain.model import COIN
from lnsim.chain.rpc import answer
from lnsim.chain.rpc.protocol import call
from lnsim.scenario.workloads import HUB
from lnsim.stages.world.bitcoind import FaultyBitcoind
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.world import World
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.bitcoind.client import Bitcoind
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.watch.chain_watcher import Hints

RPC_LATENCY_S = (0.000_2, 0.003)  # each way
MAX_OUTPUTS = 1_000  # of one funding transaction: well below what is standard
MINER = ""
PUBLISHED = re.compile(rb'"(?:sendrawtransaction|submitpackage)", ?"params": ?\[\[?"([0-9a-f]+)"')


class WorldChain:
    """Coins for wallets, and clients for processes."""

    def __init__(self, world: World, blocks: int) -> None:
        """`blocks` beyond the first hundred are coins of 50 BTC that can be given away."""
        self.node = EmbeddedNode(world.now, datadir=world.directory, blocks=blocks)
        self.on_publish: Callable[[str, bytes], None] = lambda *_: None  # whose wallet, and the transaction
        self.bitcoind = FaultyBitcoind(self.node, HUB, world.random("bitcoind faults"))  # of the hub
        self.sender: str | None = None  # whose call is being answered
        self._world = world

    def endow(self, wallets: dict[str, tuple[int, int]]) -> None:
        """A wallet for each name, with so many coins of so many sat; in the next block."""
        outputs = []
        for name, (coins, sat) in wallets.items():
            self.node.wallets.create(name)
            session = self.node.session(name)
            outputs += [(call(session, "getnewaddress", []), str(Decimal(sat) / COIN)) for _ in range(coins)]
        for start in range(0, len(outputs), MAX_OUTPUTS):
            amounts = dict(outputs[start : start + MAX_OUTPUTS])
            call(self.node.session(MINER), "sendmany", ["", amounts])
        self.node.mine(1)

    def client(self, wallet: str, runtime: WorldRuntime) -> tuple[ChainClient, Hints]:
        """The production client and its notices, both gone with the process."""
        line = _Line(
            partial(self._answer, wallet),
            runtime,
            self._world.random(f"chain {wallet} {runtime.process.life}"),
            partial(self.on_publish, wallet),
        )
        hints = self.node.hints()
        runtime.process.detach.append(hints.close)
        return Bitcoind(BitcoindRpc(line, lambda: ("", ""), wallet=wallet)), _Notices(
            hints, self.bitcoind
        ) if wallet == HUB else hints

    def _answer(self, caller: str, body: bytes, wallet: str | None) -> tuple[int, bytes]:
        self.sender = caller
        try:
            return (
                self.bitcoind.answer(body, wallet)
                if caller == HUB
                else answer(body, self.node.session(wallet))
            )
        finally:
            self.sender = None

    def close(self) -> None:
        self.node.close()


class _Notices:
    """ZMQ of a bitcoind that may be down: what happens meanwhile is never told."""

    def __init__(self, hints: LocalHints, bitcoind: FaultyBitcoind) -> None:
        self._hints = hints
        self._bitcoind = bitcoind

    async def next(self) -> bytes | None:
        while True:
            hint = await self._hints.next()
            if not self._bitcoind.is_down:
                return hint

    def close(self) -> None:
        self._hints.close()


class _Line:
    """A connection to the chain's server: requests and answers are on their way for a while."""

    def __init__(
        self,
        answer: Callable[[bytes, str | None], tuple[int, bytes]],
        runtime: WorldRuntime,
        chance: random.Random,
        published: Callable[[bytes], None],
    ) -> None:
        self._answer = answer
        self._process = runtime.process
        self._random = chance
        self._published = published

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        for tx in PUBLISHED.findall(body):
            self._published(bytes.fromhex(tx.decode()))
        await asyncio.sleep(self._random.uniform(*RPC_LATENCY_S))
        if self._process.is_over:
            raise asyncio.CancelledError
        _, _, name = path.partition("/wallet/")
        answered = self._answer(body, unquote(name) if path != "/" else None)
        await asyncio.sleep(self._random.uniform(*RPC_LATENCY_S))
        return answered
