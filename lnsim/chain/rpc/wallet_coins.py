"""RPC: a wallet's addresses, balances, coins and coin locks."""

from decimal import Decimal
from typing import Any

from lnsim.chain.consensus import is_coinbase
from lnsim.chain.keys import BECH32, BECH32M, P2SH_SEGWIT, PURPOSES, address_of
from lnsim.chain.model import MAX_MONEY_SAT, Outpoint
from lnsim.chain.rpc.errors import MISC, NO_KEY, PARAMETER, TYPE, WALLET, WALLET_UNLOCK_NEEDED, RpcMethodError
from lnsim.chain.rpc.protocol import method
from lnsim.chain.rpc.session import RpcContext
from lnsim.chain.rpc.values import address_script, amount, outpoint_of, sat_of, show
from lnsim.chain.rpc.wallet_history import last_block_json
from lnsim.chain.standard import script_type
from lnsim.chain.wallet import EmbeddedWallet, EmbeddedWalletUtxo

QUERY_OPTIONS = {
    "minimumAmount",
    "maximumAmount",
    "minimumSumAmount",
    "maximumCount",
    "include_immature_coinbase",
}
MAX_CONFIRMATIONS = 9_999_999
DESCRIPTORS = {BECH32: "wpkh({})", BECH32M: "tr({})", P2SH_SEGWIT: "sh(wpkh({}))"}


@method
def getnewaddress(session: RpcContext, label: str = "", address_type: str = "") -> Any:
    return _new_address(session.wallet, address_type, change=False)


@method
def getrawchangeaddress(session: RpcContext, address_type: str = "") -> Any:
    return _new_address(session.wallet, address_type, change=True)


@method
def getaddressinfo(session: RpcContext, address: str) -> Any:
    wallet, script = session.wallet, address_script(address)
    place = wallet.keys.places.get(script)
    shown: dict[str, Any] = {
        "address": address,
        "scriptPubKey": script.hex(),
        "ismine": place is not None,
        "solvable": place is not None,
        "iswatchonly": False,
        "isscript": script_type(script) in ("scripthash", "witness_v0_scripthash"),
        "iswitness": script[0] in (0, 0x51),
        "ischange": place is not None and place.branch == 1,
        "labels": [""] if place and place.branch == 0 else [],
    }
    if shown["iswitness"]:
        shown |= {"witness_version": 0 if script[0] == 0 else 1, "witness_program": script[2:].hex()}
    if place:
        shown |= {
            "pubkey": wallet.keys.public(place).hex(),
            "hdkeypath": place.path,
            "hdmasterfingerprint": wallet.keys.fingerprint.hex(),
        }
    return shown


@method
def listreceivedbyaddress(session: RpcContext, minconf: int = 1, include_empty: bool = False) -> Any:
    wallet = session.wallet
    paid: dict[bytes, list[tuple[bytes, int]]] = {
        s: [] for s, place in wallet.keys.places.items() if not place.branch
    }
    for txid, known in wallet.transactions.items():
        if wallet.history.depth(txid) >= minconf and not is_coinbase(known.tx):
            for output in known.tx.outputs:
                paid.get(output.script, []).append((txid, output.sat))
    return [
        {
            "address": address_of(script),
            "amount": amount(sum(sat for _, sat in outputs)),
            "confirmations": min((wallet.history.depth(txid) for txid, _ in outputs), default=0),
            "label": "",
            "txids": [show(txid) for txid, _ in outputs],
        }
        for script, outputs in paid.items()
        if outputs or include_empty
    ]


@method
def listdescriptors(session: RpcContext, private: bool = False) -> Any:
    """Without checksums."""
    wallet, keys = session.wallet, session.wallet.keys
    if private and wallet.needs_passphrase:
        raise RpcMethodError(
            WALLET_UNLOCK_NEEDED, "Error: Please enter the wallet passphrase with walletpassphrase first."
        )
    descriptors = [
        {
            "desc": form.format(
                f"{keys.private_descriptor_key(kind)}/{branch}/*"
                if private
                else f"[{keys.fingerprint.hex()}/{PURPOSES[kind]}h/1h/0h]{keys.xpub(kind)}/{branch}/*"
            ),
            "active": True,
            "internal": bool(branch),
            "next": keys.used[kind, branch],
        }
        for kind, form in DESCRIPTORS.items()
        for branch in (0, 1)
    ]
    return {"wallet_name": wallet.name, "descriptors": descriptors if wallet.has_keys else []}


@method
def getbalances(session: RpcContext) -> Any:
    coins = session.wallet.coins()
    mature = [c for c in coins if c.mature]
    return {
        "mine": {
            "trusted": _sum(c for c in mature if c.trusted),
            "untrusted_pending": _sum(c for c in mature if not c.trusted),
            "immature": _sum(c for c in coins if not c.mature),
        },
        "lastprocessedblock": last_block_json(session),
    }


@method
def getbalance(
    session: RpcContext,
    dummy: str = "*",
    minconf: int = 0,
    include_watchonly: bool = False,
    avoid_reuse: bool = False,
) -> Any:
    if dummy != "*":
        raise RpcMethodError(-32, 'dummy first argument must be excluded or set to "*".')
    coins = session.wallet.coins()
    return _sum(c for c in coins if c.trusted and c.mature and c.confirmations >= minconf)


