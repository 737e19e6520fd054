"""Signs and broadcasts the planned anchor CPFP children and wallet-funded HTLC transactions.

A child is not stored: after a restart it is found in the mempool.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    ChainClient,
    ChainUnavailable,
    Outpoint,
    disputes_as_rejections,
)
from node.backend.chain.feebump.fee_bumper import VERSION, signed_by_us, unsigned
from node.backend.chain.feebump.planner_input import PlannerInputBuilder, WalletFeeDemand
from node.backend.chain.feebump.replaced_withdrawals import give_up_replaced
from node.backend.chain.feebump.sweep_txs import SweepableOutput, SweepTx, SweepTxTracker
from node.backend.chain.publisher import FUNDING, MISSING_INPUTS, SPLICE, TxPublisher
from node.backend.chain.wallet.bump_inputs import BumpInput
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.evicted_fundings import FundingReadmitter
from node.backend.chain.wallet.fee_coins import FeeUtxoSource, added
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.chain.wallet.health import WalletHealth
from node.backend.store.journal import Journal
from node.bitcoin.block import parse_transaction
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Transaction, TxIn, parse, txid_of
from node.channel.deadlines import CLOSE_BLOCKS
from node.channel.model import Channel
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import ClaimableOutput
from node.errors import Refused
from node.feebump.claim_fees import TARGETS, cpfp_estimate_per_kw, cpfp_feerate_per_kw, fee_sat, paced
from node.feebump.fee_inputs import RELEASE_SEQUENCE
from node.feebump.funding_fees import FUNDING_BUDGET_PERCENT
from node.feebump.planner import caps
from node.feebump.planner.model import (
    DelayReason,
    FeePlan,
    FeeReservation,
    HtlcAtStake,
    PlannedBump,
    PlannerInput,
)
from node.feebump.planner.plan import CLOSE_WEIGHT, plan
from node.feebump.planner.refusals import MempoolRefusals
from node.feebump.requests import (
    UnconfirmedCommitment,
    commitment_of,
    has_unconfirmed_commitment,
    may_replace_close,
)
from node.runtime import logs

MAX_SURVEYS = 12  # in a round, each after broadcasts that leave more to do

Tried = Callable[
    [ClaimableOutput, Awaitable[None]], Awaitable[Exception | None]
]  # reports a failure, and returns it

log = logs.get("push")


class FeeAccounts(Protocol):
    """The totals behind `exposure.enforce`."""

    def reservations(self) -> Sequence[FeeReservation]: ...
    def note_cpfp(self, channel: Channel, sat: int, *, has_htlcs: bool) -> None: ...


class WalletFeeBumper:
    def __init__(
        self,
        journal: Journal,
        client: ChainClient,
        wallets: WalletSelector,
        health: WalletHealth,
        fundings: WalletFunder,
        publisher: TxPublisher,
        sweeps: SweepTxTracker,
        tried: Tried,
        accounts: FeeAccounts,
    ) -> None:
        self._journal = journal
        self._client = client
        self._wallets = wallets
        self._health = health
        self._fundings = fundings
        self._publisher = publisher
        self._sweeps = sweeps
        self._tried = tried
        self._accounts = accounts
        self._evicted = FundingReadmitter(client, wallets, fundings, publisher)
        self._children: dict[Outpoint, frozenset[Outpoint]] = {}  # what each spends, by its anchor
        self._generation = health.generation
        self._short: dict[Outpoint, HtlcAtStake] = {}  # what the wallet cannot pay for, near its deadline
        self.coins = FeeUtxoSource(client, wallets)
        self.lacking_sat = 0  # the fees of this round's transactions that the wallet could not pay in full
        self.has_unconfirmed_utxos = False  # at the last plan
        self.is_htlc_short = False  # not all of that is for closes without HTLCs
        self.is_incomplete = False  # a later try may do more, even before the next block

    @property
    def in_use(self) -> frozenset[Outpoint]:
        """The outpoints that our pending sweeps and CPFP children spend."""
        return self._publisher.claim_coins.union(*self._children.values())

    def begin(self, anchors: Collection[Outpoint], *, is_idle: bool) -> None:
        """Start a round of the sweeper."""
        self._children = {each: spends for each, spends in self._children.items() if each in anchors}
        self.lacking_sat, self.is_htlc_short, self.is_incomplete = 0, False, False
        self.coins.begin()
        self.coins.keep(self.in_use)
        if is_idle or self._generation != self._health.generation:
            self.coins.foreign, self._generation = set(), self._health.generation

    async def abandon_dead(self) -> None:
        await self.coins.abandon_dead(lambda txid: self._publisher.claim(txid) is not None)

    async def run(self, demand: WalletFeeDemand) -> None:
        """Plan and broadcast the bumps, with exclusive use of the wallet. Raises ChainUnavailable."""
        for stuck in demand.stuck:
            assert stuck.anchor is not None, "the others were left out"
            await self._tried(stuck.anchor, self._readmit(stuck, stuck.anchor, demand))
        # the poll of a shared anchor misses a sibling of our child, and a conflict of the commitment
        self.is_incomplete |= any(each.is_truc and each.stakes for each in demand.stuck)
        await self._plan_and_send(demand)
        if self._short and await self._readmit_for_change(demand):
            sweepables = await self._sweeps.refresh(
                [(sweepable.record, sweepable.claim) for sweepable in demand.sweepables]
            )
            await self._plan_and_send(replace(demand, sweepables=sweepables))

    async def _readmit_for_change(self, demand: WalletFeeDemand) -> bool:
        """Return an evicted funding to the mempool, so that its change can pay for a close.

        Its inputs are reserved and cannot. Returns whether a funding is back.
        """
        outpoint, stake = max(self._short.items(), key=lambda each: each[1].sat)
        curve = cpfp_feerate_per_kw(
            stake.sat, stake.deadline_height, CLOSE_WEIGHT, demand.height, demand.estimates
        )
        feerate_per_kw = paced(curve, demand.estimates[TARGETS[0]], 0, is_next_block=False)
        script = partial(self._health.script_for, outpoint, can_wait=True)
        in_use = self.in_use
        conflicts = {  # with a commitment or a fee bump
            tx.txid
            for tx in self._fundings.replaceable_contributions()
            if tx.is_unwanted or any(each.outpoint in in_use for each in tx.inputs)
        }
        for txid in [txid for txid, why in self._publisher.waiting.items() if why in (FUNDING, SPLICE)]:
            if txid in conflicts or await self._sweeps.entry(txid) is not None:
                continue
            try:
                await self._evicted.readmit(
                    txid, script, feerate_per_kw, stake.sat * FUNDING_BUDGET_PERCENT // 100
                )
            except Refused as error:
                log.warning("not_pushed", txid=txid[::-1].hex(), error=str(error))
            if await self._sweeps.entry(txid) is not None:
                return True
        return False

    async def _plan_and_send(self, demand: WalletFeeDemand) -> None:
        refusals, self._short = MempoolRefusals(), {}
        async with self._fundings.exclusive() as reserved:
            try:
                for _ in range(MAX_SURVEYS):
                    await self.abandon_dead()
                    if not await self._serve(demand, reserved, refusals):
                        return
                    sweepables = await self._sweeps.refresh(
                        [(sweepable.record, sweepable.claim) for sweepable in demand.sweepables]
                    )
                    demand = replace(demand, sweepables=sweepables)
                self.is_incomplete = True
            finally:
                self._fundings.claiming(self.in_use)

    async def _readmit(
        self, stuck: UnconfirmedCommitment, anchor: ClaimableOutput, demand: WalletFeeDemand
    ) -> None:
        """Return the channel's evicted funding to the mempool. Only its own change can pay for that."""
        channel = stuck.record.channel
        if (funding := channel.funding) is None or funding.height:
            return
        if not channel.is_opener and not channel.splicing.index:
            return
        if await self._sweeps.entry(funding.txid) is not None:
            return
        request, requested_per_kw = commitment_of(stuck), self._sweeps.requested_per_kw(stuck.record)
        market = cpfp_estimate_per_kw(stuck.deadline_height, demand.height, demand.estimates)
        cap_sat = max(
            caps.commitment_cap_sat(request, demand.estimates[TARGETS[0]], demand.height),
            fee_sat(requested_per_kw, request.weight + request.child_weight),
        )
        script = partial(self._health.script_for, anchor.outpoint, can_wait=True)
        await self._evicted.readmit(
            funding.txid,
            script,
            max(market, requested_per_kw),
            channel.funding_sat if requested_per_kw >= market else cap_sat,
        )

    async def _serve(
        self, demand: WalletFeeDemand, reserved: frozenset[Outpoint], refusals: MempoolRefusals
    ) -> bool:
        """Plan until something is broadcast or nothing is left to try. Returns whether to plan again."""
        survey = PlannerInputBuilder(self._client, self._publisher, self._sweeps, self.coins, demand)
        await survey.look(reserved, self._children)
        await survey.look_for_contributions(self._fundings.replaceable_contributions())
        self._children = dict(survey.spends)
        planner_input, has_looked = await survey.planner_input(), False
        self.has_unconfirmed_utxos = any(coin.ancestors for coin in planner_input.coins)
        while True:
            await asyncio.sleep(0)
            planned = plan(
                replace(refusals.applied(planner_input), reservations=self._accounts.reservations())
            )
            if not has_looked and DelayReason.NO_FUNDS in planned.delay_reasons.values():
                has_looked = True
                unpaid = {each for each, why in planned.delay_reasons.items() if why is DelayReason.NO_FUNDS}
                if await survey.look_for_withdrawals(unpaid):
                    planner_input = await survey.planner_input()
                    continue
            self._report(planned, demand, refusals)
            excluded = self.coins.excluded
            sent = await self._broadcast_all(planned, demand, planner_input, refusals)
            if self.coins.excluded > excluded:
                return True
            if sent is None:
                return False
            if sent or not planned.bumps:
                return bool(sent) and (planned.is_partial or sent < len(planned.bumps))

    def _report(self, planned: FeePlan, demand: WalletFeeDemand, refusals: MempoolRefusals) -> None:
        """Record why claims are delayed. A bump that the mempool rejected as too low still counts as lacking its fee."""
        self.lacking_sat = max(planned.lacking_sat, self.lacking_sat if refusals.blocked else 0)
        self.is_htlc_short &= bool(refusals.blocked)
        self.is_htlc_short |= planned.lacking_sat > planned.idle_lacking_sat
        self.is_incomplete |= self.lacking_sat > 0 or self.coins.failure is not None
        stakes = {
            sweepable.claim.outpoint: (sweepable.claim.sat, sweepable.claim.deadline_height)
            for sweepable in demand.sweepables
        }
        stakes |= {
            each.anchor.outpoint: (each.sat, each.deadline_height) for each in demand.stuck if each.anchor
        }
        self._short = {
            outpoint: HtlcAtStake(sat, deadline)
            for outpoint, (sat, deadline) in stakes.items()
            if planned.delay_reasons.get(outpoint) is DelayReason.NO_FUNDS
            and deadline
            and deadline - demand.height <= CLOSE_BLOCKS
        }
        claims = [
            *(sweepable.claim for sweepable in demand.sweepables),
            *filter(None, (each.anchor for each in demand.stuck)),
        ]
        for claim in claims:
            delay_reason = planned.delay_reasons.get(claim.outpoint)
            if delay_reason is DelayReason.NO_FUNDS and self.coins.failure is not None:
                self._sweeps.delay_reasons[claim.outpoint] = str(self.coins.failure)
                log.warning("not_claimed", what=claim.what, sat=claim.sat, error=str(self.coins.failure))
            elif delay_reason is not None:
                self._sweeps.note_delay_reason(claim, delay_reason, demand.estimates[min(demand.estimates)])

    async def _broadcast_all(
        self,
        planned: FeePlan,
        demand: WalletFeeDemand,
        planner_input: PlannerInput,
        refusals: MempoolRefusals,
    ) -> int | None:
        """Broadcast the planned bumps, and return how many were sent.

        Stops and returns None if bitcoind does not answer, so that a hanging wallet costs only one timeout.
        """
        planned_names, known, count = {bump.name for bump in planned.bumps}, self._fundings.bump_inputs, 0
        sent: dict[bytes, bytes] = {}  # the transactions, by their names in the plan
        relayed, targets = known.all, demand.targets()

        def inputs_of(bump: PlannedBump) -> list[BumpInput]:
            claimed = bump.requests[0].outpoint
            channel_id = targets[claimed].record.channel.channel_id
            real = (each.outpoint for each in bump.selection.inputs if each.outpoint[0] not in planned_names)
            return [
                BumpInput(each, claimed, channel_id, demand.height)
                for each in real
                if not bump.is_self_funded
            ]

        known.set([*relayed, *(each for bump in planned.bumps for each in inputs_of(bump))])
        for bump in planned.bumps:
            parents = {each.outpoint[0] for each in bump.selection.inputs} & planned_names
            if not parents <= sent.keys():
                continue
            real = _with_real_inputs(bump, sent)
            excluded, (claim, sending) = self.coins.excluded, self._sending(real, targets, demand)
            error = await self._tried(claim, _keep(sending, sent, bump.name))
            is_doubtful = isinstance(error, ChainUnavailable) or (
                isinstance(error, BitcoindRpcError) and error.is_disputed
            )
            if bump.name in sent or is_doubtful:
                relayed += inputs_of(real)
            if isinstance(error, ChainUnavailable):
                known.set(relayed)
                return None
            if bump.name in sent:
                count += 1
                is_last_resort = any(each in bump.replaces for each in planner_input.withdrawals)
                if is_last_resort and self._wallets.bitcoind in self._wallets.all:
                    await give_up_replaced(self._wallets.bitcoind, parse_transaction(sent[bump.name]))
            elif (
                self.coins.excluded == excluded
            ):  # else its UTXOs were at fault, and are out of the next plan
                await self._note_failure(real, error, planner_input, refusals)
        known.set(relayed)
        return count

    async def _note_failure(
        self,
        bump: PlannedBump,
        error: Exception | None,
        planner_input: PlannerInput,
        refusals: MempoolRefusals,
    ) -> None:
        """Record a rejection, so one spent input blocks neither the batch's other HTLCs nor other UTXOs."""
        if not isinstance(error, BitcoindRpcError):
            refusals.block(request.outpoint for request in bump.requests)
            return
        old = {coin.utxo.outpoint for each in bump.replaces for coin in each.inputs}
        new = [each for each in bump.selection.inputs if each.outpoint not in old and not bump.is_self_funded]
        htlcs = [each.outpoint for each in bump.htlcs if each.pending is None and len(bump.htlcs) > 1]
        gone = await self.coins.missing([*(each.outpoint for each in new), *htlcs])
        self.coins.exclude(gone.difference(htlcs))
        refusals.block(gone.intersection(htlcs))
        if not gone:
            refusals.note(bump, planner_input)

    def _sending(
        self,
        bump: PlannedBump,
        targets: Mapping[Outpoint, UnconfirmedCommitment | SweepableOutput],
        demand: WalletFeeDemand,
    ) -> tuple[ClaimableOutput, Awaitable[bytes | None]]:
        found = [targets[each.outpoint] for each in bump.requests]
        if isinstance(stuck := found[0], UnconfirmedCommitment):
            assert stuck.anchor is not None, "the others were left out"
            send = self._release_for_child if bump.is_release else self._send_child
            return stuck.anchor, send(stuck, stuck.anchor, bump, demand)
        sweepables = [each for each in found if isinstance(each, SweepableOutput)]
        if bump.is_release:
            return sweepables[0].claim, self._release_for_htlcs(sweepables[0].claim, bump, demand)
        return sweepables[0].claim, self._send_htlcs(sweepables, bump, demand)

    async def _check_and_sign(
        self, bare: bytes, claims: Sequence[ClaimableOutput], bump: PlannedBump, demand: WalletFeeDemand
    ) -> bytes:
        """Check the fee caps, then sign the wallet inputs.

        The fee is read from the transaction, not the plan.
        """
        tx, known = parse(bare), {each.outpoint: each for each in bump.selection.inputs}
        claimed = {claim.outpoint for claim in claims}
        inputs = [known[each.outpoint] for each in tx.inputs if each.outpoint not in claimed]
        change_sat = sum(each.sat for each in tx.outputs[0 if bump.is_release else len(bump.htlcs) :])
        caps.check(bump, inputs, change_sat, demand.height, demand.estimates)
        return bare if bump.is_self_funded else await self.coins.sign(bare, claims, inputs)

    async def _send_htlcs(
        self, sweepables: Sequence[SweepableOutput], bump: PlannedBump, demand: WalletFeeDemand
    ) -> bytes:
        claims = [sweepable.claim for sweepable in sweepables]
        inputs, change = added(
            bump.selection, await self._health.script_for(claims[0].outpoint, can_wait=True)
        )
        bare = unsigned(sweepables, [*(claim.pays for claim in claims if claim.pays), *change], inputs)
        tx = await signed_by_us(
            sweepables, await self._check_and_sign(bare, claims, bump, demand)
        )  # bolt5.htlc_txs.fee
        await self._sweeps.place(claims, tx, bump.selection.feerate_per_kw)
        return tx

    async def _send_child(
        self,
        stuck: UnconfirmedCommitment,
        anchor: ClaimableOutput,
        bump: PlannedBump,
        demand: WalletFeeDemand,
    ) -> bytes | None:
        record, chosen = stuck.record, bump.selection
        if not await self._is_unconfirmed(record.channel, demand.height):
            return None
        can_wait = not (bump.is_self_funded and stuck.stakes)
        inputs, change = added(chosen, await self._health.script_for(anchor.outpoint, can_wait=can_wait))
        inputs.append(TxIn(*anchor.outpoint, RELEASE_SEQUENCE if stuck.is_truc else REPLACEABLE_SEQUENCE))
        bare = Transaction(anchor.version, tuple(inputs), tuple(change), 0).serialize()
        complete = await self._check_and_sign(bare, [anchor], bump, demand)
        child = signed(record.channel, record.keys, anchor, complete, len(inputs) - 1)
        if bump.is_self_funded and stuck.balance is not None:
            child = signed(record.channel, record.keys, stuck.balance, child, 0)
        if not await self._may_broadcast(stuck):
            return None
        try:
            await self._broadcast_child(stuck.tx, child)
        except BitcoindRpcError as error:
            if error.is_disputed:  # another bitcoind relays it, so it counts as an attempt
                self._sweeps.offered(anchor.outpoint, chosen.feerate_per_kw)
            raise
        self._children[anchor.outpoint] = frozenset(each.outpoint for each in inputs)
        self._sweeps.offered(anchor.outpoint, chosen.feerate_per_kw)  # a rejected child is no attempt
        self._sweeps.adopt(anchor.outpoint, SweepTx(txid_of(child), chosen.feerate_per_kw))
        self._sweeps.delay_reasons.pop(anchor.outpoint, None)
        if not bump.is_self_funded:
            self._accounts.note_cpfp(record.channel, chosen.fee_sat, has_htlcs=bool(stuck.stakes))
        log.info(
            "pushed",
            channel=record.channel.channel_id.hex(),
            fee_sat=chosen.fee_sat + anchor.sat,
            feerate_per_kw=chosen.feerate_per_kw,
        )
        return child

    async def _broadcast_child(self, commitment: bytes, child: bytes) -> None:
        try:  # one by one, bitcoind returns only once its wallet knows the child
            with disputes_as_rejections():
                await self._client.send_raw_transaction(commitment)
                await self._client.send_raw_transaction(child, is_child=True)
        except BitcoindRpcError:
            with disputes_as_rejections():
                await self._client.submit_package([commitment, child])

    async def _release_for_child(
        self,
        stuck: UnconfirmedCommitment,
        anchor: ClaimableOutput,
        bump: PlannedBump,
        demand: WalletFeeDemand,
    ) -> bytes | None:
        if not await self._is_unconfirmed(stuck.record.channel, demand.height):
            return None
        tx = await self._signed_release(anchor, bump, demand)
        if not await self._may_broadcast(stuck):
            return None
        if stuck.record.channel.depth:  # its input is there, and it must not go out before its child
            return await self._send_release(tx, bump)
        try:
            with disputes_as_rejections():
                await self._client.send_raw_transaction(stuck.tx)
        except BitcoindRpcError as error:
            if error.code == MISSING_INPUTS:  # no child would help, so nothing is replaced for one
                raise
        return await self._send_release(tx, bump)

    async def _release_for_htlcs(
        self, claim: ClaimableOutput, bump: PlannedBump, demand: WalletFeeDemand
    ) -> bytes:
        tx = await self._signed_release(claim, bump, demand)
        await self._journal.stored()  # with the inputs of the fee bumps
        return await self._send_release(tx, bump)

    async def _signed_release(
        self, claim: ClaimableOutput, bump: PlannedBump, demand: WalletFeeDemand
    ) -> bytes:
        inputs, change = added(bump.selection, await self._health.script_for(claim.outpoint, can_wait=True))
        marked = tuple(replace(each, sequence=RELEASE_SEQUENCE) for each in inputs)
        return await self._check_and_sign(
            Transaction(VERSION, marked, tuple(change), 0).serialize(), [], bump, demand
        )

    async def _send_release(self, tx: bytes, bump: PlannedBump) -> bytes:
        with disputes_as_rejections():
            await self._client.send_raw_transaction(tx, is_child=True)
        log.info("utxo_released", txid=txid_of(tx)[::-1].hex(), fee_sat=bump.selection.fee_sat)
        return tx

    async def _may_broadcast(self, stuck: UnconfirmedCommitment) -> bool:
        """Wait until the force close is durable, or the commitment could be revoked after its broadcast."""
        await self._journal.stored()
        channel = stuck.record.channel
        return has_unconfirmed_commitment(channel) and (
            not stuck.is_replacement or may_replace_close(channel)
        )

    async def _is_unconfirmed(self, channel: Channel, height: int) -> bool:
        """Whether the commitment is still unconfirmed for bitcoind.

        A block that we have not processed may hold it, and a child would then waste its fee.
        """
        assert channel.funding is not None, "a commitment spends it"
        if not self._client.is_trusted:  # a fallback proves its height, and not its UTXO set
            return self._sweeps.tip_height <= height
        with suppress(Refused):
            outpoint = channel.funding.txid, channel.funding.output_index
            return not channel.funding.height or (await self._client.unspent([outpoint]))[0]
        return True


async def _keep(sending: Awaitable[bytes | None], sent: dict[bytes, bytes], planned_name: bytes) -> None:
    if (tx := await sending) is not None:
        sent[planned_name] = tx


def _with_real_inputs(bump: PlannedBump, sent: Mapping[bytes, bytes]) -> PlannedBump:
    """Replace inputs that spend planned change by the real outputs, which are their parent's last."""
    inputs = []
    for utxo in bump.selection.inputs:
        planned_name, index = utxo.outpoint
        if planned_name not in sent:
            inputs.append(utxo)
            continue
        outputs = parse(sent[planned_name]).outputs
        change = [n for n, each in enumerate(outputs) if each.script == outputs[-1].script]
        assert outputs[change[index]].sat == utxo.sat, "it was built as planned"
        inputs.append(
            replace(utxo, outpoint=(txid_of(sent[planned_name]), change[index]), script=outputs[-1].script)
        )
    return replace(bump, selection=replace(bump.selection, inputs=tuple(inputs)))
