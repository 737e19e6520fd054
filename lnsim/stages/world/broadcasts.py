"""Checks the hub's broadcasts for closed channels: their fees are justified, and none is revoked.

The fee bound is an envelope, not the node's own curve: near the estimates while no deadline is close and nobody competes,
never above what is at stake.
"""

from collections.abc import Callable, Iterator, Mapping

from lnsim.chain.model import ChainUtxo, Event, Outpoint, TransactionAdded
from lnsim.run.checks.oracle import SHARED_ANCHOR
from lnsim.scenario.workloads import HUB
from lnsim.stages.world.chain import WorldChain
from node.backend.backend import Backend
from node.bitcoin.block import ChainTransaction
from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.channel.model import Channel, ChannelLifecycle, FulfillResolution
from node.payment.htlc import HtlcKey

FALLBACK_PER_KW = 2_500  # what a node assumes where bitcoind gives no estimate
SLACK = 3  # times the estimate
ROUNDING_PER_KW = 1_000  # a few RBF increments, and change too small for an output
URGENT_BLOCKS = 40  # before a deadline, from which on the feerate may rise
GROWTH = 1.22  # a block: over those blocks, from 1 to above 1,000 sat/vB
ANCHOR_SAT = 330
HTLC_TX_ITEMS = 5  # of its witness


