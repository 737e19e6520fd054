"""Gathers the fee planner's input from the closing channels, the mempool and the wallets."""

import math
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.feebump.shared_anchors import SharedAnchorLookup, SharedAnchorState
from node.backend.chain.feebump.sweep_txs import SweepableOutput, SweepTx, SweepTxTracker
from node.backend.chain.publisher import CLAIM, TxPublisher
from node.backend.chain.wallet.fee_coins import EVICTED, MAX_UNTRUSTED_WEIGHT, FeeUtxoSource
from node.backend.chain.wallet.replaceable_contributions import ReplaceableContribution
from node.bitcoin.transaction import TRUC_VERSION, parse
from node.channel.deadlines import CONFIRMATION_BLOCKS
from node.channel.onchain.claims import ClaimableOutput
from node.channel.opening import output_script
from node.errors import Refused
from node.feebump.claim_fees import TARGETS
from node.feebump.fee_inputs import CandidateUtxo
from node.feebump.lone_commitment import waits_for_child
from node.feebump.planner.model import (
    ChannelExposure,
    CommitmentFeeRequest,
    FeeRequest,
    HtlcFeeRequest,
    PlannerInput,
    PlannerUtxo,
    ReplaceableTx,
)
from node.feebump.planner.plan import CLOSE_WEIGHT
from node.feebump.requests import KeyedChannel, UnconfirmedCommitment, commitment_of, htlc_of

R = TypeVar("R", bound=FeeRequest)


class WalletFeeDemand(Struct, frozen=True, kw_only=True):
    """The claims that need wallet funds in this round of the sweeper, or may later."""

    height: int
    estimates: Mapping[int, int]
    stuck: Sequence[UnconfirmedCommitment]  # each with an anchor
    sweepables: Sequence[SweepableOutput]
    later: Sequence[ClaimableOutput]  # HTLC transactions that are still timelocked
    timed: Sequence[ClaimableOutput]  # all due ones with a deadline, also those that bitcoind calls spent
    exposures: Sequence[ChannelExposure]
    reserve_sat: int

    def targets(self) -> dict[Outpoint, UnconfirmedCommitment | SweepableOutput]:
        """The commitments and outputs, keyed by the outpoint of their planner request."""
        found: dict[Outpoint, UnconfirmedCommitment | SweepableOutput] = {
            sweepable.claim.outpoint: sweepable for sweepable in self.sweepables
        }
        return found | {each.anchor.outpoint: each for each in self.stuck if each.anchor}

    def is_late(self, outpoints: Collection[Outpoint]) -> bool:
        """Whether one of these requests is within one confirmation window of its deadline."""
        deadlines = (
            each.claim.deadline_height if isinstance(each, SweepableOutput) else each.deadline_height
            for outpoint, each in self.targets().items()
            if outpoint in outpoints
        )
        return any(each is not None and each - self.height <= CONFIRMATION_BLOCKS for each in deadlines)


