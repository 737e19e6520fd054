"""The UTXOs that a plan has not given away yet, and the room that is left in their mempool chains."""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from itertools import islice

from node.channel.onchain.fee_inputs import MAX_INPUTS, Utxo, ancestors_lack_sat, net_sat
from node.wallet.planner.model import Coin, Outpoint, Pending

MAX_UNCONFIRMED_OFFERED = 6  # to one transaction
MAX_UNCONFIRMED_SCANNED = 64  # for those, by value


def ancestry(coins: Iterable[Coin]) -> frozenset[bytes]:
    return frozenset[bytes]().union(*(each.ancestor_txids for each in coins))


def payable_sat(coins: Iterable[Utxo], feerate_per_kw: int) -> int:
    """What is left of them for fee bumps at this feerate, once their unconfirmed ancestors are paid for.

    A UTXO that cannot pay for those and for its own input counts for nothing.
    """
    total_sat, parents = 0, set[bytes]()
    for each in sorted(coins, key=lambda each: -each.sat):
        lack_sat = ancestors_lack_sat(each, feerate_per_kw)
        if each.outpoint[0] in parents:
            total_sat += each.sat if net_sat(each, feerate_per_kw) + lack_sat > 0 else 0
        elif net_sat(each, feerate_per_kw) > 0:
            total_sat += each.sat - lack_sat
            parents.add(each.outpoint[0])
    return total_sat


class Pool:
    """Mutable, within one plan."""

    def __init__(self, coins: Sequence[Coin], pendings: Iterable[Pending], feerate_per_kw: int) -> None:
        self._feerate_per_kw = feerate_per_kw
        self._coins = {each.utxo.outpoint: each for each in coins}
        self._confirmed = sorted((c.utxo.sat, c.utxo.outpoint) for c in coins if not c.ancestors)
        self._unconfirmed = sorted(self._entry(each) for each in coins if each.ancestors)
        self._descendants = Counter(name for each in pendings for name in ancestry(each.inputs))
        self.evicted = set[bytes]()  # txids that the plan replaces

    def _entry(self, coin: Coin) -> tuple[int, Outpoint]:
        return -net_sat(coin.utxo, self._feerate_per_kw), coin.utxo.outpoint

    @property
    def sat(self) -> int:
        coins = self._coins.values()
        return sum(each.utxo.sat for each in coins if each.ancestor_txids.isdisjoint(self.evicted))

    def confirmed(self, fee_sat: int) -> list[Utxo]:
        """The smallest that has this much, which leaves the large ones to others; or else the largest."""
        at = bisect_left(self._confirmed, (fee_sat,))
        return [self._coins[self._confirmed[at][1]].utxo] if at < len(self._confirmed) else self.largest()

    def largest(self) -> list[Utxo]:
        """Of the confirmed ones, as many as a transaction may have."""
        return [self._coins[outpoint].utxo for _, outpoint in self._confirmed[-MAX_INPUTS:]]

    def unconfirmed(self, max_chain: int, avoided: Collection[bytes]) -> list[Utxo]:
        """The best that do not descend from `avoided`, and whose chains have room."""
        found = []
        for _, outpoint in islice(self._unconfirmed, MAX_UNCONFIRMED_SCANNED):
            coin = self._coins[outpoint]
            names = coin.ancestor_txids
            if (
                coin.ancestors + 2 <= max_chain  # a child brings its commitment
                and names.isdisjoint(avoided)
                and names.isdisjoint(self.evicted)
                and all(self._descendants[name] + 2 <= max_chain for name in names)
            ):
                found.append(coin.utxo)
                if len(found) == MAX_UNCONFIRMED_OFFERED:
                    break
        return found

    def take(self, outpoint: Outpoint) -> Coin | None:
        """None if it was not here: an input of a transaction that is replaced."""
        coin = self._coins.pop(outpoint, None)
        if coin is not None and coin.ancestors:
            del self._unconfirmed[bisect_left(self._unconfirmed, self._entry(coin))]
        elif coin is not None:
            del self._confirmed[bisect_left(self._confirmed, (coin.utxo.sat, outpoint))]
        return coin

    def add(self, ancestor_txids: Iterable[bytes], change: Iterable[Coin]) -> None:
        """A planned transaction."""
        for name in ancestor_txids:
            self._descendants[name] += 1
        for coin in change:
            self._coins[coin.utxo.outpoint] = coin
            insort(self._unconfirmed, self._entry(coin))

    def __len__(self) -> int:
        return len(self._coins)

    def covering(self, sat: int, count: int) -> list[Utxo] | None:
        """At least `count` confirmed UTXOs with this much in all; None where there are not enough."""
        left, found = list(self._confirmed), list[Utxo]()
        while sat > 0 or len(found) < count:
            if not left:
                return None
            share_sat = max(1, sat // max(1, count - len(found)))
            _, outpoint = left.pop(min(bisect_left(left, (share_sat,)), len(left) - 1))
            found.append(self._coins[outpoint].utxo)
            sat -= found[-1].sat
        return found
