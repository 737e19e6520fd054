"""Runs our own splices and their fee bumps, and ends a quiescence that lasts too long."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.chain_service import ChainService
from node.backend.channels.batch import FundingTxOptions
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.bitcoin.transaction import TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.fundings import fundings
from node.channel.interactive.fees import contribution_fee_sat, min_rbf_feerate_per_kw
from node.channel.interactive.model import Contribution, ContributionRequest, SharedTransaction
from node.channel.model import Channel
from node.channel.splicing.quiescence import may_last
from node.channel.splicing.requests import check_start, check_state, pending_label, replaced
from node.errors import ErrorCode, Invalid, Refused
from node.runtime.runtime import Runtime
from node.waits.wait_table import WaitKind

QUIESCENCE_S = WaitKind.QUIESCENCE.deadline.s
SLOW_SPLICE_S = WaitKind.SLOW_SPLICE.deadline.s
ABORT_S = 5.0  # for the peer to answer the tx_abort that follows; then it is disconnected
REPLY_S = QUIESCENCE_S + 2 * ABORT_S  # the end of the quiescence answers the command
RELAY_STEP_PER_KW = 275  # BIP 125: 1 sat/vB more, and some for rounding. BOLT 2's least step would not relay.
DEFAULT_FEE_SHARE = 2  # a splice's fee is at most its amount divided by this


class SpliceRequest(Struct, frozen=True):
    """What we add to a channel from the wallet, or else what we pay out of it."""

    in_sat: int = 0
    outputs: tuple[TxOut, ...] = ()
    label: int = 0  # as in `StartSplice`

    @property
    def amount_sat(self) -> int:
        return self.in_sat - sum(each.sat for each in self.outputs)


def request_of(tx: SharedTransaction) -> SpliceRequest:
    """Our part of a splice, without its fee. The only output of a splice-in is change."""
    return (
        SpliceRequest(in_sat=tx.parameters.local_sat)
        if tx.local_inputs
        else SpliceRequest(outputs=tx.local_outputs)
    )


class Splicer:
    def __init__(
        self, runtime: Runtime, channels: ChannelRegistry, commands: ChannelOpener, chain: ChainService
    ) -> None:
        self._runtime = runtime
        self._channels = channels
        self._commands = commands
        self._chain = chain
        self._busy = set[ChannelRecord]()  # with a command of ours: each channel has one wallet reservation

    def on_tick(self) -> None:
        """BOLT 2: HTLCs cannot be resolved while a channel is quiescent, so that has a deadline."""
        now_s = self._runtime.monotonic()
        for record, since_s in list(self._channels.quiescent.items()):
            if now_s < since_s + QUIESCENCE_S:
                continue
            if now_s < since_s + SLOW_SPLICE_S and may_last(record.channel):
                self._channels.apply_all([record], ev.QuiescenceProlonged())
            else:
                self._channels.quiescent[record] = since_s + ABORT_S
                self._channels.apply_all([record], ev.QuiescenceTimedOut())

    async def splice(
        self,
        record: ChannelRecord,
        wanted: SpliceRequest,
        options: FundingTxOptions,
        rejection_reason: Callable[[], str] = str,
    ) -> SharedTransaction:
        """Splice, and return once the transaction is broadcast. Raises Refused.

        `rejection_reason` returns a reason not to begin after all. The caller holds `chain.spend_lock`.
        """
        feerate_per_kw = options.feerate_per_kw or self._chain.feerate_per_kw
        channel = record.channel
        # a peer keeps an abandoned splice, since BOLT 2 cannot drop one, and accepts only an RBF of it
        previous = () if channel.has_pending_splice or channel.is_zero_conf else replaced(channel)
        if previous and not options.feerate_per_kw:
            feerate_per_kw = max(feerate_per_kw, _rbf_feerate_per_kw(previous[-1]))
        async with self._funds(wanted.in_sat):
            return await self._run(
                record, wanted, replace(options, feerate_per_kw=feerate_per_kw), previous, rejection_reason
            )

    async def bump(self, record: ChannelRecord, options: FundingTxOptions) -> SharedTransaction:
        """Replace the pending splice, with the same amount and outputs of ours. Otherwise as `splice`."""
        previous = replaced(record.channel)
        if not previous and record.channel.splicing.candidates:  # the peer has disowned them
            return await self.splice(record, SpliceRequest(), options)
        if not previous:
            raise Refused("channel_id: the channel has no pending splice", error_code=ErrorCode.NOT_FOUND)
        before = previous[-1].parameters.feerate_per_kw
        least = max(min_rbf_feerate_per_kw(before), before + RELAY_STEP_PER_KW)
        feerate_per_kw = options.feerate_per_kw or max(least, self._chain.feerate_per_kw)
        if feerate_per_kw < least:
            raise Invalid(
                f"feerate_per_kw: {feerate_per_kw} is too low to replace the splice; use at least {least}"
            )
        request = replace(request_of(previous[-1]), label=pending_label(record.channel))
        return await self._run(
            record, request, replace(options, feerate_per_kw=feerate_per_kw), previous, str
        )

    @asynccontextmanager
    async def _funds(self, in_sat: int) -> AsyncIterator[None]:
        if in_sat:
            async with self._chain.reserve.promise(in_sat, 0, field="amount_sat"):
                yield
        else:
            yield

    async def _run(
        self,
        record: ChannelRecord,
        wanted: SpliceRequest,
        options: FundingTxOptions,
        previous: tuple[SharedTransaction, ...],
        rejection_reason: Callable[[], str],
    ) -> SharedTransaction:
        assert options.feerate_per_kw is not None
        self._chain.health.check_channels()
        if record in self._busy:
            raise Refused("channel_id: a splice of it is being negotiated; retry when that has ended")
        command = self._command(wanted, options.feerate_per_kw, is_rbf=bool(previous))
        check_state(record.channel, is_rbf=command.is_rbf)
        self._busy.add(record)
        try:
            if wanted.in_sat:
                request = ContributionRequest(
                    wanted.in_sat,
                    options.feerate_per_kw,
                    is_initiator=True,
                    has_shared_input=True,
                    previous=previous,
                    coins=options.coins,
                    # It locks at once, so a replaced parent would leave us only revoked commitments.
                    requires_confirmed=record.channel.is_zero_conf
                    or record.channel.splicing.peer_requires_confirmed,
                )
                command = replace(
                    command, contribution=await self._chain.contributions.select(record, request)
                )
            return await self._outcome(
                record, self._start(record, command, wanted, options, rejection_reason)
            )
        finally:
            self._busy.discard(record)

    def _check(self, record: ChannelRecord, rejection_reason: Callable[[], str]) -> None:
        if why := self._chain.htlc_refusal(record.channel.channel_id) or rejection_reason():
            raise Refused(why)

    def _command(self, wanted: SpliceRequest, feerate_per_kw: int, *, is_rbf: bool) -> ev.StartSplice:
        """Without wallet inputs, our channel balance pays the fee."""
        amount_sat = wanted.amount_sat
        if not wanted.in_sat:
            amount_sat -= contribution_fee_sat(
                feerate_per_kw, is_initiator=True, has_shared_input=True, outputs=wanted.outputs
            )
        contribution = Contribution(outputs=wanted.outputs)
        return ev.StartSplice(
            self._commands.new_command(), amount_sat, feerate_per_kw, contribution, is_rbf, wanted.label
        )

    def _start(
        self,
        record: ChannelRecord,
        command: ev.StartSplice,
        wanted: SpliceRequest,
        options: FundingTxOptions,
        rejection_reason: Callable[[], str],
    ) -> asyncio.Future[fx.CommandReply]:
        """Hand the command to the channel, which releases its UTXOs from then on. Raises Refused."""
        try:
            check_start(record.channel, command, self._channels.policy)
            _check_fee(command, wanted, options.max_fee_sat, record.channel)
            self._check(record, rejection_reason)
        except Refused:
            if wanted.in_sat:
                self._chain.contributions.release(record)
            raise
        reply = self._commands.expect(command.command_id)
        self._channels.apply(record, command)
        return reply

    async def _outcome(
        self, record: ChannelRecord, reply: asyncio.Future[fx.CommandReply]
    ) -> SharedTransaction:
        try:
            name = (await self._commands.answer(reply, REPLY_S)).value
        except TimeoutError:
            name = None
        for each in fundings(record.channel):
            if each.info.txid == name and each.splice is not None and each.splice.tx:
                await self._chain.publisher.tried(each.info.txid)
                return each.splice.shared
        raise Refused(
            "the peer has not signed the splice yet, and may still when it reconnects; `channels` lists it until then",
            error_code=ErrorCode.OUTCOME_UNKNOWN,
        )


def _rbf_feerate_per_kw(previous: SharedTransaction) -> int:
    """A feerate at which even the smallest splice pays as much as this one, as BOLT 2 asks of an RBF."""
    smallest_weight = contribution_fee_sat(1_000, is_initiator=True, has_shared_input=True)
    return max(
        min_rbf_feerate_per_kw(previous.parameters.feerate_per_kw),
        -(-1_000 * previous.fee_sat // smallest_weight),
    )


def _check_fee(command: ev.StartSplice, wanted: SpliceRequest, max_fee_sat: int | None, ch: Channel) -> None:
    ours = command.contribution
    spent_sat = sum(each.output.sat for each in ours.inputs)
    fee_sat = spent_sat - sum(each.sat for each in ours.outputs) - command.amount_sat
    if max_fee_sat is None:  # a bump of the peer's splice moves nothing of ours
        max_fee_sat = (abs(wanted.amount_sat) or ch.funding_sat // 50) // DEFAULT_FEE_SHARE
    if fee_sat > max_fee_sat:
        raise Refused(
            f"max_fee_sat: the splice would cost {fee_sat} sat, and the limit is {max_fee_sat}; "
            "raise it, or use a lower feerate"
        )
