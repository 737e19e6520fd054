"""An in-process bitcoind: the embedded chain with its wallets, for a server or a simulation."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import unquote

from lnsim.chain.chain import RegtestChain
from lnsim.chain.model import Event, TipChanged, TransactionAdded
from lnsim.chain.rpc import RpcContext, answer
from lnsim.chain.wallets import WalletRegistry
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc

DEFAULT_BLOCKS = 110  # ten mature coins
DEFAULT_SEED = b"embedded chain"
MAX_HINTS = 10_000


class EmbeddedBitcoind:
    """A chain of `blocks` blocks whose coins belong to the wallet `wallet`."""

    def __init__(
        self,
        now: Callable[[], float],
        *,
        datadir: Path | None = None,
        blocks: int = DEFAULT_BLOCKS,
        wallet: str = "",
        wallet_seed: bytes = DEFAULT_SEED,
    ) -> None:
        self.chain = RegtestChain(now, datadir)
        self.wallets = WalletRegistry(self.chain, wallet_seed)
        self.miner_script = self.wallets.create(wallet).keys.new_script(change=False)
        self.wallets.load_on_startup.add(wallet)
        self.chain.bootstrap(self.miner_script, blocks)
        self.txindex = True  # Core's -txindex: other implementations need it, our node must not
        self.blockfilterindex = False
        self._started_s = now()

    def close(self) -> None:
        self.chain.close()

    def restart(self, *, keep_mempool: bool = True, wallet_broadcast: bool = True) -> None:
        """Simulate a restart of bitcoind. The arguments are its -persistmempool and -walletbroadcast.

        Coin locks are lost and encrypted wallets are locked. Only wallets marked `load_on_startup` are
        loaded, and they put their unconfirmed transactions back into the mempool.
        """
        if not keep_mempool:
            for txid in list(self.chain.mempool.entries):
                self.chain.mempool.remove(txid)
        self.wallets.broadcasts = wallet_broadcast
        self.wallets.restart()
        self._started_s = self.chain.now()

    def mine(self, count: int = 1) -> list[bytes]:
        return self.chain.mine(self.miner_script, count)

    def session(
        self,
        wallet_name: str | None = None,
        zmq_addresses: tuple[str, ...] = (),
        *,
        disablewallet: bool = False,
    ) -> RpcContext:
        """`disablewallet` holds for this caller alone: the miner keeps its wallet."""
        options = self.txindex, self.blockfilterindex, disablewallet
        return RpcContext(self.chain, self.wallets, self._started_s, zmq_addresses, wallet_name, *options)

    def exchange(self, wallet: str | None, body: bytes, *, disablewallet: bool = False) -> tuple[int, bytes]:
        """The HTTP status and body that answer a JSON-RPC request."""
        return answer(body, self.session(wallet, disablewallet=disablewallet))

    def client(self, wallet: str | None = None, *, disablewallet: bool = False) -> BitcoindClient:
        """The production client without a network in between."""
        transport = _InProcessTransport(self, disablewallet=disablewallet)
        return BitcoindClient(BitcoindRpc(transport, lambda: ("", ""), wallet=wallet))

    def hints(self) -> "LocalNotifications":
        return LocalNotifications(self.chain)


class LocalNotifications:
    """Block and transaction notifications, delivered in process instead of by ZMQ."""

    def __init__(self, chain: RegtestChain) -> None:
        self._queue: asyncio.Queue[bytes | None] = asyncio.Queue(MAX_HINTS)
        self._unsubscribe = chain.subscribe(self._receive)

    async def next(self) -> bytes | None:
        return await self._queue.get()

    def close(self) -> None:
        self._unsubscribe()

    def _receive(self, event: Event) -> None:
        if self._queue.full():
            return  # notifications may be lost, as with ZMQ
        match event:
            case TransactionAdded(tx):
                self._queue.put_nowait(tx.raw)
            case TipChanged():
                self._queue.put_nowait(None)
            case _:
                pass


class _InProcessTransport:
    def __init__(self, node: EmbeddedBitcoind, *, disablewallet: bool) -> None:
        self._exchange = partial(node.exchange, disablewallet=disablewallet)

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        _, _, name = path.partition("/wallet/")
        return self._exchange(unquote(name) if path != "/" else None, body)
