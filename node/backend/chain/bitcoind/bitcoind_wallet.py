"""bitcoind's wallet, over its RPC."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from decimal import Decimal
from typing import Any, cast

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import (
    AddressType,
    BitcoindRpcError,
    BlockId,
    ChainClient,
    FundedTransaction,
    MempoolEntry,
    Outpoint,
    TxOwnership,
    UnspentOutput,
    WalletAccount,
    WalletCoin,
    WalletDescriptor,
    WalletStatus,
    WalletTxSummary,
)
from node.backend.chain.bitcoind.rpc import NO_SUCH_METHOD, NO_SUCH_WALLET, BitcoindRpc, result_of
from node.backend.chain.bitcoind.values import (
    WEIGHT_PER_VBYTE,
    btc_of,
    found_in,
    hash_of,
    hex_of,
    json_outpoint,
    sat_of,
)
from node.bitcoin import signed_messages
from node.bitcoin.addresses import address_of
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.psbt_editor import KeyOrigin
from node.bitcoin.scripts import is_witness_program
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, TxIn, TxOut
from node.bitcoin.wallet_transaction import WalletTransaction
from node.errors import Refused
from node.runtime.batched_iteration import in_batches

ALREADY_IN_CHAIN = -27
NO_FEERATE_CAP = 0
WALLET_ERROR = -4
MAX_TRANSACTIONS_ASKED = 100
UNSPENDABLE = ("immature", "orphan")  # coinbase outputs
WALLET_ERROR = -4
INVALID_PARAMETER = -8
FUNDING_VERSION = 2
DESCRIPTOR = re.compile(r"(wpkh|tr|sh\(wpkh)\(\[([0-9a-f]{8})([0-9/h']*)\](\w+)/[01]/\*\)")  # of one key
TAPROOT_KEY = re.compile(r"tr\(\[([0-9a-f]{8})([0-9/h']+)\]([0-9a-f]{64,66})\)")
ADDRESS_TYPES: dict[str, AddressType] = {"wpkh": "bech32", "tr": "bech32m", "sh(wpkh": "p2sh-segwit"}


class BitcoindWallet:
    """Implements `OnChainWallet`, and the few `ChainClient` calls that it needs.

    Those document each method.
    """

    def __init__(self, rpc: BitcoindRpc) -> None:
        self.rpc = rpc

    async def best_block(self) -> BlockId:
        info = await self.rpc.call("getblockchaininfo")
        return BlockId(info["blocks"], hash_of(info["bestblockhash"]))

    async def mempool_entry(self, txid: bytes) -> MempoolEntry | None:
        found = await self._look("getmempoolentry", hex_of(txid))
        if found is None:
            return None
        return MempoolEntry(
            fee_sat=sat_of(found["fees"]["base"]),
            weight=found["weight"],
            descendant_fee_sat=sat_of(found["fees"]["descendant"]),
            ancestors=found["ancestorcount"],
            ancestor_fee_sat=sat_of(found["fees"]["ancestor"]),
            ancestor_weight=found["ancestorsize"] * WEIGHT_PER_VBYTE,
        )

    async def send_raw_transaction(self, tx: bytes, *, is_child: bool = False) -> bytes:
        cap = [NO_FEERATE_CAP] if is_child else []
        try:
            return hash_of(await self.rpc.call("sendrawtransaction", tx.hex(), *cap))
        except BitcoindRpcError as error:
            if error.code == ALREADY_IN_CHAIN:
                return parse_transaction(tx).txid
            raise

    async def send(self, tx: bytes, *, is_child: bool = False) -> bytes:
        """Through the wallet's own bitcoind, which stores and rebroadcasts it."""
        return await self.send_raw_transaction(tx, is_child=is_child)

    async def immature_balance(self) -> int:
        return sat_of((await self.rpc.call("getbalances"))["mine"]["immature"])

    async def dust_coins(self, feerate_per_kw: int) -> dict[Outpoint, int]:
        """Bitcoind's coin selection is its own, and may spend any UTXO."""
        del feerate_per_kw
        return {}

    async def descriptors(self) -> list[WalletDescriptor]:
        return [
            WalletDescriptor(each["desc"], bool(each.get("internal")), each.get("next", 0))
            for each in (await self.rpc.call("listdescriptors"))["descriptors"]
        ]

    async def fund(
        self,
        script: bytes,
        amount_sat: int,
        feerate_per_kw: int,
        more: Sequence[TxOut] = (),
        coins: Sequence[Outpoint] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        bare = serialize_transaction(
            FUNDING_VERSION, _inputs_spending(coins), [TxOut(amount_sat, script), *more], 0
        )
        legacy = await self._legacy_coins()
        await self.lock_coins(legacy)  # safe in a crash: the caller has stored what was locked before
        try:
            answer = await self._fund(
                bare, feerate_per_kw, lockUnspents=True, add_inputs=not coins, minconf=min_confirmations
            )
        except BitcoindRpcError as error:
            raise _with_legacy(error, len(legacy)) from error
        finally:
            await self.unlock_coins(legacy)
        return await self._sign_funded(answer, script)

    async def draft_payment(
        self,
        output: TxOut,
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        locktime: int,
        more: Sequence[TxOut] = (),
        min_confirmations: int = 0,
    ) -> FundedTransaction:
        bare = serialize_transaction(FUNDING_VERSION, _inputs_spending(coins), [output, *more], locktime)
        answer = await self._fund(
            bare, feerate_per_kw, **_paying(coins, min_confirmations, less_fee=less_fee)
        )
        return await self._sign_funded(answer, output.script)

    async def quote_payment(
        self,
        outputs: Sequence[TxOut],
        feerate_per_kw: int,
        coins: Sequence[Outpoint],
        *,
        less_fee: bool,
        min_confirmations: int,
        change_address: str,
    ) -> FundedTransaction:
        bare = serialize_transaction(FUNDING_VERSION, _inputs_spending(coins), outputs, 0)
        options = _paying(coins, min_confirmations, less_fee=less_fee)
        answer = await self._fund(
            bare, feerate_per_kw, changeAddress=change_address, changePosition=len(outputs), **options
        )
        return FundedTransaction(bytes.fromhex(answer["hex"]), 0, sat_of(answer["fee"]))

    async def _sign_funded(self, funded: Any, script: bytes) -> FundedTransaction:
        answer = await self.rpc.call("signrawtransactionwithwallet", funded["hex"], [])
        if not answer["complete"]:  # no error to bitcoind
            raise BitcoindRpcError(
                WALLET_ERROR, "the wallet cannot sign for its UTXOs; it needs their private keys"
            )
        signed = bytes.fromhex(answer["hex"])
        index = [output.script for output in parse_transaction(signed).outputs].index(script)
        return FundedTransaction(signed, index, sat_of(funded["fee"]))

    async def _legacy_coins(self) -> list[Outpoint]:
        """The non-segwit UTXOs, whose spend would make a funding's txid malleable."""
        coins = await self.rpc.call("listunspent", 0)
        return [
            (hash_of(coin["txid"]), coin["vout"])
            for coin in coins
            if not is_witness_program(bytes.fromhex(coin.get("redeemScript", coin["scriptPubKey"])))
        ]

    async def sign(self, tx: bytes, previous: Mapping[Outpoint, UnspentOutput]) -> bytes:
        known = [
            {**json_outpoint(outpoint), "scriptPubKey": output.script.hex(), "amount": btc_of(output.sat)}
            for outpoint, output in previous.items()
        ]
        answer = await self.rpc.call("signrawtransactionwithwallet", tx.hex(), known)
        return bytes.fromhex(answer["hex"])

    async def unlock(self, tx: bytes) -> None:
        await self.unlock_coins([i.outpoint for i in parse_transaction(tx).inputs])

    async def locked(self) -> frozenset[Outpoint]:
        found = await self.rpc.call("listlockunspent")
        return frozenset((hash_of(coin["txid"]), coin["vout"]) for coin in found)

    async def lock_coins(self, outpoints: Iterable[Outpoint]) -> None:
        if places := [json_outpoint(outpoint) for outpoint in outpoints]:
            await self.rpc.call("lockunspent", False, places)

    async def unlock_coins(self, outpoints: Iterable[Outpoint]) -> list[Outpoint]:
        """One by one: bitcoind refuses a whole list for one entry, and takes an empty list for all."""
        wanted = sorted(outpoints)
        locked = await self.locked() if wanted else frozenset()
        ours = [outpoint for outpoint in wanted if outpoint in locked]
        replies = await self.rpc.batch(
            [("lockunspent", [True, [json_outpoint(outpoint)]]) for outpoint in ours]
        )
        refused = []
        for outpoint, reply in zip(ours, replies, strict=True):
            if reply.error is not None and reply.error.get("code") == INVALID_PARAMETER:
                refused.append(outpoint)
            else:
                result_of(reply)
        return refused

    async def unconfirmed_txids(self) -> list[bytes]:
        tip = (await self.best_block()).hash
        entries = (await self.rpc.call("listsinceblock", hex_of(tip)))["transactions"]
        live = (each for each in entries if each["confirmations"] == 0 and not each.get("abandoned"))
        return [hash_of(txid) for txid in dict.fromkeys(each["txid"] for each in live)]

    async def wallet_transaction(self, txid: bytes) -> bytes:
        return bytes.fromhex((await self.rpc.call("gettransaction", hex_of(txid)))["hex"])

    async def wallet_transactions(self) -> list[WalletTransaction]:
        # the last argument includes change, without which a transaction may have no entry at all
        listed = await self.rpc.call("listsinceblock", "", 1, False, False, True)
        by_txid: dict[str, list[dict[str, Any]]] = {}
        for entry in listed["transactions"]:
            if entry["confirmations"] >= 0 and entry["category"] not in UNSPENDABLE:
                by_txid.setdefault(entry["txid"], []).append(entry)
        unconfirmed = [txid for txid, entries in by_txid.items() if not entries[0]["confirmations"]]
        for txid in unconfirmed:
            # it may have been mined since the list was made
            if await self.mempool_entry(hash_of(txid)) is None and not await self._is_confirmed(txid):
                del by_txid[txid]
        found = []
        async for txids in in_batches(by_txid, MAX_TRANSACTIONS_ASKED):
            replies = await self.rpc.batch([("gettransaction", [txid]) for txid in txids])
            for txid, reply in zip(txids, replies, strict=True):
                found.append(_wallet_transaction(result_of(reply), by_txid[txid]))
        return found

    async def _is_confirmed(self, wallet_txid: str) -> bool:
        return bool((await self.rpc.call("gettransaction", wallet_txid))["confirmations"] > 0)

    async def abandon(self, txid: bytes) -> None:
        await self.rpc.call("abandontransaction", hex_of(txid))

    async def has_wallets(self) -> bool:
        return bool((await self.rpc.call("listwalletdir"))["wallets"])

    async def sign_message(self, address: str, message: bytes) -> str | None:
        """Bitcoind's `signmessage` takes only legacy addresses, so the key is derived here, and not kept."""
        info = await self.rpc.call("getaddressinfo", address)
        index = info.get("hdkeypath", "").rpartition("/")[2]
        if not info["ismine"] or not index.isdecimal():
            return None
        script = bytes.fromhex(info["scriptPubKey"])
        for each in (await self.rpc.call("listdescriptors", True))["descriptors"]:
            if secret := signed_messages.secret_in(each["desc"], int(index), script):
                return signed_messages.sign(secret, message)
        return None

    async def key_origin(self, script: bytes, network: str) -> KeyOrigin | None:
        address = address_of(script, network)
        info = await self.rpc.call("getaddressinfo", address) if address else {}
        if found := TAPROOT_KEY.match(info.get("desc", "")):  # it has no `pubkey`
            return KeyOrigin(bytes.fromhex(found[3]), bytes.fromhex(found[1]), f"m{found[2]}")
        if not {"pubkey", "hdmasterfingerprint"} <= info.keys() or "/" not in info.get("hdkeypath", ""):
            return None
        return KeyOrigin(
            bytes.fromhex(info["pubkey"]), bytes.fromhex(info["hdmasterfingerprint"]), info["hdkeypath"]
        )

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
        replies = await self.rpc.batch([("gettransaction", [hex_of(txid)]) for txid in wanted])
        found = zip(wanted, map(found_in, replies), strict=True)
        return {txid: bytes.fromhex(each["hex"]) for txid, each in found if each is not None}

    async def wallet_details(self, txs: Sequence[bytes], network: str) -> list[TxOwnership]:
        parsed = [parse_transaction(tx) for tx in txs]
        parents = await self.raw_wallet_transactions({each.txid for tx in parsed for each in tx.inputs})
        wanted = {each.outpoint for tx in parsed for each in tx.inputs}
        spent = {
            (txid, index): output
            for txid, raw in parents.items()
            for index, output in enumerate(parse_transaction(raw).outputs)
            if (txid, index) in wanted
        }
        scripts = {output.script for tx in parsed for output in tx.outputs}
        ours = await self._our_scripts(scripts | {output.script for output in spent.values()}, network)
        amounts = {outpoint: output.sat for outpoint, output in spent.items() if output.script in ours}
        return [
            TxOwnership(
                raw,
                {n: amounts[each.outpoint] for n, each in enumerate(tx.inputs) if each.outpoint in amounts},
                frozenset(n for n, output in enumerate(tx.outputs) if output.script in ours),
            )
            for raw, tx in zip(txs, parsed, strict=True)
        ]

    async def _our_scripts(self, scripts: Iterable[bytes], network: str) -> frozenset[bytes]:
        addresses = {script: address for script in scripts if (address := address_of(script, network))}
        replies = await self.rpc.batch([("getaddressinfo", [address]) for address in addresses.values()])
        found = zip(addresses, map(found_in, replies), strict=True)
        return frozenset(script for script, info in found if info is not None and info["ismine"])

    async def wallets(self) -> list[str]:
        return [str(name) for name in await self.rpc.call("listwallets")]

    async def new_script(self) -> bytes:
        info = await self.rpc.call("getaddressinfo", await self.new_address())
        return bytes.fromhex(info["scriptPubKey"])

    async def send_to_address(
        self, address: str, amount_sat: int, feerate_per_kw: int, *, less_fee: bool = False
    ) -> bytes:
        sat_per_vbyte = Decimal(feerate_per_kw * WEIGHT_PER_VBYTE) / 1000  # sat/vB
        options = [address, btc_of(amount_sat), "", "", less_fee, True, None, "unset", None, sat_per_vbyte]
        return hash_of(await self.rpc.call("sendtoaddress", *options))

    async def script_of(self, address: str) -> bytes:
        found = await self.rpc.call("validateaddress", address)
        if not found["isvalid"]:
            raise Refused(f"address: {found.get('error') or 'none of this network'}")
        return bytes.fromhex(found["scriptPubKey"])

    async def is_wallet_locked(self) -> bool:
        return (await self.wallet_status()).is_locked

    async def unconfirmed_balance(self) -> int:
        balances = await self.rpc.call("getbalances")
        return sat_of(balances["mine"]["untrusted_pending"])

    async def wallet_balance(self) -> int:
        balances = await self.rpc.call("getbalances")
        # After version 31, `trusted` includes UTXOs that an evicted transaction holds; `nonmempool` is minus those.
        return max(sat_of(balances["mine"]["trusted"]) + sat_of(balances["mine"].get("nonmempool", 0)), 0)

    async def wallet_history(self, outputs: int) -> list[WalletTxSummary]:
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
                (hash_of(coin["txid"]), coin["vout"]),
                coin.get("address", ""),
                UnspentOutput(
                    sat_of(coin["amount"]), bytes.fromhex(coin["scriptPubKey"]), coin["confirmations"]
                ),
                coin["safe"],
            )
            for coin in await self.rpc.call("listunspent", 0)
        ]

    async def _fund(self, tx: bytes, feerate_per_kw: int, **options: Any) -> Any:
        options["feeRate"] = btc_of(feerate_per_kw * WEIGHT_PER_VBYTE)
        if "changeAddress" not in options:
            options["change_type"] = "bech32"
        # the last says how to read the bytes: without inputs they could be taken for the witness form
        return await self.rpc.call("fundrawtransaction", tx.hex(), options, False)

    async def _look(self, method: str, *params: Any) -> Any:
        return found_in((await self.rpc.batch([(method, list(params))]))[0])


