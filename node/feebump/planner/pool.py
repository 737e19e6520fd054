"""The UTXOs that a fee plan has not assigned yet, and the room left in their mempool chains."""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from node.feebump.fee_inputs import MAX_INPUTS, CandidateUtxo, ancestor_deficit_sat, net_sat
from node.feebump.planner.model import Outpoint, PlannedBump, PlannerUtxo, ReplaceableTx

# Transactions in a mempool chain, which Bitcoin Core limits to 25: near a deadline, with one, and without
MAX_URGENT_CHAIN, MAX_CHAIN, MAX_NO_DEADLINE_CHAIN = 25, 18, 10
CHAIN_LIMITS = MAX_URGENT_CHAIN, MAX_CHAIN, MAX_NO_DEADLINE_CHAIN
CHANGE_SCRIPT = b"\x00\x14" + bytes(20)  # of planned change, which is P2WPKH
MAX_UNCONFIRMED_OFFERED = 6  # to one transaction
MAX_UNCONFIRMED_SCANNED = 64  # for those, by value
_NONE = frozenset[bytes]()


def ancestry(coins: Iterable[PlannerUtxo]) -> frozenset[bytes]:
    found = _NONE
    for each in coins:
        if each.ancestors:
            found |= each.ancestor_txids
    return found


def payable_sat(coins: Iterable[CandidateUtxo], feerate_per_kw: int) -> int:
    """The value available for fee bumps at this feerate, after paying for unconfirmed ancestors.

    A UTXO that cannot pay for those and for its own input counts for nothing.
    """
    total_sat, parents = 0, set[bytes]()
    for each in sorted(coins, key=lambda each: -each.sat):
        lack_sat = ancestor_deficit_sat(each, feerate_per_kw)
        if each.outpoint[0] in parents:
            total_sat += each.sat if net_sat(each, feerate_per_kw) + lack_sat > 0 else 0
        elif net_sat(each, feerate_per_kw) > 0:
            total_sat += each.sat - lack_sat
            parents.add(each.outpoint[0])
    return total_sat


