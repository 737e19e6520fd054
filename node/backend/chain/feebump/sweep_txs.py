"""Tracks our pending sweep for each output, the peer's conflicting spends, and the cost of RBF.

The mempool is the authority. A sweep counts once bitcoind has accepted it, and a replacement is priced by the
fee of what it replaces, so neither a restart nor a slow disk makes us replace our own sweep needlessly.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainClient, MempoolEntry, Outpoint
from node.backend.chain.publisher import TxPublisher
from node.backend.channels.channels import ChannelRecord
from node.bitcoin.transaction import parse, txid_of
from node.channel.onchain.claim_witness import is_ours
from node.channel.onchain.claims import ClaimableOutput
from node.errors import Refused
from node.feebump.claim_fees import (
    INCREMENT_PER_KW,
    MAX_FEERATE_PER_KW,
    TARGETS,
    is_urgent,
    is_worth_bumping,
    paced,
)
from node.feebump.planner.model import DelayReason
from node.feebump.requests import KeyedChannel
from node.runtime import logs

log = logs.get("claim")


class SweepTx(Struct, frozen=True):
    """A sweep that bitcoind has accepted."""

    txid: bytes
    feerate_per_kw: int


class SweepableOutput(Struct, frozen=True):
    """An output that can be swept in the next block."""

    record: ChannelRecord
    claim: ClaimableOutput
    spender: bytes | None  # in the mempool


class SweepProposal(Struct, frozen=True):
    feerate_per_kw: int
    replaces: MempoolEntry | None = None


class SweepTxTracker:
    def __init__(self, client: ChainClient, publisher: TxPublisher) -> None:
        self._client = client
        self._publisher = publisher
        self._pending_sweeps: dict[Outpoint, SweepTx] = {}
        self._offered: dict[
            Outpoint, tuple[int, int]
        ] = {}  # the last feerate, accepted or not, and its height
        self._requested_per_kw: dict[bytes, int] = {}  # by channel: the operator's minimum feerate
        self.start_height = 0  # of this process, which does not know how long earlier sweeps have waited
        self.tip_height = 0  # bitcoind's, which may be ahead of the block that we are processing
        self.has_evicted = False  # a replacement took descendants with it, which have to be rebuilt
        self.rejected: dict[Outpoint, str] = {}  # outputs whose last sweep bitcoind rejected, and why
        self.delay_reasons: dict[Outpoint, str] = {}  # why an output has no sweep, for display

    def get(self, outpoint: Outpoint) -> SweepTx | None:
        return self._pending_sweeps.get(outpoint)

    def is_ours(self, outpoint: Outpoint, spender: bytes | None) -> bool:
        known = self._pending_sweeps.get(outpoint)
        return known is not None and known.txid == spender

    def request_feerate(self, record: ChannelRecord, feerate_per_kw: int) -> None:
        """Set the operator's minimum feerate for this channel's sweeps, until the next restart."""
        self._requested_per_kw[record.channel.channel_id] = feerate_per_kw

    def requested_per_kw(self, record: KeyedChannel) -> int:
        return self._requested_per_kw.get(record.channel.channel_id, 0)

    def keep(self, outpoints: Collection[Outpoint]) -> None:
        """Forget all outputs but these: a block has spent them, or a reorg has removed them."""
        for known in (self._pending_sweeps, self._offered, self.rejected, self.delay_reasons):
            for outpoint in known.keys() - outpoints:
                del known[outpoint]

    async def refresh(self, claims: Sequence[tuple[ChannelRecord, ClaimableOutput]]) -> list[SweepableOutput]:
        """The unspent claims, each with its mempool spender. Evicted sweeps are broadcast again.

        Raises ChainUnavailable where that is impossible. A lookup that fails only costs a needless broadcast.
        """
        outpoints = [claim.outpoint for _, claim in claims]
        spenders: dict[Outpoint, bytes | None] = dict.fromkeys(outpoints)
        with suppress(Refused):
            spenders |= zip(outpoints, await self._client.mempool_spenders(outpoints), strict=True)
        idle = [outpoint for outpoint, spender in spenders.items() if spender is None]
        with suppress(Refused):
            for outpoint, is_unspent in zip(idle, await self._client.unspent(idle), strict=True):
                if not is_unspent and self._client.is_trusted:  # by a block that we are yet to process
                    del spenders[outpoint]
        again: dict[bytes, bool] = {}
        for _, claim in claims:
            if (outpoint := claim.outpoint) in spenders:
                spenders[outpoint] = spenders[outpoint] or await self._broadcast_again(outpoint, again)
                await self._note(claim, spenders[outpoint])
        return [
            SweepableOutput(record, claim, spenders[claim.outpoint])
            for record, claim in claims
            if claim.outpoint in spenders
        ]

    async def _broadcast_again(self, outpoint: Outpoint, tried: dict[bytes, bool]) -> bytes | None:
        """Rebroadcast a stored sweep of this output. It is signed, so a locked wallet does not matter."""
        for txid in self._publisher.claims_of(outpoint):
            if txid not in tried:
                tried[txid] = await self._publisher.resend_claim(txid)
            if tried[txid]:
                return txid
        return None

    async def _note(self, claim: ClaimableOutput, spender: bytes | None) -> None:
        """Adopt our sweep if the mempool has it, and drop our other sweeps of this output."""
        outpoint = claim.outpoint
        if spender is not None and self.is_ours(outpoint, spender):
            return
        if spender is not None and self._publisher.claim(spender) is None:
            await self._recognize(claim, spender)
        stored = self._publisher.claims_of(outpoint)
        self._publisher.drop_claims(txid for txid in stored if txid != spender)
        if (known := self._pending_sweeps.pop(outpoint, None)) is not None:
            self._offered.setdefault(outpoint, (known.feerate_per_kw, 0))
        if spender is not None and spender in stored:
            entry = await self.entry(spender)
            # an overstated feerate would end all bumping, also once the first bitcoind is back
            feerate_per_kw = entry.package_per_kw if entry and self._client.is_trusted else 0
            self.adopt(outpoint, SweepTx(spender, feerate_per_kw))

    async def _recognize(self, claim: ClaimableOutput, spender: bytes) -> None:
        """Adopt the mempool's spend if it is ours.

        A reorg returns sweeps to the mempool that we had forgotten, and a restored database never knew them.
        """
        with suppress(Refused):
            tx = await self._client.raw_transaction(spender)
            inputs = () if tx is None else parse(tx).inputs
            if tx and any(i.outpoint == claim.outpoint and is_ours(claim, i.witness) for i in inputs):
                self._publisher.adopt_claim(tx)

    def adopt(self, outpoint: Outpoint, sweep: SweepTx) -> None:
        """Track a sweep that was broadcast elsewhere, or before a restart."""
        self._pending_sweeps[outpoint] = sweep
        self._offered.setdefault(outpoint, (sweep.feerate_per_kw, 0))

    def forget(self, outpoint: Outpoint) -> None:
        """Our spend of this output is not in the mempool, or no longer."""
        self._pending_sweeps.pop(outpoint, None)

    async def entry(self, txid: bytes) -> MempoolEntry | None:
        """The mempool entry. None also if the lookup fails: bitcoind then judges our replacement."""
        try:
            return await self._client.mempool_entry(txid)
        except Refused as error:
            log.warning("mempool_entry_unknown", txid=txid[::-1].hex(), error=str(error))
            return None

    def last(self, outpoint: Outpoint, height: int) -> tuple[int, bool]:
        """The last feerate tried, and whether a block has been mined without it since."""
        last, last_height = self._offered.get(outpoint, (0, height))
        return last, height > last_height

    def paced(self, outpoint: Outpoint, wanted: int, height: int, estimates: Mapping[int, int]) -> int:
        """Limit `wanted` to the increase that the last feerate's failure to confirm justifies."""
        last, is_passed_over = self.last(outpoint, height)
        return paced(wanted, estimates[TARGETS[0]], last, is_next_block=is_passed_over)

    def note_delay_reason(
        self, claim: ClaimableOutput, delay_reason: DelayReason, feerate_per_kw: int
    ) -> None:
        """Record why the output is not swept, and log it once."""
        if self.delay_reasons.get(claim.outpoint) == delay_reason.value:
            return
        self.delay_reasons[claim.outpoint] = delay_reason.value
        if delay_reason is DelayReason.TOO_EXPENSIVE:
            log.info("not_worth_claiming", what=claim.what, sat=claim.sat, feerate_per_kw=feerate_per_kw)
        elif delay_reason is DelayReason.OUTBID:
            log.warning("not_worth_more", what=claim.what, sat=claim.sat, feerate_per_kw=feerate_per_kw)

    def is_left_to_peer(self, sweepable: SweepableOutput) -> bool:
        """Whether to leave the peer's spend alone, since it reveals a preimage that settles upstream."""
        claim = sweepable.claim
        if claim.htlc_id is None or claim.is_failed_upstream:
            return False
        self.delay_reasons[claim.outpoint] = "claimed by the peer with the preimage"
        return True

    def offered(self, outpoint: Outpoint, feerate_per_kw: int) -> None:
        """Record an attempted feerate. Only blocks above bitcoind's tip count as missed."""
        last, last_height = self._offered.get(outpoint, (0, self.tip_height))
        self._offered[outpoint] = feerate_per_kw, self.tip_height if feerate_per_kw > last else last_height

    async def offer(
        self, sweepable: SweepableOutput, wanted: int, most: int, weight: int
    ) -> SweepProposal | None:
        """The next sweep's feerate; None if the pending one will do, or RBF costs more than `most`."""
        claim, outpoint = sweepable.claim, sweepable.claim.outpoint
        if sweepable.spender is None:  # an eviction must not reset the feerate
            return SweepProposal(
                max(wanted, min(most, MAX_FEERATE_PER_KW, self._offered.get(outpoint, (0, 0))[0]))
            )
        is_rival = not self.is_ours(outpoint, sweepable.spender)
        if is_rival and self.is_left_to_peer(sweepable):
            return self._if_untrusted(wanted)
        if not is_rival:
            paid_per_kw = self._pending_sweeps[outpoint].feerate_per_kw
            is_below_minimum = paid_per_kw + INCREMENT_PER_KW <= min(
                wanted, self.requested_per_kw(sweepable.record)
            )
            if not is_below_minimum and not is_worth_bumping(paid_per_kw, wanted):
                return None
        entry = await self.entry(sweepable.spender)
        if entry is None:
            return SweepProposal(wanted)
        least = entry.feerate_per_kw + INCREMENT_PER_KW
        needed = max(least, -(-entry.descendant_fee_sat * 1_000 // weight) + INCREMENT_PER_KW)
        must = (
            is_rival
            or is_urgent(claim.deadline_height, self.tip_height)
            or self.requested_per_kw(sweepable.record)
        )
        if needed > max(wanted, most if must else 0):
            if is_rival:
                self.note_delay_reason(claim, DelayReason.OUTBID, needed)
            return self._if_untrusted(wanted)
        return SweepProposal(max(wanted, needed), entry)

    def _if_untrusted(self, wanted: int) -> SweepProposal | None:
        """Try anyway on a fallback: it may have invented the conflict, and others may accept the sweep."""
        return None if self._client.is_trusted else SweepProposal(wanted)

    def replaced(self, entry: MempoolEntry | None) -> None:
        self.has_evicted |= entry is not None and entry.descendant_fee_sat > entry.fee_sat

    async def place(self, claims: Sequence[ClaimableOutput], tx: bytes, feerate_per_kw: int) -> None:
        """Store and broadcast a sweep. Raises Refused, and then the previous one stays."""
        for claim in claims:
            self.offered(claim.outpoint, feerate_per_kw)
        try:
            await self._publisher.send_claim(tx)
        except BitcoindRpcError as error:
            why = {claim.outpoint: f"rejected by bitcoind: {error}" for claim in claims}
            self.delay_reasons |= why
            self.rejected |= why
            raise
        sweep = SweepTx(txid_of(tx), feerate_per_kw)
        for claim in claims:
            self._pending_sweeps[claim.outpoint] = sweep
            self.delay_reasons.pop(claim.outpoint, None)
            self.rejected.pop(claim.outpoint, None)
        log.info(
            "claim",
            what=claims[0].what,
            outputs=len(claims),
            sat=sum(claim.sat for claim in claims),
            txid=sweep.txid[::-1].hex(),
            feerate_per_kw=feerate_per_kw,
            deadline_height=claims[0].deadline_height,
        )
