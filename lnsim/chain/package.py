"""Package relay as `submitpackage` offers it: one child with its unconfirmed parents."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.accept import (
    INPUTS_MISSING,
    NO_BETTER_DIAGRAM,
    UNSPENT_DUST,
    MempoolAcceptor,
    MempoolCandidate,
)
from lnsim.chain.ancestor_limits import check_ancestor_limits, check_truc
from lnsim.chain.clusters import check_cluster, improves_diagram
from lnsim.chain.mempool import PoolEntry
from lnsim.chain.model import ValidationRejected
from lnsim.chain.replacement import check_pays_for
from node.bitcoin.block import ChainTransaction

MAX_PACKAGE = 25
MAX_PACKAGE_WEIGHT = 404_000


class PackageResult(Struct, frozen=True):
    """`refused` maps a wtxid to its reason; `shared` are those that paid together (wtxids)."""

    message: str
    entered: tuple[PoolEntry, ...]
    left: tuple[PoolEntry, ...]
    refused: dict[bytes, str]
    shared: tuple[bytes, ...] = ()


def check_package(txs: Sequence[ChainTransaction]) -> None:
    """Check that a package is within the limits, sorted, and without duplicates or conflicts."""
    if len(txs) > MAX_PACKAGE:
        raise ValidationRejected("package-too-many-transactions")
    if sum(tx.weight for tx in txs) > MAX_PACKAGE_WEIGHT:
        raise ValidationRejected("package-too-large")
    if len({tx.txid for tx in txs}) != len(txs):
        raise ValidationRejected("package-contains-duplicates")
    later = {tx.txid for tx in txs}
    for tx in txs:
        if any(i.txid in later for i in tx.inputs):
            raise ValidationRejected("package-not-sorted")
        later.discard(tx.txid)
    outpoints = [i.outpoint for tx in txs for i in tx.inputs]
    if len(set(outpoints)) != len(outpoints):
        raise ValidationRejected("conflict-in-package")


def submit_package(
    gate: MempoolAcceptor, txs: Sequence[ChainTransaction], max_sat_per_kvb: int = 0
) -> PackageResult:
    """Accept each transaction alone if possible, and the rest at the package feerate.

    Raises ValidationRejected.
    """
    parents = {i.txid for i in txs[-1].inputs}
    if any(tx.txid not in parents for tx in txs[:-1]) or _parents_are_related(txs):
        raise ValidationRejected("package-not-child-with-parents")
    check_package(txs)
    if gate.mempool.policy.package_needs_all_parents:
        _check_coins(gate, txs)
    entered: list[PoolEntry] = []
    left: list[PoolEntry] = []
    waiting: list[ChainTransaction] = []
    refused: dict[bytes, str] = {}
    for tx in txs:
        try:
            entry, gone = gate.enter(_capped(gate.evaluate(tx), max_sat_per_kvb))
        except ValidationRejected as why:
            if tx.wtxid in gate.mempool.wtxids or tx.txid in gate.mempool:
                continue
            refused[tx.wtxid] = str(why)
            if why.wants_fee or why.reason == INPUTS_MISSING:  # else the others are tried alone
                waiting.append(tx)
        else:
            entered.append(entry)
            left += gone
    hopeless = len(waiting) < 2 or any(wtxid not in {tx.wtxid for tx in waiting} for wtxid in refused)
    if hopeless:
        message = "transaction failed" if refused else "success"
        return PackageResult(message, tuple(entered), tuple(left), refused)
    return _together(gate, waiting, PackageResult("", tuple(entered), tuple(left), refused), max_sat_per_kvb)


def _parents_are_related(txs: Sequence[ChainTransaction]) -> bool:
    parents = {tx.txid for tx in txs[:-1]}
    return any(i.txid in parents for tx in txs[:-1] for i in tx.inputs)


def _capped(found: MempoolCandidate, max_sat_per_kvb: int) -> MempoolCandidate:
    """The limit is on each transaction's own feerate, also on that of a child that pays for a large parent."""
    if max_sat_per_kvb and found.fee_sat * 1000 > max_sat_per_kvb * found.vsize:
        raise ValidationRejected("max feerate exceeded")
    return found