class UtxoPool:
    """Mutable, within one plan. Unconfirmed UTXOs are sorted only once a job asks for one: most never do."""

    def __init__(
        self, coins: Sequence[PlannerUtxo], pendings: Iterable[ReplaceableTx], feerate_per_kw: int
    ) -> None:
        self._feerate_per_kw = feerate_per_kw
        self._coins = {each.utxo.outpoint: each for each in coins if not each.ancestors}
        self._confirmed = sorted([(each.utxo.sat, outpoint) for outpoint, each in self._coins.items()])
        self._unsorted = [each for each in coins if each.ancestors]
        self._planned: list[
            tuple[PlannedBump, Sequence[PlannerUtxo]]
        ] = []  # with their inputs; their change is no PlannerUtxo yet
        self._unconfirmed: dict[int, list[tuple[int, Outpoint]]] = {each: [] for each in CHAIN_LIMITS}
        self._all_unconfirmed: list[tuple[int, Outpoint]] = []  # whether or not their chains have room
        self._descendants = Counter([txid for each in pendings for txid in ancestry(each.inputs)])
        self.count = len(coins)
        self.evicted = set[bytes]()  # txids that the plan replaces

    def sort(self) -> None:
        """Make all unconfirmed UTXOs and planned change available for selection."""
        for bump, inputs in self._planned:
            self._unsorted += _change(bump, inputs)
        for coin in self._unsorted:
            self._coins[coin.utxo.outpoint] = coin
            entry = -net_sat(coin.utxo, self._feerate_per_kw), coin.utxo.outpoint
            for entries in (*self._unconfirmed.values(), self._all_unconfirmed):
                insort(entries, entry)
        self._planned, self._unsorted = [], []

    @property
    def sat(self) -> int:
        self.sort()
        coins = self._coins.values()
        return sum(each.utxo.sat for each in coins if each.ancestor_txids.isdisjoint(self.evicted))

    def is_empty(self, max_chain: int) -> bool:
        """True only if it has nothing for a job with this limit."""
        return not (self._confirmed or self._unconfirmed[max_chain] or self._planned or self._unsorted)

    def confirmed(self, fee_sat: int) -> list[CandidateUtxo]:
        """The smallest confirmed UTXO of this amount, which saves the large ones; or else the largest."""
        at = bisect_left(self._confirmed, (fee_sat,))
        return [self._coins[self._confirmed[at][1]].utxo] if at < len(self._confirmed) else self.largest()

    def largest(self) -> list[CandidateUtxo]:
        """The largest confirmed UTXOs, as many as one transaction may spend."""
        return [self._coins[outpoint].utxo for _, outpoint in self._confirmed[-MAX_INPUTS:]]

    def unconfirmed(self, max_chain: int, avoided: Collection[bytes]) -> list[CandidateUtxo]:
        """The best that do not descend from `avoided`, and whose chains have room."""
        self.sort()
        entries, found, at = self._unconfirmed[max_chain], list[CandidateUtxo](), 0
        while at < len(entries) and at < MAX_UNCONFIRMED_SCANNED and len(found) < MAX_UNCONFIRMED_OFFERED:
            coin = self._coins.get(entries[at][1])
            if coin is None or not self._has_room(coin, max_chain):  # nor will it later in this plan
                del entries[at]
                continue
            if coin.ancestor_txids.isdisjoint(avoided):
                found.append(coin.utxo)
            at += 1
        return found

    def confirming(self) -> list[PlannerUtxo]:
        """The largest unconfirmed UTXOs, including those that nothing can spend before they confirm."""
        self.sort()
        coins = (self._coins.get(outpoint) for _, outpoint in self._all_unconfirmed[:MAX_UNCONFIRMED_SCANNED])
        return [each for each in coins if each and each.ancestor_txids.isdisjoint(self.evicted)]

    def _has_room(self, coin: PlannerUtxo, max_chain: int) -> bool:
        if coin.is_truc:
            return False
        if coin.ancestors + 2 > max_chain or not coin.ancestor_txids.isdisjoint(self.evicted):
            return False  # a child brings its commitment
        return max(map(self._descendants.__getitem__, coin.ancestor_txids), default=0) + 2 <= max_chain

    def has(self, utxo: CandidateUtxo) -> bool:
        return utxo.outpoint in self._coins

    def take(self, outpoint: Outpoint) -> PlannerUtxo:
        coin = self._coins.pop(outpoint)
        self.count -= 1
        if not coin.ancestors:
            del self._confirmed[bisect_left(self._confirmed, (coin.utxo.sat, outpoint))]
        return coin

    def add(self, bump: PlannedBump, inputs: Sequence[PlannerUtxo], ancestor_txids: Iterable[bytes]) -> None:
        for txid in ancestor_txids:
            self._descendants[txid] += 1
        self._planned.append((bump, inputs))
        self.count += len(bump.selection.change_sat)

    def covering(self, sat: int, count: int) -> list[CandidateUtxo] | None:
        """At least `count` confirmed UTXOs with this much in all; None where there are not enough."""
        left, found = list(self._confirmed), list[CandidateUtxo]()
        while sat > 0 or len(found) < count:
            if not left:
                return None
            share_sat = max(1, sat // max(1, count - len(found)))
            _, outpoint = left.pop(min(bisect_left(left, (share_sat,)), len(left) - 1))
            found.append(self._coins[outpoint].utxo)
            sat -= found[-1].sat
        return found


def _change(bump: PlannedBump, inputs: Sequence[PlannerUtxo]) -> list[PlannerUtxo]:
    chosen, parent = bump.selection, None if bump.is_release else bump.commitment
    weight, paid_sat, ancestors = chosen.weight, chosen.fee_sat, 1
    if parent is not None:
        paid_sat, ancestors = paid_sat + parent.fee_sat + parent.anchor_sat, 2
    for coin in {each.utxo.outpoint[0]: each for each in inputs if each.ancestors}.values():
        weight, paid_sat = weight + coin.utxo.ancestor_weight, paid_sat + coin.utxo.ancestor_fee_sat
        ancestors += coin.ancestors
    txids = ancestry(inputs) | {bump.name}
    return [
        PlannerUtxo(
            CandidateUtxo((bump.name, n), sat, CHANGE_SCRIPT, weight, paid_sat),
            ancestors,
            txids,
            bump.is_truc,
        )
        for n, sat in enumerate(chosen.change_sat)
    ]
