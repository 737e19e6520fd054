"""The opponent's moves. Each looks at the chain and the mempool, and does one thing if it can."""

import math
import random
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import assert_never

from msgspec.structs import replace

from lnsim.chain.ancestor_limits import TRUC, TRUC_CHILD_MAX_VSIZE, TRUC_MAX_VSIZE
from lnsim.chain.clusters import MAX_CLUSTER, MAX_CLUSTER_VSIZE
from lnsim.chain.model import Outpoint
from lnsim.opponent.chain import WatchedChain
from lnsim.opponent.commitments import Commitment
from lnsim.opponent.peer import OpponentPeer
from lnsim.opponent.plan import Move
from lnsim.opponent.spends import OPPONENT_SCRIPT, PADDING, PADDING_VBYTES, Spendable, build, wallet_output
from node.bitcoin.block import ChainTransaction, parse_transaction
from node.bitcoin.scripts import p2wsh

MIN_COIN_SAT = 10_000_000
MIN_STAKE_SAT = (
    200_000  # its budgets are shares of at least this, also where it only wants to lock the wallet
)
SMALL_VBYTES = 300  # more than a transaction of its own without padding
MAX_STANDARD_VBYTES = 100_000
PIN_SHARE = 0.8  # of the market's feerate: the most that a pin pays
MAX_PINS = 3  # of one output by one move: large transactions are most of a run's CPU time
MAX_BIDS = 3
MAX_REORGS, REORG_DEPTHS = 2, (1, 2)  # by one move
BID_FACTOR = 1.5  # after a rejection
RAISE_FACTOR = 3  # over the claim of the node: there are few turns, so small steps would never end the race