class PlannerInputBuilder:
    """One snapshot of the mempool and the wallets. Any broadcast makes it outdated."""

    def __init__(
        self,
        client: ChainClient,
        publisher: TxPublisher,
        sweeps_in_flight: SweepTxTracker,
        coins: FeeUtxoSource,
        demand: WalletFeeDemand,
    ) -> None:
        self._client = client
        self._publisher = publisher
        self._sweeps = sweeps_in_flight
        self._coins = coins
        self._demand = demand
        self._mempool = coins.mempool()
        self._children: dict[Outpoint, bytes] = {}  # txids of ours, by anchor
        self._shared: dict[Outpoint, SharedAnchorState] = {}  # by anchor
        self._truc = set[bytes]()  # txids of our version 3 fee bumps
        self._inputs: dict[bytes, list[CandidateUtxo]] = {}  # the wallet's, in our sweeps
        self._withdrawals: dict[bytes, list[CandidateUtxo]] = {}
        self._obsolete = set[bytes]()  # txids among those: children that no commitment needs
        self._contributed: dict[bytes, list[CandidateUtxo]] = {}  # to splices and dual-funded opens
        self._free: list[CandidateUtxo] = []
        self._reserved: frozenset[Outpoint] = frozenset()
        self.spends: dict[Outpoint, frozenset[Outpoint]] = {}  # of each child, by its anchor

    async def look(
        self, reserved: frozenset[Outpoint], known: Mapping[Outpoint, frozenset[Outpoint]]
    ) -> None:
        """Read the mempool and the wallets.

        `reserved` are the UTXOs that fundings need. `known` is the previous `spends`, used where bitcoind
        does not answer.
        """
        self._reserved, demand = reserved, self._demand
        anchors = [each.anchor.outpoint for each in demand.stuck if each.anchor]
        try:  # only we can spend a keyed anchor while the commitment is unconfirmed
            found = await self._client.mempool_spenders(anchors) if anchors else []
            spenders = dict(zip(anchors, found, strict=True))
            shared = SharedAnchorLookup(self._client, self._sweeps, self._coins, self._mempool)
            self._shared = await shared.states(demand.stuck, spenders)
            spenders |= {anchor: state.our_child for anchor, state in self._shared.items()}
        except Refused:
            spenders = {
                each: pending_sweep.txid if (pending_sweep := self._sweeps.get(each)) else None
                for each in anchors
            }
        self._children = {each: txid for each, txid in spenders.items() if txid}
        for stuck in demand.stuck:
            if stuck.anchor is None or (txid := self._children.get(anchor := stuck.anchor.outpoint)) is None:
                continue
            is_known = anchor in known and self._sweeps.is_ours(anchor, txid)
            self.spends[anchor] = known[anchor] if is_known else await self._spends(txid)
            await self._link(txid, [each for each in self.spends[anchor] if each[0] != anchor[0]])
            self._truc |= {txid} if stuck.is_truc else set()
        claimed = {sweepable.claim.outpoint for sweepable in demand.sweepables}
        for sweepable in demand.sweepables:
            ours = (
                sweepable.spender
                if self._sweeps.is_ours(sweepable.claim.outpoint, sweepable.spender)
                else None
            )
            if ours and ours not in self._inputs:
                await self._link(ours, await self._spends(ours) - claimed)
                self._truc |= {ours} if sweepable.claim.version == TRUC_VERSION else set()
        taken = reserved.union(self._publisher.claim_coins, *self.spends.values())
        self._free = await self._coins.listed(self._mempool, taken)

    async def look_for_contributions(self, txs: Sequence[ReplaceableContribution]) -> None:
        """Load the inputs of these. Those of a closing channel's splice are free while the mempool lacks it."""
        with suppress(Refused):
            self._contributed = await self._coins.contributed(txs, self._is_needed)
        unwanted = {each for tx in txs if tx.is_unwanted for each in tx.inputs}
        for utxo in self._contributed.pop(EVICTED, []):
            (self._free if utxo in unwanted else self._contributed.setdefault(EVICTED, [])).append(utxo)

    async def _spends(self, txid: bytes) -> frozenset[Outpoint]:
        tx = self._publisher.claim(txid)
        with suppress(Refused):
            tx = tx or await self._client.raw_transaction(txid)
        return frozenset(each.outpoint for each in parse(tx).inputs) if tx else frozenset()

    async def _link(self, txid: bytes, outpoints: Collection[Outpoint]) -> None:
        self._inputs[txid] = await self._coins.inputs_of(sorted(outpoints), self._mempool)
        self._mempool.link(txid, self._inputs[txid])

    async def look_for_withdrawals(self, unpaid: Collection[Outpoint]) -> bool:
        """Load the wallet's unconfirmed withdrawals, and return whether a fee bump could replace any.

        Obsolete CPFP children count as such. So do splices and dual-funded opens, once
        one of the `unpaid` requests is in its last blocks.
        """
        with suppress(Refused):
            self._withdrawals = await self._coins.withdrawals(self._mempool, self._is_needed)
            parents = {each.outpoint[0] for each in self._free if each.ancestor_weight} - self._inputs.keys()
            children = await self._coins.obsolete_children(parents, self._mempool) if parents else {}
            self._obsolete = set(children)
            self._withdrawals |= children
        if self._contributed and self._demand.is_late(unpaid):
            rivals = {each.rival.txid for each in self._shared.values() if each.rival}
            for txid, inputs in self._contributed.items():
                if txid not in rivals:
                    self._withdrawals.setdefault(txid, []).extend(inputs)
        for txid, inputs in self._withdrawals.items():
            self._mempool.link(txid, inputs)
        return bool(self._withdrawals)

    def _is_needed(self, outpoint: Outpoint) -> bool:
        return outpoint in self._reserved or any(
            map(self._publisher.is_funding, self._publisher.spenders_of(outpoint))
        )

    async def planner_input(self) -> PlannerInput:
        demand, mempool = self._demand, self._mempool
        # a child of a sweep would raise the price of its replacements, which only a deadline justifies
        sweeps = frozenset(txid for txid, why in self._publisher.waiting.items() if why == CLAIM)
        sweeps -= self._inputs.keys()
        commitments = [await self._commitment(each) for each in demand.stuck]
        pendings: dict[bytes, ReplaceableTx] = {}
        htlcs = [htlc for sweepable in demand.sweepables if (htlc := await self._htlc(sweepable, pendings))]
        # an output that looks spent may have been reorged, and the peer's spend may leave the mempool
        requested = {each.outpoint for each in htlcs}
        dropped = (
            ChannelExposure(each.sat, CLOSE_WEIGHT) for each in demand.timed if each.outpoint not in requested
        )
        return PlannerInput(
            height=demand.height,
            estimates=demand.estimates,
            coins=[self._coin(each) for each in self._free],
            commitments=[each if each.stakes else replace(each, avoided=sweeps) for each in commitments],
            htlcs=[
                *(each if each.deadline_height else replace(each, avoided=sweeps) for each in htlcs),
                *(replace(htlc_of(each), locktime=each.from_height - 1) for each in demand.later),
            ],
            exposures=[*demand.exposures, *dropped],
            reserve_sat=demand.reserve_sat,
            has_seen_block=demand.height > self._sweeps.start_height,
            withdrawals=[
                ReplaceableTx(txid=txid, inputs=tuple(map(mempool.coin, inputs)))
                if txid == EVICTED
                else replace(await mempool.pending(txid, inputs), is_obsolete=txid in self._obsolete)
                for txid, inputs in self._withdrawals.items()
            ],
        )

    def _coin(self, utxo: CandidateUtxo) -> PlannerUtxo:
        coin = self._mempool.coin(utxo)
        return replace(coin, is_truc=True) if coin.ancestors and utxo.outpoint[0] in self._truc else coin

    async def _commitment(self, stuck: UnconfirmedCommitment) -> CommitmentFeeRequest:
        found = replace(commitment_of(stuck), funding=await self._funding(stuck.record))
        anchor, pending = found.outpoint, None
        if (shared := self._shared.get(anchor)) is not None:
            # the peer's commitment is better for us than ours, and is bumped once the watcher reports it
            left_blocks = (stuck.deadline_height or math.inf) - self._demand.height
            is_blocked = shared.is_other_commitment and left_blocks > CONFIRMATION_BLOCKS
            found, pending = (
                replace(found, is_in_mempool=shared.is_in_mempool, is_blocked=is_blocked),
                shared.rival,
            )
        if pending is not None and pending.txid in self._contributed:
            pending = replace(pending, inputs=tuple(map(self._mempool.coin, self._contributed[pending.txid])))
        elif pending is not None and (child := self._child_of(pending.txid)) is not None:
            confirmed = (utxo for utxo in self._inputs.get(child, ()) if not utxo.ancestor_weight)
            pending = replace(pending, inputs=tuple(map(self._mempool.coin, confirmed)))  # evicted with it
        if (txid := self._children.get(anchor)) is not None:
            pending = await self._ours(anchor, txid)
            if pending.weight and not pending.is_doubted:
                together = (found.fee_sat + pending.fee_sat) * 1_000 // (found.weight + pending.weight)
                pending = replace(pending, feerate_per_kw=min(pending.feerate_per_kw, together))
                self._sweeps.adopt(anchor, SweepTx(txid, max(found.feerate_per_kw, pending.feerate_per_kw)))
        else:  # what waits in its place has failed to confirm just as a child of ours would have
            rival_per_kw = pending.feerate_per_kw if pending and not pending.is_doubted else 0
            if (tried_per_kw := max(found.feerate_per_kw, rival_per_kw)) > self._sweeps.last(anchor, 0)[0]:
                self._sweeps.offered(anchor, tried_per_kw)
        next_block_per_kw = self._demand.estimates[TARGETS[0]]
        is_withheld = pending is None and waits_for_child(stuck.record.channel, found, next_block_per_kw)
        return self._with_history(replace(found, pending=pending, is_withheld=is_withheld), stuck.record)

    def _child_of(self, commitment_txid: bytes) -> bytes | None:
        return next((child for anchor, child in self._children.items() if anchor[0] == commitment_txid), None)

    async def _funding(self, record: KeyedChannel) -> CandidateUtxo | None:
        """The funding output while it is in the mempool."""
        channel = record.channel
        if (funding := channel.funding) is None or funding.height:
            return None
        if (entry := await self._mempool.entry(funding.txid)) is None:
            return None
        size = entry.ancestor_weight
        if not self._client.is_trusted:
            size = min(size, MAX_UNTRUSTED_WEIGHT)
        outpoint = funding.txid, funding.output_index
        return CandidateUtxo(
            outpoint, channel.funding_sat, output_script(channel), size, entry.ancestor_fee_sat
        )

    async def _htlc(
        self, sweepable: SweepableOutput, pendings: dict[bytes, ReplaceableTx]
    ) -> HtlcFeeRequest | None:
        outpoint, txid, pending = sweepable.claim.outpoint, sweepable.spender, None
        if txid is not None and self._sweeps.is_ours(outpoint, txid):
            pending = pendings[txid] = pendings.get(txid) or await self._ours(outpoint, txid)
        elif txid is not None and not self._sweeps.is_left_to_peer(sweepable):
            pending = replace(await self._mempool.pending(txid, ()), is_rival=True)
        elif txid is not None and self._client.is_trusted:  # a fallback may have made it up
            return None
        found = replace(
            htlc_of(sweepable.claim), pending=pending, is_rejected=outpoint in self._sweeps.rejected
        )
        return self._with_history(found, sweepable.record)

    async def _ours(self, outpoint: Outpoint, txid: bytes) -> ReplaceableTx:
        pending = await self._mempool.pending(txid, self._inputs.get(txid, ()))
        if pending.weight and not pending.is_doubted:
            return pending
        known = self._sweeps.get(outpoint)  # an overstated feerate would end all bumping
        return replace(pending, feerate_per_kw=known.feerate_per_kw if known and known.txid == txid else 0)

    def _with_history(self, request: R, record: KeyedChannel) -> R:
        last_per_kw, is_passed_over = self._sweeps.last(request.outpoint, self._demand.height)
        requested_per_kw = self._sweeps.requested_per_kw(record)
        return replace(
            request, requested_per_kw=requested_per_kw, last_per_kw=last_per_kw, is_passed_over=is_passed_over
        )