@method
def listunspent(
    session: RpcContext,
    minconf: int = 1,
    maxconf: int = MAX_CONFIRMATIONS,
    addresses: list[Any] = [],  # noqa: B006 - read only, and the parameter's type is its annotation
    include_unsafe: bool = True,
    query_options: dict[str, Any] = {},  # noqa: B006 - the same
) -> Any:
    wallet, wanted = session.wallet, {address_script(address) for address in addresses}
    if unknown := query_options.keys() - QUERY_OPTIONS:
        raise RpcMethodError(TYPE, f"Unexpected key {min(unknown)}")
    least_sat = sat_of(query_options.get("minimumAmount", 0))
    most_sat, enough_sat = (
        sat_of(query_options.get(key, amount(MAX_MONEY_SAT))) for key in ("maximumAmount", "minimumSumAmount")
    )
    found, total_sat = list[EmbeddedWalletUtxo](), 0
    for c in wallet.coins():
        if (
            (c.mature or query_options.get("include_immature_coinbase"))
            and minconf <= c.confirmations <= maxconf
            and least_sat <= c.coin.sat <= most_sat
            and (include_unsafe or c.trusted)
            and c.outpoint not in wallet.locked
        ):
            found.append(c)
            total_sat += c.coin.sat
            if total_sat >= enough_sat or len(found) == query_options.get("maximumCount"):
                break
    return [_coin_entry(wallet, c) for c in found if not wanted or c.coin.script in wanted]


@method
def lockunspent(
    session: RpcContext, unlock: bool, transactions: list[Any] | None = None, persistent: bool = False
) -> Any:
    wallet = session.wallet
    if transactions is None:
        if unlock:
            wallet.unlock(set(wallet.locked))
        return True
    outpoints = [outpoint_of(value) for value in transactions]
    for outpoint in outpoints:
        _check_lock(wallet, outpoint, unlock=unlock, persistent=persistent)
    if unlock:
        wallet.unlock(set(outpoints))
    else:
        wallet.locked.update(outpoints)
        wallet.persistent_locks.update(outpoints if persistent else ())
    return True


@method
def listlockunspent(session: RpcContext) -> Any:
    return [{"txid": show(txid), "vout": vout} for txid, vout in sorted(session.wallet.locked)]


def _check_lock(wallet: EmbeddedWallet, outpoint: Outpoint, *, unlock: bool, persistent: bool) -> None:
    """Unlocking is checked too, so an input that `fundrawtransaction` locked may be refused here."""
    known = wallet.transactions.get(outpoint[0])
    if known is None:
        raise RpcMethodError(PARAMETER, "Invalid parameter, unknown transaction")
    if outpoint[1] >= len(known.tx.outputs):
        raise RpcMethodError(PARAMETER, "Invalid parameter, vout index out of bounds")
    if wallet.history.is_spent(outpoint):
        raise RpcMethodError(PARAMETER, "Invalid parameter, expected unspent output")
    if unlock and outpoint not in wallet.locked:
        raise RpcMethodError(PARAMETER, "Invalid parameter, expected locked output")
    if not unlock and outpoint in wallet.locked and not persistent:
        raise RpcMethodError(PARAMETER, "Invalid parameter, output already locked")


def _new_address(wallet: EmbeddedWallet, address_type: str, *, change: bool) -> str:
    if not wallet.has_keys:
        raise RpcMethodError(WALLET, "Error: This wallet has no available keys")
    if address_type and address_type not in PURPOSES:
        raise RpcMethodError(NO_KEY, f"Unknown address type '{address_type}'")
    address = address_of(wallet.keys.new_script(change=change, kind=address_type or BECH32))
    if address is None:
        raise RpcMethodError(MISC, "a wallet's script always has an address")
    return address


def _sum(coins: Any) -> Decimal:
    return amount(sum(c.coin.sat for c in coins))


def _coin_entry(wallet: EmbeddedWallet, c: EmbeddedWalletUtxo) -> dict[str, Any]:
    shown = {
        "txid": show(c.outpoint[0]),
        "vout": c.outpoint[1],
        "address": address_of(c.coin.script),
        "scriptPubKey": c.coin.script.hex(),
        "amount": amount(c.coin.sat),
        "confirmations": c.confirmations,
        "spendable": True,
        "solvable": True,
        "safe": c.trusted,
    }
    place = wallet.keys.places[c.coin.script]
    if not place.branch:
        shown["label"] = ""
    if place.kind == P2SH_SEGWIT:
        shown["redeemScript"] = wallet.keys.program(place).hex()
    mempool = wallet.chain.mempool
    if entry := mempool.entries.get(c.outpoint[0]):
        ancestors = mempool.ancestors(entry.tx) | {entry.tx.txid}
        fee_sat, vsize = mempool.fees_and_vsize(ancestors)
        shown |= {"ancestorcount": len(ancestors), "ancestorsize": vsize, "ancestorfees": fee_sat}
    return shown
