"""The chain of a run as anybody can watch it, with its miners. It works alike on either bitcoind."""

import asyncio
import re
from collections.abc import Callable, Iterable, Sequence
from urllib.parse import unquote

from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.fee_market import MarketFeerates
from lnsim.chain.mempool import PoolEntry, RegtestMempool
from lnsim.chain.model import Outpoint
from lnsim.chain.template import select
from lnsim.opponent.bitcoinds import Bitcoind, RpcFailed, rpc
from lnsim.opponent.spends import OPPONENT_SCRIPT
from lnsim.stages.world.runtime import WorldRuntime
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.bitcoin.addresses import address_of
from node.bitcoin.block import ChainTransaction, parse_block, parse_transaction
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxOut
from node.config.model import BackendConfig

MATURE_BLOCKS = 101
RPC_LATENCY_S = 0.002
MINER_PERCENT = 98  # of the market's feerate, which leaves room for rounding
SLOW_TARGET_BLOCKS = 144
BROADCASTS = re.compile(rb'"method": ?"(send|submit|bump)')
OPPONENT_ADDRESS = str(address_of(OPPONENT_SCRIPT, "regtest"))  # it is the miner too


class MinedBlock(Struct, frozen=True, kw_only=True):
    """A block, and what the mempool was like when the node last had time to react before it."""

    height: int
    txs: tuple[ChainTransaction, ...]
    sat_per_vbyte: int  # that it took
    estimate_sat_per_vbyte: float
    mempool: tuple[PoolEntry, ...]
    evicted_late: bool = False  # the opponent replaced a transaction of the node after that moment
    is_reorged: bool = False  # an empty block has taken its place


class Broadcast(Struct, frozen=True, kw_only=True):
    """A transaction or a package that the mempool took."""

    txs: tuple[ChainTransaction, ...]
    is_nodes: bool
    evicted: tuple[PoolEntry, ...]
    before: MinedBlock  # the next block, with no transactions yet, and the mempool that it met


