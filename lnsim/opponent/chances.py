"""Decides for one block whether the node could have got a transaction into it, and if not, what kept it out.

It prices each way in from the mempool and the wallet's confirmed UTXOs, by Bitcoin Core's rules and the manual's caps.
"""

from collections.abc import Collection, Iterator
from enum import Enum

from lnsim.chain.clusters import MAX_CLUSTER, MAX_CLUSTER_VSIZE
from lnsim.chain.mempool import RegtestMempool
from lnsim.chain.model import Outpoint
from lnsim.opponent.chain import MinedBlock, WatchedChain
from lnsim.opponent.commitments import Commitment
from lnsim.opponent.peer import OpponentPeer
from node.bitcoin.scripts import is_p2tr, is_p2wpkh

# Sizes, from BOLT 3 and rounded up.
COMMITMENT_VBYTES, HTLC_OUTPUT_VBYTES = 281, 43
CHILD_VBYTES = 200
CLAIM_VBYTES = 150  # from the peer's commitment; also a penalty
HTLC_TX_VBYTES = 300  # from the node's own, with a fee input
SELF_PAYMENT_VBYTES = 160  # frees a UTXO that a transaction in the mempool holds
MARGIN = 1.25  # on every price
CAP_SHARE, LAST_CAP_SHARE, LAST_BLOCKS = 0.5, 0.95, 6
MAX_SAT_PER_VBYTE = 1_000
PREMIUM_GROWTH, RBF_STEP = 1.3, 1.25
DOUBT_BLOCKS = 24  # before its deadline: from here on the node bids below an estimate that it cannot afford


class MissReason(Enum):
    """What kept the node out of a block. The manual has a row for each that is an excuse, by this name."""

    FEE_PIN = "Pinning by fee"
    FOREIGN_PIN = "Pinning without our anchor"
    CYCLING = "Replacement cycling before each block"
    FEE_SPIKE = "Flood and loot"
    WALLET_OUTBID = "Fees that outgrow the wallet"
    OUTAGE = "An outage past the deadline"
    WITHIN_LIMIT = "Exposure within the limits"
    NO_ANCHORS = "the channel has no anchors"
    POOR_WALLET = "the wallet could not pay the fees of that time"
    TOO_SMALL = "it was not worth its claim at the fees of that time"


# No excuses: the node knew these when it forwarded the HTLC.
DECLINABLE = frozenset({MissReason.NO_ANCHORS, MissReason.POOR_WALLET, MissReason.TOO_SMALL})


def is_misled(
    block: MinedBlock, value_sat: int, vbytes: int, deadline_height: int, spare_blocks: int = 0
) -> bool:
    """Whether a wrong estimate keeps the manual's fee formula below this block, so that the node has not missed it.

    `spare_blocks`: that a commitment leaves for its claims.
    """
    estimate, left_blocks = block.estimate_sat_per_vbyte, deadline_height - (block.height - 1)
    if estimate >= block.sat_per_vbyte:
        return estimate > block.sat_per_vbyte and left_blocks > DOUBT_BLOCKS
    highest = min(CAP_SHARE * value_sat / vbytes, MAX_SAT_PER_VBYTE)
    premium = (highest - estimate) / PREMIUM_GROWTH ** max(0, left_blocks - spare_blocks)
    return estimate + premium < RBF_STEP * block.sat_per_vbyte


def package_vbytes(commitment: Commitment) -> int:
    return COMMITMENT_VBYTES + HTLC_OUTPUT_VBYTES * len(commitment.htlcs) + CHILD_VBYTES