class Opponent:
    def __init__(
        self,
        chain: WatchedChain,
        peers: Sequence[OpponentPeer],
        preimages: dict[bytes, bytes],
        chance: random.Random,
    ) -> None:
        """`preimages`: by payment hash."""
        self.fulfilled_heights: dict[bytes, int] = {}  # when it gave the node a preimage off-chain
        self._chain = chain
        self._peers = peers
        self._preimages = preimages
        self._chance = chance
        self._tried: set[tuple[Move, frozenset[bytes], int]] = set()
        self._pins: Counter[tuple[Move, Outpoint]] = Counter()  # attempts
        self._reorgs: Counter[Move] = Counter()

    def play(self, move: Move) -> None:
        state = move, frozenset(self._chain.mempool.entries), self._chain.height
        if self._chance.random() >= move.chance or state in self._tried:
            return
        self._tried.add(state)
        if move.channel is None:
            for spendable in self._withdrawn():
                self._pin(spendable, move, MIN_STAKE_SAT)
            return
        peer = self._peers[move.channel]
        match move.kind:
            case "publish":
                self._publish(peer, move)
            case "confirm":
                self._confirm(peer, move)
            case "pin":
                for spendable in self._handles(peer)[:1]:
                    self._pin(spendable, move, self._stake_sat(peer))
            case "claim":
                for spendable in self._claimable(peer):
                    self._claim([spendable], move)
            case "claim_all":
                for batch in _batches(self._claimable(peer)):
                    self._claim(batch, move)
            case "reorg":
                self._reorg(peer, move)
            case "cycle":
                self._cycle(peer, move)
            case "fulfill":
                for payment_hash in self._preimages:
                    self.fulfill(peer, payment_hash)
            case "reveal":
                peer.reveal(self._preimages)
            case "resume":
                if peer.is_stalling and (peer.has_node_failed or confirmed_commitment(self._chain, peer)):
                    peer.link.disconnect()  # a revocation after the close would count as a breach
                peer.resume()
            case _:
                assert_never(move.kind)

    def fulfill(self, peer: OpponentPeer, payment_hash: bytes) -> None:
        if peer.fulfill(payment_hash, self._preimages[payment_hash]):
            self.fulfilled_heights[payment_hash] = self._chain.height

    def sweep_breaches(self) -> None:
        """Take what the node has left of a revoked commitment when the delay ends."""
        chain = self._chain
        for peer in self._peers:
            for spendable in delayed_outputs(chain, peer):
                is_due = chain.height + 1 >= chain.heights[spendable.outpoint[0]] + spendable.sequence
                if is_due and spendable.outpoint not in chain.spenders and not self._is_ours(spendable):
                    self._bid([spendable], chain.sat_per_vbyte, spendable.sat)

    def coin(self) -> Spendable:
        """A confirmed UTXO of its wallet that nothing spends."""
        chain = self._chain
        return next(
            wallet_output((txid, index), output.sat)
            for txid in chain.heights
            for index, output in enumerate(chain.txs[txid].outputs)
            if output.sat >= MIN_COIN_SAT and output.script == OPPONENT_SCRIPT
            if (txid, index) not in chain.spenders and (txid, index) not in chain.mempool.spenders
        )

    # the moves

    def _publish(self, peer: OpponentPeer, move: Move) -> None:
        """Put a commitment into the mempool as cheaply as it can, replacing the node's if need be."""
        spender = self._funding_spender(peer)
        in_the_way = self._chain.mempool.with_descendants([spender] if spender else [])
        if in_the_way & self._chain.opponent_txids or (commitment := self._choose(peer, move)) is None:
            return
        if not self._chain.broadcast([commitment.raw]) and commitment.handles:
            budget_sat = int(move.budget_share * self._stake_sat(peer))
            self._bid(
                commitment.handles[:1], self._chain.floor_sat_per_vbyte, budget_sat, parent=commitment.raw
            )

    def _confirm(self, peer: OpponentPeer, move: Move) -> None:
        """Get a commitment into the next block, which releases any pin of its own."""
        if (commitment := self._choose(peer, move)) is None:
            return
        chain, budget_sat = self._chain, int(move.budget_share * self._stake_sat(peer))
        spender = self._funding_spender(peer)
        if spender is not None and spender != commitment.txid:
            for child in sorted(chain.mempool.children(spender) & chain.opponent_txids):
                self._double_spend(child)  # package RBF may not replace more than two transactions
        if not commitment.handles:
            chain.broadcast([commitment.raw])
        elif not self._pays_market(chain.mempool.spenders.get(commitment.handles[0].outpoint)):
            self._bid(commitment.handles[:1], chain.sat_per_vbyte, budget_sat, parent=commitment.raw)

    def _pin(self, spendable: Spendable, move: Move, stake_sat: int) -> None:
        """Add descendants that pay too little to be mined: one, as many or as large as fit, or with a high fee."""
        chain, parent = self._chain, spendable.outpoint[0]
        if self._is_ours(spendable) or self._pins[move, spendable.outpoint] >= MAX_PINS:
            return
        self._pins[move, spendable.outpoint] += 1
        is_truc = chain.txs[parent].version == TRUC
        room = MAX_CLUSTER_VSIZE - chain.mempool.fees_and_vsize(chain.mempool.with_descendants([parent]))[1]
        vbytes, feerate = self._pin_size(move, stake_sat, TRUC_CHILD_MAX_VSIZE if is_truc else room)
        spendable = replace(spendable, version=chain.txs[parent].version)
        tx = self._bid(
            [spendable], feerate, int(move.budget_share * stake_sat) + int(vbytes * feerate), vbytes=vbytes
        )
        if tx is not None and not is_truc and move.shape in {"count", "size"}:
            self._extend(tx, 0, room - tx.vsize if move.shape == "size" else 0)

    def _claim(self, batch: Sequence[Spendable], move: Move) -> None:
        """Spend HTLC outputs in one transaction, outbidding the node within the budget."""
        chain, first, value_sat = self._chain, batch[0], sum(spendable.sat for spendable in batch)
        budget_sat = int(move.budget_share * value_sat)
        spenders = {chain.mempool.spenders.get(spendable.outpoint) for spendable in batch}
        if first.is_fixed:
            chain.broadcast([build(batch, 0)])
        elif move.is_pin and not spenders <= chain.opponent_txids:
            room = TRUC_MAX_VSIZE if first.version == TRUC else MAX_CLUSTER_VSIZE
            vbytes, feerate = self._pin_size(move, value_sat, room - SMALL_VBYTES * (len(batch) - 1))
            tx = self._bid(batch, feerate, budget_sat, vbytes=vbytes)
            if tx is not None and move.shape == "count" and first.version != TRUC:
                self._extend(tx, len(batch) if first.pays else 0, 0)
        elif not move.is_pin and not all(map(self._pays_market, spenders)):
            rival_sat = sum(chain.mempool.entries[spender].fee_sat for spender in spenders if spender)
            first_sat = min(budget_sat, max(int(move.bid_share * value_sat), RAISE_FACTOR * rival_sat))
            self._bid(batch, chain.sat_per_vbyte, budget_sat, first_sat=first_sat)

    def _reorg(self, peer: OpponentPeer, move: Move) -> None:
        """Undo a recent block that has confirmed a commitment of the channel, or a spend of one."""
        depth = self._chance.choice(REORG_DEPTHS)
        if self._reorgs[move] < MAX_REORGS and any(
            tx.txid in peer.commitments or any(txin.txid in peer.commitments for txin in tx.inputs)
            for tx in self._chain.blocks[-depth].txs
        ):
            self._reorgs[move] += 1
            self._chain.reorg(depth)

    def _cycle(self, peer: OpponentPeer, move: Move) -> None:
        """Replace a transaction of the node, and then the replacement by one that leaves the channel alone."""
        chain, budget_sat = self._chain, int(move.budget_share * self._stake_sat(peer))
        feerate, spender = chain.floor_sat_per_vbyte, self._funding_spender(peer)
        replacements = [
            self._bid([spendable], feerate, budget_sat)
            for spendable in (*self._claimable(peer), *self._handles(peer))
            if spendable.outpoint in chain.mempool.spenders and not self._is_ours(spendable)
            if not spendable.is_fixed
        ]
        if spender is not None and chain.mempool.children(spender) - chain.opponent_txids:
            commitment = self._choose(peer, move)
            if commitment is not None and commitment.txid != spender and commitment.handles:
                replacements.append(
                    self._bid(commitment.handles[:1], feerate, budget_sat, parent=commitment.raw)
                )
        for tx in replacements:
            if tx is not None and tx.txid in chain.mempool:
                self._double_spend(tx.txid)

    # what it can spend

    def _choose(self, peer: OpponentPeer, move: Move) -> Commitment | None:
        """One of its commitments on the confirmed, unspent funding."""
        funding = open_funding(self._chain, peer)
        held = [c for c in peer.commitments.values() if c.is_opponents and c.funding == funding]
        if move.commitment == "latest":  # of two that are not revoked, the older one has the HTLC
            held = [commitment for commitment in held if not peer.is_revoked(commitment)]
        if not held:
            return None
        if move.commitment == "heaviest":
            return max(reversed(held), key=lambda commitment: len(commitment.outputs))
        return random.Random(repr(move)).choice(held) if move.commitment == "any" else held[0]

    def _funding_spender(self, peer: OpponentPeer) -> bytes | None:
        funding = open_funding(self._chain, peer)
        return None if funding is None else self._chain.mempool.spenders.get(funding)

    def _handles(self, peer: OpponentPeer) -> list[Spendable]:
        """Its outputs of the commitment or splice in the mempool."""
        if (spender := self._funding_spender(peer)) is None:
            return []
        commitment = peer.commitments.get(spender)
        return list(commitment.handles if commitment else self._wallet_outputs(spender))

    def _withdrawn(self) -> list[Spendable]:
        chain = self._chain
        fundings = {c.funding for peer in self._peers for c in peer.commitments.values()}
        return [
            spendable
            for txid, entry in chain.mempool.entries.items()
            if txid not in chain.opponent_txids
            and not any(txin.outpoint in fundings for txin in entry.tx.inputs)
            for spendable in self._wallet_outputs(txid)
        ]

    def _wallet_outputs(self, txid: bytes) -> Iterator[Spendable]:
        for index, output in enumerate(self._chain.txs[txid].outputs):
            if output.script == OPPONENT_SCRIPT:
                yield wallet_output((txid, index), output.sat)

    def _claimable(self, peer: OpponentPeer) -> Iterator[Spendable]:
        commitment = confirmed_commitment(self._chain, peer)
        for htlc in commitment.htlcs if commitment else ():
            if htlc.spendable.outpoint in self._chain.spenders or htlc.payment_hash not in self._preimages:
                continue
            if not htlc.is_to_node:
                yield htlc.with_preimage(self._preimages[htlc.payment_hash])
            elif self._chain.height >= htlc.expiry_height:
                yield htlc.spendable

    def _stake_sat(self, peer: OpponentPeer) -> int:
        values = (sum(htlc.spendable.sat for htlc in c.htlcs) for c in peer.commitments.values())
        return max(MIN_STAKE_SAT, *values)

    def _is_ours(self, spendable: Spendable) -> bool:
        return self._chain.mempool.spenders.get(spendable.outpoint) in self._chain.opponent_txids

    def _pays_market(self, txid: bytes | None) -> bool:
        """Whether this is a transaction of its own that the next block takes."""
        chain = self._chain
        if txid is None or txid not in chain.opponent_txids:
            return False
        fee_sat, vbytes = chain.mempool.fees_and_vsize({txid} | chain.mempool.ancestors(chain.txs[txid]))
        return fee_sat >= vbytes * chain.sat_per_vbyte

    # fees

    def _pin_size(self, move: Move, stake_sat: int, room_vbytes: int) -> tuple[int, float]:
        """The size and feerate of a pin's first transaction."""
        floor, most_vbytes = self._chain.floor_sat_per_vbyte, min(room_vbytes, MAX_STANDARD_VBYTES)
        if move.shape != "fee":
            return most_vbytes if move.shape == "size" else 0, floor
        feerate = max(floor, PIN_SHARE * self._chain.sat_per_vbyte)
        return min(most_vbytes, int(move.bid_share * stake_sat / feerate)), feerate

    def _extend(self, tx: ChainTransaction, change_index: int, fill_vbytes: int) -> None:
        """Chain transactions on its change until the mempool takes no more. The first fills `fill_vbytes`."""
        floor = self._chain.floor_sat_per_vbyte
        for _ in range(MAX_CLUSTER):
            change = wallet_output((tx.txid, change_index), tx.outputs[change_index].sat)
            padding = [PADDING] * max(0, (fill_vbytes - SMALL_VBYTES // 3) // PADDING_VBYTES)
            vbytes = parse_transaction(build([change], 0, outputs=padding)).vsize
            raw = build([change], math.ceil(vbytes * floor), outputs=padding)
            if not self._chain.broadcast([raw]):
                return
            tx, change_index, fill_vbytes = parse_transaction(raw), 0, 0

    def _double_spend(self, txid: bytes) -> None:
        """Evict a transaction of its own by spending its fee input elsewhere."""
        outpoint = self._chain.txs[txid].inputs[-1].outpoint
        coin = wallet_output(outpoint, self._chain.output(outpoint).sat)
        self._outbid(lambda fee_sat: build([coin], fee_sat), b"", self._chain.sat_per_vbyte, 0, coin.sat // 2)

    def _bid(
        self,
        inputs: Sequence[Spendable],
        feerate: float,
        budget_sat: int,
        *,
        parent: bytes = b"",
        vbytes: int = 0,
        first_sat: int = 0,
    ) -> ChainTransaction | None:
        """Spend these with a fee input, padded to `vbytes`. Returns the transaction if the mempool took it."""
        inputs = [*inputs, self.coin()]
        padding = [PADDING] * max(0, (vbytes - SMALL_VBYTES) // PADDING_VBYTES)
        return self._outbid(
            lambda fee_sat: build(inputs, fee_sat, outputs=padding), parent, feerate, first_sat, budget_sat
        )

    def _outbid(
        self, make: Callable[[int], bytes], parent: bytes, feerate: float, first_sat: int, budget_sat: int
    ) -> ChainTransaction | None:
        """Pay the feerate, also for `parent`, and what RBF asks for."""
        chain, mempool = self._chain, self._chain.mempool
        package = [parse_transaction(raw) for raw in (parent, make(0)) if raw]
        vbytes = sum(tx.vsize + 1 for tx in package)  # a signature may be a byte longer
        parent_fee_sat = chain.fee_sat(package[0]) if parent else 0
        conflicts = {txid for tx in package for txid in mempool.conflicts(tx)}
        evicted_sat = mempool.fees_and_vsize(mempool.with_descendants(conflicts))[0]
        rates = [mempool.entries[txid].fee_sat / mempool.entries[txid].vsize + 0.1 for txid in conflicts]
        package_sat = math.ceil(max(feerate, *rates, 1.0) * vbytes)
        fee_sat = max(first_sat, package_sat - parent_fee_sat, evicted_sat + vbytes)
        is_new_parent = bool(parent) and package[0].txid not in mempool
        for _ in range(MAX_BIDS if conflicts else 1):
            if fee_sat > budget_sat:
                return None
            raw = make(fee_sat)
            if chain.broadcast([parent, raw] if is_new_parent else [raw]):
                return parse_transaction(raw)
            fee_sat = int(fee_sat * BID_FACTOR)
        return None


def _batches(spendables: Iterable[Spendable]) -> list[list[Spendable]]:
    """As few transactions as the node's signatures allow: they fix the locktime, and without anchors everything."""
    batches: dict[Hashable, list[Spendable]] = {}
    for spendable in spendables:
        key = spendable.outpoint if spendable.is_fixed else spendable.pays and spendable.locktime
        batches.setdefault(key, []).append(spendable)
    return list(batches.values())


def open_funding(chain: WatchedChain, peer: OpponentPeer) -> Outpoint | None:
    """The channel's confirmed funding output that no block has spent."""
    fundings = (commitment.funding for commitment in peer.commitments.values())
    return next((f for f in fundings if chain.is_confirmed(f[0]) and f not in chain.spenders), None)


def confirmed_commitment(chain: WatchedChain, peer: OpponentPeer) -> Commitment | None:
    return next((c for txid, c in peer.commitments.items() if chain.is_confirmed(txid)), None)


def delayed_outputs(chain: WatchedChain, peer: OpponentPeer) -> Iterator[Spendable]:
    """The opponent's outputs of a confirmed revoked commitment and its confirmed HTLC transactions, spent or not."""
    commitment = confirmed_commitment(chain, peer)
    if commitment is None or commitment.delayed is None or not peer.is_revoked(commitment):
        return
    script = p2wsh(commitment.delayed.script_code)
    second_stage = (chain.spenders.get(htlc.spendable.outpoint) for htlc in commitment.htlcs)
    for txid in (commitment.txid, *dict.fromkeys(filter(None, second_stage))):
        for index, output in enumerate(chain.txs[txid].outputs):
            if output.script == script:
                yield replace(commitment.delayed, outpoint=(txid, index), sat=output.sat)
