"""Controls a run's chain by RPC, in process or over HTTP: mining, reorgs, feerates and wallet balances.

Both forms make the same RPC calls, so a real bitcoind on regtest works too, except for setting fee estimates.
Block rewards go to no wallet, so balances change only by payments and fees.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from decimal import Decimal
from functools import partial
from hashlib import sha256
from typing import Any
from urllib.parse import quote

import msgspec

from lnsim.chain.builtin_funds import BuiltinWalletTracker
from lnsim.chain.close_outputs import ForceCloseOutputs, scan_force_closes
from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.fee_market import MarketFeerates
from lnsim.chain.keys import address_of
from lnsim.chain.model import COIN
from lnsim.chain.rpc.protocol import call as local_call
from lnsim.chain.template import subsidy_sat
from lnsim.process.api_client import CallFailed, ChainRpcClient
from node.bitcoin.block import ChainTransaction, parse_block
from node.errors import Refused

ESTIMATE_TARGETS = (
    1,
    2,
    3,
    6,
    12,
    24,
    48,
    144,
    504,
    1_008,
)  # blocks; a change holds for all that a node may ask
MAX_RPC_CALLS = 4  # at once: as many as Bitcoin Core before 29 has threads; its queue holds 16
FIRST_TIP = bytes(32)  # before any reorg
# The fields of getbalances that add up to the whole balance. The last came after version 31, and is negative.
BALANCES = ("trusted", "untrusted_pending", "immature", "nonmempool")

# (wallet's name, None for the chain itself; method; parameters) -> result. Raises CallFailed.
Call = Callable[..., Awaitable[Any]]


class ChainControl:
    """Implements `lnsim.scenario.stage.StageChain`. Every method raises CallFailed with the RPC's error."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self.builtin: dict[
            str, BuiltinWalletTracker
        ] = {}  # by name: the nodes whose wallet is not the chain's
        self.migrated: set[str] = set()  # those of them that had the chain's before
        self._first_estimates: dict[int, Any] | None = None  # before any change of ours

    async def height(self) -> int:
        return int(await self._call(None, "getblockcount"))

    async def mine(self, blocks: int) -> int:
        await self._mine(blocks, FIRST_TIP)
        return await self.height()

    async def reorg(self, depth: int, *, empty: bool = False) -> int:
        """Transactions of the lost blocks return to the mempool. Unless `empty`, the new blocks take them again."""
        height = await self.height()
        if not 0 < depth <= height:
            raise CallFailed(f"reorg: depth is 1 to {height} at this height")
        lost_tip = await self._call(None, "getbestblockhash")
        await self._call(None, "invalidateblock", await self._block_hash(height - depth + 1))
        if empty:
            for _ in range(depth + 1):
                await self._call(None, "generateblock", burn_address(bytes.fromhex(lost_tip)), [])
        else:
            await self._mine(depth + 1, bytes.fromhex(lost_tip))
        return await self.height()

    async def mine_only(self, transactions: Sequence[str]) -> None:
        await self._call(None, "generateblock", burn_address(FIRST_TIP), list(transactions))

    async def transaction(self, txid: str) -> str:
        return str(await self._call(None, "getrawtransaction", txid))

    async def set_feerate(self, feerate_per_kw: int | None) -> None:
        if self._first_estimates is None:
            self._first_estimates = {target: await self._estimate(target) for target in ESTIMATE_TARGETS}
        for target, first in self._first_estimates.items():
            estimate = first if feerate_per_kw is None else _per_kvb(feerate_per_kw)
            await self._set_estimate(target, estimate)

    async def fill_blocks(self, feerate_per_kw: int) -> None:
        await self._call(None, "setblockmintxfee", _per_kvb(feerate_per_kw))
        for target in ESTIMATE_TARGETS:
            await self._set_estimate(target, _per_kvb(2 * feerate_per_kw))

    async def follow_fees(self, schedule: Sequence[MarketFeerates]) -> None:
        await self._call(None, "setfeemarket", msgspec.to_builtins(list(schedule), str_keys=True))

    def track_builtin(
        self, name: str, node: Call, report_violation: Callable[[str], None]
    ) -> BuiltinWalletTracker:
        """Track the node's built-in wallet from now on."""
        self.builtin[name] = BuiltinWalletTracker(
            partial(self._call, None), node, lambda why: report_violation(f"{name}: {why}")
        )
        return self.builtin[name]

    async def fund_builtin(
        self,
        name: str,
        node: Call,
        initial_utxos: tuple[int, int],
        payer: str,
        report_violation: Callable[[str], None],
    ) -> None:
        """Fund a running node's built-in wallet in the next block.

        `initial_utxos`: the number of UTXOs, and the sat of each.
        """
        funds = self.track_builtin(name, node, report_violation)
        await self._call(payer, "sendmany", "", await funds.payments(*initial_utxos))
        await self.mine(1)

    async def wallet_msat(self, wallet: str) -> int:
        """Immature coins included; "" is the wallet without a name."""
        if wallet not in self.builtin:
            return await self._bitcoinds_msat(wallet)
        left_msat = await self._bitcoinds_msat(wallet) if wallet in self.migrated else 0
        return 1_000 * await self.builtin[wallet].checked_sat() + left_msat

    async def _bitcoinds_msat(self, wallet: str) -> int:
        mine = (await self._call(wallet, "getbalances"))["mine"]
        return sum(1_000 * round(mine.get(kind, 0) * COIN) for kind in BALANCES)

    async def fees_sat(self, from_height: int, to_height: int) -> int:
        """The coinbase values less the subsidies: bitcoind's miner and ours both claim all fees."""
        total_sat = 0
        for height in range(from_height, to_height + 1):
            coinbase = (await self._transactions(height))[0]
            total_sat += sum(output.sat for output in coinbase.outputs) - subsidy_sat(height)
        return total_sat

    async def force_close_outputs(self, from_height: int, to_height: int) -> ForceCloseOutputs:
        blocks = [await self._transactions(height) for height in range(from_height, to_height + 1)]
        return scan_force_closes(tx for transactions in blocks for tx in transactions)

    async def _transactions(self, height: int) -> Sequence[ChainTransaction]:
        raw = bytes.fromhex(await self._call(None, "getblock", await self._block_hash(height), 0))
        return parse_block(raw).transactions

    async def _mine(self, blocks: int, lost_tip: bytes) -> None:
        await self._call(None, "generatetoaddress", blocks, burn_address(lost_tip))

    async def _block_hash(self, height: int) -> Any:
        return await self._call(None, "getblockhash", height)

    async def _estimate(self, target: int) -> Any:
        """The fee estimate as a decimal string, to avoid float rounding; None if the chain has none."""
        rate = (await self._call(None, "estimatesmartfee", target)).get("feerate")
        return None if rate is None else f"{Decimal(rate):.8f}"

    async def _set_estimate(self, target: int, estimate: str | None) -> None:
        try:
            await self._call(None, "setfeeestimate", target, estimate)
        except CallFailed as error:
            if "Method not found" not in str(error):
                raise
            raise CallFailed(
                "this chain can't be told its fee estimates: setfeeestimate is a call of the embedded chain, "
                "and bitcoind has none for it; leave fee changes out of a scenario that runs on it"
            ) from error


