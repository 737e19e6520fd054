"""The channel as a pure function: an event in, the next channel and the effects out.

It uses no IO, clock or randomness. A peer's message can at worst fail the channel, and our command can at
worst be refused; neither raises. The caller must run the effects in order.
"""

from functools import partial
from typing import assert_never

from msgspec.structs import replace

from node.channel import chain, events, normal, opening, ready
from node.channel.closing import shutdown
from node.channel.closing import simple as closing_simple
from node.channel.dual import dispatch as dual
from node.channel.effects import (
    CommandReply,
    DisconnectPeer,
    Effects,
    HtlcLockedIn,
    ReleaseContribution,
    StoreChannel,
)
from node.channel.failing import (
    fail,
    force_close,
    forget,
    rebroadcast_commitment,
    receive_error,
    reject,
    warn,
)
from node.channel.fundings import fundings
from node.channel.model import (
    ENDED,
    NEVER_SPLICED,
    OPENING,
    SAT,
    UPDATING,
    Channel,
    FailResolution,
    FulfillResolution,
    MalformedResolution,
    PeerConnectivity,
    UpdateState,
)
from node.channel.onchain import spends
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.reestablish import (
    adopted,
    connected,
    disconnected,
    held,
    receive_late_reestablish,
    receive_reestablish,
    restored,
    started,
)
from node.channel.signing import receive_commitment_signed, receive_revoke_and_ack, sign
from node.channel.splicing import dispatch as splicing
from node.channel.splicing import negotiation, on_chain, quiescence, signatures
from node.channel.unpunishable import check_next_commitment
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault, Refused
from node.wire import bolt1, bolt2, bolt7
from node.wire.codec import Message

_INTERRUPTING = frozenset({bolt1.Error, bolt1.Warning, bolt2.ChannelReestablish})


