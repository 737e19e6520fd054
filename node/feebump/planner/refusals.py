"""The fee bumps that the mempool refused in one round. Each rules out one way to pay, and the next plan takes another.

bitcoind's reasons differ by version, and do not say which ancestor or conflict is at fault. So a refusal is blamed on
what others can influence: first the bump's unconfirmed parents, then the transactions that it would have replaced.
"""

from collections import Counter
from collections.abc import Iterable
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.feebump.planner.model import FeeRequest, Outpoint, PlannedBump, PlannerInput

MAX_UNCONFIRMED_TRIES = 6  # of one request in a round; from then on it spends confirmed UTXOs only
MAX_TRIES = 12

R = TypeVar("R", bound=FeeRequest)


class _RuledOut(Struct, frozen=True):
    """The txids are those of `FeeRequest`'s fields with the same names."""

    avoided: frozenset[bytes] = frozenset()
    pinned: frozenset[bytes] = frozenset()
    irreplaceable: frozenset[bytes] = frozenset()
    is_rival_underpriced: bool = False
    keeps_size: bool = False


class MempoolRefusals:
    def __init__(self) -> None:
        self._ruled_out: dict[Outpoint, _RuledOut] = {}
        self._tries = Counter[Outpoint]()
        self.blocked = set[Outpoint]()  # requests that have no way left

    def block(self, outpoints: Iterable[Outpoint]) -> None:
        self.blocked.update(outpoints)

    def note(self, bump: PlannedBump, planner_input: PlannerInput) -> None:
        """Rule out the bump's way. A request is blocked once a refusal rules out nothing new."""
        for outpoint in (request.outpoint for request in bump.requests):
            before = self._ruled_out.get(outpoint, _RuledOut())
            after = _without_way(before, bump)
            self._tries[outpoint] += 1
            if after == before or self._tries[outpoint] == MAX_TRIES:
                self.blocked.add(outpoint)
            elif self._tries[outpoint] == MAX_UNCONFIRMED_TRIES:
                txids = {txid for coin in planner_input.coins for txid in coin.ancestor_txids}
                after = replace(after, avoided=after.avoided | txids, pinned=after.pinned | txids)
            self._ruled_out[outpoint] = after

    def applied(self, planner_input: PlannerInput) -> PlannerInput:
        return replace(
            planner_input,
            commitments=[self._apply(request) for request in planner_input.commitments],
            htlcs=[self._apply(request) for request in planner_input.htlcs],
        )

    def _apply(self, request: R) -> R:
        if request.outpoint in self.blocked:
            return replace(request, is_blocked=True)
        if (ruled_out := self._ruled_out.get(request.outpoint)) is None:
            return request
        pending = request.pending
        if pending is not None and ruled_out.is_rival_underpriced:
            # Bitcoin Core 31 compares with its best chunk, whose feerate is at most this
            pending = replace(pending, fee_sat=pending.descendant_fee_sat)
        return replace(
            request,
            pending=pending,
            keeps_size=ruled_out.keeps_size,
            avoided=request.avoided | ruled_out.avoided,
            pinned=request.pinned | ruled_out.pinned,
            irreplaceable=request.irreplaceable | ruled_out.irreplaceable,
        )


def _without_way(ruled_out: _RuledOut, bump: PlannedBump) -> _RuledOut:
    pending = bump.requests[0].pending
    victims = {tx.txid for tx in bump.replaces if pending is None or tx.txid != pending.txid}
    kept = {coin.utxo.outpoint for tx in bump.replaces for coin in tx.inputs}
    unconfirmed = [utxo.outpoint for utxo in bump.selection.inputs if utxo.ancestor_weight]
    parents = {txid for txid, _ in set(unconfirmed) - kept or unconfirmed}
    if not ruled_out.keeps_size and _enlarges_child(bump):
        return replace(ruled_out, keeps_size=True)
    if parents:
        pinned = ruled_out.pinned | parents if bump.is_release else ruled_out.pinned
        return replace(ruled_out, avoided=ruled_out.avoided | parents, pinned=pinned)
    is_package = pending.is_rival if pending else bump.is_truc
    if victims and bump.commitment and is_package and not bump.is_release:
        # package RBF has limits of its own, which a payment to ourselves does not meet
        return replace(ruled_out, avoided=ruled_out.avoided | victims)
    if victims:
        return replace(ruled_out, irreplaceable=ruled_out.irreplaceable | victims)
    if bump.htlcs and pending and pending.is_rival and pending.descendant_fee_sat > pending.fee_sat:
        return replace(ruled_out, is_rival_underpriced=True)
    return ruled_out


def _enlarges_child(bump: PlannedBump) -> bool:
    child = None if bump.commitment is None or bump.is_release else bump.commitment.pending
    if child is None or child.is_rival:
        return False
    inputs_weight = sum(utxo.weight for utxo in bump.selection.inputs)
    return len(bump.selection.change_sat) > 1 or inputs_weight > sum(
        coin.utxo.weight for coin in child.inputs
    )
