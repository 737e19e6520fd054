"""bitcoind as the backend's chain and wallet."""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import (
    AddressType,
    BlockId,
    ChainState,
    FundedTransaction,
    MempoolEntry,
    Outpoint,
    RpcError,
    UnspentOutput,
    WalletAccount,
    WalletCoin,
    WalletDetails,
    WalletEntry,
    WalletStatus,
)
from node.backend.chain.bitcoind.rpc import BitcoindRpc, Reply, result_of
from node.bitcoin.addresses import address_of
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.scripts import is_witness_program
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Input, Output
from node.bitcoin.wallet_transaction import WalletTransaction
from node.errors import Refused
from node.runtime.in_turns import in_turns

COIN = 100_000_000
MAX_SPENDERS_ASKED = 500  # outpoints in one request
MAX_TRANSACTIONS_ASKED = 100
UNSPENDABLE = ("immature", "orphan")  # coinbase outputs
NOT_FOUND = (-5, -8)  # no such block or transaction; a height above the tip
ALREADY_IN_CHAIN = -27
VERIFY_REJECTED = -26
WALLET_ERROR = -4
INVALID_PARAMETER = -8
TRANSACTION_FAILED = "transaction failed"
UNCONFIRMED_COINS = "package-not-child-with-unconfirmed-parents"
WEIGHT_PER_VBYTE = 4
ABOVE_FLOOR = 2  # times what a full mempool takes at all, to be mined and not only taken
# bitcoind raises its estimates to the floor exactly. A fee by weight then falls short: it counts whole vbytes.
FLOOR_MARGIN = Decimal("1.02")
FUNDING_VERSION = 2
NO_FEERATE_CAP = 0
DESCRIPTOR = re.compile(r"(wpkh|tr|sh\(wpkh)\(\[([0-9a-f]{8})([0-9/h']*)\](\w+)/[01]/\*\)")  # of one key
ADDRESS_TYPES: dict[str, AddressType] = {"wpkh": "bech32", "tr": "bech32m", "sh(wpkh": "p2sh-segwit"}


