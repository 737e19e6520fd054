"""The chain of a deterministic simulation: the embedded one, with RPC latency and injectable faults."""

import asyncio
import random
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from decimal import Decimal
from functools import partial
from typing import Protocol
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from lnsim.chain.chain import RegtestChain
from lnsim.chain.embedded import EmbeddedBitcoind, LocalNotifications
from lnsim.chain.larger_mempool import UnlimitedMempoolChain
from lnsim.chain.model import COIN
from lnsim.chain.rpc import RpcContext, answer
from lnsim.chain.rpc.errors import MISC, WALLET_NOT_FOUND
from lnsim.chain.rpc.protocol import call
from lnsim.chain.wallet import EmbeddedWallet
from lnsim.scenario.workloads import BITCOIND, HUB
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.transport import NetworkPath
from lnsim.stages.world.world import World
from node.backend.chain.bitcoind.bitcoinds import Bitcoinds
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.bitcoind.source import Server
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.config.model import BackendConfig

# The hub's bitcoind, modelled as its connection to the shared chain. It can fail calls, restart and lose its
# wallet.

METHOD = re.compile(rb'"method": ?"(\w+)"')
NO_WALLET = "\0"  # a name that no wallet has
WORK_QUEUE_FULL = 503
PASSPHRASE = "lnsim"  # noqa: S105 - of a simulated wallet


class FaultyBitcoind:
    """A bitcoind with injectable faults. They may overlap: each lasts until the last of its kind ends."""

    def __init__(
        self, node: EmbeddedBitcoind, wallet: str, chance: random.Random, chain: RegtestChain | None = None
    ) -> None:
        """`chain`: given if this bitcoind has a mempool of its own."""
        self.chain = chain or node.chain
        self.failures = 0  # calls that a fault has failed
        self._node = node
        self._wallet = wallet
        self._chance = chance
        self._errors: list[tuple[float, Collection[str]]] = []
        self._active: Counter[str] = Counter()

    @property
    def is_down(self) -> bool:
        return self._active["down"] > 0

    @property
    def is_frozen(self) -> bool:
        return self._active["frozen"] > 0

    @property
    def is_faulty(self) -> bool:
        return bool(self._errors) or self._active.total() > 0

    @contextmanager
    def rpc_errors(self, share: float, methods: Collection[str]) -> Iterator[None]:
        self._errors.append((share, methods))
        try:
            yield
        finally:
            self._errors.remove((share, methods))

    @contextmanager
    def down(self, *, freezes: bool = False) -> Iterator[None]:
        """Stop or freeze it for the duration of the block. The mempool is the network's, and survives."""
        if not freezes:
            self._unload()
        with self._while("frozen" if freezes else "down"):
            yield

    @contextmanager
    def wallet_fault(self, how: str) -> Iterator[None]:
        wallet = self.load_wallet()
        if how == "locked":
            wallet.passphrase = PASSPHRASE
        else:
            self._unload()
        try:
            with self._while(how):
                yield
        finally:
            if not self._active["locked"]:
                wallet.passphrase = None

    def load_wallet(self) -> EmbeddedWallet:
        wallets = self._node.wallets
        return wallets.loaded.get(self._wallet) or wallets.load(self._wallet)

    def answer(self, body: bytes, wallet: str | None) -> tuple[int, bytes]:
        """As `lnsim.chain.rpc.answer`. Raises ConnectionError."""
        if not self.is_faulty:
            return answer(body, self._session(wallet, disablewallet=self._wallet == NO_WALLET))
        if self.is_down:
            self.failures += 1
            raise ConnectionRefusedError("connection refused")
        methods = {name.decode() for name in METHOD.findall(body)}
        if self._active["missing"]:
            if "loadwallet" in methods:
                self.failures += 1
                return _error(body, WALLET_NOT_FOUND, "Wallet file verification failed. Path does not exist.")
            wallet = NO_WALLET
        shares = [share for share, only in self._errors if not only or methods.intersection(only)]
        if self._chance.random() >= max(shares, default=0.0):
            return answer(body, self._session(wallet))
        self.failures += 1
        match self._chance.choice(("error", "error", "busy", "unanswered")):
            case "error":
                return _error(body, MISC, "injected by lnsim")
            case "busy":
                return WORK_QUEUE_FULL, b"Work queue depth exceeded"
            case _:
                answer(body, self._session(wallet))
                raise ConnectionResetError("connection reset")

    def _session(self, wallet: str | None, *, disablewallet: bool = False) -> RpcContext:
        return replace(self._node.session(wallet, disablewallet=disablewallet), chain=self.chain)

    def _unload(self) -> None:
        if self._wallet in self._node.wallets.loaded:
            self._node.wallets.unload(self._wallet)

    @contextmanager
    def _while(self, fault: str) -> Iterator[None]:
        self._active[fault] += 1
        try:
            yield
        finally:
            self._active[fault] -= 1