class BroadcastChecker:
    """Checks every transaction that enters the mempool."""

    def __init__(self, chain: WorldChain, backends: Callable[[], Mapping[str, Backend]]) -> None:
        self.overpaid: list[str] = []
        self.revoked: list[str] = []
        self.forfeited_msat: dict[
            bytes, int
        ] = {}  # by channel: closed with a revoked state before it could know
        self.knows_it_is_stale = False  # it was started on a backup
        self._chain = chain.node.chain
        self._lines = chain
        self._backends = backends
        self._highest_per_kw = 0
        self._contested: set[Outpoint] = set()  # that somebody else has tried to spend
        self._seen: set[bytes] = set()
        self._chain.subscribe(self._receive)

    def _receive(self, event: Event) -> None:
        assumed_per_kw = FALLBACK_PER_KW if self._lines.failures else 0
        self._highest_per_kw = max(self._highest_per_kw, self._chain.fee_estimate(1) // 4, assumed_per_kw)
        if not isinstance(event, TransactionAdded) or event.tx.txid in self._seen:
            return
        tx = event.tx
        self._seen.add(tx.txid)
        if self._lines.sender != HUB:
            self._contested.update(each.outpoint for each in tx.inputs)
        elif (hub := self._backends().get(HUB)) is not None:
            self.overpaid += self._overpaid(hub, tx)

    def offered(self, txid: bytes) -> None:
        """The hub hands bitcoind a transaction, which the mempool may or may not take."""
        backends = dict(self._backends())
        if (hub := backends.pop(HUB, None)) is None:
            return
        channels = [record.channel for record in hub.channels.by_id.values()]
        is_stale = self.knows_it_is_stale or any(
            each.phase is ChannelLifecycle.DATA_LOSS
            or (each.spent is not None and each.spent.kind == "future")
            for each in channels
        )
        for channel in channels:
            commit = channel.local_commit
            if commit is None or commit.txid != txid:
                continue
            for peer in backends.values():
                theirs = peer.channels.by_id.get(channel.channel_id)
                if theirs is None or commit.number >= theirs.channel.funded.remote_commit.number:
                    continue
                if is_stale and channel.channel_id not in self.forfeited_msat:
                    name = channel.channel_id.hex()[:8]
                    self.revoked.append(f"{HUB}: broadcast revoked commitment {commit.number} of {name}")
                else:
                    self.forfeited_msat[channel.channel_id] = theirs.channel.remote_msat

    def _overpaid(self, hub: Backend, tx: ChainTransaction) -> Iterator[str]:
        closed = by_parent(hub)
        claimed = [each for each in tx.inputs if each.txid in closed and self._is_channels(each.outpoint)]
        entry = self._chain.mempool.entries.get(tx.txid)
        if not claimed or entry is None or (len(tx.inputs), len(claimed[0].witness)) == (1, HTLC_TX_ITEMS):
            return  # the fee of an HTLC transaction without anchors was agreed with the peer
        channels = {closed[each.txid].channel_id: closed[each.txid] for each in claimed}.values()
        fee_sat, weight, stake_sat = entry.fee_sat, tx.weight, 0
        outpoints = {each.outpoint for each in claimed}
        for each in claimed:
            coin, parent = self._chain.gate.coin(each.outpoint), self._chain.transaction(each.txid)
            if coin is None or parent is None:
                return  # replaced within the same package
            stake_sat += coin.sat
            if is_anchor(coin):  # a CPFP child pays for its commitment, and is worth what that holds
                channel = closed[each.txid]
                stake_sat += channel.funding_sat - channel.remote_msat // 1_000
                weight += parent[0].weight
                outpoints.add(parent[0].inputs[0].outpoint)
        name, feerate = tx.txid[::-1].hex()[:8], fee_sat * 1_000 // weight
        mempool = self._chain.mempool
        package = [entry, *(mempool.entries[txid] for txid in mempool.ancestors(tx))]
        # a miner takes the parent of a fee input too
        feerate = min(feerate, sum(e.fee_sat for e in package) * 1_000 // sum(e.tx.weight for e in package))
        if fee_sat > stake_sat:
            yield f"{HUB}: transaction {name} pays {fee_sat:,} sat of fees for {stake_sat:,} sat at stake"
        heights = [height for channel in channels for height in deadlines(hub, channel)]
        left = min(heights) - self._chain.height if heights else URGENT_BLOCKS
        most = int(SLACK * self._highest_per_kw * GROWTH ** min(max(0, URGENT_BLOCKS - left), URGENT_BLOCKS))
        if feerate > most + ROUNDING_PER_KW and not outpoints & self._contested:
            deadline = f"a deadline in {left} blocks" if heights else "no deadline"
            yield (
                f"{HUB}: transaction {name} pays {feerate:,} sat/kw with {deadline}, no competing spend, and "
                f"estimates of at most {self._highest_per_kw:,} sat/kw"
            )

    def _is_channels(self, outpoint: Outpoint) -> bool:
        """Whether the output is P2WSH or a shared anchor, which the change of an HTLC transaction is not."""
        coin = self._chain.gate.coin(outpoint)
        return coin is not None and (coin.script[:2] == b"\0\x20" or is_anchor(coin))


def is_anchor(coin: ChainUtxo) -> bool:
    return coin.script == SHARED_ANCHOR or (coin.sat == ANCHOR_SAT and coin.script[:2] == b"\0\x20")


def by_parent(hub: Backend) -> dict[bytes, Channel]:
    """Closed channels, by the txids of their commitments and HTLC transactions."""
    found = {}
    for record in hub.channels.closing.values():
        channel, spent = record.channel, record.channel.spent
        if channel.local_commit is not None:
            found[channel.local_commit.txid] = channel
        if spent is not None and spent.kind != "mutual":
            found |= dict.fromkeys((spent.txid, *(each.txid for each in spent.second)), channel)
    return found


def deadlines(hub: Backend, channel: Channel) -> Iterator[int]:
    """Heights at which the hub loses money by waiting. Timing out a payment of its own has none."""
    if channel.spent is not None and channel.spent.kind == "revoked":
        yield 0  # the breaching peer's HTLC transactions may come at any time
    own = hub.sending.parts
    for htlc in channel.offered.values():
        if htlc.resolution is None and HtlcKey(channel.channel_id, True, htlc.id) in own:
            continue
        yield htlc.cltv_expiry + MIN_DELTA_BLOCKS
    for htlc in channel.received.values():
        if isinstance(htlc.resolution, FulfillResolution):
            yield htlc.cltv_expiry
