"""The cluster mempool rules of Bitcoin Core 31."""

from collections.abc import Iterable, Mapping, Sequence
from fractions import Fraction
from itertools import accumulate

from msgspec import Struct

from lnsim.chain.mempool import RegtestMempool
from lnsim.chain.model import ValidationRejected
from node.bitcoin.block import ChainTransaction

MAX_CLUSTER = 64
MAX_CLUSTER_VSIZE = 101_000


class ClusterTransaction(Struct, frozen=True):
    tx: ChainTransaction
    fee_sat: int
    vsize: int


def check_cluster(mempool: RegtestMempool, added: Sequence[ClusterTransaction], evicted: set[bytes]) -> None:
    """Check the cluster limits, which count all connected transactions and not only ancestors and descendants."""
    if not mempool.policy.has_cluster_rules:
        return
    joined = _connected(mempool, _parents(mempool, added), evicted)
    vsize = mempool.fees_and_vsize(joined)[1] + sum(each.vsize for each in added)
    if len(joined) + len(added) > MAX_CLUSTER or vsize > MAX_CLUSTER_VSIZE:
        raise ValidationRejected("too-large-cluster")


def count_clusters(mempool: RegtestMempool, txids: set[bytes]) -> int:
    return len({min(_connected(mempool, [txid], set())) for txid in txids})


def improves_diagram(
    mempool: RegtestMempool, added: Sequence[ClusterTransaction], evicted: set[bytes]
) -> bool:
    """Whether a miner earns at least as much from any amount of block space, and more from some."""
    touched = _connected(mempool, evicted | _parents(mempool, added), set())
    entries = (mempool.entries[txid] for txid in sorted(touched))
    before = {e.tx.txid: ClusterTransaction(e.tx, e.fee_sat, e.vsize) for e in entries}
    after = {txid: each for txid, each in before.items() if txid not in evicted}
    old, new = _chunks(before), _chunks(after | {each.tx.txid: each for each in added})
    corners = {size for chunks in (old, new) for size in accumulate(vsize for _, vsize in chunks)}
    gains = [_fees_within(new, size) - _fees_within(old, size) for size in corners]
    return min(gains) >= 0 and max(gains) > 0


def _parents(mempool: RegtestMempool, added: Sequence[ClusterTransaction]) -> set[bytes]:
    return {txid for each in added for txid in mempool.parents(each.tx)}


def _connected(mempool: RegtestMempool, start: Iterable[bytes], without: set[bytes]) -> set[bytes]:
    found = set(start) - without
    todo = list(found)
    while todo:
        txid = todo.pop()
        new = (mempool.parents(mempool.entries[txid].tx) | mempool.children(txid)) - without - found
        found |= new
        todo += new
    return found


def _chunks(members: Mapping[bytes, ClusterTransaction]) -> list[tuple[int, int]]:
    """The fee and size of each chunk, best first.

    It linearizes by ancestor sets; Core's search can do better.
    """
    ancestors: dict[bytes, set[bytes]] = {}

    def with_ancestors(txid: bytes) -> set[bytes]:
        if txid not in ancestors:
            parents = (i.txid for i in members[txid].tx.inputs if i.txid in members)
            ancestors[txid] = {txid}.union(*map(with_ancestors, parents))
        return ancestors[txid]

    def total(txids: set[bytes]) -> tuple[int, int]:
        return sum(members[t].fee_sat for t in txids), sum(members[t].vsize for t in txids)

    chunks: list[tuple[int, int]] = []
    left = set(members)
    while left:
        best = max((with_ancestors(t) & left for t in sorted(left)), key=lambda s: Fraction(*total(s)))
        left -= best
        fee_sat, vsize = total(best)
        while chunks and Fraction(*chunks[-1]) < Fraction(fee_sat, vsize):
            earlier_sat, earlier_vsize = chunks.pop()
            fee_sat, vsize = fee_sat + earlier_sat, vsize + earlier_vsize
        chunks.append((fee_sat, vsize))
    return chunks


def _fees_within(chunks: list[tuple[int, int]], room: int) -> Fraction:
    fees_sat = Fraction(0)
    for fee_sat, vsize in chunks:
        taken = min(vsize, room)
        fees_sat += Fraction(fee_sat * taken, vsize)
        room -= taken
    return fees_sat
