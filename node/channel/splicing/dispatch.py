"""Where `step` enters quiescence and splicing: their messages, their next steps, and the effects of a change."""

from msgspec.structs import replace

from node.channel import fundings, normal
from node.channel.effects import Effect, Effects, FundingChanged, SendMessage, StoreChannel, WatchFundings
from node.channel.failing import rebroadcast_commitment, warn
from node.channel.interactive.model import NegotiationFailed
from node.channel.model import ENDED, NEVER_SPLICED, OPENING, UPDATING, Channel, PeerConnectivity
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.splicing import batches, locking, negotiation, outcomes, quiescence, signatures
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault
from node.wire import bolt2
from node.wire.codec import Message

_UPDATES = (
    bolt2.UpdateAddHtlc,
    bolt2.UpdateFee,
    bolt2.UpdateFulfillHtlc,
    bolt2.UpdateFailHtlc,
    bolt2.UpdateFailMalformedHtlc,
)


def rejection_reason(ch: Channel, message: Message) -> str:
    """Why the peer may not send this now; empty if it may. A reconnection repairs each of these."""
    name, state = type(message).__name__, ch.quiescence
    if ch.splicing.batch is not None and not isinstance(message, bolt2.CommitmentSigned):
        return f"{name} within a batch of commitment_signed"
    if state is None:
        return ""
    # A peer that signs first may resume at once, but we answer its tx_signatures in the same step.
    if state.received and isinstance(message, _UPDATES):
        return f"{name} after stfu"
    if isinstance(message, bolt2.Shutdown) and (state.received or (state.sent and not state.is_aborting)):
        return "shutdown crossed stfu"
    return ""


def receive(
    ch: Channel, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Handle a message of quiescence or splicing, or commitment_signed for a channel that uses them."""
    if ch.phase in OPENING:
        return warn(ch, f"unexpected {type(message).__name__}")
    try:
        return _receive(ch, message, keys, policy)
    except NegotiationFailed as failure:
        return quiescence.abort(ch, str(failure))


def receive_while_stalled(
    ch: Channel, message: bolt2.UpdateAddHtlc | bolt2.UpdateFee, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """The commitment_signed that follows shows whether the peer has the splice. It may not know of its limits."""
    try:
        if isinstance(message, bolt2.UpdateFee):
            return normal.receive_update_fee(ch, message, policy)
        return normal.receive_add(ch, message, policy)
    except PeerFault as fault:
        return warn(ch, str(fault))


def _receive(
    ch: Channel, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    is_aborting = ch.quiescence is not None and ch.quiescence.is_aborting
    match message:
        case bolt2.CommitmentSigned():
            return _receive_commitment(ch, message, keys)
        case bolt2.StartBatch() if not quiescence.is_quiescent(ch):
            return batches.receive_start(ch, message)
        case bolt2.Stfu():
            return quiescence.receive_stfu(ch, message)
        case bolt2.TxAbort():
            return negotiation.receive_abort(ch, message)
        case bolt2.SpliceLocked():
            return locking.receive_locked(ch, message.splice_txid)
        case bolt2.TxSignatures() if not is_aborting or outcomes.awaited(ch):
            return signatures.receive_signatures(ch, message, keys)
        case _ if is_aborting:
            return ch, ()  # it crossed our tx_abort
        case bolt2.SpliceInit() | bolt2.TxInitRbf():
            return negotiation.receive_proposal(ch, message, keys, policy)
        case bolt2.SpliceAck() | bolt2.TxAckRbf():
            return negotiation.receive_ack(ch, message, keys, policy)
        case _ if isinstance(message, bolt2.TxConstruction):
            return negotiation.receive_construction(ch, message, keys)
        case _:
            return warn(ch, f"unexpected {type(message).__name__}")


def _receive_commitment(
    ch: Channel, message: bolt2.CommitmentSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    state, attempt = ch.quiescence, ch.splicing.attempt
    if state is None or ch.splicing.batch is not None:
        return batches.receive_commitment(ch, message, keys)
    if state.is_aborting and message.funding_txid != ch.funded.funding.txid:
        return ch, ()  # it crossed our tx_abort
    if attempt is not None and attempt.locktime is not None:
        return signatures.receive_commitment(ch, message, keys)
    if quiescence.is_quiescent(ch):
        return warn(ch, "commitment_signed on a quiescent channel")
    return batches.receive_commitment(ch, message, keys)


def proceed(ch: Channel, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """Send splice_locked, stfu or our proposal, if an event has made it due."""
    if ch.link is not PeerConnectivity.ONLINE or ch.phase not in UPDATING:
        return ch, ()
    ch, locks = locking.proceed(ch, policy)
    ch, effects = negotiation.proceed(ch, policy)
    return ch, locks + effects


def settle(before: Channel, after: Channel, effects: Effects, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """After any event: make an ended channel follow the chain, and report how its fundings have changed."""
    if (cleared := fundings.without_void_close(after)) is not after:
        after, effects = cleared, (StoreChannel(), *effects)
    if after.phase in ENDED:
        reason = f"the channel is {after.phase.value}"
        ended, dropped = quiescence.interrupted(after, reason, is_final=True)
        chosen = fundings.for_close(ended)
        is_switched = chosen.funding_outpoints[:1] != after.funding_outpoints[:1]
        published = rebroadcast_commitment(chosen, keys) if is_switched and chosen.spent is None else ()
        stored = (StoreChannel(),) if chosen is not ended else ()
        after, effects = chosen, (*stored, *effects, *dropped, *published)
    if (aborted := after.splicing.aborted) and aborted[
        0
    ].commitment_number < after.funded.remote_commit.number:
        after = replace(after, splicing=replace(after.splicing, aborted=()))  # revoked now
    if after.splicing is before.splicing:
        return after, effects
    if before.is_stalled and not after.is_stalled:
        after, decisions = normal.send_decisions(after)
        effects = (StoreChannel(), *effects, *map(SendMessage, decisions))
    if after.splicing == NEVER_SPLICED:  # back on the fast path, as after an abort
        after = replace(after, splicing=NEVER_SPLICED)
    was, now = before.funding_outpoints, after.funding_outpoints
    changes: list[Effect] = [] if set(was) == set(now) else [WatchFundings()]
    if was and now and was[0] != now[0] and before.splicing.index + after.splicing.index:
        changes.append(FundingChanged(fundings.current(before), fundings.current(after)))
    return after, (StoreChannel(), *changes, *effects) if changes else effects
