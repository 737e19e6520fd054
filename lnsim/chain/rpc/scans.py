"""RPC: finding a wallet's coins without bitcoind's wallet, by descriptors and by BIP 158 filters."""

from functools import lru_cache
from typing import Any

import wallycore as wally

from lnsim.chain.rpc.errors import MISC, NO_KEY, PARAMETER, RpcMethodError
from lnsim.chain.rpc.protocol import method
from lnsim.chain.rpc.session import RpcContext
from lnsim.chain.rpc.values import amount, block_of, show

DEFAULT_RANGE = 1_000
MAX_RANGE = 1_000_000


@method
def scantxoutset(session: RpcContext, action: str, scanobjects: list[Any] | None = None) -> Any:
    """Without the `desc` of each output."""
    if action in ("status", "abort"):  # a scan is over before the next call
        return None if action == "status" else False
    if action != "start":
        raise RpcMethodError(PARAMETER, f"Invalid action '{action}'")
    if scanobjects is None:
        raise RpcMethodError(MISC, "scanobjects argument is required for the start action")
    scripts = {script for each in scanobjects for script in _scripts(*_scan_object(each))}
    ledger = session.chain.ledger
    found = sorted((outpoint, coin) for outpoint, coin in ledger.coins.items() if coin.script in scripts)
    unspents = [
        {
            "txid": show(txid),
            "vout": vout,
            "scriptPubKey": coin.script.hex(),
            "amount": amount(coin.sat),
            "coinbase": coin.coinbase,
            "height": coin.height,
            "blockhash": show(ledger.active[coin.height or 0]),
            "confirmations": ledger.height - (coin.height or 0) + 1,
        }
        for (txid, vout), coin in found
    ]
    tip = {"height": ledger.height, "bestblock": show(ledger.tip.hash)}
    total = amount(sum(coin.sat for _, coin in found))
    return {"success": True, "txouts": len(ledger.coins), **tip, "unspents": unspents, "total_amount": total}


@method
def getblockfilter(session: RpcContext, blockhash: str, filtertype: str = "basic") -> Any:
    if filtertype != "basic":
        raise RpcMethodError(NO_KEY, "Unknown filtertype")
    if not session.blockfilterindex:
        raise RpcMethodError(MISC, "Index is not enabled for filtertype basic")
    found = session.chain.ledger.block_filter(block_of(session, blockhash))
    if found is None:
        raise RpcMethodError(NO_KEY, "Filter not found. Block was not connected to active chain.")
    return {"filter": found[0].hex(), "header": show(found[1])}


def _scan_object(given: Any) -> tuple[str, range]:
    given = {"desc": given} if isinstance(given, str) else given
    if not isinstance(given, dict) or not isinstance(given.get("desc"), str):
        raise RpcMethodError(PARAMETER, "Descriptor needs to be provided in scan object")
    span = given.get("range", DEFAULT_RANGE)
    match [0, span] if isinstance(span, int) else span:
        case [int(first), int(last)] if 0 <= first <= last < min(first + MAX_RANGE, 1 << 31):
            return given["desc"], range(first, last + 1)
    raise RpcMethodError(PARAMETER, "Range must be specified as end or as [begin,end]")


@lru_cache(maxsize=32)  # a thousand derivations take 0.2 s
def _scripts(text: str, indexes: range) -> list[bytes]:
    try:
        parsed = wally.descriptor_parse(text, None, wally.WALLY_NETWORK_NONE, 0)
        is_ranged = wally.descriptor_get_features(parsed) & wally.WALLY_MS_IS_RANGED
        return [
            bytes(wally.descriptor_to_script(parsed, 0, 0, 0, path, index, 0))
            for path in range(wally.descriptor_get_num_paths(parsed))
            for index in (indexes if is_ranged else [0])
        ]
    except ValueError:
        raise RpcMethodError(NO_KEY, "Invalid descriptor") from None
