"""The payment benchmark's ground truth: hidden balances, offline nodes and the outcome of each HTLC."""

import heapq
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import maximum_flow

from lnsim.commands.bench.payments.network import BenchmarkGraph
from node.backend.api import arguments
from node.pathfinding.topology import Bools, Ints
from node.payment.send import MAX_SENT_PARTS
from node.schema.payments import PaymentCalls

_PAY = PaymentCalls.pay.defaults  # every sender has the limits that `pay` has by default
MAX_PARTS: int = _PAY["max_parts"]
TIMEOUT_S: float = _PAY["timeout_s"]
FINAL_EXPIRY_DELTA = 93  # an invoice's 18 blocks, with the payer's margins

MODELS = ("uniform", "bimodal")
POOR_SHARE = 0.1  # bimodal: what the poorer side has of a channel, on average
OFFLINE_SHARE = 0.05
HUBS, PEERS, LOCAL_MSAT = (
    100,
    5,
    16_000_000_000,
)  # the payer has so many channels with the best connected nodes
HOP_S = 0.3  # there and back


class HiddenState(NamedTuple):
    balance_msat: Ints  # by edge
    is_offline: Bools  # by node


class PaymentTask(NamedTuple):
    peers: list[int]  # of the payer
    payee: int
    amount_msat: int


class HopFailure(NamedTuple):
    key: int
    hop: int  # the index of the edge that failed
    is_offline: bool  # its far end


class _InFlightHtlc(NamedTuple):
    peer: int
    amounts_msat: Sequence[int]
    held: list[tuple[int, int]]  # edge, msat


def hide(network: BenchmarkGraph, model: str, seed: int) -> HiddenState:
    rng = np.random.default_rng(seed)
    share = rng.random(network.channels)
    if model == "bimodal":
        poor = rng.exponential(POOR_SHARE, len(share)) % 1
        share = np.where(share < 1 / 2, poor, 1 - poor)
    balance_msat = (np.column_stack((share, 1 - share)).ravel() * network.capacity_msat).astype(np.int64)
    return HiddenState(balance_msat, rng.random(network.nodes) < OFFLINE_SHARE)


def orders(
    network: BenchmarkGraph, hidden: HiddenState, amount_sat: int, seed: int, *, one_payer: bool
) -> Iterator[PaymentTask]:
    """Payments to payees that a maximum flow reaches, over channels whose fees are each within the limit."""
    rng, amount_msat, us = np.random.default_rng([seed, amount_sat]), amount_sat * 1000, network.nodes
    good = network.enabled & ~hidden.is_offline[network.source] & ~hidden.is_offline[network.target]
    good &= network.minimum_msat <= amount_msat
    good &= network.base_msat + network.ppm * (amount_msat / 1e6) <= arguments.fee_limit(amount_msat)
    most_msat = np.minimum(network.maximum_msat, amount_msat) * MAX_PARTS
    sizes_sat = np.minimum(np.minimum(hidden.balance_msat, most_msat), amount_msat)[good] // 1000
    source, target = network.source[good], network.target[good]
    hubs = np.argsort(-np.bincount(source, minlength=us), kind="stable")[:HUBS]
    may_forward = network.is_relay | np.isin(np.arange(us), hubs)
    peers: list[int] = []
    for payee in rng.permutation(np.flatnonzero(np.bincount(target, sizes_sat, us) >= amount_sat)).tolist():
        if not (peers and one_payer):
            peers = rng.choice(hubs, min(PEERS, len(hubs) - 1), replace=False).tolist()
        kept = may_forward[source] & (may_forward[target] | (target == payee))
        ends = np.r_[source[kept], [us] * len(peers), us + 1], np.r_[target[kept], peers, us]
        sizes = np.r_[sizes_sat[kept], [LOCAL_MSAT // 1000] * len(peers), amount_sat].astype(np.int32)
        flow = maximum_flow(csr_array((sizes, ends), shape=(us + 2, us + 2)), us + 1, payee)
        if payee not in peers and flow.flow_value >= amount_sat:
            yield PaymentTask(peers, payee, amount_msat)


class SimulatedNetwork:
    """The network during one payment. An HTLC locks liquidity until its failure returns; arrivals are silent."""

    def __init__(
        self, network: BenchmarkGraph, hidden: HiddenState, order: PaymentTask, now_s: float
    ) -> None:
        self.network, self.hidden = network, hidden
        self.payee, self.amount_msat = order.payee, order.amount_msat
        self.max_fee_msat = arguments.fee_limit(order.amount_msat)
        self.now_s, self.deadline_s = now_s, now_s + TIMEOUT_S
        self.local_msat = dict.fromkeys(order.peers, LOCAL_MSAT)
        self.sent = 0
        self.arrived: dict[int, _InFlightHtlc] = {}
        self._failures: list[tuple[float, HopFailure, _InFlightHtlc]] = []

    def offer(self, key: int, peer: int, edges: Sequence[int], amounts_msat: Sequence[int]) -> None:
        """`amounts_msat[0]` goes to the peer, and `amounts_msat[i + 1]` over `edges[i]`."""
        network, balance_msat, htlc = (
            self.network,
            self.hidden.balance_msat,
            _InFlightHtlc(peer, amounts_msat, []),
        )
        self.sent += 1
        self.local_msat[peer] -= amounts_msat[0]
        assert self.local_msat[peer] >= 0, "more than the payer has"
        assert self.sent <= MAX_SENT_PARTS, "too many HTLCs"
        assert [peer, *network.target[list(edges)]] == [*network.source[list(edges)], self.payee], "no path"
        for hop, edge in enumerate(edges):
            in_msat, out_msat = amounts_msat[hop : hop + 2]
            assert network.allows(edge, in_msat, out_msat), "a route against the published terms"
            # BOLT 4, non-strict forwarding: a relay may take any channel that it has with the next node
            able = [
                other
                for other in (edge, *network.beside(edge))
                if network.allows(other, in_msat, out_msat) and balance_msat[other] >= out_msat
            ]
            if (is_offline := bool(self.hidden.is_offline[network.target[edge]])) or not able:
                heapq.heappush(
                    self._failures, (self.now_s + (hop + 1) * HOP_S, HopFailure(key, hop, is_offline), htlc)
                )
                return
            balance_msat[able[0]] -= out_msat
            htlc.held.append((able[0], out_msat))
        self.arrived[key] = htlc

    @property
    def next_failure_s(self) -> float:
        return self._failures[0][0] if self._failures else float("inf")

    def failures(self) -> Iterator[HopFailure]:
        """As they come back, until no HTLC is left that will fail."""
        while self._failures:
            self.now_s, failure, htlc = heapq.heappop(self._failures)
            self.local_msat[htlc.peer] += htlc.amounts_msat[0]
            for edge, amount_msat in htlc.held:
                self.hidden.balance_msat[edge] += amount_msat
            yield failure

    @property
    def is_paid(self) -> bool:
        return sum(htlc.amounts_msat[-1] for htlc in self.arrived.values()) == self.amount_msat

    def end(self) -> int:
        """Settle or refund the arrived HTLCs, and return the fee."""
        is_paid = self.is_paid
        for htlc in self.arrived.values():
            for edge, amount_msat in htlc.held:
                self.hidden.balance_msat[edge ^ is_paid] += amount_msat
        fee_msat = sum(htlc.amounts_msat[0] - htlc.amounts_msat[-1] for htlc in self.arrived.values())
        assert fee_msat <= self.max_fee_msat, "above the fee limit"
        assert len(self.arrived) <= MAX_PARTS, "too many parts"
        return fee_msat
