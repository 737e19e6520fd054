"""Opens channels: accepts peers' requests within limits, and runs our own opens."""

import asyncio

from msgspec import Struct
from msgspec.structs import replace

from node.backend.channels.batch import MAX_FEE_SHARE, FundingBatch, FundingRequests, FundingTxOptions
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.dual_opens import DualFundedOpens
from node.backend.channels.external_funding import PsbtFundingFlows
from node.backend.channels.pending_open_limiter import FundingChain, PendingOpenLimiter
from node.backend.link.session import Session
from node.backend.store.journal import Journal
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import size_scaling
from node.channel.admission import AdmissionRules
from node.channel.dual import opening as dual_opening
from node.channel.dual.model import FundingParams
from node.channel.failing import unknown_channel_error
from node.channel.model import OPENING, Channel, ChannelLifecycle
from node.channel.open_checks import check_close_script
from node.channel.opening import open_incoming, open_outgoing
from node.channel.parameters import (
    MIN_FEERATE_PER_KW,
    ChannelAcceptanceLimits,
    LocalParams,
    OpenContext,
    OpenRequest,
)
from node.config.model import ChannelConfig
from node.crypto.derivation import ChannelKeys
from node.errors import ErrorCode, Invalid, Refused
from node.payment.routing_policy import PolicyOverride
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.waits.wait_table import WaitKind
from node.wire import bolt1, bolt2
from node.wire.features import ChannelType, Feature, Features
from node.wire.ids import ChannelId

OPEN_TIMEOUT_S = WaitKind.ACCEPT_CHANNEL.deadline.s  # from open_channel to the published funding transaction
# Aliases look like ids of blocks that the chain will not reach for a century, and fit into a signed 64-bit integer.
FIRST_ALIAS = 0x700000 << 40
ALIASES = 0x0FFFFF << 40
LND_LONGEST_DELAY_SAT = 16_777_215

DUAL_FUNDED_RESERVE = (
    "options.reserve_sat: the reserve of a dual-funded channel is 1% of its capacity; leave it out"
)
LATE = ev.AbandonOpening("the peer did not answer in time", is_attempt_only=True)

log = logs.get("open")


class ChannelOverrides(Struct, frozen=True, kw_only=True):
    """The operator's settings for one new channel. None means as configured."""

    htlc_minimum_msat: int | None = None
    max_htlc_value_in_flight_msat: int | None = None
    max_accepted_htlcs: int | None = None
    to_self_delay: int | None = None
    reserve_sat: int | None = None
    max_to_self_delay: int | None = None
    close_script: bytes = b""
    fees: PolicyOverride = PolicyOverride()
    memo: str = ""
    lnd_defaults: bool = False
    zero_conf: bool = False
    allows_zero_conf: bool = False  # as for a listed peer
    alias: int | None = None  # from `new_alias`
    minimum_depth: int | None = None  # of a peer's open

    def applied(self, params: LocalParams, funding_sat: int) -> LocalParams:
        if self.lnd_defaults:
            params = _as_strict_as_lnd(params, funding_sat)
        limits = {
            "htlc_minimum_msat": self.htlc_minimum_msat,
            "max_htlc_value_in_flight_msat": self.max_htlc_value_in_flight_msat,
            "max_accepted_htlcs": self.max_accepted_htlcs,
            "to_self_delay": self.to_self_delay,
            "reserve_sat": self.reserve_sat,
            "minimum_depth": self.minimum_depth,
        }
        params = replace(params, **{name: value for name, value in limits.items() if value is not None})
        if self.close_script:
            return replace(params, shutdown_script=self.close_script, commit_to_shutdown_script=True)
        return params


AS_CONFIGURED = ChannelOverrides()


