"""Tells whether the operator's `bump` has had an effect on a force close, and if not, why."""

from collections.abc import Sequence

from node.backend.chain.feebump.sweep_txs import SweepTxTracker
from node.backend.channels.channels import ChannelRecord
from node.bitcoin.transaction import weight
from node.channel.onchain.claims import ClaimableOutput
from node.feebump.planner.jobs import REACHED_PERCENT
from node.feebump.planner.model import DelayReason
from node.feebump.requests import (
    commitment_of,
    has_unconfirmed_commitment,
    replacement_commitment,
    unconfirmed_commitment,
)

NO_ANCHOR = "its commitment has no anchor that we can spend"
NOTHING_LEFT = "it has no output left to sweep"
NO_REPLACEMENT = "its transactions are at their caps or have a presigned fee; see `closes`"
PASSING_DELAY_REASONS = frozenset({DelayReason.UNCONFIRMED.value, DelayReason.FUNDING.value})


class ManualBump:
    """Made before the sweeper's round, and asked after it."""

    def __init__(
        self,
        sweeps: SweepTxTracker,
        record: ChannelRecord,
        claims: Sequence[ClaimableOutput],
        height: int,
        feerate_per_kw: int,
    ) -> None:
        self._sweeps = sweeps
        self._record = record
        self._least_per_kw = feerate_per_kw * REACHED_PERCENT // 100
        self._outpoints = [claim.outpoint for claim in claims if claim.from_height <= height + 1]
        self._is_met = bool(claims) and not self._outpoints  # it applies once their timelocks end
        self._without_outputs = NOTHING_LEFT
        self._spent = record.channel.spent
        if has_unconfirmed_commitment(record.channel):
            seen = unconfirmed_commitment(record)
            # any offered HTLC may be a forward, for which the sweeper replaces even a revoked commitment
            commitments = filter(None, (seen, replacement_commitment(record, lambda _: True)))
            self._outpoints = [commitment_of(tx).outpoint for tx in commitments if tx.anchor]
            self._is_met = seen.fee_sat * 1_000 // weight(seen.tx) >= self._least_per_kw
            self._without_outputs = NO_ANCHOR
        self._before = [sweeps.get(outpoint) for outpoint in self._outpoints]

    def failure(self) -> str | None:
        """None if a fee was raised, is high enough, or will be raised after a block."""
        spent = self._record.channel.spent
        if self._is_met or (self._spent is not None and spent is not None and spent.txid != self._spent.txid):
            return None
        if not self._outpoints:
            return self._without_outputs
        after = [self._sweeps.get(outpoint) for outpoint in self._outpoints]
        for before, sweep in zip(self._before, after, strict=True):
            if sweep and (
                before is None or sweep.txid != before.txid or sweep.feerate_per_kw >= self._least_per_kw
            ):
                return None
        delay_reasons = [
            self._sweeps.delay_reasons[key] for key in self._outpoints if key in self._sweeps.delay_reasons
        ]
        return (
            None
            if PASSING_DELAY_REASONS.intersection(delay_reasons)
            else next(iter(delay_reasons), NO_REPLACEMENT)
        )
