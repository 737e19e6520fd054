"""RPC: a wallet's transactions."""

from typing import Any

from lnsim.chain.consensus import is_coinbase
from lnsim.chain.history import EmbeddedWalletTransaction
from lnsim.chain.keys import address_of
from lnsim.chain.model import COINBASE_MATURITY
from lnsim.chain.rpc.errors import NO_KEY, PARAMETER, RpcMethodError
from lnsim.chain.rpc.protocol import method
from lnsim.chain.rpc.render import transaction_json
from lnsim.chain.rpc.session import RpcContext
from lnsim.chain.rpc.values import amount, block_of, hash_of, show
from lnsim.chain.wallet import EmbeddedWallet
from node.errors import Refused


@method
def gettransaction(
    session: RpcContext, txid: str, include_watchonly: bool = False, verbose: bool = False
) -> Any:
    wallet = session.wallet
    known = _known(wallet, txid)
    received_sat = sum(output.sat for output in known.tx.outputs if wallet.owns(output.script))
    sent_sat = sum(output.sat for output in known.tx.outputs) if known.spent else 0
    shown = _state(wallet, known) | {
        "amount": amount(received_sat - sent_sat),
        "details": _details(wallet, known),
        "hex": known.tx.raw.hex(),
        "lastprocessedblock": last_block_json(session),
    }
    if known.spent:
        shown["fee"] = amount(-_fee_sat(known))
    if verbose:
        shown["decoded"] = transaction_json(known.tx)
    return shown


@method
def listtransactions(
    session: RpcContext, label: str = "*", count: int = 10, skip: int = 0, include_watchonly: bool = False
) -> Any:
    if count < 0 or skip < 0:
        raise RpcMethodError(PARAMETER, "Negative count" if count < 0 else "Negative from")
    wallet, newest_first = session.wallet, list[dict[str, Any]]()
    for known in reversed(wallet.transactions.values()):
        if len(newest_first) >= count + skip:
            break
        newest_first += _entries(wallet, known)
    return newest_first[skip : skip + count][::-1]


@method
def listsinceblock(
    session: RpcContext,
    blockhash: str = "",
    target_confirmations: int = 1,
    include_watchonly: bool = False,
    include_removed: bool = True,
    include_change: bool = False,
) -> Any:
    wallet, ledger = session.wallet, session.chain.ledger
    fork = block_of(session, blockhash) if blockhash else ledger.at(0)
    if target_confirmations < 1:
        raise RpcMethodError(PARAMETER, "Invalid parameter")
    removed: list[dict[str, Any]] = []
    while not ledger.is_active(fork):
        for known in filter(None, map(wallet.transactions.get, fork.txids)):
            removed += _entries(wallet, known, with_change=include_change, with_conflicted=True)
        fork = ledger.blocks[fork.previous]
    shown = {
        "transactions": [
            entry
            for txid, known in wallet.transactions.items()
            if abs(wallet.history.depth(txid)) <= ledger.height - fork.height
            for entry in _entries(wallet, known, with_change=include_change)
        ],
        "lastblock": show(ledger.at(max(ledger.height + 1 - target_confirmations, 0)).hash),
    }
    return shown | {"removed": removed} if include_removed else shown


@method
def abandontransaction(session: RpcContext, txid: str) -> Any:
    known = _known(session.wallet, txid)
    try:
        session.wallet.history.abandon(known.tx.txid)
    except Refused as why:
        raise RpcMethodError(NO_KEY, str(why)) from None


def last_block_json(session: RpcContext) -> dict[str, Any]:
    return {"hash": show(session.chain.tip.hash), "height": session.chain.height}


def _known(wallet: EmbeddedWallet, txid: str) -> EmbeddedWalletTransaction:
    known = wallet.transactions.get(hash_of(txid, "txid"))
    if known is None:
        raise RpcMethodError(NO_KEY, "Invalid or non-wallet transaction id")
    return known


def _fee_sat(known: EmbeddedWalletTransaction) -> int:
    """As Core counts it, our inputs less all outputs: too low, even negative, where others bring inputs too."""
    return sum(coin.sat for coin in known.spent.values()) - sum(output.sat for output in known.tx.outputs)


def _entries(
    wallet: EmbeddedWallet,
    known: EmbeddedWalletTransaction,
    *,
    with_change: bool = False,
    with_conflicted: bool = False,
) -> list[dict[str, Any]]:
    state = _state(wallet, known)
    details = _details(wallet, known, with_change=with_change, with_conflicted=with_conflicted)
    return [state | detail for detail in details]


def _state(wallet: EmbeddedWallet, known: EmbeddedWalletTransaction) -> dict[str, Any]:
    tx, history, ledger = known.tx, wallet.history, wallet.chain.ledger
    shown: dict[str, Any] = {
        "confirmations": history.depth(tx.txid),
        "txid": show(tx.txid),
        "wtxid": show(tx.wtxid),
        "walletconflicts": [] if is_coinbase(tx) else sorted(map(show, history.conflicts(tx))),
        "mempoolconflicts": sorted(map(show, history.mempool_conflicts(tx.txid))),
        "time": known.time_s,
        "timereceived": known.time_s,
    }
    if is_coinbase(tx):
        shown["generated"] = True
    if tx.txid not in ledger.index:
        return shown | {"trusted": wallet.is_trusted(tx.txid)}
    height, position = ledger.index[tx.txid]
    block = ledger.at(height)
    return shown | {
        "blockhash": show(block.hash),
        "blockheight": height,
        "blockindex": position,
        "blocktime": block.time_s,
    }


def _details(
    wallet: EmbeddedWallet,
    known: EmbeddedWalletTransaction,
    *,
    with_change: bool = False,
    with_conflicted: bool = False,
) -> list[dict[str, Any]]:
    """The `send` entries, then the `receive` entries."""
    tx, depth = known.tx, wallet.history.depth(known.tx.txid)
    category = "receive"
    if is_coinbase(tx):
        category = "orphan" if depth < 1 else "immature" if depth <= COINBASE_MATURITY else "generate"
    sent, received = [], []
    for vout, output in enumerate(tx.outputs):
        place = wallet.keys.places.get(output.script)
        if known.spent and place and place.branch == 1 and not with_change:
            continue
        entry: dict[str, Any] = {"vout": vout, "abandoned": tx.txid in wallet.history.abandoned}
        if address := address_of(output.script):
            entry["address"] = address
        if known.spent:
            sent.append(
                entry | {"category": "send", "amount": amount(-output.sat), "fee": amount(-_fee_sat(known))}
            )
        if place and (depth >= 0 or with_conflicted):
            received.append(entry | {"category": category, "amount": amount(output.sat)})
    return sent + received
