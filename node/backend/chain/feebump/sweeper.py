"""Sweeps the outputs of force-closed channels, and bumps the fees until the sweeps confirm.

The claimable outputs are recomputed in each round (`node.channel.onchain.claims`): at every block, and
whenever a channel changes. So a restart, a reorg or a foreign spend needs no special handling here. No
failure of one claim, of the wallet or of a lookup keeps another claim from being broadcast.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainClient, ChainUnavailable
from node.backend.chain.feebump.fee_bumper import FeeBumper, batches, contested_groups
from node.backend.chain.feebump.manual_bump import ManualBump
from node.backend.chain.feebump.planner_input import WalletFeeDemand
from node.backend.chain.feebump.shared_anchors import SharedAnchorPoller
from node.backend.chain.feebump.sweep_txs import SweepableOutput, SweepTxTracker
from node.backend.chain.feebump.wallet_bumps import FeeAccounts, WalletFeeBumper
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.chain.wallet.health import WalletHealth
from node.backend.chain.wallet.reserve import reserve_for
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import REVOCATION_LOG_OF_NUMBER, REVOKED_OF_NUMBER
from node.channel import events as ev
from node.channel.model import SAT, Channel
from node.channel.onchain.claims import ClaimableOutput, ClaimKey, claims, with_upstream_deadline
from node.channel.onchain.spends import breach_awaiting_log
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import Refused
from node.feebump.claim_fees import MAX_FEERATE_PER_KW, TARGETS, is_urgent, no_deadline_feerate_per_kw
from node.feebump.lone_commitment import waits_for_child
from node.feebump.planner.model import ChannelExposure, CommitmentFeeRequest
from node.feebump.planner.plan import CLOSE_WEIGHT
from node.feebump.requests import (
    UnconfirmedCommitment,
    commitment_of,
    exposure_of,
    has_unconfirmed_commitment,
    needs_wallet,
    replacement_commitment,
    unconfirmed_commitment,
)
from node.payment.htlc import HtlcKey
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.schema.channels import PendingSweep
from node.schema.closing import SweepInfo
from node.wire.ids import ChannelId

AT_ONCE = 8  # sweeps that share one commit of the database
CHILD_WAIT_S = 2.0  # that a commitment waits for a round, which a wallet may hold up
BUMP_ANSWER_S = 20.0  # that `bump` waits for its round
MAX_ESTIMATE_AGE_S = 3_600.0  # for which an estimate stands in for one that bitcoind no longer has
MAX_RETRY_PAUSE = 12  # calls of `retry`: a round derives the claims of every closed channel
# by mempool policy: the same transaction will fare no better before the next block
REJECTED = (-25, -26, -27)

log = logs.get("claim")


class SweepSummary(Struct, frozen=True, kw_only=True):
    """The state after the last round, for alarms and metrics."""

    unconfirmed: int = 0  # unconfirmed commitments
    unconfirmed_sat: int = 0  # in their HTLCs with a deadline
    unconfirmed_deadline_height: int | None = None  # the first of those
    lacking_sat: int = 0  # fees of urgent transactions that the wallet could not pay in full
    rejected: int = 0  # urgent outputs whose last sweep bitcoind rejected
    has_failed: bool = False  # a bug of ours has kept fee bumps from being planned or sent
    claims: int = 0  # outputs that can be swept in the next block
    sat: int = 0  # in them
    deadline_height: int | None = None  # the earliest: from then on the peer may take it


class _RoundInput(Struct, frozen=True):
    """What a round has read of the channels, which go on changing while it waits for bitcoind.

    All fields come from one value of each channel. Otherwise the HTLCs of a channel that closes or learns a
    preimage meanwhile would count neither as claims nor as exposure, and idle closes could take their funds.
    """

    channels: dict[ChannelRecord, Channel]
    due: list[tuple[ChannelRecord, ClaimableOutput]] = []  # most urgent first
    later: list[ClaimableOutput] = []  # HTLC transactions that are still timelocked
    stuck: list[UnconfirmedCommitment] = []  # one for each channel
    bumpable: list[UnconfirmedCommitment] = []  # of those and their replacements: all with an anchor
    unread: list[ChannelExposure] = []  # of channels whose claims a bug has hidden

    @property
    def timed(self) -> list[ClaimableOutput]:
        """The due HTLC transactions that have a deadline and need the wallet."""
        return [claim for record, claim in self.due if claim.deadline_height and needs_wallet(record, claim)]


class Sweeper:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        store: Store,
        client: ChainClient,
        fundings: WalletFunder,
        publisher: TxPublisher,
        wallets: WalletSelector,
        wallet: WalletHealth,
        paired_htlc: Callable[[HtlcKey], HtlcKey | None],
        accounts: FeeAccounts,
    ) -> None:
        """`paired_htlc` maps a forward's outgoing HTLC to its incoming one."""
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._store = store
        self._client = client
        self._fundings = fundings
        self._publisher = publisher
        self._height = 0
        self._wallet = wallet
        self._paired_htlc = paired_htlc
        self._sweeps = SweepTxTracker(client, publisher)
        self._fee_bumper = FeeBumper(self._sweeps, wallet)
        self._bumps = WalletFeeBumper(
            journal, client, wallets, wallet, fundings, publisher, self._sweeps, self._try_broadcast, accounts
        )
        self.coins = self._bumps.coins
        self.shared_anchors = SharedAnchorPoller(runtime, client, self._sweeps, self.look)
        self._estimates = dict[int, int]()  # by target: the last that bitcoind gave
        self._estimated_at_s = dict[int, float]()
        self._tidied_height = 0
        self._retries = 0  # since the last block
        self._is_incomplete = False  # the last round met a failure that may pass before the next block
        self._has_failed = False  # ... or a bug of ours
        self.open = SweepSummary()
        self.breaches = 0  # revoked commitments seen since the start
        self._is_running = self._is_asked = False
        self._rounds: asyncio.Task[None] | None = None
        self._put_off = 0  # height at which uncontested sweeps began to wait for a batch
        publisher.may_send_alone = self._may_send_alone

    def start(self, height: int) -> None:
        self._height = self._sweeps.start_height = height

    @property
    def needs_wallet_soon(self) -> bool:
        """Whether a commitment or an HTLC transaction has a deadline, even if no round has seen it yet."""
        try:
            return any(map(self._has_wallet_deadline, self._channels.closing.values()))
        except Exception:  # as in a round, a bug in one channel must not stop the backend
            log.exception("internal_error", what="deadlines")
            return True

    def _has_wallet_deadline(self, record: ChannelRecord) -> bool:
        channel = record.channel
        if not (channel.form.needs_fee_input and (channel.offered or channel.received)):
            return False
        if has_unconfirmed_commitment(channel):
            return bool(unconfirmed_commitment(record, partial(self._is_forward, channel)).stakes)
        return any(each.deadline_height and needs_wallet(record, each) for each in self._claims(record))

    async def _may_send_alone(self, channel_id: ChannelId) -> bool:
        """Whether the publisher may broadcast our commitment. A running round first tries that with a child."""
        try:
            if self._pinnable(channel_id) is not None and self._is_running and self._rounds is not None:
                await asyncio.wait({self._rounds}, timeout=CHILD_WAIT_S)
            if (commitment := self._pinnable(channel_id)) is None:
                return True
            next_block_per_kw = self._estimates.get(TARGETS[0], commitment.feerate_per_kw + 1)
            if commitment.feerate_per_kw >= next_block_per_kw and not self._bumps.has_unconfirmed_utxos:
                return True  # no child is in sight, and the next block should take it
            return not waits_for_child(
                self._channels.closing[channel_id].channel, commitment, next_block_per_kw
            )
        except Exception:  # a bug here must not keep a commitment back
            log.exception("internal_error", channel=channel_id.hex())
            return True

    def _pinnable(self, channel_id: ChannelId) -> CommitmentFeeRequest | None:
        """Our commitment, if it has HTLCs at stake and no mempool has a close yet."""
        record = self._channels.closing.get(channel_id)
        if (
            record is None
            or record.channel.spent is not None
            or not (record.channel.offered or record.channel.received)
        ):
            return None
        ours = unconfirmed_commitment(record, partial(self._is_forward, record.channel))
        return commitment_of(ours) if ours.anchor and ours.stakes and not ours.is_truc else None

    async def bump(self, record: ChannelRecord, feerate_per_kw: int) -> None:
        """Set a minimum feerate for the channel's sweeps, and for its commitment if unconfirmed.

        Raises Refused if a round can raise nothing. The minimum stays even then, for a deposit or a later sweep.
        """
        manual = ManualBump(self._sweeps, record, self._claims(record), self._height, feerate_per_kw)
        self._sweeps.request_feerate(record, feerate_per_kw)
        self.look()
        assert self._rounds is not None, "it has just been started"
        is_done, _ = await asyncio.wait({self._rounds}, timeout=BUMP_ANSWER_S)
        if is_done and (reason := manual.failure()) is not None:
            raise Refused(
                f"feerate_per_kw: {feerate_per_kw} raises no fee of this close now: {reason}. "
                "It stays the minimum for later fee bumps and sweeps"
            )

    def overview(self, record: ChannelRecord) -> list[SweepInfo]:
        """Describe a closed channel's claimable outputs, with their deadlines and sweeps."""
        return [self._sweep_info(claim) for claim in self._claims(record)]

    def pending(self, record: ChannelRecord) -> list[PendingSweep]:
        """As `overview`, with our anchor while the commitment is unconfirmed."""
        anchor = unconfirmed_commitment(record).anchor if has_unconfirmed_commitment(record.channel) else None
        requested_per_kw = self._sweeps.requested_per_kw(record) or None
        return [
            {**self._sweep_info(claim), "from_height": claim.from_height, "bumped_per_kw": requested_per_kw}
            for claim in (*self._claims(record), *filter(None, [anchor]))
        ]

    def _claims(self, record: ChannelRecord) -> list[ClaimableOutput]:
        channel = record.channel
        is_forward = partial(self._is_forward, channel)
        return [with_upstream_deadline(channel, claim, is_forward) for claim in claims(channel, record.keys)]

    def _is_forward(self, channel: Channel, htlc_id: int) -> bool:
        return self._paired_htlc(HtlcKey(channel.channel_id, True, htlc_id)) is not None

    def _sweep_info(self, claim: ClaimableOutput) -> SweepInfo:
        pending_sweep = self._sweeps.get(claim.outpoint)
        if claim.from_height > self._height + 1:
            state = f"waits for block {claim.from_height}"
        elif pending_sweep is not None:
            state = "waits for a block"
        else:
            state = self._sweeps.delay_reasons.get(claim.outpoint, "not bid for yet")
        return {
            "what": claim.what,
            "sat": claim.sat,
            "outpoint": f"{claim.txid[::-1].hex()}:{claim.output_index}",
            "state": state,
            "deadline_height": claim.deadline_height,
            "txid": pending_sweep.txid[::-1].hex() if pending_sweep else None,
            "feerate_per_kw": pending_sweep.feerate_per_kw if pending_sweep else None,
        }

    # breaches

    async def _look_up_revoked(self) -> None:
        """Load the HTLCs of each breach commitment. Retried until it succeeds: the penalties need them."""
        for record in list(self._channels.closing.values()):
            number = breach_awaiting_log(record.channel)
            if number is None:
                continue
            channel_id = record.channel.channel_id
            log.error("cheated", channel=channel_id.hex(), commitment_number=number)
            await self._journal.stored()  # its last revocation log entries may not be committed yet
            try:
                gone, old = await self._runtime.run_blocking(
                    "store", partial(self._held_at, channel_id, number)
                )
            except Refused as error:  # the rest of the channel does not wait for it
                log.warning("not_looked_up", channel=channel_id.hex(), error=str(error))
                continue
            if breach_awaiting_log(record.channel) != number:  # a reorg has replaced it meanwhile
                continue
            self.breaches += 1  # counted once, however often the lookup was retried
            self._channels.apply(record, ev.RevocationLogLoaded(gone, *old))

    def _held_at(self, channel_id: ChannelId, number: int) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
        """Read this commitment's HTLCs from the revocation log, and from release 0.1.0's table."""
        gone = REVOCATION_LOG_OF_NUMBER.read(self._store, channel_id, number, number)
        old = REVOKED_OF_NUMBER.read(self._store, channel_id, number)
        return tuple(row.data for row in gone), tuple(row.data for row in old)

    # rounds

    def block(self, height: int) -> None:
        self._height, self._retries = height, 0
        self.look()

    def look(self) -> None:
        """Run a round soon. Requests that arrive in the meantime share one round."""
        self._is_asked = True
        if not self._is_running:
            self._is_running = True
            self._rounds = self._runtime.spawn(self._run(), "claims")

    def retry(self) -> None:
        """Retry an incomplete round, with backoff. Called every few seconds.

        bitcoind may be back, or the wallet unlocked or funded.
        """
        self._retries += 1
        is_time = self._retries in (1, 2, 4, 8) or self._retries % MAX_RETRY_PAUSE == 0
        if self._is_incomplete and is_time:
            self.look()

    async def _run(self) -> None:
        try:
            while self._is_asked:
                self._is_asked = False
                await self._round()
        finally:
            self._is_running = False

    async def _round(self) -> None:
        self._is_incomplete = self._has_failed = False
        await self._apply_height()
        await self._look_up_revoked()
        height = self._height  # a block that comes meanwhile has a round of its own
        read = await self._read_channels(height)
        due, stuck = read.due, read.stuck
        outpoints = frozenset(claim.outpoint for _, claim in due)
        anchors = frozenset(each.anchor.outpoint for each in read.bumpable if each.anchor)
        self._sweeps.keep(outpoints | anchors)
        self._wallet.keep(outpoints | anchors)
        self._publisher.set_claimable(outpoints)
        self.shared_anchors.watch(read.bumpable)
        self._bumps.begin(anchors, is_idle=not due and not stuck)
        self._report(due, stuck, self.open.lacking_sat, has_failed=self.open.has_failed)
        if due or stuck:
            try:
                await self._sweep_all(read, height)
            except ChainUnavailable as error:
                log.warning("no_claims_now", error=str(error))
                self._is_incomplete = True
        self._report(due, stuck, self._bumps.lacking_sat, has_failed=self._has_failed)
        self._is_asked |= self._sweeps.has_evicted
        self._sweeps.has_evicted = False
        self._is_incomplete |= self._bumps.is_incomplete
        if self._tidied_height != self._height and self._wallet.problem is None:
            self._tidied_height = self._height
            await self._bumps.abandon_dead()
        with suppress(Refused):
            waiting = {each.record.channel.channel_id for each in stuck}
            await self._fundings.bump_inputs.prune(self._client, self._height, outpoints, waiting)
        self._fundings.claiming(self._bumps.in_use)

    def _report(
        self,
        due: Sequence[tuple[ChannelRecord, ClaimableOutput]],
        stuck: Sequence[UnconfirmedCommitment],
        lacking_sat: int,
        *,
        has_failed: bool,
    ) -> None:
        self.open = SweepSummary(
            unconfirmed=len(stuck),
            unconfirmed_sat=sum(each.sat for each in stuck),
            unconfirmed_deadline_height=min(
                filter(None, (each.deadline_height for each in stuck)), default=None
            ),
            lacking_sat=lacking_sat,
            has_failed=has_failed,
            rejected=sum(
                is_urgent(claim.deadline_height, self._height) and claim.outpoint in self._sweeps.rejected
                for _, claim in due
            ),
            claims=len(due),
            sat=sum(claim.sat for _, claim in due),
            deadline_height=min(filter(None, (claim.deadline_height for _, claim in due)), default=None),
        )

    async def _apply_height(self) -> None:
        """Apply the height to confirmed force closes, yielding to the event loop after each."""
        for record in list(self._channels.closing.values()):
            if record.channel.is_force_close_confirmed and record.channel.height != self._height:
                self._channels.apply_all([record], ev.NewBlock(self._height))
                await asyncio.sleep(0)

    async def _sweep_all(self, read: _RoundInput, height: int) -> None:
        """Run one round of sweeps. Raises ChainUnavailable.

        Contested outputs that pay their own fee, such as penalties, go first, so that the wallet cannot delay
        them.
        """
        estimates = await self._estimate()
        self._sweeps.tip_height = height
        with suppress(Refused):
            self._sweeps.tip_height = max(height, (await self._client.best_block()).height)
        alone, with_wallet = list[SweepableOutput](), list[SweepableOutput]()
        for sweepable in await self._sweeps.refresh(
            [each for each in read.due if not _is_uncontested(each[1])]
        ):
            (with_wallet if needs_wallet(sweepable.record, sweepable.claim) else alone).append(sweepable)
        contested = contested_groups(alone)
        for at in range(0, len(contested), AT_ONCE):
            part = contested[at : at + AT_ONCE]
            tries = (
                self._try_broadcast(
                    group[0].claim, self._fee_bumper.sweep_contested(group, height, estimates)
                )
                for group in part
            )
            errors = await asyncio.gather(*tries)
            if all(isinstance(error, ChainUnavailable) for error in errors) and len(part) == AT_ONCE:
                raise ChainUnavailable(str(errors[0]))
        if with_wallet or read.bumpable:
            try:
                await self._bumps.run(self._demand(with_wallet, read, height, estimates))
            except ChainUnavailable:
                raise
            except Exception:  # the sweeps that need no wallet do not wait for it
                log.exception("internal_error", what="fee bumps")
                self._is_incomplete = self._has_failed = True
        if self._may_wait():
            return
        # the swept funds may be the only way to pay an HTLC transaction's fee
        is_needed = self._bumps.is_htlc_short and (read.timed or any(each.stakes for each in read.bumpable))
        feerate_per_kw = (
            min(estimates[TARGETS[0]], MAX_FEERATE_PER_KW)
            if is_needed
            else no_deadline_feerate_per_kw(estimates)
        )
        for batch in batches(
            await self._sweeps.refresh([each for each in read.due if _is_uncontested(each[1])])
        ):
            error = await self._try_broadcast(
                batch[0].claim, self._fee_bumper.sweep_together(batch, height, feerate_per_kw)
            )
            if isinstance(error, ChainUnavailable):
                raise error
            if error is not None and len(batch) > 1 and batch[0].spender is None:
                for sweepable in batch:  # one bad output must not block the others
                    await self._try_broadcast(
                        sweepable.claim, self._fee_bumper.sweep_together([sweepable], height, feerate_per_kw)
                    )

    def _demand(
        self,
        sweepables: Sequence[SweepableOutput],
        read: _RoundInput,
        height: int,
        estimates: Mapping[int, int],
    ) -> WalletFeeDemand:
        # those that are still open may have new HTLCs
        channels = [
            channel if channel.channel_id in self._channels.closing else record.channel
            for record, channel in read.channels.items()
        ]
        exposures = (
            exposure_of(each, height, partial(self._is_forward, each))
            for each in channels
            if each.offered or each.received
        )
        still_open = (
            each
            for each in channels
            if not each.is_force_close_confirmed and not has_unconfirmed_commitment(each)
        )
        return WalletFeeDemand(
            height=height,
            estimates=estimates,
            stuck=read.bumpable,
            sweepables=sweepables,
            later=read.later,
            timed=read.timed,
            exposures=[*filter(None, exposures), *read.unread],
            reserve_sat=reserve_for(still_open),
        )

    def _may_wait(self) -> bool:
        """Whether uncontested sweeps wait for another round, to batch more. The next block ends the wait."""
        self._put_off = (self._put_off or self._height) if self._is_asked else 0
        return self._put_off == self._height

    async def _read_channels(self, height: int) -> _RoundInput:
        """Yields to the event loop between closing channels. Without any, it reads none."""
        records = self._channels.by_id.values() if self._channels.closing else ()
        read = _RoundInput({record: record.channel for record in records})
        for record in list(self._channels.closing.values()):
            await asyncio.sleep(0)
            channel = read.channels[record] = record.channel
            try:
                if has_unconfirmed_commitment(channel):
                    is_forward = partial(self._is_forward, channel)
                    read.stuck.append(seen := unconfirmed_commitment(record, is_forward))
                    commitments = seen, replacement_commitment(record, is_forward)
                    read.bumpable.extend(tx for tx in commitments if tx and tx.anchor)
                for claim in self._claims(record):
                    if claim.from_height <= height + 1:
                        read.due.append((record, claim))
                    elif needs_wallet(record, claim):
                        read.later.append(claim)
            except Exception:  # the others do not wait for it
                log.exception("internal_error", channel=channel.channel_id.hex())
                self._is_incomplete = self._has_failed = True
                htlcs = (*channel.offered.values(), *channel.received.values())
                read.unread.extend(ChannelExposure(each.amount_msat // SAT, CLOSE_WEIGHT) for each in htlcs)
        read.due.sort(key=lambda each: each[1].deadline_height or math.inf)
        return read

    async def _estimate(self) -> dict[int, int]:
        """Fee estimates by confirmation target.

        A missing estimate takes a recent one, or else that of the next shorter target. If the call fails, the last
        known one is used.
        """
        last = MIN_FEERATE_PER_KW
        for target in TARGETS:
            try:
                estimate = await self._client.fee_estimate(target)
            except Refused as error:
                log.warning("no_fee_estimate", error=str(error))
                self._is_incomplete = True
                break
            now_s = self._runtime.monotonic()
            if estimate:
                last, self._estimated_at_s[target] = estimate, now_s
            elif now_s - self._estimated_at_s.get(target, -math.inf) <= MAX_ESTIMATE_AGE_S:
                last = self._estimates[target]
            self._estimates[target] = max(last, MIN_FEERATE_PER_KW)
        found = [self._estimates.get(target, max(last, MIN_FEERATE_PER_KW)) for target in TARGETS]
        # a shorter target is never cheaper
        return {target: max(found[n:]) for n, target in enumerate(TARGETS)}

    async def _try_broadcast(self, claim: ClaimableOutput, bidding: Awaitable[None]) -> Exception | None:
        """Run one broadcast, and log and return its error, so that the others go on."""
        try:
            await bidding
        except Refused as error:
            if claim.signer in (ClaimKey.FUNDING, ClaimKey.NONE):
                log.warning("not_pushed", txid=claim.txid[::-1].hex(), error=str(error))
            else:
                log.warning("not_claimed", what=claim.what, sat=claim.sat, error=str(error))
            self._sweeps.delay_reasons.setdefault(claim.outpoint, str(error))
            self._is_incomplete |= not (isinstance(error, BitcoindRpcError) and error.code in REJECTED)
            return error
        except Exception as error:
            log.exception("internal_error", what=claim.what, txid=claim.txid[::-1].hex())
            return error
        return None


def _is_uncontested(claim: ClaimableOutput) -> bool:
    """Whether only we can spend it."""
    return claim.deadline_height is None and claim.htlc_id is None