def wallet_of(client: ChainClient) -> BitcoindWallet:
    """Its calls fail where bitcoind runs with -disablewallet. A client written before 0.3.0 is its own wallet."""
    found = getattr(client, "bitcoind_wallet", None)
    return found if isinstance(found, BitcoindWallet) else cast(BitcoindWallet, client)


@contextmanager
def unless_wallet_is_gone() -> Iterator[None]:
    """Skip the rest if bitcoind says that it has no such wallet, or cannot load it. Other errors say nothing of that."""
    try:
        yield
    except BitcoindRpcError as error:
        if error.code not in (NO_SUCH_WALLET, NO_SUCH_METHOD, WALLET_ERROR):
            raise


def names_wallet(client: ChainClient) -> bool:
    """Whether the client was created for one of bitcoind's wallets."""
    wallet = wallet_of(client)
    return not isinstance(wallet, BitcoindWallet) or wallet.rpc.wallet is not None


def _inputs_spending(coins: Sequence[Outpoint]) -> list[TxIn]:
    return [TxIn(*coin, REPLACEABLE_SEQUENCE) for coin in coins]


def _paying(coins: Sequence[Outpoint], min_confirmations: int, *, less_fee: bool) -> dict[str, Any]:
    paying = [0] if less_fee else []
    return {"add_inputs": not coins, "minconf": min_confirmations, "subtractFeeFromOutputs": paying}


