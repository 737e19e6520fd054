"""The two senders that ours is compared with. They share no code with it."""

from typing import NamedTuple

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from lnsim.commands.bench.payments.network import BenchmarkGraph
from lnsim.commands.bench.payments.oracle import FINAL_EXPIRY_DELTA, MAX_PARTS, HopFailure, SimulatedNetwork
from node.pathfinding.routes import MAX_EXPIRY_DELTA
from node.pathfinding.search import MAX_HOPS
from node.pathfinding.topology import Floats, Ints
from node.payment.send import MAX_SENT_PARTS

# LND's defaults
ATTEMPT_MSAT, ATTEMPT_SHARE = 100_000, 0.001
HOP_CHANCE, MIN_CHANCE, RISK_PER_BLOCK = 0.95, 0.01, 15e-9
SMALLEST_SHARE = 64  # no part is smaller than one in so many of the payment


class _ReferencePart(NamedTuple):
    peer: int
    edges: list[int]
    amounts_msat: list[int]


class BaselineSender:
    """The textbook: Dijkstra by fee and probability, and half the amount where that finds no likely route (as LND).

    It learns bounds on each balance, expects it near the ends, and counts its parts in flight against it (as LDK).
    """

    def __init__(self, network: BenchmarkGraph) -> None:
        self._network = network
        enabled = np.flatnonzero(network.enabled)
        self._by_target = self._edges = enabled[np.argsort(network.target[enabled], kind="stable")]
        self._held = np.zeros(len(network.source))
        self.forget()

    def forget(self) -> None:
        self._lower: Floats = np.zeros(len(self._network.source))
        self._upper: Floats = self._network.capacity_msat.astype(float)

    def pay(self, oracle: SimulatedNetwork) -> None:
        network = self._network
        may_forward = network.is_relay.copy()
        may_forward[list(oracle.local_msat)] = True
        self._edges = self._by_target[may_forward[network.source[self._by_target]]]
        self._held = np.zeros(len(network.source))
        parts: dict[int, _ReferencePart] = {}
        self._fill(oracle, parts)
        for failure in oracle.failures():
            self._learn(parts.pop(failure.key), failure)
            self._fill(oracle, parts)
        self._lower = np.maximum(self._lower, self._held)
        if oracle.is_paid:
            moved = self._held.reshape(-1, 2)[:, ::-1].ravel() - self._held
            self._lower = np.clip(self._lower + moved, 0, network.capacity_msat)
            self._upper = np.clip(self._upper + moved, 0, network.capacity_msat)

    def _learn(self, part: _ReferencePart, failure: HopFailure) -> None:
        passed, edge = part.edges[: failure.hop], part.edges[failure.hop]
        stuck = self._network.beside(edge) if failure.is_offline else [edge]
        self._lower[passed] = np.maximum(self._lower[passed], part.amounts_msat[1 : failure.hop + 1])
        self._upper[stuck] = 0 if failure.is_offline else min(self._upper[edge], self._held[edge] - 1)
        self._lower[stuck] = np.where(self._lower[stuck] > self._upper[stuck], 0, self._lower[stuck])
        self._held[part.edges] -= part.amounts_msat[1:]

    def _fill(self, oracle: SimulatedNetwork, parts: dict[int, _ReferencePart]) -> None:
        """Send the remaining amount, as far as there are routes."""
        while amount_msat := oracle.amount_msat - sum(part.amounts_msat[-1] for part in parts.values()):
            if oracle.sent >= MAX_SENT_PARTS or oracle.now_s >= oracle.deadline_s:
                return
            spent_msat = sum(part.amounts_msat[0] - part.amounts_msat[-1] for part in parts.values())
            while (found := self._search(oracle, amount_msat, oracle.max_fee_msat - spent_msat)) is None:
                amount_msat //= 2
                if len(parts) + 1 >= MAX_PARTS or amount_msat < oracle.amount_msat // SMALLEST_SHARE:
                    return
            parts[oracle.sent] = found
            self._held[found.edges] += found.amounts_msat[1:]
            oracle.offer(oracle.sent, *found)

    def _chances(self, edges: Ints, amounts_msat: Ints) -> Floats:
        capacity_msat = self._network.capacity_msat[edges]
        bounds = self._lower[edges], self._upper[edges], self._held[edges] + amounts_msat
        lower, upper, needed = (each / capacity_msat - 0.5 for each in bounds)
        top = upper * upper * upper
        odds = (top - needed * needed * needed) / np.maximum(top - lower * lower * lower, 1e-18)
        return HOP_CHANCE * np.where(needed <= lower, 1, np.clip(odds, 1e-9, 1))

    def _search(self, oracle: SimulatedNetwork, amount_msat: int, max_fee_msat: int) -> _ReferencePart | None:
        network = self._network
        room_msat = np.minimum(network.maximum_msat, self._upper - self._held)
        edges = self._edges[((network.minimum_msat <= amount_msat) & (room_msat >= amount_msat))[self._edges]]
        sources, targets = network.source[edges], network.target[edges]
        carried_msat = np.where(
            targets == oracle.payee, amount_msat, amount_msat + amount_msat // 200
        )  # fees
        rates = network.ppm[edges] / 1e6 + network.delta[edges] * RISK_PER_BLOCK
        fees = np.where(
            room_msat[edges] < carried_msat, np.inf, network.base_msat[edges] + amount_msat * rates
        )
        doubt = (1 / self._chances(edges, carried_msat) - 1) * (ATTEMPT_MSAT + amount_msat * ATTEMPT_SHARE)
        starts = np.r_[0, np.cumsum(np.bincount(targets, minlength=network.nodes))]
        peers = [
            peer for peer, has_msat in oracle.local_msat.items() if has_msat >= amount_msat + max_fee_msat
        ]
        for weight in (1, 0.1, 0.001):  # cheaper, where the fee is too high
            costs = fees + weight * doubt
            matrix = csr_array((costs, sources, starts), shape=(network.nodes, network.nodes))
            distances, following = dijkstra(matrix, indices=oracle.payee, return_predecessors=True)  # type: ignore[call-overload]  # the stubs do not know that csr_array is sparse
            node = peer = min(peers, key=distances.__getitem__, default=-1)
            if not peers or distances[peer] == np.inf:
                return None
            path, amounts_msat = [], [amount_msat]
            while node != oracle.payee:
                row = np.arange(starts[following[node]], starts[following[node] + 1])
                row = row[sources[row] == node]
                path.append(int(edges[row[costs[row].argmin()]]))
                node = following[node]
            for edge in reversed(path):
                amounts_msat.insert(0, amounts_msat[0] + network.fee_msat(edge, amounts_msat[0]))
            if self._fits(path, amounts_msat) and amounts_msat[0] - amount_msat <= max_fee_msat:
                chance = self._chances(np.array(path), np.array(amounts_msat[1:])).prod()
                return _ReferencePart(peer, path, amounts_msat) if chance >= MIN_CHANCE else None
        return None

    def _fits(self, path: list[int], amounts_msat: list[int]) -> bool:
        network = self._network
        is_short = len(path) < MAX_HOPS and network.delta[path].sum() + FINAL_EXPIRY_DELTA <= MAX_EXPIRY_DELTA
        return bool(is_short and (network.maximum_msat[path] >= amounts_msat[1:]).all())


class OmniscientSender(BaselineSender):
    """The baseline, told all balances and who is offline. It is no upper bound: it splits only by halving."""

    def pay(self, oracle: SimulatedNetwork) -> None:
        balance_msat, is_offline = oracle.hidden
        self._lower = np.where(is_offline[self._network.target], 0.0, balance_msat)
        self._upper = self._lower.copy()
        super().pay(oracle)