def _as_strict_as_lnd(params: LocalParams, funding_sat: int) -> LocalParams:
    """LND scales the delay with the capacity, and allows all but a reserve of 1 % in flight."""
    delay = size_scaling.TWO_WEEKS_BLOCKS * min(funding_sat, LND_LONGEST_DELAY_SAT) // LND_LONGEST_DELAY_SAT
    in_flight_msat = (funding_sat - funding_sat // 100) * 1_000
    return replace(
        params,
        to_self_delay=max(params.to_self_delay, delay),
        max_htlc_value_in_flight_msat=min(params.max_htlc_value_in_flight_msat, in_flight_msat),
    )


class OpenTimedOut(Refused):
    """An open of ours has timed out."""


class ChannelOpener:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        features: Features,
        config: ChannelConfig,
        chain_hash: bytes,
        minimum_depth: int,
        chain: FundingChain,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._features = features
        self._chain = chain
        self._commands: dict[int, asyncio.Future[fx.CommandReply]] = {}
        self._next_command = 0
        # of channels that one transaction funds, until it is published
        self._batches: dict[ChannelRecord, FundingBatch] = {}
        self._fees: dict[
            ChannelRecord, PolicyOverride
        ] = {}  # chosen for channels that have no permanent id yet
        self._waiting: dict[ChannelRecord, float] = {}  # the deadline for each one's funding_created
        self._pending_limiter = PendingOpenLimiter(runtime, channels, config, chain)
        self.external = PsbtFundingFlows(runtime, journal, channels, OPEN_TIMEOUT_S)
        self.dual = DualFundedOpens(runtime, channels)
        self._chain_hash = chain_hash
        self._minimum_depth = minimum_depth
        self.refuses_new = False  # in maintenance
        self.configure(config)

    def configure(self, config: ChannelConfig) -> None:
        """Set the configuration for channels that are opened, and splices that are locked, from now on."""
        self._config = config
        trusted = frozenset(map(bytes.fromhex, config.zero_conf_peers))
        self._channels.policy = replace(self._channels.policy, zero_conf_peers=trusted)

    def set_admission(self, rules: AdmissionRules) -> None:
        self._channels.policy = replace(self._channels.policy, admission=rules)

    # incoming opens

    def check_incoming(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2) -> None:
        """Raise Refused if the operator's rules, the node's state or the limits on pending channels forbid it."""
        # of any peer: permanent ids can be derived from the chain, and must not be taken over
        if self._channels.is_id_taken(message.temporary_channel_id):
            raise Refused("this temporary_channel_id is in use")
        rules, announce = self._channels.policy.admission, bool(message.channel_flags & 1)
        if reason := rules.open_refusal(session.node_id, message.funding_satoshis, announce=announce):
            raise Refused(reason)
        if self.refuses_new:
            raise Refused("this node is in maintenance; try again later")
        self._chain.health.check_channels()
        self._pending_limiter.check(session)
        self._check_zero_fee(ChannelType.from_bytes(message.channel_type or b""))

    def preview(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2) -> Channel:
        """The channel that `accept` would make for a trusted peer. Changes nothing; raises Refused."""
        self.check_incoming(session, message)
        _, keys = self._channels.new_keys(self._runtime.entropy(8), session.node_id)
        context = replace(self._open_context(session, message.funding_satoshis), allows_zero_conf=True)
        return _incoming(message, context, FundingParams(), keys, self._channels.policy)[0]

    def check_overrides(self, session: Session, offered: Channel, overrides: ChannelOverrides) -> None:
        """Raise Invalid for a value that this channel, from `preview`, cannot have."""
        if overrides.allows_zero_conf and offered.minimum_depth:
            raise Invalid("zero_conf: the peer does not support option_scid_alias; leave it out")
        if overrides.reserve_sat is not None:
            if offered.dual is not None:
                raise Invalid(DUAL_FUNDED_RESERVE)
            if overrides.reserve_sat < (
                least_sat := max(offered.remote.dust_limit_sat, offered.local.dust_limit_sat)
            ):
                raise Invalid(
                    f"options.reserve_sat: {overrides.reserve_sat} is below a dust limit; use at least {least_sat}"
                )
        if overrides.close_script:
            try:
                check_close_script(self._incoming_context(session, offered.funding_sat, overrides))
            except Refused as error:
                raise Invalid(str(error)) from error

    def accept(
        self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2, overrides: ChannelOverrides
    ) -> None:
        """Answer a peer's open with accept_channel. Raises Refused, for `refuse`."""
        self.check_incoming(session, message)
        key_index, keys = self._channels.new_keys(self._runtime.entropy(8), session.node_id)
        context, policy = (
            self._incoming_context(session, message.funding_satoshis, overrides),
            self._channels.policy,
        )
        if overrides.max_to_self_delay is not None:
            policy = replace(policy, max_to_self_delay=overrides.max_to_self_delay)
        contribution = FundingParams()
        if isinstance(message, bolt2.OpenChannel2):
            contribution = self.dual.funding_params(session.node_id, message, self._chain.feerate_per_kw)
            context = self._incoming_context(
                session, message.funding_satoshis + contribution.amount_sat, overrides
            )
        channel, effects = _incoming(message, context, contribution, keys, policy)
        record = self._channels.add(replace(channel, memo=overrides.memo), keys, key_index, effects)
        record.temporary_id = message.temporary_channel_id
        if overrides.fees.given:
            self._fees[record] = overrides.fees
        if channel.dual is None:
            self._waiting[record] = self._runtime.monotonic() + WaitKind.FUNDING_CREATED.deadline.s
        else:
            self.dual.add(record)
        self._pending_limiter.take(record, session)

    def refuse(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2, reason: str) -> None:
        log.info("open_refused", peer=session.node_id.hex(), sat=message.funding_satoshis, reason=reason)
        error = unknown_channel_error(message.temporary_channel_id, "")
        session.post(self._journal, replace(error, data=reason.encode()))  # an acceptor's reason is not cut

    def _incoming_context(
        self, session: Session, capacity_sat: int, overrides: ChannelOverrides
    ) -> OpenContext:
        context = self._open_context(session, capacity_sat)
        is_trusted = overrides.allows_zero_conf or (
            context.allows_zero_conf and overrides.minimum_depth is None
        )
        return replace(
            context, params=overrides.applied(context.params, capacity_sat), allows_zero_conf=is_trusted
        )

    def on_tick(self) -> None:
        """Abandon incoming opens that have stalled, since slots for pending channels are few."""
        self._pending_limiter.on_tick()
        self.external.on_tick()
        self.dual.on_tick()
        now_s = self._runtime.monotonic()
        for record, until_s in list(self._waiting.items()):
            if record.channel.phase is not ChannelLifecycle.FUNDING_CREATED:
                del self._waiting[record]
            elif until_s < now_s:
                self._channels.apply(record, ev.AbandonOpening("no funding_created in time"))

    def _check_zero_fee(self, kind: ChannelType | None) -> None:
        """Raise Refused for a zero-fee channel that this node cannot have."""
        if kind is None or not kind.zero_fee:
            return
        if not self._features.supports(Feature.ZERO_FEE_COMMITMENTS):
            raise Refused(
                "channel_type: zero_fee_commitments needs features.zero_fee_commitments; use anchors"
            )
        if problem := self._chain.health.zero_fee_problem:
            raise Refused(f"channel_type: {problem}; use anchors")

    # outgoing opens

    async def open(
        self,
        session: Session,
        *,
        funding_sat: int,
        push_msat: int,
        feerate_per_kw: int,
        announce: bool,
        kind: ChannelType | None,
        batch: FundingBatch,
        choices: ChannelOverrides = AS_CONFIGURED,
    ) -> ChannelRecord:
        """Open a channel, and return once its funding is published. Raises Refused.

        `batch` has all the channels that share the funding transaction.
        """
        if self.refuses_new:
            raise Refused(
                "the node is in maintenance, and opens no channel; end that with `lnnode maintenance off`",
                error_code=ErrorCode.CHANNEL_UNAVAILABLE,
            )
        self._chain.health.check_channels()
        self._check_zero_fee(kind)
        request = OpenRequest(
            command_id=self.new_command(),
            temporary_channel_id=ChannelId(self._runtime.entropy(32)),  # bolt2.open_channel.our_temporary_id
            funding_sat=funding_sat,
            push_msat=push_msat,
            feerate_per_kw=feerate_per_kw,
            announce=announce,
            type=kind,
            max_to_self_delay=choices.max_to_self_delay,
            memo=choices.memo,
            zero_conf=choices.zero_conf,
        )
        context = self._open_context(session, funding_sat)
        context = replace(
            context,
            params=choices.applied(context.params, funding_sat),
            alias=choices.alias or context.alias,
            allows_zero_conf=choices.allows_zero_conf or context.allows_zero_conf,
        )
        if not batch.is_timed:  # it waits for an external wallet
            if choices.zero_conf:
                raise Refused(
                    "zero_conf: an external wallet could replace the funding; use the node's wallet"
                )
            context = replace(context, allows_zero_conf=False)
        key_index, keys = self._channels.new_keys(self._runtime.entropy(8), session.node_id)
        channel, effects = self._outgoing(request, context, keys, batch)
        if channel is None:
            refusals = [
                effect.error for effect in effects if isinstance(effect, fx.CommandReply) and effect.error
            ]
            raise Refused(refusals[0] if refusals else "refused")
        reply = self.expect(request.command_id)
        record = self._channels.add(channel, keys, key_index, effects)
        if channel.dual is not None:
            self.dual.add(record)
        if choices.fees.given:
            self._fees[record] = choices.fees
        batch.add(record)
        self._batches[record] = batch
        return await self._await_open(record, reply, batch)

    def _outgoing(
        self, request: OpenRequest, context: OpenContext, keys: ChannelKeys, batch: FundingBatch
    ) -> tuple[Channel | None, fx.Effects]:
        """Begin the open in the version that the peer's features call for. Raises Refused."""
        policy, options = self._channels.policy, batch.options
        if not context.features.dual_fund:  # bolt2.open_channel2.no_version_1
            return open_outgoing(request, context, keys, policy)
        if not (batch.is_single and batch.is_timed):
            raise Refused(
                "the peer supports dual funding, which has no batch or PSBT opens here; use `open`, or turn off "
                "features.dual_funding"
            )
        if context.params.reserve_sat is not None:
            raise Refused(DUAL_FUNDED_RESERVE)
        may_be_zero_conf = request.zero_conf or context.allows_zero_conf  # see `_safe`
        most_sat = request.funding_sat // MAX_FEE_SHARE
        funding_params = FundingParams(
            amount_sat=request.funding_sat,
            max_fee_sat=most_sat if options.max_fee_sat is None else min(most_sat, options.max_fee_sat),
            min_depth=self._minimum_depth,
            coins=options.coins,
            min_confirmations=max(options.min_confirmations, bool(options.coins) and may_be_zero_conf),
        )
        feerate_per_kw = options.feerate_per_kw or self._chain.feerate_per_kw
        if feerate_per_kw < MIN_FEERATE_PER_KW:
            raise Refused(
                f"feerate_per_kw: peers refuse a dual-funded open at {feerate_per_kw}; use at least {MIN_FEERATE_PER_KW}"
            )
        return dual_opening.open_outgoing(request, context, funding_params, feerate_per_kw, keys, policy)

    async def _await_open(
        self, record: ChannelRecord, reply: asyncio.Future[fx.CommandReply], batch: FundingBatch
    ) -> ChannelRecord:
        await asyncio.wait({reply}, timeout=(batch.timeout_s or OPEN_TIMEOUT_S) if batch.is_timed else None)
        self._batches.pop(record, None)
        if not reply.done():
            # This does nothing if the peer has signed: the funding is being broadcast, and an error would
            # make the caller fund twice.
            self._channels.apply(record, LATE)
            if (error := (await reply).error) is not None:
                raise OpenTimedOut(error)
        _check(await reply)
        return record

    async def bump(self, record: ChannelRecord, feerate_per_kw: int, max_fee_sat: int) -> bytes:
        """Replace a dual-funded channel's funding, and return the txid once we have signed it. Raises Refused."""
        command_id = self.new_command()
        reply = self.expect(command_id)
        self._channels.apply(record, ev.BumpFunding(command_id, feerate_per_kw, max_fee_sat))
        await asyncio.wait({reply}, timeout=OPEN_TIMEOUT_S)
        if not reply.done():
            self._channels.apply(record, LATE)
        txid = _check(await reply).value
        assert isinstance(txid, bytes), "the reply names the transaction"
        return txid

    def take_fees(self, record: ChannelRecord) -> PolicyOverride | None:
        """Return the routing policy chosen at `open`, once, in the step that first stores the channel."""
        if record.channel.phase in OPENING:
            return None
        fees = self._fees.pop(record, None)
        return None if record.channel.phase is ChannelLifecycle.FORGOTTEN else fees

    def batch(self, count: int, funding_options: FundingTxOptions) -> FundingBatch:
        """A batch for `count` channels that share a funding transaction."""
        return FundingBatch(
            self._channels,
            count,
            lambda wants: self._chain.fund(wants, _safe(funding_options, wants)),
            options=funding_options,
        )

    def fund(self, record: ChannelRecord, effect: fx.BuildFundingTx) -> None:
        """Add an accepted channel to its batch, which asks the wallet once all peers have accepted."""
        self._batches[record].request_funding(record, effect)

    def holds_funding_signed(self, record: ChannelRecord, message: bolt2.FundingSigned) -> bool:
        """Whether this funding_signed is held until the rest of its batch has signed."""
        batch = self._batches.get(record)
        return batch is not None and batch.sign(record, message)

    # commands: each is answered by a CommandReply with its id

    def new_command(self) -> int:
        self._next_command += 1
        return self._next_command

    def expect(self, command_id: int) -> asyncio.Future[fx.CommandReply]:
        future: asyncio.Future[fx.CommandReply] = asyncio.get_running_loop().create_future()
        self._commands[command_id] = future
        future.add_done_callback(lambda _: self._commands.pop(command_id, None))
        return future

    async def answer(self, future: asyncio.Future[fx.CommandReply], timeout_s: float) -> fx.CommandReply:
        """The reply to a command. Raises Refused with its error, TimeoutError."""
        async with asyncio.timeout(timeout_s):
            return _check(await future)

    def replied(self, reply: fx.CommandReply) -> None:
        future = self._commands.get(reply.command_id)
        if future is not None and not future.done():
            future.set_result(reply)

    def new_alias(self) -> int:
        # bolt2.channel_ready.our_alias_drawn, bolt2.channel_ready.our_alias_alone
        return FIRST_ALIAS + int.from_bytes(self._runtime.entropy(8), "big") % ALIASES

    def _open_context(self, session: Session, funding_sat: int) -> OpenContext:
        config = self._config
        params = LocalParams(
            chain_hash=self._chain_hash,
            dust_limit_sat=config.dust_limit_sat,
            reserve_ppm=config.reserve_ppm,
            max_htlc_value_in_flight_msat=config.max_htlc_value_in_flight_msat,
            htlc_minimum_msat=config.htlc_minimum_msat,
            to_self_delay=size_scaling.scaled_to_self_delay(funding_sat, config.to_self_delay),
            max_accepted_htlcs=config.max_accepted_htlcs,
            minimum_depth=size_scaling.scaled_minimum_depth(funding_sat, self._minimum_depth),
            shutdown_script=self._chain.shutdown_script,
        )
        features = session.negotiated(self._features)
        return OpenContext(
            remote_node_id=session.node_id,
            params=params,
            features=replace(features, zero_fee=False) if self._chain.health.zero_fee_problem else features,
            alias=self.new_alias(),
            height=self._chain.height,
            allows_zero_conf=self._channels.policy.trusts(session.node_id),
        )


def _incoming(
    message: bolt2.OpenChannel | bolt2.OpenChannel2,
    context: OpenContext,
    contribution: FundingParams,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel, fx.Effects]:
    """Raises Refused, with the text of the error that the peer is due."""
    if isinstance(message, bolt2.OpenChannel):
        channel, effects = open_incoming(message, context, keys, policy)
    else:
        channel, effects = dual_opening.open_incoming(message, context, contribution, keys, policy)
    if channel is not None:
        return channel, effects
    (refusal,) = effects
    assert isinstance(refusal, fx.SendMessage), "a refused open has only its error"
    assert isinstance(refusal.message, bolt1.Error | bolt1.Warning)
    raise Refused(refusal.message.data.decode(errors="replace"))


def _safe(funding_options: FundingTxOptions, wants: FundingRequests) -> FundingTxOptions:
    """Require confirmed chosen UTXOs for a zero-conf funding: replacing a parent would void the channel.

    The wallet's own coin selection already avoids such UTXOs.
    """
    if funding_options.coins and any(not record.channel.minimum_depth for record, _ in wants):
        return replace(funding_options, min_confirmations=max(1, funding_options.min_confirmations))
    return funding_options


def _check(reply: fx.CommandReply) -> fx.CommandReply:
    if reply.error is not None:
        raise Refused(reply.error)
    return reply
