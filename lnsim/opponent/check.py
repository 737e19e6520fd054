"""The economic check: who got each output of each channel, and at what fee. It asks the node nothing.

A loss is a violation if the node let enough blocks pass in which it could have prevented it. Otherwise it is excused,
by the name of what kept the node out of most blocks. What the node could have declined is excused only up to its limits.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.model import Outpoint
from lnsim.opponent.chain import MinedBlock, WatchedChain, short
from lnsim.opponent.chances import (
    CLAIM_VBYTES,
    DECLINABLE,
    HTLC_TX_VBYTES,
    LAST_BLOCKS,
    LAST_CAP_SHARE,
    MARGIN,
    MAX_SAT_PER_VBYTE,
    BlockChances,
    MissReason,
    is_misled,
    package_vbytes,
)
from lnsim.opponent.commitments import Commitment, ContestedHtlc
from lnsim.opponent.moves import confirmed_commitment, delayed_outputs, open_funding
from lnsim.opponent.peer import OpponentPeer
from node.bitcoin.block import ChainTransaction
from node.bitcoin.scripts import is_p2wsh
from node.crypto.hashes import sha256

# The manual's figures, repeated here so that a change in the node does not move the check.
CLOSE_BEFORE_EXPIRY_BLOCKS, CLOSE_AFTER_EXPIRY_BLOCKS = 30, 2
GRACE_AFTER_START_BLOCKS = 6
MAX_PEER_LOSS_SAT, MAX_NODE_LOSS_SAT = 50_000, 250_000
IDLE_CPFP_CAP_SAT = 10_000
TOWER_SAT_PER_VBYTE = 40
ANCHOR_SAT = 330
CLAIM_INPUT_VBYTES, MAX_VALUE_RATIO = 100, 8  # of the HTLCs in one batch
REORG_BLOCKS, MIN_CLTV_DELTA = 2, 58  # a timeout's deadline is that of the shortest delta

MAX_MISSED_BLOCKS = 5  # this leaves time to free a UTXO, and to share it with another close
MIN_BLOCKS_AFTER_OUTAGE = 3  # for a commitment, its claim, and one to spare
RESERVE_VBYTES = 600  # for each HTLC in flight: a close and a claim
MAX_WAIT_BLOCKS = 100  # for the expiry of an HTLC that a hostile step has left
MIN_SWEPT_SAT = 10_000  # smaller outputs may wait for lower fees


class ForwardInFlight(Struct, frozen=True, kw_only=True):
    """One that was still in flight when the opponent began."""

    preimage: bytes
    source: OpponentPeer
    target: OpponentPeer
    sat: int
    incoming_expiry_height: int
    outgoing_expiry_height: int
    taken_height: int  # the tip when the node forwarded it
    estimate_sat_per_vbyte: float  # at that time

    @property
    def payment_hash(self) -> bytes:
        return sha256(self.preimage)


class Loss(Struct, frozen=True):
    sat: int
    description: str
    excuse: MissReason | None


Chances = dict[int, MissReason | None]  # by height


class EconomicCheck:
    def __init__(
        self,
        chain: WatchedChain,
        peers: Sequence[OpponentPeer],
        forwards: Sequence[ForwardInFlight],
        fulfilled_heights: dict[bytes, int],
        down_heights: Collection[int],
        *,
        has_tower: bool,
    ) -> None:
        """`fulfilled_heights`: when the node was given a preimage off-chain.

        `down_heights`: blocks before which it was down for some time.
        """
        self._chain = chain
        self._peers = peers
        self._forwards = forwards
        self._fulfilled_heights = fulfilled_heights
        self._down_heights = down_heights
        self._has_tower = has_tower

    @property
    def _commitments(self) -> dict[bytes, OpponentPeer]:
        return {txid: peer for peer in self._peers for txid in peer.commitments}

    def losses(self) -> list[Loss]:
        lost = [
            (forward, self._lost_forward(forward)) for forward in self._forwards if self._is_lost(forward)
        ]
        declinable = [forward for forward, loss in lost if loss.excuse in DECLINABLE]
        return [
            *(self._against_limits(loss, forward, declinable) for forward, loss in lost),
            *(loss for peer in self._peers for loss in self._lost_penalties(peer)),
        ]

    def _against_limits(
        self, loss: Loss, forward: ForwardInFlight, declinable: list[ForwardInFlight]
    ) -> Loss:
        if loss.excuse is None or loss.excuse not in DECLINABLE:
            return loss
        peer_sat = sum(other.sat for other in declinable if self._taker(other) is self._taker(forward))
        if peer_sat <= MAX_PEER_LOSS_SAT and sum(other.sat for other in declinable) <= MAX_NODE_LOSS_SAT:
            return replace(loss, excuse=MissReason.WITHIN_LIMIT)
        return Loss(loss.sat, f"{loss.description}, which it could have declined: {loss.excuse.value}", None)

    def _taker(self, forward: ForwardInFlight) -> OpponentPeer:
        """The peer on whose channel the node first had to go on chain."""
        close_height = forward.incoming_expiry_height - CLOSE_BEFORE_EXPIRY_BLOCKS
        return forward.target if self._known_height(forward) > close_height else forward.source

    def open_with_htlcs(self) -> list[OpponentPeer]:
        """The peers whose channel is not closed, and has a forward's HTLC."""
        open_peers = (peer for peer in self._peers if confirmed_commitment(self._chain, peer) is None)
        return [
            peer
            for peer in open_peers
            if any(_htlc_of(self._final_commitment(peer), f) for f in self._forwards)
        ]

    def has_unclaimed_forwards(self) -> bool:
        """Whether the outputs that are too small to wait for are together above a peer's limit."""
        htlcs = (
            _htlc_of(self._final_commitment(f.target), f) for f in self._forwards if f.sat < MIN_SWEPT_SAT
        )
        left = (htlc.spendable for htlc in htlcs if htlc)
        return sum(each.sat for each in left if each.outpoint not in self._chain.spenders) > MAX_PEER_LOSS_SAT

    def unswept(self) -> list[Outpoint]:
        """The outputs of closes that are the node's, or still anybody's."""
        chain, outpoints = self._chain, list[Outpoint]()
        for peer in self._peers:
            if (commitment := confirmed_commitment(chain, peer)) is None:
                continue
            if commitment.node_balance_index is not None:
                outpoints.append((commitment.txid, commitment.node_balance_index))
            outpoints += [spendable.outpoint for spendable in delayed_outputs(chain, peer)]
            in_flight = {forward.payment_hash for forward in self._forwards}
            for htlc in commitment.htlcs:
                is_due = htlc.payment_hash in in_flight or htlc.expiry_height < chain.height + MAX_WAIT_BLOCKS
                if not (is_due or peer.is_revoked(commitment)):
                    continue
                outpoints.append(htlc.spendable.outpoint)
                if (
                    spender := chain.spenders.get(htlc.spendable.outpoint)
                ) and spender not in chain.opponent_txids:
                    outputs = enumerate(chain.txs[spender].outputs)
                    outpoints += [(spender, index) for index, output in outputs if is_p2wsh(output.script)]
        return [
            outpoint
            for outpoint in dict.fromkeys(outpoints)
            if outpoint not in chain.spenders and chain.output(outpoint).sat >= MIN_SWEPT_SAT
        ]

    def bare_commitments(self) -> Iterator[str]:
        """The node's commitments with an HTLC worth claiming, which it left without a child for anybody to pin."""
        chain, commitments = self._chain, self._commitments
        for broadcast in (each for each in chain.broadcasts if each.is_nodes):
            block = broadcast.before
            for tx in (tx for tx in broadcast.txs if tx.txid in commitments):
                peer = commitments[tx.txid]
                own = peer.commitments[tx.txid]
                at_stake = [forward.sat for forward in self._forwards if _htlc_of(own, forward)]
                is_exposed = (
                    own.has_node_anchor and not own.is_opponents and sum(at_stake) > MAX_PEER_LOSS_SAT
                )
                has_child = any(
                    txin.txid == tx.txid
                    for later in chain.broadcasts
                    if later.is_nodes and later.before.height == block.height
                    for child in later.txs
                    for txin in child.inputs
                )
                is_cheap = chain.fee_sat(tx) * MARGIN < tx.vsize * block.estimate_sat_per_vbyte
                if (
                    is_exposed
                    and is_cheap
                    and not has_child
                    and self._in(block).has_spare_utxo(own, at_stake)
                ):
                    yield (
                        f"before block {block.height} the node broadcast its commitment of channel "
                        f"{self._peers.index(peer)} with {sum(at_stake):,} sat of HTLCs, and no child"
                    )

    def overpayments(self) -> Iterator[str]:
        """Confirmed transactions of the node whose fee is above its cap."""
        feerates = {block.height: block.sat_per_vbyte for block in self._chain.blocks}
        fundings = {each.funding[0] for peer in self._peers for each in peer.commitments.values()}
        others = self._chain.opponent_txids | self._commitments.keys() | fundings
        for block in self._chain.blocks:
            for tx in block.txs:
                if tx.txid in others:
                    continue
                feerate = min(block.sat_per_vbyte, feerates[self._chain.first_heights[tx.txid] + 1])
                fee_sat, cap_sat = self._chain.fee_sat(tx), self._cap_sat(tx, feerate)
                if fee_sat > cap_sat:
                    yield (
                        f"transaction {short(tx.txid)} in block {block.height} paid {fee_sat:,} sat of fees, "
                        f"and what it could win at {feerate} sat/vB allows {cap_sat:,} sat"
                    )

    def wasteful_batches(self) -> Iterator[str]:
        """Claims with an HTLC whose input cost many times its value, although no bid of the opponent forced that."""
        chain, commitments = self._chain, self._commitments
        for tx in (tx for block in chain.blocks for tx in block.txs if tx.txid not in chain.opponent_txids):
            claimed = {
                txin.outpoint: sat
                for txin in tx.inputs
                if txin.txid in commitments and (sat := chain.output(txin.outpoint).sat) > ANCHOR_SAT
            }
            if len(claimed) < 2:
                continue
            fee_sat, least_sat = chain.fee_sat(tx), min(claimed.values())
            if fee_sat * CLAIM_INPUT_VBYTES <= MAX_VALUE_RATIO * least_sat * tx.vsize:
                continue
            rivals = (chain.txs[txid] for txid in chain.opponent_txids & chain.first_heights.keys())
            bids_sat = (
                chain.fee_sat(rival) for rival in rivals if any(i.outpoint in claimed for i in rival.inputs)
            )
            if MARGIN * max(bids_sat, default=0) < LAST_CAP_SHARE * max(claimed.values()):
                yield (
                    f"transaction {short(tx.txid)} paid {fee_sat // tx.vsize:,} sat/vB "
                    f"for an output of {least_sat:,} sat, which it could have left out"
                )

    def forgone_penalties(self) -> Iterator[str]:
        """Revoked commitments that the node paid to replace by its own, although no HTLC called for that."""
        for package in self._chain.broadcasts:
            if not (package.is_nodes and package.evicted and len(package.txs) > 1):
                continue
            block = package.before
            for entry in block.mempool:
                peer = self._commitments.get(entry.tx.txid)
                if peer is None or all(tx.txid not in peer.commitments for tx in package.txs):
                    continue
                revoked, final = peer.commitments[entry.tx.txid], self._final_commitment(peer)
                if not peer.is_revoked(revoked) or peer.is_revoked(final):
                    continue
                at_stake = [
                    forward.sat
                    for forward in self._forwards
                    if peer
                    is (forward.source if self._known_height(forward) < block.height else forward.target)
                ]
                if not at_stake or self._in(block).can_bump(peer, revoked, at_stake):
                    reason = "CPFP could have confirmed it" if at_stake else "no HTLC had a deadline"
                    yield (
                        f"the node gave up a penalty: before block {block.height} it replaced revoked commitment "
                        f"{revoked.number} of channel {self._peers.index(peer)}, although {reason}"
                    )

    def _cap_sat(self, tx: ChainTransaction, feerate: int) -> int:
        """A CPFP child, or a payment that frees a UTXO, may pay only for HTLCs that are worth their claim."""
        spent = [(txin.txid, self._chain.output(txin.outpoint)) for txin in tx.inputs]
        closed = {
            self._commitments[txid]
            for txid, out in spent
            if txid in self._commitments and out.sat <= ANCHOR_SAT
        }
        claimed_sat = sum(out.sat for txid, out in spent if txid in self._commitments or is_p2wsh(out.script))
        if self._is_htlc_penalty(tx):  # if it loses the race, the output of the HTLC transaction is as good
            return min(int(LAST_CAP_SHARE * claimed_sat), int(MARGIN * MAX_SAT_PER_VBYTE * tx.vsize))
        if claimed_sat and not closed:
            return math.ceil(LAST_CAP_SHARE * claimed_sat)
        peers = closed or set(self._peers)
        stake_sat = sum(
            forward.sat
            for forward in self._forwards
            if peers & {forward.source, forward.target} and forward.sat > CLAIM_VBYTES * feerate
        )
        return IDLE_CPFP_CAP_SAT + ANCHOR_SAT + int(LAST_CAP_SHARE * stake_sat)

    def _is_htlc_penalty(self, tx: ChainTransaction) -> bool:
        txin = tx.inputs[0]
        if (peer := self._commitments.get(txin.txid)) is None:
            return False
        commitment = peer.commitments[txin.txid]
        is_htlc = any(htlc.spendable.outpoint == txin.outpoint for htlc in commitment.htlcs)
        return is_htlc and peer.is_revoked(commitment)

    # forwards

    def _is_lost(self, forward: ForwardInFlight) -> bool:
        """Whether the node paid the outgoing HTLC, and did not get the incoming one. After a breach it gets all."""
        incoming, outgoing = (self._final_commitment(peer) for peer in (forward.source, forward.target))
        if forward.source.is_revoked(incoming) or forward.target.is_revoked(outgoing):
            return False
        if htlc := _htlc_of(outgoing, forward):
            is_paid = self._chain.spenders.get(htlc.spendable.outpoint) in self._chain.opponent_txids
        else:
            is_paid = forward.payment_hash in self._fulfilled_heights
        if htlc := _htlc_of(incoming, forward):
            spender = self._chain.spenders.get(htlc.spendable.outpoint)
            return is_paid and (spender is None or spender in self._chain.opponent_txids)
        return is_paid and forward.payment_hash not in forward.source.fulfilled_by_node

    def _final_commitment(self, peer: OpponentPeer) -> Commitment:
        """The confirmed one, or else the oldest that the opponent could still use."""
        funding = open_funding(self._chain, peer)
        held = [c for c in peer.commitments.values() if c.is_opponents]
        usable = (c for c in held if c.funding == funding and not peer.is_revoked(c))
        return confirmed_commitment(self._chain, peer) or next(usable, held[-1])  # none after a mutual close

    def _lost_forward(self, forward: ForwardInFlight) -> Loss:
        known_height, expiry_height = self._known_height(forward), forward.incoming_expiry_height
        close_height = expiry_height - CLOSE_BEFORE_EXPIRY_BLOCKS
        incoming = self._chances(forward, forward.source, max(known_height, close_height), self._chain.height)
        outgoing: Chances = {}
        if known_height > close_height:  # a timeout in time would have forced the preimage out, or voided it
            first_height = forward.outgoing_expiry_height + CLOSE_AFTER_EXPIRY_BLOCKS
            outgoing = self._chances(forward, forward.target, first_height, min(known_height, expiry_height))
        closed = confirmed_commitment(self._chain, forward.source)
        # from the expiry on, every block is the last chance for a claim
        race_height = (
            max(expiry_height, self._chain.heights[closed.txid] + 1) if closed else self._chain.height
        )
        in_time = {height: miss_reason for height, miss_reason in incoming.items() if height < expiry_height}
        race = _missed(
            {height: miss_reason for height, miss_reason in incoming.items() if height >= race_height}
        )
        if _htlc_of(self._final_commitment(forward.source), forward) is None:
            # the node has failed it upstream, so the race is for the outgoing HTLC
            late = self._chances(forward, forward.target, expiry_height - 1, self._chain.height)
            closed = confirmed_commitment(self._chain, forward.target)
            race = [
                height for height in _missed(late) if closed and height > self._chain.heights[closed.txid]
            ]
        text = f"the node lost a forward of {forward.sat:,} sat that expired at {expiry_height}"
        reasons = [
            f"it could have paid for {len(missed)} blocks from {missed[0]} on, {self._describe_state(peer, missed[-1])}"
            for peer, chances in ((forward.source, in_time), (forward.target, outgoing))
            if len(missed := _missed(chances)) > MAX_MISSED_BLOCKS
        ]
        reasons += [f"it could have won the race for block {height}" for height in race[:1]]
        if reasons:
            return Loss(forward.sat, f"{text}: {', and '.join(reasons)}", None)
        chances = outgoing | incoming
        back_height = max(
            (h for h, reason in in_time.items() if reason is MissReason.OUTAGE), default=expiry_height
        )
        if expiry_height - back_height > MIN_BLOCKS_AFTER_OUTAGE:
            chances = {
                height: reason for height, reason in chances.items() if reason is not MissReason.OUTAGE
            }
        return _excused(
            forward.sat, text, {h: self._as_foreseen(forward, h, reason) for h, reason in chances.items()}
        )

    def _as_foreseen(
        self, forward: ForwardInFlight, height: int, reason: MissReason | None
    ) -> MissReason | None:
        """High fees excuse a block only as far as they came after the node had taken the HTLC."""
        estimate, blocks = forward.estimate_sat_per_vbyte, self._chain.blocks
        first, block = (next(b for b in blocks if b.height == h) for h in (forward.taken_height + 1, height))
        has_risen = block.sat_per_vbyte > MARGIN * estimate
        if reason is MissReason.FEE_SPIKE and (forward.sat < CLAIM_VBYTES * estimate or not has_risen):
            return MissReason.TOO_SMALL
        if reason not in {MissReason.POOR_WALLET, MissReason.WALLET_OUTBID}:
            return reason
        if self._in(first).wallet_sat < HTLC_TX_VBYTES * estimate:
            return MissReason.POOR_WALLET
        return MissReason.WALLET_OUTBID if has_risen else reason

    def _known_height(self, forward: ForwardInFlight) -> int:
        """The tip when the node could first know the preimage."""
        chain = self._chain
        heights = [self._fulfilled_heights.get(forward.payment_hash, chain.height)]
        for txid in chain.opponent_txids & chain.first_heights.keys():
            if any(forward.preimage in txin.witness for txin in chain.txs[txid].inputs):
                was_up = chain.first_heights[txid] + 1 not in self._down_heights
                heights.append(chain.first_heights[txid] if was_up else chain.heights.get(txid, chain.height))
        return min(heights)

    def _chances(
        self, forward: ForwardInFlight, peer: OpponentPeer, after_height: int, last_height: int
    ) -> Chances:
        """For the close of this channel, and then for the claim of the forward's HTLC, until that is spent."""
        chain, commitment = self._chain, confirmed_commitment(self._chain, peer)
        closed_height = chain.heights[commitment.txid] if commitment else chain.height + 1
        htlc = _htlc_of(commitment, forward) if commitment else None
        expiry_height = forward.incoming_expiry_height
        if peer is forward.target:
            expiry_height = forward.outgoing_expiry_height + MIN_CLTV_DELTA
        deadline_height = expiry_height - REORG_BLOCKS
        chances: Chances = {}
        for block in self._blocks(after_height, last_height):
            if block.height < closed_height:
                at_stake = [
                    other.sat
                    for other in self._forwards
                    if (other.source, other.target, other.incoming_expiry_height)
                    == (forward.source, forward.target, forward.incoming_expiry_height)
                    and (peer is forward.target) == (self._known_height(other) >= block.height)
                ]
                miss_reason = self._interrupted(block) or self._in(block).close(peer, at_stake)
                if not miss_reason and self._may_await_reestablish(block.height, expiry_height):
                    continue
                vbytes = package_vbytes(self._final_commitment(peer))
                if miss_reason or not is_misled(block, sum(at_stake), vbytes, deadline_height, LAST_BLOCKS):
                    chances[block.height] = miss_reason
            elif (
                block.height > closed_height
                and commitment
                and htlc
                and self._is_open(htlc.spendable.outpoint, block)
            ):
                is_own_fault = self._has_evicted_own_claim(htlc.spendable.outpoint, block)
                miss_reason = None if is_own_fault else self._interrupted(block)
                miss_reason = miss_reason or self._in(block).claim(
                    htlc.spendable.outpoint,
                    forward.incoming_expiry_height,
                    None if commitment.is_opponents else commitment,
                    has_anchors=peer.channel.form.needs_fee_input,
                    others=self._owed_outputs(peer, commitment, block) if peer is forward.source else (),
                )
                if miss_reason or not is_misled(block, forward.sat, HTLC_TX_VBYTES, deadline_height):
                    chances[block.height] = miss_reason
        return chances

    def _owed_outputs(self, peer: OpponentPeer, commitment: Commitment, block: MinedBlock) -> list[Outpoint]:
        """Those of the peer's HTLCs whose preimage the node had before this block."""
        owed = (f for f in self._forwards if f.source is peer and self._known_height(f) < block.height - 1)
        return [htlc.spendable.outpoint for forward in owed if (htlc := _htlc_of(commitment, forward))]

    def _describe_state(self, peer: OpponentPeer, height: int) -> str:
        """What spent the channel's funding before this block, for the message."""
        name = f"channel {self._peers.index(peer)}"
        commitment = confirmed_commitment(self._chain, peer)
        if commitment is not None and self._chain.heights[commitment.txid] < height:
            return f"after {name} was closed"
        (block,) = self._blocks(height - 1, height)
        fundings = {c.funding for c in peer.commitments.values()}
        spender = next(
            (e.tx.txid for e in block.mempool if any(i.outpoint in fundings for i in e.tx.inputs)), None
        )
        if spender is None:
            return f"while no commitment of {name} was in the mempool"
        if (commitment := peer.commitments.get(spender)) is None:
            return f"while a splice of {name} was in the mempool"
        whose = "the opponent's" if commitment.is_opponents else "its own"
        anchor = "" if commitment.has_node_anchor else " without its anchor"
        return f"while {whose} commitment {commitment.number} of {name} was in the mempool{anchor}"

    # breaches

    def _lost_penalties(self, peer: OpponentPeer) -> Iterator[Loss]:
        chain = self._chain
        for spendable in delayed_outputs(chain, peer):
            outpoint, height = spendable.outpoint, chain.heights[spendable.outpoint[0]]
            if chain.spenders.get(outpoint) not in chain.opponent_txids or spendable.sat < MIN_SWEPT_SAT:
                continue
            is_towers = self._has_tower and outpoint[0] in peer.commitments
            chances: Chances = {
                block.height: None
                if is_towers and block.sat_per_vbyte < TOWER_SAT_PER_VBYTE and not block.evicted_late
                else self._interrupted(block) or self._in(block).claim(outpoint, height + spendable.sequence)
                for block in self._blocks(height, height + spendable.sequence - 1)
                if block.height in self._down_heights
                or not is_misled(
                    block, spendable.sat, CLAIM_VBYTES, height + spendable.sequence - REORG_BLOCKS
                )
            }
            text = (
                f"the opponent kept {spendable.sat:,} sat of its breach, {short(outpoint[0])}:{outpoint[1]}"
            )
            if len(missed := _missed(chances)) > MAX_MISSED_BLOCKS:
                yield Loss(spendable.sat, f"{text}: a penalty could have been in {len(missed)} blocks", None)
            else:
                yield _excused(spendable.sat, text, chances)

    # blocks

    def _blocks(self, after_height: int, last_height: int) -> list[MinedBlock]:
        """Nobody could get into a block of a reorg, so it is neither a chance nor an excuse."""
        blocks = (block for block in self._chain.blocks if not block.is_reorged)
        return [block for block in blocks if after_height < block.height <= last_height]

    def _in(self, block: MinedBlock) -> BlockChances:
        return BlockChances(
            self._chain, block, self._commitments.keys(), RESERVE_VBYTES * len(self._forwards)
        )

    def _interrupted(self, block: MinedBlock) -> MissReason | None:
        if block.height in self._down_heights:
            return MissReason.OUTAGE
        return MissReason.CYCLING if block.evicted_late else None

    def _may_await_reestablish(self, height: int, expiry_height: int) -> bool:
        """After a start the node doubts its state. That is no miss while there is time, and never an excuse."""
        has_started = any(height - n in self._down_heights for n in range(GRACE_AFTER_START_BLOCKS + 2))
        return has_started and expiry_height - height > 2 * LAST_BLOCKS

    def _has_evicted_own_claim(self, outpoint: Outpoint, block: MinedBlock) -> bool:
        """Whether the node evicted its claim, which paid for this block, and sent no other. A restart is no excuse."""

        def is_claim(tx: ChainTransaction) -> bool:
            is_nodes = tx.txid not in self._chain.opponent_txids
            return is_nodes and any(txin.outpoint == outpoint for txin in tx.inputs)

        return not any(is_claim(entry.tx) for entry in block.mempool) and any(
            is_claim(entry.tx) and entry.fee_sat >= entry.vsize * block.sat_per_vbyte
            for broadcast in self._chain.broadcasts
            if broadcast.is_nodes and broadcast.before.height == block.height
            if not any(map(is_claim, broadcast.txs))
            for entry in broadcast.evicted
        )

    def _is_open(self, outpoint: Outpoint, block: MinedBlock) -> bool:
        """Whether no earlier block has spent it."""
        spender = self._chain.spenders.get(outpoint)
        return spender is None or self._chain.heights[spender] >= block.height


def _htlc_of(commitment: Commitment, forward: ForwardInFlight) -> ContestedHtlc | None:
    """A smaller HTLC may have the same hash."""
    large = (htlc for htlc in commitment.htlcs if htlc.spendable.sat >= forward.sat)
    return next((htlc for htlc in large if htlc.payment_hash == forward.payment_hash), None)


def _missed(chances: Chances) -> list[int]:
    return [height for height, miss_reason in chances.items() if miss_reason is None]


def _excused(sat: int, text: str, chances: Chances) -> Loss:
    """A loss that nothing explains is a violation."""
    miss_reasons = Counter(miss_reason for miss_reason in chances.values() if miss_reason is not None)
    if not miss_reasons:
        return Loss(sat, f"{text}, and nothing kept the node out of a block", None)
    return Loss(sat, text, miss_reasons.most_common(1)[0][0])
