"""Records a simulated chain for the final checks: each block's fees, and the hub's broadcasts and HTLCs."""

from collections.abc import Callable, Iterator, Mapping

from lnsim.chain.fee_market import TARGETS
from lnsim.chain.model import BlockAdded, Event, Outpoint, TransactionAdded
from lnsim.run.checks.oracle import ChainHistory, HtlcAtRisk
from lnsim.scenario.workloads import HUB
from lnsim.stages.world.chain import WorldChain
from node.backend.backend import Backend
from node.bitcoin.block import ChainTransaction
from node.channel.deadlines import CLOSE_FOR_OFFERED_BLOCKS, STUCK_FAILURE_BLOCKS
from node.channel.model import FulfillResolution


class ChainRecorder:
    """Collects the `ChainHistory` of a run."""

    def __init__(
        self, chain: WorldChain, backends: Callable[[], Mapping[str, Backend]], *, of_htlcs: bool
    ) -> None:
        self._chain = chain.node.chain
        self._lines = chain
        self._backends = backends
        self._of_htlcs = of_htlcs
        self._taken_per_kw: dict[int, int] = {}
        self._estimates_per_kw: dict[int, int] = {}
        self._target_estimates_per_kw: dict[int, dict[int, int]] = {}
        self._sent: dict[bytes, tuple[int, ChainTransaction]] = {}
        self._seen: dict[bytes, ChainTransaction] = {}  # by anybody
        self._first_spent: dict[Outpoint, int] = {}  # heights of the first attempts
        self._spenders: dict[Outpoint, bytes] = {}  # in blocks
        self._htlcs: dict[tuple[Outpoint, bool, int], HtlcAtRisk] = {}
        self._chain.subscribe(self._receive)

    def sent(self, tx: ChainTransaction) -> None:
        """The hub hands bitcoind a transaction, which the mempool may or may not take."""
        self._sent.setdefault(tx.txid, (self._chain.height, tx))
        self._see(tx)

    def was_sent(self, txid: bytes) -> bool:
        return txid in self._sent

    def double_spender(self, txid: bytes) -> bytes | None:
        """The first confirmed transaction that spends an input of this one, or of an unconfirmed ancestor."""
        confirmed = self._chain.ledger.index
        if txid in confirmed or txid not in self._seen:
            return None
        found = []
        for each in self._seen[txid].inputs:
            spender = self._spenders.get(each.outpoint, b"")
            found.append(spender if spender in confirmed else self.double_spender(each.txid))
        return min(filter(None, found), key=confirmed.__getitem__, default=None)

    def history(self, owns: Callable[[bytes], bool]) -> ChainHistory:
        ledger = self._chain.ledger
        return ChainHistory(
            blocks=[ledger.transactions(ledger.at(height))[1:] for height in range(ledger.height + 1)],
            taken_per_kw=self._taken_per_kw,
            estimates_per_kw=self._estimates_per_kw,
            sent=list(self._sent.values()),
            closed_heights=self._first_spent,
            htlcs=list(self._htlcs.values()),
            owns=owns,
            target_estimates_per_kw=self._target_estimates_per_kw,
        )

    def _see(self, tx: ChainTransaction) -> None:
        self._seen[tx.txid] = tx
        for each in tx.inputs:
            self._first_spent.setdefault(each.outpoint, self._chain.height)

    def _receive(self, event: Event) -> None:
        if isinstance(event, TransactionAdded):
            (self.sent if self._lines.sender == HUB else self._see)(event.tx)
        elif isinstance(event, BlockAdded):
            height = event.block.height
            self._taken_per_kw[height] = self._chain.block_min_sat_per_kvb // 4
            self._estimates_per_kw[height] = self._chain.fee_estimate(1) // 4
            self._target_estimates_per_kw[height] = {t: self._chain.fee_estimate(t) // 4 for t in TARGETS}
            self._spenders |= {i.outpoint: tx.txid for tx in event.transactions for i in tx.inputs}
            if self._of_htlcs and (hub := self._backends().get(HUB)) is not None:
                self._htlcs = dict(htlcs_with_deadlines(hub, height)) | self._htlcs


def htlcs_with_deadlines(
    hub: Backend, height: int
) -> Iterator[tuple[tuple[Outpoint, bool, int], HtlcAtRisk]]:
    """Incoming HTLCs whose preimage the hub has, and forwarded ones, keyed by funding, direction and id."""
    channels = [record.channel for record in hub.channels.by_id.values()]
    upstream = {htlc.payment_hash: htlc.cltv_expiry for each in channels for htlc in each.received.values()}
    for channel in channels:
        incoming = [
            (False, htlc, height, htlc.cltv_expiry)
            for htlc in channel.received.values()
            if isinstance(htlc.resolution, FulfillResolution)
        ]
        forwarded = [
            (True, htlc, htlc.cltv_expiry + CLOSE_FOR_OFFERED_BLOCKS, expiry - STUCK_FAILURE_BLOCKS)
            for htlc in channel.offered.values()
            if (expiry := upstream.get(htlc.payment_hash))
        ]
        for is_offered, htlc, from_height, deadline_height in (*incoming, *forwarded):
            funding = channel.funded.funding.txid, channel.funded.funding.output_index
            yield (
                (funding, is_offered, htlc.id),
                HtlcAtRisk(
                    payment_hash=htlc.payment_hash,
                    funding=funding,
                    funding_sat=channel.funding_sat,
                    sat=htlc.amount_msat // 1_000,
                    from_height=from_height,
                    deadline_height=deadline_height,
                ),
            )