def _check_coins(gate: MempoolAcceptor, txs: Sequence[ChainTransaction]) -> None:
    """The child's other inputs must be confirmed: before version 30, Core requires all unconfirmed parents."""
    own = {tx.txid for tx in txs}
    if any(i.txid not in own and i.outpoint not in gate.ledger.coins for i in txs[-1].inputs):
        raise ValidationRejected("package-not-child-with-unconfirmed-parents")


def _together(
    gate: MempoolAcceptor, txs: list[ChainTransaction], alone: PackageResult, max_sat_per_kvb: int
) -> PackageResult:
    """Accept these as a package. If one fails, the others keep the reasons for which they failed alone."""
    found: list[MempoolCandidate] = []
    try:
        for index, blamed in enumerate(txs):
            found.append(_capped(gate.prepare(blamed, txs[:index]), max_sat_per_kvb))
        fee_sat, vsize = sum(c.fee_sat for c in found), sum(c.vsize for c in found)
        gate.check_min_fee(fee_sat, vsize)
        gate.check_room(vsize)
        try:
            found[0] = replace(found[0], evicted=frozenset(_evicted(gate, found, fee_sat, vsize)))
        except ValidationRejected as why:
            return replace(alone, message=str(why))
        for candidate in found:
            blamed = candidate.tx
            gate.check_dust_spent(blamed, txs)
            gate.check_scripts(candidate)
    except ValidationRejected as why:
        message = "unspent-dust" if why.reason == UNSPENT_DUST else "transaction failed"
        return replace(alone, message=message, refused=alone.refused | {blamed.wtxid: str(why)})
    entered, left = list(alone.entered), list(alone.left)
    for candidate in found:
        entry, gone = gate.enter(candidate)
        entered.append(entry)
        left += gone
    return PackageResult("success", tuple(entered), tuple(left), {}, tuple(tx.wtxid for tx in txs))


def _evicted(gate: MempoolAcceptor, found: list[MempoolCandidate], fee_sat: int, vsize: int) -> set[bytes]:
    """The transactions that the package replaces.

    Package RBF needs one parent, one child and no other ancestors.
    """
    mempool = gate.mempool
    *parents, child = [candidate.tx for candidate in found]
    conflicts: set[bytes] = set()
    for index, candidate in enumerate(found):
        own = mempool.conflicts(candidate.tx)
        conflicts |= own | check_truc(mempool, candidate.tx, own, [c.tx for c in found[:index]])
    evicted = mempool.with_descendants(conflicts)
    check_ancestor_limits(mempool, child, evicted, parents)
    members = [candidate.member for candidate in found]
    check_cluster(mempool, members, evicted)
    if not conflicts:
        return set()
    if len(found) != 2 or any(mempool.ancestors(candidate.tx) for candidate in found):
        raise ValidationRejected("package RBF failed: package must be 1-parent-1-child")
    for txid in sorted(conflicts):  # before Core 31, diagrams are compared only for a parent with one child
        family = {txid} | mempool.ancestors(mempool.entries[txid].tx)
        if mempool.policy.has_ancestor_rules and len(mempool.with_descendants(family)) > 2:
            raise ValidationRejected(f"package RBF failed: {txid[::-1].hex()} is in a cluster of more than 2")
    name = child.txid[::-1].hex()
    try:
        check_pays_for(name, fee_sat, vsize, mempool.fees_and_vsize(evicted)[0])
    except ValidationRejected as why:
        raise ValidationRejected("package RBF failed: insufficient anti-DoS fees", why.detail) from None
    if fee_sat * found[0].vsize <= found[0].fee_sat * vsize:
        raise ValidationRejected(
            "package RBF failed: package feerate is less than or equal to parent feerate"
        )
    if not improves_diagram(mempool, members, evicted):
        raise ValidationRejected(f"package RBF failed: {NO_BETTER_DIAGRAM}")
    return evicted