class Bitcoind:
    """A ChainClient over bitcoind's RPC (Bitcoin Core 28 or later); see the protocol for each contract."""

    def __init__(self, rpc: BitcoindRpc) -> None:
        self.rpc = rpc

    async def best_block(self) -> BlockId:
        info = await self.rpc.call("getblockchaininfo")
        return BlockId(info["blocks"], _hash(info["bestblockhash"]))

    async def state(self) -> ChainState:
        info = await self.rpc.call("getblockchaininfo")
        return ChainState(
            tip=BlockId(info["blocks"], _hash(info["bestblockhash"])),
            headers=info["headers"],
            time_s=info["time"],
            downloading=info["initialblockdownload"],
            pruned_below=info.get("pruneheight", 0) if info["pruned"] else None,
        )

    async def block_hashes(self, heights: Sequence[int]) -> list[bytes | None]:
        replies = await self.rpc.batch([("getblockhash", [height]) for height in heights])
        return [None if (found := _found(reply)) is None else _hash(found) for reply in replies]

    async def block_times(self, heights: Sequence[int]) -> list[int | None]:
        hashes = await self.block_hashes(heights)
        replies = iter(await self.rpc.batch([("getblockheader", [_show(each)]) for each in hashes if each]))
        return [result_of(next(replies))["time"] if each else None for each in hashes]

    async def block(self, block_hash: bytes) -> bytes | None:
        found = await self._look("getblock", _show(block_hash), 0)
        return None if found is None else bytes.fromhex(found)

    async def block_txids(self, block_hash: bytes) -> tuple[bytes, ...] | None:
        found = await self._look("getblock", _show(block_hash), 1)
        if found is None:
            return None
        joined = bytes.fromhex(
            "".join(found["tx"])
        )  # thousands of them: one by one it takes ten times as long
        return tuple([joined[at : at + 32][::-1] for at in range(0, len(joined), 32)])

    async def previous_block(self, block_hash: bytes) -> BlockId | None:
        found = await self._look("getblockheader", _show(block_hash), True)
        if found is None or "previousblockhash" not in found:
            return None
        return BlockId(found["height"] - 1, _hash(found["previousblockhash"]))

    async def txout(self, txid: bytes, vout: int, *, with_mempool: bool = True) -> UnspentOutput | None:
        found = await self.rpc.call("gettxout", _show(txid), vout, with_mempool)
        if found is None:
            return None
        script = bytes.fromhex(found["scriptPubKey"]["hex"])
        return UnspentOutput(_sat(found["value"]), script, found["confirmations"])

    async def unspent(self, outpoints: Sequence[Outpoint]) -> list[bool]:
        replies = await self.rpc.batch([("gettxout", [_show(txid), vout, False]) for txid, vout in outpoints])
        return [result_of(reply) is not None for reply in replies]

    async def raw_transaction(self, txid: bytes, block_hash: bytes | None = None) -> bytes | None:
        place = [] if block_hash is None else [_show(block_hash)]
        found = await self._look("getrawtransaction", _show(txid), 0, *place)
        return None if found is None else bytes.fromhex(found)

    async def mempool_spenders(self, outpoints: Sequence[Outpoint]) -> list[bytes | None]:
        spenders = list[bytes | None]()
        for start in range(0, len(outpoints), MAX_SPENDERS_ASKED):
            asked = [_place(outpoint) for outpoint in outpoints[start : start + MAX_SPENDERS_ASKED]]
            found = await self.rpc.call("gettxspendingprevout", asked)
            spenders += [_hash(each["spendingtxid"]) if "spendingtxid" in each else None for each in found]
        return spenders

    async def mempool_entry(self, txid: bytes) -> MempoolEntry | None:
        found = await self._look("getmempoolentry", _show(txid))
        if found is None:
            return None
        return MempoolEntry(
            fee_sat=_sat(found["fees"]["base"]),
            weight=found["weight"],
            descendant_fee_sat=_sat(found["fees"]["descendant"]),
            ancestors=found["ancestorcount"],
            ancestor_fee_sat=_sat(found["fees"]["ancestor"]),
            ancestor_weight=found["ancestorsize"] * WEIGHT_PER_VBYTE,
        )

    async def send_raw_transaction(self, tx: bytes, *, is_child: bool = False) -> bytes:
        cap = [NO_FEERATE_CAP] if is_child else []
        try:
            return _hash(await self.rpc.call("sendrawtransaction", tx.hex(), *cap))
        except RpcError as error:
            if error.code == ALREADY_IN_CHAIN:
                return parse_transaction(tx).txid
            raise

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
        raise RpcError(VERIFY_REJECTED, reasons[0] if is_one else answer["package_msg"])

    async def notices(self, endpoint: str) -> frozenset[str]:
        found = await self.rpc.call("getzmqnotifications")
        port = endpoint.rpartition(":")[2]  # it may listen at any address, or at all of them
        return frozenset(each["type"] for each in found if each["address"].rpartition(":")[2] == port)

    async def mempool_floor(self) -> int:
        mempool = await self.rpc.call("getmempoolinfo")  # its mempoolminfee is never below minrelaytxfee
        return -(-_sat(mempool["mempoolminfee"]) // WEIGHT_PER_VBYTE)

    async def relays_transactions(self) -> bool:
        return bool((await self.rpc.call("getnetworkinfo"))["localrelay"])

    async def fee_estimate(self, target: int) -> int | None:
        try:
            feerate = (await self.rpc.call("estimatesmartfee", target)).get("feerate")
        except RpcError:  # -blocksonly has no estimator
            feerate = None
        if feerate is None:  # for hours after it was away for long; the mempool's floor is known at once
            mempool = await self.rpc.call("getmempoolinfo")
            if mempool["mempoolminfee"] > mempool["minrelaytxfee"]:
                feerate = mempool["mempoolminfee"] * ABOVE_FLOOR
        else:
            with suppress(RpcError):
                mempool = await self.rpc.call("getmempoolinfo")
                if mempool["mempoolminfee"] > mempool["minrelaytxfee"]:
                    feerate = max(feerate, mempool["mempoolminfee"] * FLOOR_MARGIN)
        return None if feerate is None else _sat(feerate) // WEIGHT_PER_VBYTE

    async def fund(
        self,
        script: bytes,
        amount_sat: int,
        feerate_per_kw: int,
        more: Sequence[Output] = (),
        coins: Sequence[Outpoint] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        bare = serialize_transaction(FUNDING_VERSION, _spent(coins), [Output(amount_sat, script), *more], 0)
        legacy = await self._legacy_coins()
        await self.lock_coins(legacy)  # whoever is killed now has written down what was locked before
        try:
            answer = await self._fund(
                bare, feerate_per_kw, lockUnspents=True, add_inputs=not coins, minconf=min_confirmations
            )
        except RpcError as error:
            raise _with_legacy(error, len(legacy)) from error
        finally:
            await self.unlock_coins(legacy)
        return await self._completed(answer, script)

    async def draft_payment(
        self,
        output: Output,
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        locktime: int,
        more: Sequence[Output] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        bare = serialize_transaction(FUNDING_VERSION, _spent(coins), [output, *more], locktime)
        answer = await self._fund(
            bare, feerate_per_kw, **_paying(coins, min_confirmations, less_fee=less_fee)
        )
        return await self._completed(answer, output.script)

    async def quote_payment(
        self,
        outputs: Sequence[Output],
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        min_confirmations: int,
        change_address: str,
    ) -> FundedTransaction:
        bare = serialize_transaction(FUNDING_VERSION, _spent(coins), outputs, 0)
        options = _paying(coins, min_confirmations, less_fee=less_fee)
        answer = await self._fund(
            bare, feerate_per_kw, changeAddress=change_address, changePosition=len(outputs), **options
        )
        return FundedTransaction(bytes.fromhex(answer["hex"]), 0, _sat(answer["fee"]))

    async def _completed(self, funded: Any, script: bytes) -> FundedTransaction:
        answer = await self.rpc.call("signrawtransactionwithwallet", funded["hex"], [])
        if not answer["complete"]:  # no error to bitcoind
            raise RpcError(WALLET_ERROR, "the wallet cannot sign for its UTXOs; it needs their private keys")
        signed = bytes.fromhex(answer["hex"])
        index = [output.script for output in parse_transaction(signed).outputs].index(script)
        return FundedTransaction(signed, index, _sat(funded["fee"]))

    async def _legacy_coins(self) -> list[Outpoint]:
        """Those whose spend has a signature outside of its witness, which changes the transaction's id."""
        coins = await self.rpc.call("listunspent", 0)
        return [
            (_hash(coin["txid"]), coin["vout"])
            for coin in coins
            if not is_witness_program(bytes.fromhex(coin.get("redeemScript", coin["scriptPubKey"])))
        ]

    async def sign(self, tx: bytes, previous: Mapping[Outpoint, UnspentOutput]) -> bytes:
        known = [
            {**_place(outpoint), "scriptPubKey": output.script.hex(), "amount": _btc(output.sat)}
            for outpoint, output in previous.items()
        ]
        answer = await self.rpc.call("signrawtransactionwithwallet", tx.hex(), known)
        return bytes.fromhex(answer["hex"])

    async def unlock(self, tx: bytes) -> None:
        await self.unlock_coins([i.outpoint for i in parse_transaction(tx).inputs])

    async def locked(self) -> frozenset[Outpoint]:
        found = await self.rpc.call("listlockunspent")
        return frozenset((_hash(coin["txid"]), coin["vout"]) for coin in found)

    async def lock_coins(self, outpoints: Iterable[Outpoint]) -> None:
        if places := [_place(outpoint) for outpoint in outpoints]:
            await self.rpc.call("lockunspent", False, places)

    async def unlock_coins(self, outpoints: Iterable[Outpoint]) -> list[Outpoint]:
        """One by one: bitcoind refuses a whole list for one entry, and takes an empty list for all."""
        wanted = sorted(outpoints)
        locked = await self.locked() if wanted else frozenset()
        ours = [outpoint for outpoint in wanted if outpoint in locked]
        replies = await self.rpc.batch([("lockunspent", [True, [_place(outpoint)]]) for outpoint in ours])
        refused = []
        for outpoint, reply in zip(ours, replies, strict=True):
            if reply.error is not None and reply.error.get("code") == INVALID_PARAMETER:
                refused.append(outpoint)
            else:
                result_of(reply)
        return refused

    async def unconfirmed_txids(self) -> list[bytes]:
        tip = (await self.best_block()).hash
        entries = (await self.rpc.call("listsinceblock", _show(tip)))["transactions"]
        live = (each for each in entries if each["confirmations"] == 0 and not each.get("abandoned"))
        return [_hash(name) for name in dict.fromkeys(each["txid"] for each in live)]

    async def wallet_transaction(self, txid: bytes) -> bytes:
        return bytes.fromhex((await self.rpc.call("gettransaction", _show(txid)))["hex"])

    async def wallet_transactions(self) -> list[WalletTransaction]:
        # the last argument includes change, without which a transaction may have no entry at all
        listed = await self.rpc.call("listsinceblock", "", 1, False, False, True)
        by_txid: dict[str, list[dict[str, Any]]] = {}
        for entry in listed["transactions"]:
            if entry["confirmations"] >= 0 and entry["category"] not in UNSPENDABLE:
                by_txid.setdefault(entry["txid"], []).append(entry)
        unconfirmed = [name for name, entries in by_txid.items() if not entries[0]["confirmations"]]
        for name in unconfirmed:
            # it may have been mined since the list was made
            if await self.mempool_entry(_hash(name)) is None and not await self._is_confirmed(name):
                del by_txid[name]
        found = []
        async for names in in_turns(by_txid, MAX_TRANSACTIONS_ASKED):
            replies = await self.rpc.batch([("gettransaction", [name]) for name in names])
            for name, reply in zip(names, replies, strict=True):
                found.append(_wallet_transaction(result_of(reply), by_txid[name]))
        return found

    async def _is_confirmed(self, wallet_txid: str) -> bool:
        return bool((await self.rpc.call("gettransaction", wallet_txid))["confirmations"] > 0)

    async def abandon(self, txid: bytes) -> None:
        await self.rpc.call("abandontransaction", _show(txid))

    async def has_wallets(self) -> bool:
        return bool((await self.rpc.call("listwalletdir"))["wallets"])

    async def is_mine(self, address: str) -> bool:
        return bool((await self.rpc.call("getaddressinfo", address))["ismine"])

    async def wallet_status(self) -> WalletStatus:
        info = await self.rpc.call("getwalletinfo")
        # unlocked_until is absent where it has no passphrase
        return WalletStatus(info.get("unlocked_until") == 0, info["private_keys_enabled"])

    async def new_address(self, address_type: AddressType = "bech32", *, change: bool = False) -> str:
        if change:
            return str(await self.rpc.call("getrawchangeaddress", address_type))
        return str(await self.rpc.call("getnewaddress", "", address_type))

    async def receive_addresses(self) -> dict[str, bool]:
        found = await self.rpc.call("listreceivedbyaddress", 0, True)
        return {each["address"]: bool(each["txids"]) for each in found}

    async def wallet_accounts(self) -> list[WalletAccount]:
        accounts: dict[str, WalletAccount] = {}
        for each in (await self.rpc.call("listdescriptors"))["descriptors"]:
            if each["active"] and (found := DESCRIPTOR.match(each["desc"])):
                kind, fingerprint, path, xpub = found.groups()
                path = "m" + path.replace("h", "'")
                new = WalletAccount(
                    address_type=ADDRESS_TYPES[kind], xpub=xpub, fingerprint=fingerprint, path=path
                )
                used = {"change_keys" if each["internal"] else "receive_keys": each["next"]}
                accounts[kind] = replace(accounts.get(kind, new), **used)
        return list(accounts.values())

    async def raw_wallet_transactions(self, txids: Iterable[bytes]) -> dict[bytes, bytes]:
        wanted = list(txids)
        replies = await self.rpc.batch([("gettransaction", [_show(name)]) for name in wanted])
        found = zip(wanted, map(_found, replies), strict=True)
        return {name: bytes.fromhex(each["hex"]) for name, each in found if each is not None}

    async def wallet_details(self, txs: Sequence[bytes], network: str) -> list[WalletDetails]:
        parsed = [parse_transaction(tx) for tx in txs]
        parents = await self.raw_wallet_transactions({each.txid for tx in parsed for each in tx.inputs})
        wanted = {each.outpoint for tx in parsed for each in tx.inputs}
        spent = {
            (name, index): output
            for name, raw in parents.items()
            for index, output in enumerate(parse_transaction(raw).outputs)
            if (name, index) in wanted
        }
        scripts = {output.script for tx in parsed for output in tx.outputs}
        ours = await self._our_scripts(scripts | {output.script for output in spent.values()}, network)
        sat_of = {outpoint: output.sat for outpoint, output in spent.items() if output.script in ours}
        return [
            WalletDetails(
                raw,
                {n: sat_of[each.outpoint] for n, each in enumerate(tx.inputs) if each.outpoint in sat_of},
                frozenset(n for n, output in enumerate(tx.outputs) if output.script in ours),
            )
            for raw, tx in zip(txs, parsed, strict=True)
        ]

    async def _our_scripts(self, scripts: Iterable[bytes], network: str) -> frozenset[bytes]:
        addresses = {script: address for script in scripts if (address := address_of(script, network))}
        replies = await self.rpc.batch([("getaddressinfo", [address]) for address in addresses.values()])
        found = zip(addresses, map(_found, replies), strict=True)
        return frozenset(script for script, info in found if info is not None and info["ismine"])

    async def wallets(self) -> list[str]:
        return [str(name) for name in await self.rpc.call("listwallets")]

    async def new_script(self) -> bytes:
        info = await self.rpc.call("getaddressinfo", await self.new_address())
        return bytes.fromhex(info["scriptPubKey"])

    async def send_to_address(
        self, address: str, amount_sat: int, feerate_per_kw: int, *, less_fee: bool = False
    ) -> bytes:
        feerate = Decimal(feerate_per_kw * WEIGHT_PER_VBYTE) / 1000  # sat/vB
        options = [address, _btc(amount_sat), "", "", less_fee, True, None, "unset", None, feerate]
        return _hash(await self.rpc.call("sendtoaddress", *options))

    async def script_of(self, address: str) -> bytes:
        found = await self.rpc.call("validateaddress", address)
        if not found["isvalid"]:
            raise Refused(f"address: {found.get('error') or 'none of this network'}")
        return bytes.fromhex(found["scriptPubKey"])

    async def is_wallet_locked(self) -> bool:
        return (await self.wallet_status()).is_locked

    async def unconfirmed_balance(self) -> int:
        balances = await self.rpc.call("getbalances")
        return _sat(balances["mine"]["untrusted_pending"])

    async def wallet_balance(self) -> int:
        balances = await self.rpc.call("getbalances")
        # After version 31, `trusted` includes UTXOs that an evicted transaction holds; `nonmempool` is minus those.
        return max(_sat(balances["mine"]["trusted"]) + _sat(balances["mine"].get("nonmempool", 0)), 0)

    async def wallet_history(self, outputs: int) -> list[WalletEntry]:
        listed = await self.rpc.call("listtransactions", "*", outputs)
        by_txid: dict[str, list[dict[str, Any]]] = {}
        for entry in listed:
            by_txid.setdefault(entry["txid"], []).append(entry)
        if len(listed) == outputs and len(by_txid) > 1:
            del by_txid[listed[0]["txid"]]  # some of its outputs may be missing
        return [_wallet_entry(entries) for entries in reversed(by_txid.values())]

    async def wallet_coins(self) -> list[WalletCoin]:
        return [
            WalletCoin(
                (_hash(coin["txid"]), coin["vout"]),
                coin.get("address", ""),
                UnspentOutput(
                    _sat(coin["amount"]), bytes.fromhex(coin["scriptPubKey"]), coin["confirmations"]
                ),
                coin["safe"],
            )
            for coin in await self.rpc.call("listunspent", 0)
        ]

    async def _fund(self, tx: bytes, feerate_per_kw: int, **options: Any) -> Any:
        options["feeRate"] = _btc(feerate_per_kw * WEIGHT_PER_VBYTE)
        if "changeAddress" not in options:
            options["change_type"] = "bech32"
        # the last says how to read the bytes: without inputs they could be taken for the witness form
        return await self.rpc.call("fundrawtransaction", tx.hex(), options, False)

    async def _look(self, method: str, *params: Any) -> Any:
        return _found((await self.rpc.batch([(method, list(params))]))[0])


def _spent(coins: Sequence[Outpoint]) -> list[Input]:
    return [Input(*coin, REPLACEABLE_SEQUENCE) for coin in coins]


def _paying(coins: Sequence[Outpoint], min_confirmations: int, *, less_fee: bool) -> dict[str, Any]:
    paying = [0] if less_fee else []
    return {"add_inputs": not coins, "minconf": min_confirmations, "subtractFeeFromOutputs": paying}


def _with_legacy(error: RpcError, coins: int) -> RpcError:
    """The wallet's balance may be enough: whoever reads this is to know why it was not used."""
    if error.code != WALLET_ERROR or not coins:
        return error
    remedy = 'send them to one that `bitcoin-cli getnewaddress "" bech32` makes'
    why = f"{coins} coins of legacy addresses can't fund a channel: {remedy}"
    return RpcError(error.code, f"{error.message}; {why}")


def _found(reply: Reply) -> Any:
    """The result, or None where bitcoind says that there is no such thing."""
    if reply.error is not None and reply.error.get("code") in NOT_FOUND:
        return None
    return result_of(reply)


def _show(digest: bytes) -> str:
    return digest[::-1].hex()


def _wallet_entry(entries: list[dict[str, Any]]) -> WalletEntry:
    """Of the outputs of one transaction; each has the whole fee, where we paid it."""
    first = entries[0]
    fee_sat = next((-_sat(entry["fee"]) for entry in entries if "fee" in entry), 0)
    return WalletEntry(
        txid=_hash(first["txid"]),
        sat=sum(_sat(entry["amount"]) for entry in entries) - fee_sat,
        fee_sat=max(fee_sat, 0),  # bitcoind leaves foreign inputs out of it, such as an HTLC output
        addresses=tuple(dict.fromkeys(entry["address"] for entry in entries if entry.get("address"))),
        time_s=first["time"],
        confirmations=first["confirmations"],
        block=BlockId(first["blockheight"], _hash(first["blockhash"])) if "blockheight" in first else None,
        is_replaced=first["confirmations"] < 0
        or bool(first.get("mempoolconflicts") or first.get("abandoned")),
    )


def _wallet_transaction(found: dict[str, Any], entries: list[dict[str, Any]]) -> WalletTransaction:
    return WalletTransaction(
        tx=parse_transaction(bytes.fromhex(found["hex"])),
        time_s=found["time"],
        height=found.get("blockheight", 0),
        ours=frozenset(entry["vout"] for entry in entries if entry["category"] != "send"),
    )


def _hash(text: str) -> bytes:
    return bytes.fromhex(text)[::-1]


def _place(outpoint: Outpoint) -> dict[str, Any]:
    return {"txid": _show(outpoint[0]), "vout": outpoint[1]}


def _sat(amount_btc: Decimal | float) -> int:
    return int(Decimal(amount_btc) * COIN)


def _btc(amount_sat: int) -> Decimal:
    return (Decimal(amount_sat) / COIN).quantize(Decimal("1e-8"))