def _per_kvb(feerate_per_kw: int) -> str:
    return f"{Decimal(4 * feerate_per_kw) / COIN:.8f}"


def over_rpc(url: str, user: str, password: str) -> ChainControl:
    """A chain in another process: the embedded one behind its server, or a bitcoind on regtest."""
    return ChainControl(rpc_calls(url, user, password))


def rpc_calls(url: str, user: str, password: str) -> Call:
    slots = asyncio.Semaphore(MAX_RPC_CALLS)

    async def call(wallet: str | None, method: str, *params: Any) -> Any:
        name = None if wallet is None else quote(wallet, safe="")
        async with slots:
            return await ChainRpcClient(url, user, password, name).call(method, *params)

    return call


def embedded(node: EmbeddedBitcoind) -> ChainControl:
    """Control a chain in this process, without sockets. Calls never yield to the event loop."""
    return ChainControl(partial(_embedded_call, node))


async def _embedded_call(node: EmbeddedBitcoind, wallet: str | None, method: str, *params: Any) -> Any:
    try:
        return local_call(node.session(wallet), method, list(params))
    except Refused as error:
        raise CallFailed(f"{method}: {error}") from error


def burn_address(lost_tip: bytes) -> str:
    """An address without a key. It differs per lost tip, so that a re-mined block gets a new hash."""
    address = address_of(b"\x00\x20" + sha256(b"mined for nobody" + lost_tip).digest())
    assert address is not None, "a witness program has an address"
    return address