class WatchedChain:
    """A `ClusterChain`. Its mempool mirrors bitcoind's, whose rules alone decide what gets in."""

    failures = 0

    def __init__(self, bitcoind: Bitcoind, note: Callable[[str], None]) -> None:
        self.bitcoind = bitcoind
        self.mempool = RegtestMempool()
        self.txs: dict[bytes, ChainTransaction] = {}  # all that were ever in the mempool or a block
        self.first_heights: dict[bytes, int] = {}  # the tip when each was first seen
        self.heights: dict[bytes, int] = {}  # of the confirmed ones
        self.spenders: dict[Outpoint, bytes] = {}  # confirmed
        self.opponent_txids: set[bytes] = set()
        self.blocks: list[MinedBlock] = []
        self.broadcasts: list[Broadcast] = []
        self.sat_per_vbyte = 1  # that the next block takes
        self.estimate_sat_per_vbyte = 1.0
        self._reorgs = 0
        self._note = note
        self._notifications: list[_Notifications] = []
        first_hash = rpc(bitcoind, "generatetoaddress", MATURE_BLOCKS, OPPONENT_ADDRESS)[0]
        self.coinbase = self._read_block(first_hash)[0]
        self.txs[self.coinbase.txid] = self.coinbase
        self.height: int = rpc(bitcoind, "getblockcount")
        self.set_market(1, 0.0, 1.0)

    def is_confirmed(self, txid: bytes) -> bool:
        return txid in self.heights

    def output(self, outpoint: Outpoint) -> TxOut:
        return self.txs[outpoint[0]].outputs[outpoint[1]]

    def fee_sat(self, tx: ChainTransaction) -> int:
        return sum(self.output(txin.outpoint).sat for txin in tx.inputs) - sum(out.sat for out in tx.outputs)

    @property
    def floor_sat_per_vbyte(self) -> float:
        """The lowest feerate that the mempool takes."""
        return max(1.0, self.mempool.min_sat_per_kvb / 1_000)

    def set_market(
        self, sat_per_vbyte: int, mempool_share: float, slow_share: float, estimate_share: float = 1.0
    ) -> None:
        """The shares are those of `RunPlan`."""
        self.sat_per_vbyte, sat_per_kvb = sat_per_vbyte, 1_000 * sat_per_vbyte
        self.mempool.min_sat_per_kvb = round(sat_per_kvb * mempool_share)
        self.estimate_sat_per_vbyte = max(1.0, sat_per_vbyte * estimate_share)
        estimates = {
            target: max(1_000, round(1_000 * self.estimate_sat_per_vbyte * share))
            for target, share in ((1, 1.0), (SLOW_TARGET_BLOCKS, slow_share))
        }
        self._market = MarketFeerates(sat_per_kvb, self.mempool.min_sat_per_kvb, estimates)
        self.renew_market()

    def renew_market(self) -> None:
        """For the next block."""
        self.bitcoind.set_market(self._market)
        self._read_mempool("node")

    def broadcast(self, raws: Sequence[bytes]) -> bool:
        """Submit a transaction or a package of the opponent. Returns whether the last one is in the mempool."""
        txids = [parse_transaction(raw).txid for raw in raws]
        self.opponent_txids.update(txid for txid in txids if txid not in self.txs)
        try:
            if len(raws) == 1:
                rpc(self.bitcoind, "sendrawtransaction", raws[0].hex(), 0)
            else:
                rpc(self.bitcoind, "submitpackage", [raw.hex() for raw in raws], 0)
        except RpcFailed:
            return False
        self._read_mempool("opponent")
        return txids[-1] in self.mempool

    def mine(self, seen_by_node: Sequence[PoolEntry] = ()) -> None:
        """Mine what pays the market's feerate. `seen_by_node`: the mempool when the node last had time to react."""
        txids = select(self.mempool, self.sat_per_vbyte * 10 * MINER_PERCENT)
        evicted_late = any(
            entry.tx.txid not in self.mempool and entry.tx.txid not in self.opponent_txids
            for entry in seen_by_node
        )
        mined = rpc(self.bitcoind, "generateblock", OPPONENT_ADDRESS, [txid[::-1].hex() for txid in txids])
        txs = self._read_block(mined["hash"])[1:] if txids else ()
        self.blocks.append(replace(self._next_block(seen_by_node), txs=txs, evicted_late=evicted_late))
        self.height += 1
        for tx in txs:
            self.heights[tx.txid] = self.height
            self.spenders |= {txin.outpoint: tx.txid for txin in tx.inputs}
            self.mempool.remove(tx.txid)
        if txs:
            self._note(f"mined at {self.sat_per_vbyte} sat/vB: {' '.join(short(tx.txid) for tx in txs)}")
        self._notify(None)

    def reorg(self, depth: int) -> None:
        """Replace the last blocks by empty ones. bitcoind returns their transactions to the mempool."""
        gone = self.blocks[-depth:]
        rpc(self.bitcoind, "invalidateblock", rpc(self.bitcoind, "getblockhash", gone[0].height))
        self._reorgs += 1
        # another miner each time, or an empty block would get the hash of an invalid one
        miner = str(address_of(p2wsh(b"miner %d" % self._reorgs), "regtest"))
        for block in gone:
            rpc(self.bitcoind, "generateblock", miner, [])
            for tx in block.txs:
                del self.heights[tx.txid]
                for txin in tx.inputs:
                    del self.spenders[txin.outpoint]
        self.blocks[-depth:] = [replace(block, txs=(), is_reorged=True) for block in gone]
        self._note(f"a reorg empties the blocks from {gone[0].height} on")
        self._notify(None)
        self._read_mempool("the reorg")

    def _next_block(self, mempool: Iterable[PoolEntry]) -> MinedBlock:
        return MinedBlock(
            height=self.height + 1,
            txs=(),
            sat_per_vbyte=self.sat_per_vbyte,
            estimate_sat_per_vbyte=self.estimate_sat_per_vbyte,
            mempool=tuple(mempool),
        )

    def client(
        self, wallet: str, runtime: WorldRuntime, config: BackendConfig | None = None
    ) -> tuple[ChainClient, ChainNotifications]:
        """The production chain client and its notifications. Both end with the process."""
        notifications = _Notifications(self._notifications)
        runtime.process.detach.append(notifications.close)
        return BitcoindClient(BitcoindRpc(self, lambda: ("", ""), wallet=wallet)), notifications

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        """The node's HTTP client."""
        await asyncio.sleep(RPC_LATENCY_S)
        status, reply = self.bitcoind.exchange(
            None if path == "/" else unquote(path.partition("/wallet/")[2]), body
        )
        if BROADCASTS.search(body):
            self._read_mempool("node")
        return status, reply

    def _read_block(self, block_hash: str) -> tuple[ChainTransaction, ...]:
        return tuple(parse_block(bytes.fromhex(rpc(self.bitcoind, "getblock", block_hash, 0))).transactions)

    def _read_mempool(self, sender: str) -> None:
        txids = {bytes.fromhex(name)[::-1] for name in rpc(self.bitcoind, "getrawmempool")}
        added = sorted(txids - self.mempool.entries.keys())
        if evicted := sorted(self.mempool.entries.keys() - txids):
            self._note(f"evicted: {' '.join(map(short, evicted))}")
        before, gone = self._next_block(self.mempool), tuple(self.mempool.entries[txid] for txid in evicted)
        for txid in evicted:
            self.mempool.remove(txid)
        for txid in added:
            raw = bytes.fromhex(rpc(self.bitcoind, "getrawtransaction", txid[::-1].hex()))
            self.txs[txid] = parse_transaction(raw)
            self.first_heights.setdefault(txid, self.height)
        if added:
            txs = tuple(self.txs[txid] for txid in added)
            self.broadcasts.append(Broadcast(txs=txs, is_nodes=sender == "node", evicted=gone, before=before))
        for txid in sorted(added, key=lambda txid: any(txin.txid in added for txin in self.txs[txid].inputs)):
            tx = self.txs[txid]
            entry = self.mempool.add(tx, self.fee_sat(tx), 0, 0, self.height)
            inputs = " ".join(f"{short(txin.txid)}:{txin.vout}" for txin in tx.inputs)
            self._note(
                f"{sender} sends {short(txid)}: {entry.fee_sat:,} sat for {entry.vsize:,} vB, spends {inputs}"
            )
            self._notify(tx.raw)

    def _notify(self, raw: bytes | None) -> None:
        for notifications in self._notifications:
            notifications.queue.put_nowait(raw)


def short(txid: bytes) -> str:
    return txid[::-1].hex()[:8]


class _Notifications:
    """What ZMQ would send: each transaction that enters the mempool, and None for a block."""

    def __init__(self, subscribers: list["_Notifications"]) -> None:
        self.queue: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._subscribers = subscribers
        subscribers.append(self)

    async def next(self) -> bytes | None:
        return await self.queue.get()

    def close(self) -> None:
        if self in self._subscribers:
            self._subscribers.remove(self)