def _error(body: bytes, code: int, message: str) -> tuple[int, bytes]:
    """A JSON-RPC error response for the call, or for each call of a batch."""
    request = msgspec.json.decode(body)
    failure = {"result": None, "error": {"code": code, "message": message}}
    if isinstance(request, list):
        return 200, msgspec.json.encode([failure | {"id": each["id"]} for each in request])
    return 500, msgspec.json.encode(failure | {"id": request["id"]})


RPC_LATENCY_S = (0.000_2, 0.003)  # each way
MAX_OUTPUTS = 1_000  # of one funding transaction: well below what is standard
THAW_POLL_S = 0.1
MINER = ""
PUBLISHED = re.compile(rb'"(?:sendrawtransaction|submitpackage)", ?"params": ?\[\[?"([0-9a-f]+)"')


class ClusterChain(Protocol):
    """What a simulated cluster or tower needs of its chain."""

    @property
    def height(self) -> int: ...

    @property
    def failures(self) -> int: ...

    def is_confirmed(self, txid: bytes) -> bool: ...

    def client(
        self, wallet: str, runtime: WorldRuntime, config: BackendConfig | None = None
    ) -> tuple[ChainClient, ChainNotifications]: ...


class WorldChain:
    """Funds the wallets, and makes a chain client for each process."""

    def __init__(self, world: World, blocks: int, bitcoinds: int = 1, *, evicts: bool = False) -> None:
        """`blocks`: the initial height.

        Each block beyond the first hundred gives 50 BTC to fund wallets with.

        If the network's mempool `evicts`, the hub's fallback bitcoinds have a larger one.
        """
        self.node = EmbeddedBitcoind(world.now, datadir=world.directory, blocks=blocks)
        self.on_publish: Callable[[str, bytes], None] = lambda *_: None  # whose wallet, and the transaction
        self.bitcoind = FaultyBitcoind(self.node, HUB, world.random("bitcoind faults"))  # of the hub
        larger = UnlimitedMempoolChain(self.node.chain) if evicts and bitcoinds > 1 else None
        fallbacks = (
            FaultyBitcoind(self.node, NO_WALLET, world.random(f"fallback {n}"), larger)
            for n in range(1, bitcoinds)
        )
        self.bitcoinds = [self.bitcoind, *fallbacks]
        self.sender: str | None = None  # whose call is being answered
        self._world = world

    @property
    def failures(self) -> int:
        """Calls of the hub that a fault has failed."""
        return sum(each.failures for each in self.bitcoinds)

    @property
    def height(self) -> int:
        return self.node.chain.height

    def is_confirmed(self, txid: bytes) -> bool:
        return txid in self.node.chain.ledger.index

    def endow(self, wallets: dict[str, tuple[int, int]]) -> None:
        """Create a wallet for each name, with this many UTXOs of this size, in the next block."""
        outputs = []
        for name, (coins, sat) in wallets.items():
            self.node.wallets.create(name)
            session = self.node.session(name)
            outputs += [(call(session, "getnewaddress", []), str(Decimal(sat) / COIN)) for _ in range(coins)]
        for start in range(0, len(outputs), MAX_OUTPUTS):
            amounts = dict(outputs[start : start + MAX_OUTPUTS])
            call(self.node.session(MINER), "sendmany", ["", amounts])
        self.node.mine(1)

    def client(
        self, wallet: str, runtime: WorldRuntime, config: BackendConfig | None = None
    ) -> tuple[ChainClient, ChainNotifications]:
        """The production chain client and its notifications. Both end with the process."""
        if wallet == HUB and config is not None and len(self.bitcoinds) > 1:
            servers = [
                Server(f"bitcoind{n + 1}", *self._connect(wallet, runtime, n))
                for n in range(len(self.bitcoinds))
            ]
            several = Bitcoinds(runtime, config, servers)
            return several, several
        return self._connect(wallet, runtime, 0)

    def _connect(
        self, wallet: str, runtime: WorldRuntime, index: int
    ) -> tuple[BitcoindClient, ChainNotifications]:
        bitcoind = self.bitcoinds[index] if wallet == HUB else None
        chance = self._world.random(f"chain {wallet} {runtime.process.life}{'+' * index}")
        line = _DelayedRpcTransport(
            partial(self._answer, wallet, bitcoind),
            runtime,
            chance,
            partial(self.on_publish, wallet),
            bitcoind,
        )
        hints = self.node.hints() if bitcoind is None else LocalNotifications(bitcoind.chain)
        runtime.process.detach.append(hints.close)
        client = BitcoindClient(BitcoindRpc(line, lambda: ("", ""), wallet=wallet))
        return client, hints if bitcoind is None else _LossyNotifications(
            hints, bitcoind, runtime.path_to(BITCOIND)
        )

    def _answer(
        self, caller: str, bitcoind: FaultyBitcoind | None, body: bytes, wallet: str | None
    ) -> tuple[int, bytes]:
        self.sender = caller
        try:
            return (
                answer(body, self.node.session(wallet)) if bitcoind is None else bitcoind.answer(body, wallet)
            )
        finally:
            self.sender = None

    def close(self) -> None:
        self.node.close()


