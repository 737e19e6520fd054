"""The chain client for one bitcoind, over JSON-RPC."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

from node.backend.chain.bitcoind.bitcoind_wallet import NO_FEERATE_CAP, BitcoindWallet
from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    BlockId,
    ChainState,
    ChainUnavailable,
    CredentialsRefused,
    Outpoint,
    UnspentOutput,
)
from node.backend.chain.bitcoind.rpc import result_of
from node.backend.chain.bitcoind.values import (
    WEIGHT_PER_VBYTE,
    found_in,
    hash_of,
    hex_of,
    json_outpoint,
    sat_of,
)
from node.bitcoin import block_filter
from node.bitcoin.transaction import TRUC_VERSION, parse
from node.errors import MalformedMessage
from node.runtime.batched_iteration import in_batches

MAX_SPENDERS_ASKED = 500  # outpoints in one request
MAX_FILTERS_ASKED = 50  # some 40 kB each
MAX_FALLEN_BLOCKS = 6  # a reorg passes through fewer
VERIFY_REJECTED = -26
TRANSACTION_FAILED = "transaction failed"
MISSING_PARENT = "bad-txns-inputs-missingorspent"
UNCONFIRMED_COINS = "package-not-child-with-unconfirmed-parents"
ABOVE_FLOOR = 2  # times what a full mempool takes at all, to be mined and not only taken
# bitcoind raises its estimates to the floor exactly. A fee by weight then falls short: it counts whole vbytes.
FLOOR_MARGIN = Decimal("1.02")


class BitcoindClient(BitcoindWallet):
    """A ChainClient over bitcoind's RPC (Bitcoin Core 28 or later); see the protocol for each contract."""

    _highest_height = 0  # that bitcoind has reported
    _has_fallen_back = False  # it is rebuilding its chain, as after -reindex

    @property
    def bitcoind_wallet(self) -> BitcoindWallet:
        return self

    @property
    def is_trusted(self) -> bool:
        return True

    async def state(self) -> ChainState:
        info = await self.rpc.call("getblockchaininfo")
        self._highest_height = max(self._highest_height, info["blocks"])
        is_syncing = info["initialblockdownload"] or info["headers"] >= self._highest_height
        self._has_fallen_back = is_syncing and info["blocks"] < self._highest_height - MAX_FALLEN_BLOCKS
        return ChainState(
            tip=BlockId(info["blocks"], hash_of(info["bestblockhash"])),
            headers=info["headers"],
            time_s=info["time"],
            downloading=info["initialblockdownload"],
            pruned_below=info.get("pruneheight", 0) if info["pruned"] else None,
            work=int(info.get("chainwork", "0"), 16),
            signet_challenge=info.get("signet_challenge", ""),
        )

    async def block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        replies = await self.rpc.batch([("getblockhash", [height]) for height in heights])
        return [None if (found := found_in(reply)) is None else hash_of(found) for reply in replies]

    async def proved_block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        return await self.block_hashes(heights)

    async def block_times(self, heights: Sequence[int]) -> list[int | None]:
        hashes = await self.block_hashes(heights)
        replies = iter(await self.rpc.batch([("getblockheader", [hex_of(each)]) for each in hashes if each]))
        return [result_of(next(replies))["time"] if each else None for each in hashes]

    async def headers(self, block_hashes: Sequence[bytes]) -> list[bytes | None]:
        """Serialized; None for those that it does not know."""
        replies = await self.rpc.batch([("getblockheader", [hex_of(each), False]) for each in block_hashes])
        return [None if (found := found_in(reply)) is None else bytes.fromhex(found) for reply in replies]

    async def block(self, block_hash: bytes) -> bytes | None:
        found = await self._look("getblock", hex_of(block_hash), 0)
        return None if found is None else bytes.fromhex(found)

    async def block_txids(self, block_hash: bytes) -> tuple[bytes, ...] | None:
        found = await self._look("getblock", hex_of(block_hash), 1)
        if found is None:
            return None
        joined = bytes.fromhex(
            "".join(found["tx"])
        )  # thousands of them: one by one it takes ten times as long
        return tuple([joined[at : at + 32][::-1] for at in range(0, len(joined), 32)])

    async def previous_block(self, block_hash: bytes) -> BlockId | None:
        found = await self._look("getblockheader", hex_of(block_hash), True)
        if found is None or "previousblockhash" not in found:
            return None
        return BlockId(found["height"] - 1, hash_of(found["previousblockhash"]))

    async def txout(self, txid: bytes, vout: int, *, with_mempool: bool = True) -> UnspentOutput | None:
        found = await self.rpc.call("gettxout", hex_of(txid), vout, with_mempool)
        if found is None:
            self._check_utxo_set()
            return None
        script = bytes.fromhex(found["scriptPubKey"]["hex"])
        return UnspentOutput(sat_of(found["value"]), script, found["confirmations"])

    async def unspent(self, outpoints: Sequence[Outpoint]) -> list[bool]:
        replies = await self.rpc.batch(
            [("gettxout", [hex_of(txid), vout, False]) for txid, vout in outpoints]
        )
        is_unspent = [result_of(reply) is not None for reply in replies]
        if not all(is_unspent):
            self._check_utxo_set()
        return is_unspent

    def _check_utxo_set(self) -> None:
        """Raises ChainUnavailable if an output that it lacks may not be spent, but in a block yet to come back."""
        if self._has_fallen_back:
            raise ChainUnavailable(f"bitcoind has fallen behind block {self._highest_height}")

    async def raw_transaction(self, txid: bytes, block_hash: bytes | None = None) -> bytes | None:
        place = [] if block_hash is None else [hex_of(block_hash)]
        found = await self._look("getrawtransaction", hex_of(txid), 0, *place)
        return None if found is None else bytes.fromhex(found)

    async def raw_transactions(self, txids: Sequence[bytes]) -> list[bytes | None]:
        replies = await self.rpc.batch([("getrawtransaction", [hex_of(txid), 0]) for txid in txids])
        return [None if (found := found_in(reply)) is None else bytes.fromhex(found) for reply in replies]

    async def mempool_txids(self, most: int) -> list[bytes] | None:
        if (await self.rpc.call("getmempoolinfo"))["size"] > most:
            return None
        return [hash_of(each) for each in await self.rpc.call("getrawmempool")]

    async def blocks_matching(
        self, scripts: Sequence[bytes], first_height: int, last_height: int
    ) -> list[int] | None:
        found = []
        async for heights in in_batches(range(first_height, last_height + 1), MAX_FILTERS_ASKED):
            hashes = [each for each in await self.block_hashes(heights) if each is not None]
            try:
                replies = await self.rpc.batch([("getblockfilter", [hex_of(each)]) for each in hashes])
                filters = [bytes.fromhex(result_of(reply)["filter"]) for reply in replies]
                if len(filters) < len(heights):
                    return None
                for height, block_hash, coded in zip(heights, hashes, filters, strict=True):
                    found += [height] if block_filter.matches(coded, block_hash, scripts) else []
                    await asyncio.sleep(0)  # a full block's filter takes some 10 ms
            except (
                BitcoindRpcError,
                CredentialsRefused,
                MalformedMessage,
            ):  # no index, not so far, or an rpcwhitelist
                return None
        return found

    async def mempool_spenders(self, outpoints: Sequence[Outpoint]) -> list[bytes | None]:
        spenders = list[bytes | None]()
        for start in range(0, len(outpoints), MAX_SPENDERS_ASKED):
            asked = [json_outpoint(outpoint) for outpoint in outpoints[start : start + MAX_SPENDERS_ASKED]]
            spenders += [
                hash_of(entry["spendingtxid"])
                if "spendingtxid" in entry and "blockhash" not in entry
                else None
                for entry in await self._spending_prevouts(asked)
            ]
        return spenders

    async def _spending_prevouts(self, outpoints: list[dict[str, Any]]) -> Any:
        """Core 31 also asks its txospenderindex, and fails while that is being built.

        Earlier releases reject the option that prevents this, and bitcoind may be replaced at any time.
        """
        try:
            return await self.rpc.call("gettxspendingprevout", outpoints)
        except BitcoindRpcError as error:
            try:
                return await self.rpc.call("gettxspendingprevout", outpoints, {"mempool_only": True})
            except BitcoindRpcError:
                raise error from None

    async def rejection(self, tx: bytes) -> str | None:
        (verdict,) = await self.rpc.call("testmempoolaccept", [tx.hex()])
        return None if verdict.get("allowed") else str(verdict.get("reject-reason") or "no reason given")

    async def submit_package(self, txs: Sequence[bytes]) -> None:
        answer = await self.rpc.call("submitpackage", [tx.hex() for tx in txs], NO_FEERATE_CAP)
        if answer["package_msg"] == "success":
            return
        if answer["package_msg"] == UNCONFIRMED_COINS:  # before version 30; one by one they may pass
            for tx in txs:
                await self.send_raw_transaction(tx, is_child=tx is txs[-1])
            return
        reasons = [entry["error"] for entry in answer["tx-results"].values() if "error" in entry]
        # Where the package as a whole is at fault, each transaction has only the error that it had alone.
        is_one = reasons and answer["package_msg"] == TRANSACTION_FAILED
        if is_one and parse(txs[0]).version == TRUC_VERSION:  # alone, it always lacks its fee
            reasons = [each for each in reasons[1:] if each != MISSING_PARENT] or reasons
        raise BitcoindRpcError(VERIFY_REJECTED, reasons[0] if is_one else answer["package_msg"])

    async def notices(self, endpoint: str) -> frozenset[str]:
        found = await self.rpc.call("getzmqnotifications")
        port = endpoint.rpartition(":")[2]  # it may listen at any address, or at all of them
        return frozenset(each["type"] for each in found if each["address"].rpartition(":")[2] == port)

    async def mempool_floor(self) -> int:
        mempool = await self.rpc.call("getmempoolinfo")  # its mempoolminfee is never below minrelaytxfee
        return -(-sat_of(mempool["mempoolminfee"]) // WEIGHT_PER_VBYTE)

    async def version(self) -> int:
        return int((await self.rpc.call("getnetworkinfo"))["version"]) // 10_000

    async def relays_transactions(self) -> bool:
        return bool((await self.rpc.call("getnetworkinfo"))["localrelay"])

    async def fee_estimate(self, target: int) -> int | None:
        try:
            btc_per_kvb = (await self.rpc.call("estimatesmartfee", target)).get("feerate")
        except BitcoindRpcError:  # -blocksonly has no estimator
            btc_per_kvb = None
        if btc_per_kvb is None:  # for hours after long downtime; the mempool's floor is known at once
            mempool = await self.rpc.call("getmempoolinfo")
            if mempool["mempoolminfee"] > mempool["minrelaytxfee"]:
                btc_per_kvb = mempool["mempoolminfee"] * ABOVE_FLOOR
        else:
            with suppress(BitcoindRpcError):
                mempool = await self.rpc.call("getmempoolinfo")
                if mempool["mempoolminfee"] > mempool["minrelaytxfee"]:
                    btc_per_kvb = max(btc_per_kvb, mempool["mempoolminfee"] * FLOOR_MARGIN)
        return None if btc_per_kvb is None else sat_of(btc_per_kvb) // WEIGHT_PER_VBYTE