def _with_legacy(error: BitcoindRpcError, coins: int) -> BitcoindRpcError:
    """Add to a funding error that legacy UTXOs were left out, since the balance may look sufficient."""
    if error.code != WALLET_ERROR or not coins:
        return error
    remedy = 'send them to one that `bitcoin-cli getnewaddress "" bech32` makes'
    why = f"{coins} coins of legacy addresses can't fund a channel: {remedy}"
    return BitcoindRpcError(error.code, f"{error.message}; {why}")


def _wallet_entry(entries: list[dict[str, Any]]) -> WalletTxSummary:
    """Summarize one transaction from its outputs' entries. Each has the whole fee, if we paid it."""
    first = entries[0]
    fee_sat = next((-sat_of(entry["fee"]) for entry in entries if "fee" in entry), 0)
    return WalletTxSummary(
        txid=hash_of(first["txid"]),
        sat=sum(sat_of(entry["amount"]) for entry in entries) - fee_sat,
        fee_sat=max(fee_sat, 0),  # bitcoind leaves foreign inputs out of it, such as an HTLC output
        addresses=tuple(dict.fromkeys(entry["address"] for entry in entries if entry.get("address"))),
        time_s=first["time"],
        confirmations=first["confirmations"],
        block=BlockId(first["blockheight"], hash_of(first["blockhash"])) if "blockheight" in first else None,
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
