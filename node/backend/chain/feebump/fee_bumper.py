"""Builds and fee-bumps (RBF) the sweeps that pay their fee from the swept outputs.

An output that the peer can spend too has a transaction of its own, which nothing can pin, unless the peer spends several
in one. The others are batched, which costs up to a third less.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence

from node.backend.chain.feebump.sweep_txs import SweepableOutput, SweepTxTracker
from node.backend.chain.wallet.health import WalletHealth
from node.bitcoin.fees import script_dust_sat
from node.bitcoin.transaction import Transaction, TxIn, TxOut, weight
from node.channel.onchain.claim_witness import signed
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.feebump.claim_fees import (
    MAX_BATCH_SIZE,
    affords,
    fee_sat,
    feerate_per_kw,
    hard_limit_per_kw,
    input_weight,
    rbf_limit_per_kw,
    sweep_weight,
)
from node.feebump.planner import caps
from node.feebump.planner.model import DelayReason

VERSION = 2  # BIP 68: enables relative timelocks


class FeeBumper:
    def __init__(self, sweeps: SweepTxTracker, wallet: WalletHealth) -> None:
        self._sweeps = sweeps
        self._wallet = wallet

    async def sweep_contested(
        self, group: Sequence[SweepableOutput], height: int, estimates: Mapping[int, int]
    ) -> None:
        """Sweep one of `contested_groups`, or raise its sweep's fee, if that is worth it. Raises Refused."""
        if (pays := group[0].claim.pays) is not None:
            await self._send_presigned(group[0], pays)
            return
        for batch, target_per_kw in self._contested_batches(group, height, estimates):
            size = sweep_weight([sweepable.claim for sweepable in batch])
            share = -(-size // len(batch))  # of the weight, for each output
            limit_per_kw = sum(
                rbf_limit_per_kw(sweepable.claim, share, height) for sweepable in batch
            ) // len(batch)
            if (offer := await self._sweeps.offer(batch[0], target_per_kw, limit_per_kw, size)) is not None:
                await self._sweep(batch, offer.feerate_per_kw, height)
                self._sweeps.replaced(offer.replaces)
                self._sweeps.has_evicted |= len(batch) < len(group)  # the others are free now
                return

    def _contested_batches(
        self, group: Sequence[SweepableOutput], height: int, estimates: Mapping[int, int]
    ) -> Iterator[tuple[list[SweepableOutput], int]]:
        """The batches to try, each with its target feerate.

        The peer chose the group, so an output joins only if it pays for its own input at the highest target.
        If those cannot pay for the replacement, all share it, at the lowest target.
        """
        targets = [
            (sweepable, target_per_kw)
            for sweepable in sorted(group, key=lambda sweepable: -sweepable.claim.sat)[:MAX_BATCH_SIZE]
            if (
                target_per_kw := target(
                    self._sweeps, sweepable, sweep_weight([sweepable.claim]), height, estimates
                )
            )
        ]
        if not targets:
            return
        highest_per_kw = max(target_per_kw for _, target_per_kw in targets)
        paying = [
            sweepable
            for sweepable, target_per_kw in targets
            if max(target_per_kw, rbf_limit_per_kw(sweepable.claim, input_weight(sweepable.claim), height))
            >= highest_per_kw
        ]
        yield paying, highest_per_kw
        if len(paying) < len(targets):
            yield [sweepable for sweepable, _ in targets], min(target_per_kw for _, target_per_kw in targets)

    async def _send_presigned(self, sweepable: SweepableOutput, pays: TxOut) -> None:
        """Broadcast an HTLC transaction without anchors. Its fee is presigned and cannot be raised."""
        claim = sweepable.claim
        if self._sweeps.is_ours(claim.outpoint, sweepable.spender):
            return
        tx = await signed_by_us([sweepable], unsigned([sweepable], (pays,)))  # bolt5.htlc_txs.agreed_fee
        await self._sweeps.place([claim], tx, (claim.sat - pays.sat) * 1_000 // weight(tx))

    async def sweep_together(
        self, batch: Sequence[SweepableOutput], height: int, feerate_per_kw: int
    ) -> None:
        """Sweep outputs that only we can spend in one batch, unless the pending sweep will do.

        Raises Refused.
        """
        wanted = max(
            feerate_per_kw, *(self._sweeps.requested_per_kw(sweepable.record) for sweepable in batch)
        )
        worth = []
        for sweepable in batch:
            if self._sweeps.requested_per_kw(sweepable.record) or affords(
                sweepable.claim, sweep_weight([sweepable.claim]), wanted
            ):
                worth.append(sweepable)
            else:
                self._sweeps.note_delay_reason(sweepable.claim, DelayReason.TOO_EXPENSIVE, wanted)
        if not worth:
            return
        claims = [sweepable.claim for sweepable in worth]
        size = sweep_weight(claims)
        wanted = min(wanted, hard_limit_per_kw(sum(claim.sat for claim in claims), size))
        offer = await self._sweeps.offer(worth[0], wanted, wanted, size)
        if offer is not None:
            await self._sweep(worth, offer.feerate_per_kw, height)
            self._sweeps.replaced(offer.replaces)

    async def _sweep(self, batch: Sequence[SweepableOutput], feerate_per_kw: int, height: int) -> None:
        claims = [sweepable.claim for sweepable in batch]
        script = await self._wallet.script_for(claims[0].outpoint, can_wait=claims[0].deadline_height is None)
        whole_sat, size = sum(claim.sat for claim in claims), sweep_weight(claims)
        paid_sat = max(whole_sat - fee_sat(feerate_per_kw, size), script_dust_sat(script))
        # The fee that the dust limit leaves may be below the minimum relay fee.
        if whole_sat - paid_sat < max(1, fee_sat(min(feerate_per_kw, MIN_FEERATE_PER_KW), size)):
            for sweepable in batch:
                self._sweeps.note_delay_reason(sweepable.claim, DelayReason.TOO_EXPENSIVE, feerate_per_kw)
            return
        is_requested = any(self._sweeps.requested_per_kw(sweepable.record) for sweepable in batch)
        caps.check_sweep(claims, whole_sat - paid_sat, height, is_requested=is_requested)
        tx = await signed_by_us(batch, unsigned(batch, (TxOut(paid_sat, script),)))
        await self._sweeps.place(claims, tx, min(feerate_per_kw, (whole_sat - paid_sat) * 1_000 // size))


def contested_groups(contested: Sequence[SweepableOutput]) -> list[list[SweepableOutput]]:
    """Each output alone, except those that one transaction in the mempool spends.

    The peer's fee for all of them may be above the cap of each, and separate replacements would each pay it.
    """

    def key(sweepable: SweepableOutput) -> Hashable:
        is_alone = (
            sweepable.spender is None
            or sweepable.claim.pays is not None
            or sweepable.claim.htlc_id is not None
        )
        return sweepable.claim.outpoint if is_alone else sweepable.spender

    return _group_by(contested, key)


def batches(uncontested: Sequence[SweepableOutput]) -> list[list[SweepableOutput]]:
    """Group uncontested outputs into batches. Outputs with the same mempool spender stay together."""
    return [
        group[at : at + MAX_BATCH_SIZE]
        for group in _group_by(uncontested, lambda sweepable: sweepable.spender)
        for at in range(0, len(group), MAX_BATCH_SIZE)
    ]


def _group_by(
    sweepables: Sequence[SweepableOutput], key: Callable[[SweepableOutput], Hashable]
) -> list[list[SweepableOutput]]:
    groups: dict[Hashable, list[SweepableOutput]] = {}
    for sweepable in sweepables:
        groups.setdefault(key(sweepable), []).append(sweepable)
    return list(groups.values())


def target(
    sweeps: SweepTxTracker, sweepable: SweepableOutput, size: int, height: int, estimates: Mapping[int, int]
) -> int | None:
    """The feerate for an output that the peer can spend too; None where it is not worth its fee now."""
    claim = sweepable.claim
    wanted = sweeps.paced(
        claim.outpoint, feerate_per_kw(claim, size, height, estimates) or 0, height, estimates
    )
    wanted = max(wanted, min(sweeps.requested_per_kw(sweepable.record), hard_limit_per_kw(claim.sat, size)))
    if not wanted:
        sweeps.note_delay_reason(sweepable.claim, DelayReason.TOO_EXPENSIVE, estimates[min(estimates)])
    return wanted or None


def unsigned(batch: Sequence[SweepableOutput], outputs: Sequence[TxOut], more: Sequence[TxIn] = ()) -> bytes:
    """An unsigned transaction whose first inputs are the claims."""
    inputs = [
        TxIn(*sweepable.claim.outpoint, sweepable.claim.sequence) for sweepable in batch
    ]  # bolt5.revoked.separate
    first = batch[0].claim
    return Transaction(first.version, (*inputs, *more), tuple(outputs), first.locktime).serialize()


async def signed_by_us(batch: Sequence[SweepableOutput], tx: bytes) -> bytes:
    """Sign the claims' inputs, which come first, yielding to the event loop after each."""
    for index, sweepable in enumerate(batch):
        tx = signed(sweepable.record.channel, sweepable.record.keys, sweepable.claim, tx, index)
        await asyncio.sleep(0)
    return tx
