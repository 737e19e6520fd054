"""Checks for a risk or a fee that the node took on needlessly, whether or not the run turned it into a loss."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from lnsim.opponent.chain import Broadcast, WatchedChain, short
from lnsim.opponent.chances import MARGIN
from lnsim.opponent.check import CLOSE_BEFORE_EXPIRY_BLOCKS, ForwardInFlight
from lnsim.opponent.peer import OpponentPeer
from lnsim.opponent.plan import MAX_BATCH_SIZE
from node.bitcoin.block import ChainTransaction
from node.bitcoin.scripts import is_p2tr, is_p2wpkh
from node.bitcoin.transaction import TxOut

WALLET_INPUT_VBYTES = 68


def rivals_paid_twice(chain: WatchedChain) -> Iterator[str]:
    """Claims that paid the price of replacing a rival, too large for one batch, that another had just replaced."""
    for index, first in enumerate(chain.broadcasts):
        for rival in first.evicted:
            outpoints = {txin.outpoint for txin in rival.tx.inputs}
            if not first.is_nodes or len(outpoints) <= MAX_BATCH_SIZE:
                continue
            for later in chain.broadcasts[index + 1 :]:
                if not later.is_nodes or later.before.height != first.before.height:
                    break
                for tx in () if later.evicted else later.txs:
                    is_claim = any(txin.outpoint in outpoints for txin in tx.inputs)
                    if is_claim and 0 <= chain.fee_sat(tx) - rival.fee_sat <= 2 * tx.vsize:
                        yield (
                            f"transaction {short(tx.txid)} paid {chain.fee_sat(tx):,} sat to replace "
                            f"{short(rival.tx.txid)}, which was replaced already"
                        )


def evictable_parents(
    chain: WatchedChain, peers: Sequence[OpponentPeer], forwards: Sequence[ForwardInFlight]
) -> Iterator[str]:
    """Urgent fee bumps that fell with another channel's transaction, although confirmed UTXOs could have paid.

    `forwards`: those whose preimage the node has.
    """
    owners = {txid: peer for peer in peers for txid in peer.commitments}

    def channels(tx: ChainTransaction) -> set[OpponentPeer]:
        return {owners[txin.txid] for txin in tx.inputs if txin.txid in owners}

    sent: dict[bytes, Broadcast] = {}
    for broadcast in chain.broadcasts:
        if broadcast.is_nodes:
            sent |= {tx.txid: broadcast for tx in broadcast.txs}
            continue
        evicted = {entry.tx.txid: entry.tx for entry in broadcast.evicted if entry.tx.txid in sent}
        for tx in evicted.values():
            before = sent[tx.txid].before
            is_urgent = any(
                forward.source in channels(tx)
                and forward.incoming_expiry_height - before.height < CLOSE_BEFORE_EXPIRY_BLOCKS
                for forward in forwards
            )
            parents = (evicted[txin.txid] for txin in tx.inputs if txin.txid in evicted)
            if not is_urgent or all(channels(parent) <= channels(tx) for parent in parents):
                continue
            commitments = {txin.txid for txin in tx.inputs if txin.txid in owners}
            package = [
                tx,
                *(chain.txs[t] for t in commitments if chain.heights.get(t, before.height) >= before.height),
            ]
            input_sat = WALLET_INPUT_VBYTES * sum(map(chain.fee_sat, package)) / sum(t.vsize for t in package)
            free_sats = _free_utxos_sat(chain, sent[tx.txid], owners)
            if sum(max(0, sat - input_sat) for sat in free_sats) > MARGIN * chain.fee_sat(tx):
                yield (
                    f"transaction {short(tx.txid)} had a deadline, and was evicted with its parent of another "
                    "channel, although confirmed UTXOs could have paid"
                )


def _free_utxos_sat(
    chain: WatchedChain, broadcast: Broadcast, owners: dict[bytes, OpponentPeer]
) -> Iterator[int]:
    """The wallet's confirmed UTXOs that nothing spent at this broadcast, nor later before the same block."""
    height = broadcast.before.height
    txs = (
        *(entry.tx for entry in broadcast.before.mempool),
        *(tx for other in chain.broadcasts if other.before.height == height for tx in other.txs),
    )
    taken = {txin.outpoint for tx in txs for txin in tx.inputs}
    taken |= {outpoint for outpoint, spender in chain.spenders.items() if chain.heights[spender] < height}
    for txid, confirmed_height in chain.heights.items():
        if confirmed_height < height and txid not in owners:
            for index, output in enumerate(chain.txs[txid].outputs):
                if _is_wallets(output) and (txid, index) not in taken:
                    yield output.sat


def needless_releases(chain: WatchedChain, forwards: Sequence[ForwardInFlight]) -> Iterator[str]:
    """Payments of the node to itself that freed a UTXO, although a package replaced its rival at once without it.

    `forwards`: all, if the node has each one's preimage. With several payers the UTXO may be for another close.
    """
    if len(sources := {forward.source for forward in forwards}) != 1:
        return
    commitments = sources.pop().commitments
    for release, package in pairwise(chain.broadcasts):
        tx, height = release.txs[0], release.before.height
        is_release = len(release.txs) == 1 and all(
            _is_wallets(chain.output(txin.outpoint)) for txin in tx.inputs
        )
        if not (release.is_nodes and release.evicted and is_release and all(map(_is_wallets, tx.outputs))):
            continue
        is_close = len(package.txs) > 1 and any(sent.txid in commitments for sent in package.txs)
        is_spent = any(txin.txid == tx.txid for sent in package.txs for txin in sent.inputs)
        if package.is_nodes and package.before.height == height and is_close and not is_spent:
            yield f"transaction {short(tx.txid)} paid {chain.fee_sat(tx):,} sat to free a UTXO that no close took"


def _is_wallets(output: TxOut) -> bool:
    """Only the node's wallet is paid by key, apart from commitments."""
    return is_p2wpkh(output.script) or is_p2tr(output.script)