class _LossyNotifications:
    """The ZMQ of a bitcoind that may be down. Notifications of that time are lost."""

    def __init__(self, hints: LocalNotifications, bitcoind: FaultyBitcoind, path: NetworkPath) -> None:
        self._path = path
        self._hints = hints
        self._bitcoind = bitcoind

    async def next(self) -> bytes | None:
        while True:
            hint = await self._hints.next()
            if not (self._bitcoind.is_down or self._bitcoind.is_frozen or self._path.is_down):
                return hint

    def close(self) -> None:
        self._hints.close()


Reply = asyncio.Future[tuple[int, bytes] | None]  # status and body; None from a bitcoind that is frozen


class _DelayedRpcTransport:
    """A connection to the chain's server, with latency in both directions."""

    def __init__(
        self,
        answer: Callable[[bytes, str | None], tuple[int, bytes]],
        runtime: WorldRuntime,
        chance: random.Random,
        published: Callable[[bytes], None],
        bitcoind: FaultyBitcoind | None,
    ) -> None:
        self._answer = answer
        self._loop = asyncio.get_running_loop()
        self._process = runtime.process
        self._path = runtime.path_to(BITCOIND)
        self._random = chance
        self._published = published
        self._bitcoind = bitcoind

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        for tx in PUBLISHED.findall(body):
            self._published(bytes.fromhex(tx.decode()))
        while (answered := await self._round_trip(path, body)) is None:
            assert self._bitcoind is not None
            self._bitcoind.failures += 1
            if self._path.rejections:
                raise ConnectionRefusedError("connection refused")
            async with asyncio.timeout(timeout_s):
                while self._bitcoind.is_frozen or self._path.dropped_to:  # noqa: ASYNC110 - virtual time
                    await asyncio.sleep(THAW_POLL_S)
        return answered

    def _round_trip(self, path: str, body: bytes) -> Reply:
        """Use two timers, and wake the caller only once: these are most of a simulation's callbacks."""
        reply: Reply = self._loop.create_future()
        self._loop.call_later(self._random.uniform(*RPC_LATENCY_S), self._arrive, path, body, reply)
        return reply

    def _arrive(self, path: str, body: bytes, reply: Reply) -> None:
        if reply.cancelled() or self._process.is_over:
            reply.cancel()
        elif self._bitcoind is not None and (self._bitcoind.is_frozen or self._path.is_down):
            reply.set_result(None)
        else:
            try:
                answered = self._answer(body, None if path == "/" else unquote(path.partition("/wallet/")[2]))
            except Exception as error:  # noqa: BLE001 - it is raised where the call was made
                reply.set_exception(error)
            else:
                self._loop.call_later(self._random.uniform(*RPC_LATENCY_S), _deliver, reply, answered)


def _deliver(reply: Reply, answered: tuple[int, bytes]) -> None:
    if not reply.cancelled():
        reply.set_result(answered)