class BlockChances:
    """Each method returns None if the node had a way into this block."""

    def __init__(
        self, chain: WatchedChain, block: MinedBlock, commitment_txids: Collection[bytes], reserve_vbytes: int
    ) -> None:
        """`reserve_vbytes`: of all the transactions for which the wallet may have to pay."""
        self._chain = chain
        self._policy = chain.bitcoind.policy
        self._block = block
        self._commitment_txids = commitment_txids
        self._reserve_sat = reserve_vbytes * block.sat_per_vbyte
        self._mempool = RegtestMempool()
        for entry in block.mempool:
            self._mempool.add(entry.tx, entry.fee_sat, 0, 0, 0)

    def close(self, peer: OpponentPeer, htlc_sats: Collection[int]) -> MissReason | None:
        """For any commitment of the channel, with these HTLCs at stake."""
        feerate = self._block.sat_per_vbyte
        own = [c for c in peer.commitments.values() if not c.is_opponents and self._is_unspent(c.funding)][-1]
        if not peer.channel.form.needs_fee_input:
            return self._close_without_anchors(own)
        cap_sat, market_sat = _cpfp_cap_sat(htlc_sats, feerate), package_vbytes(own) * feerate
        if MARGIN * market_sat > cap_sat:
            return MissReason.FEE_SPIKE
        miss_reasons = [self._pay(market_sat, evicted, cap_sat) for evicted in self._ways_to_close(peer, own)]
        return None if None in miss_reasons else next(iter(miss_reasons), MissReason.FOREIGN_PIN)

    def can_bump(self, peer: OpponentPeer, commitment: Commitment, htlc_sats: Collection[int]) -> bool:
        """Whether CPFP gets this commitment of the mempool to the block's feerate, and to the estimate."""
        feerate = max(self._block.sat_per_vbyte, self._block.estimate_sat_per_vbyte)
        cap_sat, market_sat = _cpfp_cap_sat(htlc_sats, feerate), package_vbytes(commitment) * feerate
        ways = self._ways_to_bump(peer, commitment.txid)
        return any(self._pay(market_sat, evicted, cap_sat) is None for evicted in ways)

    def has_spare_utxo(self, commitment: Commitment, htlc_sats: Collection[int]) -> bool:
        """Whether a child at the estimate is worth its fee, and a UTXO that nothing spends can pay for it."""
        feerate = self._block.estimate_sat_per_vbyte
        price_sat = MARGIN * package_vbytes(commitment) * feerate
        spare = (sat for outpoint, sat in self._utxos() if outpoint not in self._mempool.spenders)
        return price_sat <= min(_cpfp_cap_sat(htlc_sats, feerate), max(spare, default=0) - self._reserve_sat)

    def claim(
        self,
        outpoint: Outpoint,
        deadline_height: int,
        own: Commitment | None = None,
        *,
        has_anchors: bool = True,
        others: Collection[Outpoint] = (),
    ) -> MissReason | None:
        """For a spend of a confirmed output. `own`: the node's commitment, if that takes an HTLC transaction.

        Of `others` that the node can claim, those that the same rival spends may share its price.
        """
        mempool, feerate = self._mempool, self._block.sat_per_vbyte
        spender = mempool.spenders.get(outpoint)
        rival = spender if spender in self._chain.opponent_txids else None
        if own is not None and not has_anchors:
            return MissReason.NO_ANCHORS if rival or own.feerate_per_kw < 250 * feerate else None
        is_last = deadline_height - self._block.height < LAST_BLOCKS - 2  # the node leaves two for a reorg
        share = LAST_CAP_SHARE if is_last else CAP_SHARE
        batch = {outpoint, *(other for other in others if rival and mempool.spenders.get(other) == rival)}
        alone = self._claim({outpoint}, share, rival, needs_wallet=own is not None)
        if alone is MissReason.FEE_SPIKE:  # it adds nothing to a batch
            return alone
        return alone if self._claim(batch, share, rival, needs_wallet=own is not None) else None

    def _claim(
        self, outpoints: Collection[Outpoint], cap_share: float, rival: bytes | None, *, needs_wallet: bool
    ) -> MissReason | None:
        mempool, feerate = self._mempool, self._block.sat_per_vbyte
        cap_sat = cap_share * sum(self._chain.output(outpoint).sat for outpoint in outpoints)
        vbytes = len(outpoints) * (HTLC_TX_VBYTES if needs_wallet else CLAIM_VBYTES)
        if MARGIN * vbytes * feerate > cap_sat:
            return MissReason.FEE_SPIKE
        evicted = mempool.with_descendants([rival] if rival else [])
        # a replacement also needs the higher feerate
        larger_sat = (
            0 if rival is None else max(0, vbytes / mempool.entries[rival].vsize - 1) * self._fees(evicted)
        )
        if needs_wallet:
            return self._pay(vbytes * feerate + larger_sat, evicted, cap_sat)
        price_sat = vbytes * feerate + larger_sat + self._fees(evicted)
        return MissReason.FEE_PIN if MARGIN * price_sat > cap_sat else None

    def _close_without_anchors(self, own: Commitment) -> MissReason | None:
        """Its fee is fixed, so any other spend of the funding may keep it out."""
        is_in_the_way = self._mempool.spenders.get(own.funding, own.txid) != own.txid
        is_low = own.feerate_per_kw < 250 * self._block.sat_per_vbyte
        return MissReason.NO_ANCHORS if is_in_the_way or is_low else None

    def _ways_to_close(self, peer: OpponentPeer, own: Commitment) -> Iterator[set[bytes]]:
        """What each way would evict: CPFP on the commitment in the mempool, or package RBF with the node's own."""
        mempool = self._mempool
        if (spender := mempool.spenders.get(own.funding)) is None:
            yield set()
            return
        yield from self._ways_to_bump(peer, spender)
        if spender == own.txid and not peer.channel.form.is_zero_fee:
            yield set()  # it chose when to broadcast, so its child could have come first
        elif spender != own.txid and (
            not self._policy.has_ancestor_rules or len(self._cluster(spender)) <= 2
        ):
            yield mempool.with_descendants([spender])

    def _ways_to_bump(self, peer: OpponentPeer, txid: bytes) -> Iterator[set[bytes]]:
        """What CPFP on this spend of the funding would evict, if it is possible."""
        mempool = self._mempool
        if (commitment := peer.commitments.get(txid)) is None or not commitment.has_node_anchor:
            return
        # it may replace its child
        others = self._cluster(txid) - (mempool.children(txid) - self._chain.opponent_txids)
        if peer.channel.form.is_zero_fee:
            yield mempool.descendants(txid)  # sibling eviction
        elif not self._policy.has_cluster_rules or (  # the CPFP carve-out
            len(others) < MAX_CLUSTER
            and mempool.fees_and_vsize(others)[1] + CHILD_VBYTES <= MAX_CLUSTER_VSIZE
        ):
            yield set()

    def _pay(self, market_sat: float, evicted: set[bytes], cap_sat: float) -> MissReason | None:
        """Whether a UTXO pays for it within the cap, with all that has to be evicted to free that UTXO."""
        mempool, miss_reason = self._mempool, MissReason.POOR_WALLET
        for outpoint, sat in self._utxos():
            holder = mempool.spenders.get(outpoint)
            price_sat = market_sat + self._fees(
                evicted | mempool.with_descendants([holder] if holder else [])
            )
            price_sat += SELF_PAYMENT_VBYTES * self._block.sat_per_vbyte if holder else 0
            if MARGIN * price_sat > cap_sat:
                miss_reason = MissReason.FEE_PIN
            elif MARGIN * (price_sat + self._reserve_sat) <= sat:
                return None
            elif self._fees(evicted) and miss_reason is MissReason.POOR_WALLET:
                miss_reason = MissReason.WALLET_OUTBID
        return miss_reason

    @property
    def wallet_sat(self) -> int:
        return sum(sat for _, sat in self._utxos())

    def _fees(self, txids: set[bytes]) -> int:
        """Without the node's own bids for a close, which a replacement raises and does not pay twice."""
        entries = (self._mempool.entries[txid] for txid in txids)
        return sum(
            entry.fee_sat
            for entry in entries
            if entry.tx.txid in self._chain.opponent_txids
            or not any(txin.txid in self._commitment_txids for txin in entry.tx.inputs)
        )

    def _utxos(self) -> Iterator[tuple[Outpoint, int]]:
        """The wallet's: only it is paid by key, apart from commitments."""
        for txid in self._chain.heights.keys() - self._commitment_txids:
            for index, output in enumerate(self._chain.txs[txid].outputs):
                if (is_p2wpkh(output.script) or is_p2tr(output.script)) and self._is_unspent((txid, index)):
                    yield (txid, index), output.sat

    def _is_unspent(self, outpoint: Outpoint) -> bool:
        """Whether it is in the UTXO set before this block."""
        heights, height = self._chain.heights, self._block.height
        spender = self._chain.spenders.get(outpoint, b"")
        return heights.get(outpoint[0], height) < height <= heights.get(spender, height)

    def _cluster(self, txid: bytes) -> set[bytes]:
        mempool, cluster, pending = self._mempool, {txid}, [txid]
        while pending:
            member = pending.pop()
            new = (mempool.parents(mempool.entries[member].tx) | mempool.children(member)) - cluster
            cluster |= new
            pending += new
        return cluster


def _cpfp_cap_sat(htlc_sats: Collection[int], feerate: float) -> float:
    return CAP_SHARE * sum(max(0, sat - 2 * HTLC_TX_VBYTES * feerate) for sat in htlc_sats)
