"""How the wallet's unconfirmed transactions depend on each other, whether or not the mempool has them."""

from collections import Counter
from collections.abc import Iterable, Sequence

from node.backend.chain.bitcoind.chain_client import Outpoint
from node.backend.chain.wallet.interface import OnChainWallet
from node.bitcoin.block import ChainTransaction, parse_transaction


async def unconfirmed(wallet: OnChainWallet) -> list[ChainTransaction]:
    raws = await wallet.raw_wallet_transactions(await wallet.unconfirmed_txids())
    return [parse_transaction(raw) for raw in raws.values()]


def outputs_of(txs: Iterable[ChainTransaction]) -> list[Outpoint]:
    return [(tx.txid, n) for tx in txs for n in range(len(tx.outputs))]


def contested(txs: Sequence[ChainTransaction]) -> list[ChainTransaction]:
    """The transactions that conflict with another of `txs`, and their descendants."""
    spends = Counter(each.outpoint for tx in txs for each in tx.inputs)
    return descendants(txs, [outpoint for outpoint, count in spends.items() if count > 1])


def ancestors(txs: Sequence[ChainTransaction], outpoints: Iterable[Outpoint]) -> list[ChainTransaction]:
    """Those of `txs` that these outputs depend on, parents first."""
    unseen, found = {tx.txid: tx for tx in txs}, []

    def visit(txid: bytes) -> None:
        if (tx := unseen.pop(txid, None)) is not None:
            for each in tx.inputs:
                visit(each.txid)
            found.append(tx)

    for txid, _ in sorted(outpoints):
        visit(txid)
    return found


def descendants(txs: Sequence[ChainTransaction], outpoints: Iterable[Outpoint]) -> list[ChainTransaction]:
    """Those of `txs` that another spend of these outputs would void."""
    found, waiting = dict[bytes, ChainTransaction](), list(outpoints)
    for outpoint in waiting:
        for tx in txs:
            if tx.txid not in found and any(each.outpoint == outpoint for each in tx.inputs):
                found[tx.txid] = tx
                waiting += outputs_of([tx])
    return list(found.values())
