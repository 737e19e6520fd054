"""Checks each claim of the hub in the mempool against the fee caps of docs/operate/force-closes.md.

The figures are written out here, and not imported: a change of the node's has to be made on purpose, in both places.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec import Struct

from lnsim.chain.close_outputs import HTLC_HASH
from lnsim.chain.mempool import PoolEntry
from lnsim.chain.model import Event, Outpoint, TransactionAdded, TransactionRemoved
from lnsim.run.checks.oracle import BUMP_SEQUENCE, SHARED_CHILD_WEIGHT
from lnsim.scenario.workloads import HUB
from lnsim.stages.world.broadcasts import (
    ANCHOR_SAT,
    FALLBACK_PER_KW,
    HTLC_TX_ITEMS,
    by_parent,
    deadlines,
    is_anchor,
)
from lnsim.stages.world.chain import WorldChain
from lnsim.stages.world.checks.chain_record import htlcs_with_deadlines
from node.backend.backend import Backend
from node.channel.model import Channel

SHARE, LAST_SHARE, LAST_BLOCKS = 0.5, 0.95, 6  # of the value
REORG_BLOCKS = 2  # a claim's deadline, as `closes` shows it, is so long before the expiry
IDLE_SHARE, MAX_IDLE_SAT = 0.05, 10_000  # of the balance, for a CPFP without HTLCs
MAX_SWEEP_PER_KW = 2_500  # without a deadline
MIN_ZERO_FEE_PER_KW = 500  # the least cap for its own zero-fee commitment
ZERO_FEE_WEIGHT, HTLC_OUTPUT_WEIGHT = 776, 172
FIRST_BUMP_FACTOR, STEP_FACTOR = 5, 4
RELAY_PER_KW = 260  # what RBF adds
TOLERANCE, DUST_SAT = 1.03, 550  # signatures may be shorter than assumed, and change too small for an output
ESTIMATE_BLOCKS = 3  # for so long the hub may go by an estimate that has fallen
MAX_STEPS = 16  # beyond them the value is the only cap


class _ClaimedOutput(Struct, frozen=True):
    outpoint: Outpoint
    sat: int
    channel: Channel
    is_htlc: bool
    is_anchor: bool


class FeeCapChecker:
    """Checks every transaction that enters the mempool."""

    def __init__(self, chain: WorldChain, backends: Callable[[], Mapping[str, Backend]]) -> None:
        self.exceeded: list[str] = []
        self._chain = chain.node.chain
        self._lines = chain
        self._backends = backends
        self._estimates_per_kw: dict[int, int] = {}  # for the next block, by height
        self._highest_feerates: dict[
            Outpoint, tuple[float, int]
        ] = {}  # the highest package feerate, and its height
        self._contested: set[Outpoint] = set()
        self._fees_sat: dict[bytes, int] = {}  # of all that the mempool has had
        self._replaced_sat = 0  # by the transaction that enters next
        self._chain.subscribe(self._receive)

    def _receive(self, event: Event) -> None:
        height = self._chain.height
        if isinstance(event, TransactionRemoved):
            self._replaced_sat += self._fees_sat.get(event.tx.txid, 0) if self._lines.sender == HUB else 0
            return
        self._estimates_per_kw[height] = max(
            self._estimates_per_kw.get(height, 0), self._chain.fee_estimate(1) // 4
        )
        entry = (
            self._chain.mempool.entries.get(event.tx.txid) if isinstance(event, TransactionAdded) else None
        )
        if entry is not None and entry.tx.txid not in self._fees_sat:
            self._fees_sat[entry.tx.txid] = entry.fee_sat
            if self._lines.sender != HUB:
                self._contested.update(each.outpoint for each in entry.tx.inputs)
            elif (hub := self._backends().get(HUB)) is not None:
                name = f"{HUB}: transaction {entry.tx.txid[::-1].hex()[:8]} pays {entry.fee_sat:,} sat"
                self.exceeded += (f"{name}, {why}" for why in self._excesses(hub, entry))
        self._replaced_sat = 0

    def _excesses(self, hub: Backend, entry: PoolEntry) -> Iterator[str]:
        tx, claimed = entry.tx, list(self._claimed(hub, entry))
        if not claimed and tx.inputs[0].sequence == BUMP_SEQUENCE:  # it has the cap of the bump that follows
            caps_sat = (self._cpfp_cap_sat(hub, record.channel) for record in hub.channels.closing.values())
            if entry.fee_sat > (cap_sat := max(caps_sat, default=0.0)) + DUST_SAT:
                yield f"and the cap for a CPFP is {cap_sat:,.0f} sat"
        if not claimed or (len(tx.inputs), len(tx.inputs[0].witness)) == (1, HTLC_TX_ITEMS):
            return  # the fee of an HTLC transaction without anchors was agreed with the peer
        if entry.fee_sat > (cap_sat := sum(self._cap_sat(hub, each) for each in claimed)) + DUST_SAT:
            yield f"and the cap for what it claims is {cap_sat:,.0f} sat"
        ancestors = [self._chain.mempool.entries[txid] for txid in self._chain.mempool.ancestors(tx)]
        per_kw = min(_feerate_per_kw([entry]), _feerate_per_kw([entry, *ancestors]))
        most_per_kw = self._most_per_kw(hub, claimed)
        for each in claimed:
            if per_kw > self._highest_feerates.get(each.outpoint, (0, 0))[0]:
                self._highest_feerates[each.outpoint] = per_kw, self._chain.height
        least_sat = self._replaced_sat + RELAY_PER_KW * tx.weight / 1_000
        is_forced = entry.fee_sat <= TOLERANCE * least_sat + DUST_SAT
        if is_forced or any(each.outpoint in self._contested for each in claimed):
            return
        if per_kw - 1_000 * DUST_SAT / tx.weight > TOLERANCE * most_per_kw:
            yield f"which is {per_kw:,.0f} sat/kw with its ancestors, and the cap is {most_per_kw:,.0f} sat/kw"

    def _claimed(self, hub: Backend, entry: PoolEntry) -> Iterator[_ClaimedOutput]:
        closed = by_parent(hub)
        for each in entry.tx.inputs:
            coin = self._chain.gate.coin(each.outpoint)
            if (
                each.txid in closed
                and coin is not None
                and (coin.script.startswith(b"\0\x20") or is_anchor(coin))
            ):
                is_htlc = any(map(HTLC_HASH.search, each.witness[-1:]))
                yield _ClaimedOutput(each.outpoint, coin.sat, closed[each.txid], is_htlc, is_anchor(coin))

    def _cap_sat(self, hub: Backend, claimed: _ClaimedOutput) -> float:
        if claimed.is_anchor:
            return self._cpfp_cap_sat(hub, claimed.channel)
        is_last = any(
            each - REORG_BLOCKS - self._chain.height <= LAST_BLOCKS
            for each in deadlines(hub, claimed.channel)
        )
        return claimed.sat * (LAST_SHARE if is_last else SHARE)

    def _cpfp_cap_sat(self, hub: Backend, channel: Channel) -> float:
        height = self._chain.height
        funding = channel.funded.funding.txid, channel.funded.funding.output_index
        htlcs_sat = sum(htlc.sat for _, htlc in htlcs_with_deadlines(hub, height) if htlc.funding == funding)
        balance_sat = (channel.local_msat + channel.local_view.offered_msat) / 1_000
        idle_sat = min(IDLE_SHARE * balance_sat, MAX_IDLE_SAT)
        if channel.type.zero_fee:
            count = len(channel.offered) + len(channel.received)
            kw = (ZERO_FEE_WEIGHT + HTLC_OUTPUT_WEIGHT * count + SHARED_CHILD_WEIGHT) / 1_000
            if (
                channel.local_commit is None
            ):  # recovered: its balance is in the commitment, whatever that weighs
                return ANCHOR_SAT + min(SHARE * channel.funding_sat, MAX_IDLE_SAT + MAX_SWEEP_PER_KW * kw)
            idle_sat = max(
                idle_sat, min(SHARE * balance_sat, MAX_SWEEP_PER_KW * kw), MIN_ZERO_FEE_PER_KW * kw
            )
        return ANCHOR_SAT + max(SHARE * htlcs_sat, idle_sat)

    def _most_per_kw(self, hub: Backend, claimed: Sequence[_ClaimedOutput]) -> float:
        height = self._chain.height
        recent = (self._estimates_per_kw.get(height - back, 0) for back in range(ESTIMATE_BLOCKS + 1))
        estimate_per_kw = max(*recent, FALLBACK_PER_KW if self._lines.failures else 0)
        if not any(map(_may_have_deadline, claimed)):  # its output may be wanted for the fee of an HTLC
            return max(MAX_SWEEP_PER_KW, estimate_per_kw if any(htlcs_with_deadlines(hub, height)) else 0)
        earlier_feerates = [
            self._highest_feerates[each.outpoint]
            for each in claimed
            if each.outpoint in self._highest_feerates
        ]
        # a commitment is the first fee offer for its anchor
        parents = (self._chain.mempool.entries.get(each.outpoint[0]) for each in claimed)
        earlier_feerates += (
            (_feerate_per_kw([parent]), parent.height) for parent in parents if parent is not None
        )
        grown = (
            per_kw * STEP_FACTOR ** min(max(0, height - then), MAX_STEPS) for per_kw, then in earlier_feerates
        )
        # a sweep that a failing bitcoind dropped was never seen here, and counts in the hub's favour
        unseen = STEP_FACTOR**MAX_STEPS if self._lines.failures else 1
        return float(max([FIRST_BUMP_FACTOR * estimate_per_kw * unseen, *grown]))


def _may_have_deadline(claimed: _ClaimedOutput) -> bool:
    spent = claimed.channel.spent
    return claimed.is_htlc or claimed.is_anchor or (spent is not None and spent.kind == "revoked")


def _feerate_per_kw(entries: Sequence[PoolEntry]) -> float:
    return 1_000 * sum(each.fee_sat for each in entries) / sum(each.tx.weight for each in entries)
