"""Quiescence (BOLT 2, stfu): both sides stop sending updates, until a splice is signed or given up."""

from msgspec.structs import replace

from node.channel import normal
from node.channel.effects import (
    CommandReply,
    Effect,
    Effects,
    ReleaseContribution,
    SendMessage,
    SpliceAborted,
    StoreChannel,
)
from node.channel.failing import warn
from node.channel.interactive.model import abort_message
from node.channel.model import UPDATING, AbortedSplice, Channel, Quiescence, UpdateState
from node.wire import bolt2


def has_own_updates(ch: Channel) -> bool:
    """Whether an update of ours is missing from either commitment."""
    return (
        any(htlc.state < UpdateState.COMMITTED for htlc in ch.offered.values())
        or any(htlc.state > UpdateState.COMMITTED for htlc in ch.received.values())
        or (ch.is_opener and len(ch.feerates) > 1)
    )


def has_updates(ch: Channel) -> bool:
    htlcs = (*ch.offered.values(), *ch.received.values())
    return (
        ch.remote_next is not None
        or len(ch.feerates) > 1
        or any(htlc.state is not UpdateState.COMMITTED for htlc in htlcs)
    )


def is_quiescent(ch: Channel) -> bool:
    state = ch.quiescence
    return state is not None and state.sent and state.received and not has_updates(ch)


def may_last(ch: Channel) -> bool:
    """Whether the peer leads a negotiation that holds up no HTLC. Its user may be signing by hand."""
    state = ch.quiescence
    is_peers = state is not None and not state.is_initiator and not state.is_aborting
    return is_peers and is_quiescent(ch) and not (ch.offered or ch.received)  # bolt2.stfu.timeout


def prolonged(ch: Channel) -> tuple[Channel, Effects]:
    if ch.quiescence is None or ch.quiescence.is_prolonged:
        return ch, ()
    return replace(ch, quiescence=replace(ch.quiescence, is_prolonged=True)), (StoreChannel(),)


def send_stfu(ch: Channel) -> tuple[Channel, Effects]:
    """Send stfu if it is due and our updates are committed."""
    state = ch.quiescence
    # bolt2.stfu.our_once, bolt2.stfu.our_updates, bolt2.stfu.reply
    if state is None or state.sent or (has_own_updates(ch) if state.is_initiator else has_updates(ch)):
        return ch, ()
    message = bolt2.Stfu(ch.channel_id, int(state.is_initiator))  # bolt2.stfu.our_initiator
    return replace(ch, quiescence=replace(state, sent=True)), (StoreChannel(), SendMessage(message))


def receive_stfu(ch: Channel, message: bolt2.Stfu) -> tuple[Channel, Effects]:
    state = ch.quiescence or Quiescence()
    if not ch.features.quiesce:
        return warn(ch, "stfu without option_quiesce")
    is_ready = ch.phase in UPDATING and ch.ready.sent and ch.ready.received
    if not is_ready or (ch.closing is not None and ch.closing.shutdown_sent):
        return warn(ch, f"stfu while {ch.phase.value}")
    if state.received or state.is_aborting or not (message.initiator or state.sent):
        return warn(ch, "unexpected stfu")
    effects: Effects = ()
    # bolt2.stfu.tie
    if state.is_initiator and message.initiator and not (state.sent and ch.is_opener):
        ch, effects = drop_attempt(ch, "the peer began a negotiation at the same time; try again")
        state = Quiescence(sent=state.sent)
    return replace(ch, quiescence=replace(state, received=True)), (StoreChannel(), *effects)


def end(ch: Channel) -> tuple[Channel, Effects]:
    """Resume updates, with the fulfills and failures that have waited."""
    ch, replies = answer(ch)
    after, messages = normal.send_decisions(replace(ch, quiescence=None, echoed_aborts=0))
    return after, (StoreChannel(), *map(SendMessage, messages), *replies)


def answer(ch: Channel, error: str | None = None) -> tuple[Channel, Effects]:
    """Reply to the command that began this quiescence, if it still waits."""
    state = ch.quiescence
    if state is None or state.command_id is None:
        return ch, ()
    reply = CommandReply(state.command_id, error, None if error else state.splice_txid)
    return replace(ch, quiescence=replace(state, command_id=None)), (reply,)


def drop_attempt(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Forget the attempt, if there is one. We have not signed its transaction, so it can never confirm."""
    attempt = ch.splicing.attempt
    if attempt is None:
        return ch, ()
    effects: list[Effect] = [StoreChannel(), SpliceAborted(reason)]
    if attempt.contribution.inputs:
        effects.append(ReleaseContribution(attempt.signing.tx.txid if attempt.signing else b""))
    aborted = ch.splicing.aborted
    if attempt.is_committed and attempt.signing is not None:
        signed = AbortedSplice(ch.funded.remote_commit.number, attempt.signing.tx.txid, attempt.amount_sat)
        aborted += () if signed in aborted else (signed,)
    after, replies = answer(replace(ch, splicing=replace(ch.splicing, attempt=None, aborted=aborted)), reason)
    return after, (*effects, *replies)


def abort(ch: Channel, reason: str, *, told: str = "") -> tuple[Channel, Effects]:
    """Send tx_abort, and stay quiescent until its echo. If given, `told` is sent instead of the reason."""
    has_attempt = ch.splicing.attempt is not None
    ch, effects = drop_attempt(ch, reason)
    state = replace(ch.quiescence or Quiescence(), sent=True, is_aborting=True)
    message = SendMessage(abort_message(ch.channel_id, told or reason))
    logged = () if has_attempt else (SpliceAborted(reason),)
    return replace(ch, quiescence=state), (StoreChannel(), message, *logged, *effects)


def interrupted(ch: Channel, reason: str, *, is_final: bool = False) -> tuple[Channel, Effects]:
    """End quiescence without a message. An attempt that the peer may have signed is kept, unless `is_final`."""
    attempt, effects = ch.splicing.attempt, Effects()
    if attempt is not None and (is_final or not attempt.is_committed):
        ch, effects = drop_attempt(ch, reason)
    ch, replies = answer(ch)
    splicing = ch.splicing if ch.splicing.batch is None else replace(ch.splicing, batch=None)
    return replace(ch, quiescence=None, splicing=splicing), effects + replies  # bolt2.stfu.disconnection