def step(
    ch: Channel, event: events.ChannelInput, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Advance a channel by one event. Never raises for what a peer or a user can cause."""
    if isinstance(event, events.NodeStarted):
        # the stored channel may still count as online, and any message that followed from this would be lost
        return _step(ch, event, keys, policy)
    try:
        after, effects = (_step if ch.dual is None else _dual_step)(ch, event, keys, policy)
    except PeerFault as fault:
        is_message = isinstance(event, events.MessageReceived)
        after, effects = reject(ch, keys, fault) if is_message else fail(ch, keys, str(fault))
    except Refused as why:
        return ch, _refusal(event, str(why))
    if DisconnectPeer in map(type, effects):
        # messages that the peer sent before it sees this belong to the ended session
        after, undone = disconnected(after)
        effects += undone
    if after.dual is not None:
        after, effects = _dual_settled(after, effects, event, keys, policy)
    if after.splicing is not NEVER_SPLICED or after.quiescence is not None:
        after, effects = splicing.settle(ch, after, effects, keys)
    _check_balances(ch, after)
    return after, effects


def _dual_step(
    ch: Channel, event: events.ChannelInput, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    result = dual.step(ch, event, keys, policy, partial(_step, keys=keys, policy=policy))
    return _step(ch, event, keys, policy) if result is None else _take_follow_up_steps(result, keys, policy)


def _dual_settled(
    ch: Channel,
    effects: Effects,
    event: events.ChannelInput,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel, Effects]:
    after, more = dual.settle(ch, event, keys)
    if after.funding is not ch.funding:  # another attempt has confirmed, and may be deep enough
        after, more = _take_follow_up_steps((after, more), keys, policy)
    return after, effects + more


def _check_balances(before: Channel, after: Channel) -> None:
    """Assert that the event conserved the channel's total."""
    if after.local_commit is None:
        return
    is_new, funding_msat = before.local_commit is None, after.funding_sat * SAT
    if is_new or after.local_view is not before.local_view:
        assert after.local_view.total_msat == funding_msat, "an event moves msat, never makes or loses it"
    if is_new or after.remote_view is not before.remote_view:
        assert after.remote_view.total_msat == funding_msat, "an event moves msat, never makes or loses it"


def unprocessed_htlcs(ch: Channel) -> tuple[HtlcLockedIn, ...]:
    """After a restart: the received HTLCs whose processing was not stored, to be processed again."""
    return tuple(
        HtlcLockedIn(htlc)
        for htlc in ch.received.values()
        if htlc.onion and htlc.state is UpdateState.COMMITTED and htlc.resolution is None
    )


def _refusal(event: events.ChannelInput, why: str) -> Effects:
    match event:
        case (
            events.Add()
            | events.StartMutualClose()
            | events.StartForceClose()
            | events.StartSplice()
            | events.BumpFunding()
        ):
            return (CommandReply(event.command_id, why),)
        case _:
            return ()  # commands without a reply are retried by their callers


def _step(
    ch: Channel, event: events.ChannelInput, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    match event:
        case events.MessageReceived(message):
            return _receive(ch, message, keys, policy)
        case events.SignCommitment():
            return _sign(ch, keys, policy)
        case events.Add():
            return normal.add(ch, event, policy)
        case events.Fulfill(htlc_id, preimage, is_short_keysend, attribution, payload):
            return normal.resolve(
                ch,
                htlc_id,
                FulfillResolution(preimage),
                attribution,
                payload,
                is_short_keysend=is_short_keysend,
            )
        case events.Fail(htlc_id, reason, attribution, is_withheld):
            return normal.resolve(ch, htlc_id, FailResolution(reason), attribution, is_withheld=is_withheld)
        case events.FailMalformed(htlc_id, sha256_of_onion, failure_code):
            return normal.resolve(ch, htlc_id, MalformedResolution(sha256_of_onion, failure_code))
        case events.HtlcsProcessed(htlc_ids):
            return normal.drop_onions(ch, htlc_ids)
        case events.SendWithheldFailure(htlc_id):
            return normal.send_withheld_failure(ch, htlc_id)
        case events.ProposeFeerate():
            return normal.update_fee(ch, event, policy)
        case events.PeerConnected(features):
            return connected(ch, features, keys, policy)
        case events.PeerDisconnected():
            return disconnected(ch)
        case events.DatabaseRestored():
            return restored(ch)
        case events.NodeStarted(height):
            return started(ch, height)
        case events.ClaimDeadlines(heights):
            return chain.close_before_deadline(ch, heights, keys, policy)
        case events.SessionHeld():
            return held(ch)
        case events.SessionAdopted():
            return _take_follow_up_steps(adopted(ch), keys, policy)
        case events.StartMutualClose():
            return _take_follow_up_steps(shutdown.shutdown(ch, event, keys), keys, policy)
        case events.AwaitRetransmission(is_waiting):
            return _take_follow_up_steps((replace(ch, awaits_retransmission=is_waiting), ()), keys, policy)
        case events.StartForceClose(command_id, reason):
            return _force_close(ch, keys, command_id, reason)
        case events.AbandonOpening(reason, told):
            return forget(ch, reason, told=told) if ch.phase in OPENING or ch.is_pending_inbound else (ch, ())
        case events.AbandonFunding(reason):
            return chain.close_unfunded(ch, reason)
        case events.FundingTxBuilt():
            return opening.funded(ch, event, keys)
        case events.BumpFunding() | events.SignFundingEarly():
            raise Refused(
                "channel_id: only an unconfirmed dual-funded open can be replaced; use `bump-tx` for CPFP"
            )
        case events.SharedTxDoubleSpent(txid):
            splice = next((e for e in fundings(ch) if e.index and e.info.txid == txid), None)
            if splice is None:
                return ch, ()
            return _step(ch, events.FundingConflictConfirmed(splice.outpoint), keys, policy)
        case _ if isinstance(event, events.ForceCloseEvent):
            return _on_force_close_event(ch, event, keys)
        case _ if isinstance(event, events.ChainEvent):
            return _take_follow_up_steps(_chain(ch, event, keys, policy), keys, policy)
        case _:
            return _take_follow_up_steps(_splice(ch, event, keys, policy), keys, policy)


def _receive(
    ch: Channel, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    after, effects = _on_message(ch, message, keys, policy)
    if after.local_commit is not ch.local_commit and after.phase in UPDATING:
        check_next_commitment(after, policy)  # while a reconnection still undoes its updates
    return after, effects


def _sign(ch: Channel, keys: ChannelKeys, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    try:
        if ch.wants_to_sign:
            check_next_commitment(ch, policy)
    except PeerFault as fault:  # a reconnection drops our unsigned HTLCs
        return reject(ch, keys, fault)
    return _take_follow_up_steps(sign(ch, keys), keys, policy)


def _splice(
    ch: Channel,
    event: events.SpliceCommand | events.WalletEvent | events.FundingRecovered,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel, Effects]:
    match event:
        case events.StartSplice():
            return negotiation.start(ch, event, policy)
        case events.AbandonSplice(reason):
            return negotiation.abandon(ch, reason)
        case events.WithdrawSplice(reason):
            return negotiation.withdraw(ch, reason)
        case events.SpliceAttemptDoubleSpent(txid):
            return signatures.attempt_double_spent(ch, txid, keys)
        case events.QuiescenceProlonged():
            return quiescence.prolonged(ch)
        case events.QuiescenceTimedOut():
            return negotiation.timed_out(ch)
        case events.FundingRecovered():
            return on_chain.recovered(ch, event)
        case events.Contributed():  # too late for the opening that asked for it
            return ch, (ReleaseContribution(),)
        case events.ContributionSigned() | events.ContributionFailed():
            return signatures.wallet_answered(ch, event, keys)
        case _:
            assert_never(event)


def _on_force_close_event(
    ch: Channel, event: events.ForceCloseEvent, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    match event:
        case events.OutputSpent():
            return spends.output_spent(ch, event, keys)
        case events.OutputUnspent():
            return spends.output_unspent(ch, event)
        case events.HtlcFailedUpstream(htlc_id):
            return spends.note_failed_upstream(ch, htlc_id)
        case events.RevocationLogLoaded(gone, commitment):
            return spends.revoked_found(ch, gone, commitment)
        case events.RevocationLogChecked(has_gap):
            return spends.note_log_gap(ch, has_gap=has_gap)


def _chain(
    ch: Channel, event: events.ChainEvent, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    if not isinstance(event, events.NewBlock):
        return on_chain.funding_event(ch, event, keys, policy)
    after, effects = chain.block(ch, event, keys, policy)
    if after.splicing is not NEVER_SPLICED:
        after, more = on_chain.block(after, keys, policy)
        effects = more + effects  # a splice is broadcast before the commitment that spends it
    if ch.closing is not None and not ch.closing.local_script:
        return _take_follow_up_steps((after, effects), keys, policy)  # a wallet may be back
    return after, effects


def _force_close(ch: Channel, keys: ChannelKeys, command_id: int, reason: str) -> tuple[Channel, Effects]:
    ch = replace(ch, is_close_requested=True)
    if ch.phase in OPENING:
        after, effects = forget(ch, reason)
    elif again := rebroadcast_commitment(ch, keys):
        after, effects = ch, (StoreChannel(), *again)
    elif ch.phase in ENDED:
        raise Refused(f"the channel is {ch.phase.value}")
    else:
        after, effects = force_close(ch, keys, reason)
    return after, (*effects, CommandReply(command_id))


def _take_follow_up_steps(
    result: tuple[Channel, Effects], keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Take the steps that an event may have unblocked: splicing, channel_ready, announcing and closing."""
    ch, effects = result
    if ch.phase in ENDED or ch.phase in OPENING:
        return result
    if ch.splicing is not NEVER_SPLICED or ch.quiescence is not None:
        ch, spliced = splicing.proceed(ch, policy)
        effects += spliced
    ch, more = ready.proceed(ch, keys, policy)
    ch, closes = shutdown.proceed(ch, keys, policy)
    return ch, effects + more + closes


def _on_message(
    ch: Channel, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    is_usual = (
        ch.link is PeerConnectivity.ONLINE and ch.phase not in ENDED and type(message) not in _INTERRUPTING
    )
    if not is_usual and (answer := _received_out_of_turn(ch, message, keys)) is not None:
        return answer
    if ch.splicing is not NEVER_SPLICED or ch.quiescence is not None:
        if reason := splicing.rejection_reason(ch, message):
            return warn(ch, reason)
        if isinstance(message, bolt2.CommitmentSigned):
            return _take_follow_up_steps(splicing.receive(ch, message, keys, policy), keys, policy)
        if isinstance(message, bolt2.UpdateAddHtlc | bolt2.UpdateFee) and ch.is_stalled:
            return splicing.receive_while_stalled(ch, message, policy)
    match message:
        case bolt2.UpdateAddHtlc():
            return normal.receive_add(shutdown.suspend_negotiation(ch), message, policy)
        case bolt2.UpdateFulfillHtlc():
            return normal.receive_fulfill(ch, message)
        case bolt2.UpdateFailHtlc():
            return normal.receive_fail(ch, message)
        case bolt2.UpdateFailMalformedHtlc():
            return normal.receive_fail_malformed(ch, message)
        case bolt2.UpdateFee():
            return normal.receive_update_fee(shutdown.suspend_negotiation(ch), message, policy)
        case _:
            return _take_follow_up_steps(_on_unblocking_message(ch, message, keys, policy), keys, policy)


def _received_out_of_turn(ch: Channel, message: Message, keys: ChannelKeys) -> tuple[Channel, Effects] | None:
    """Handle errors and messages outside normal operation. None if the message is in order after all."""
    if isinstance(message, bolt1.Error):
        return receive_error(ch, message, keys)
    if ch.link in {PeerConnectivity.OFFLINE, PeerConnectivity.HELD} or isinstance(message, bolt1.Warning):
        return ch, ()
    if ch.phase in ENDED:
        return _received_late(ch, message, keys)
    if isinstance(message, bolt2.ChannelReady) and ch.link is PeerConnectivity.SYNCING:
        return ready.receive_early_ready(ch, message, keys)
    if isinstance(message, bolt7.AnnouncementSignatures) and ch.link is PeerConnectivity.SYNCING:
        return ready.keep_announcement_signatures(ch, message)  # LND's may overtake its channel_reestablish
    if isinstance(message, bolt2.ChannelReestablish) is not (ch.link is PeerConnectivity.SYNCING):
        # BOLT 2: channel_reestablish comes first, and only once
        return warn(ch, f"unexpected {type(message).__name__}")
    return None


def _received_late(ch: Channel, message: Message, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Handle the messages that still matter after the channel has failed."""
    match message:
        case bolt2.UpdateFulfillHtlc():  # it crossed our error, and its preimage settles the upstream HTLC
            return spends.learn_preimages(ch, [message.payment_preimage])
        case bolt2.ChannelReestablish() if ch.failure:
            return receive_late_reestablish(ch, message, keys)
        case _:
            return ch, ()


def _on_unblocking_message(
    ch: Channel, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Handle the messages that may unblock a further step of ours."""
    match message:
        case bolt2.CommitmentSigned():
            return receive_commitment_signed(ch, message, keys)
        case bolt2.RevokeAndAck():
            return receive_revoke_and_ack(ch, message)
        case bolt2.ChannelReestablish():
            return receive_reestablish(ch, message, keys)
        case bolt2.ChannelReady():
            return ready.receive_ready(ch, message)
        case bolt7.AnnouncementSignatures():
            return ready.receive_announcement_signatures(ch, message, keys, policy)
        case bolt2.Shutdown():
            return shutdown.receive_shutdown(ch, message, policy)
        case bolt2.ClosingSigned() | bolt2.ClosingComplete():
            return shutdown.receive_offer(ch, message, keys, policy)
        case bolt2.ClosingSig():
            return closing_simple.receive_closing_sig(ch, message, keys)
        case bolt2.AcceptChannel():
            return opening.receive_accept(ch, message, policy)
        case bolt2.FundingCreated():
            return opening.receive_funding_created(ch, message, keys)
        case bolt2.FundingSigned():
            return opening.receive_funding_signed(ch, message, keys)
        case _ if isinstance(message, bolt2.NegotiationMessage):
            return splicing.receive(ch, message, keys, policy)
        case _:
            raise PeerFault(f"unexpected {type(message).__name__}")
