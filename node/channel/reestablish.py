"""Disconnection, channel_reestablish, retransmission and data loss protection (BOLT 2)."""

from msgspec.structs import replace

from node.channel import commitments, deadlines, fundings
from node.channel.closing.model import reconnected
from node.channel.closing.shutdown import shutdown_message, skip_unsigned_fee_update
from node.channel.effects import DataLossDetected, Effect, Effects, SendMessage, StoreChannel
from node.channel.failing import enter_data_loss, error, force_close, forget
from node.channel.model import ENDED, OPENING, Channel, ChannelLifecycle, PeerConnectivity, UpdateState
from node.channel.normal import add_message, removal_message, send_decisions
from node.channel.parameters import ChannelAcceptanceLimits, NegotiatedFeatures
from node.channel.ready import ready_message, resend_signatures
from node.channel.signing import batch_of, revocation, signed
from node.channel.splicing import locking, outcomes, quiescence, reconnection
from node.channel.updates import forget_uncommitted
from node.crypto.derivation import ChannelKeys, per_commitment_point, per_commitment_secret
from node.crypto.shachain import FIRST_INDEX
from node.errors import FatalPeerFault
from node.wire.bolt2 import ChannelReestablish, CommitmentSigned, UpdateFee
from node.wire.codec import Message


def disconnected(ch: Channel) -> tuple[Channel, Effects]:
    """Roll back unsigned updates. An unfunded channel is forgotten."""
    if ch.phase in OPENING:  # bolt2.open_channel.again
        return forget(ch, "the connection was lost", tell=False)
    if ch.phase in ENDED:
        return replace(ch, link=PeerConnectivity.OFFLINE), ()
    if ch.quiescence is not None or ch.splicing.batch is not None:
        ch, given_up = quiescence.interrupted(ch, "the connection was lost")
        after, dropped = disconnected(ch)
        return after, (StoreChannel(), *given_up, *dropped)
    announcement = replace(ch.announcement, sent=False, early_signatures=None)
    silent = replace(
        ch,
        link=PeerConnectivity.OFFLINE,
        announcement=announcement,
        echoed_aborts=0,
        awaits_retransmission=False,
    )
    if ch.is_broadcast_unsafe and _has_unsigned(ch):
        return silent, ()  # the HTLC may have been signed after the copy was made: only the peer knows
    after, dropped = forget_uncommitted(silent)
    if after.closing is not None:
        phase = ChannelLifecycle.SHUTTING_DOWN if after.phase is ChannelLifecycle.NEGOTIATING else after.phase
        after = replace(after, phase=phase, closing=reconnected(after.closing))
    # a restart derives the same state from the stored one, so idle channels need not be written
    return after, dropped if after == silent else (StoreChannel(), *dropped)


def _mark_state_confirmed(ch: Channel) -> Channel:
    """The peer's channel_reestablish agrees with our state."""
    return replace(ch, restart=replace(ch.restart, is_old_copy=False, grace_until_height=0))


def _has_unsigned(ch: Channel) -> bool:
    return any(htlc.state is UpdateState.ADD_SENT for htlc in ch.offered.values())


def drop_unsigned(ch: Channel) -> tuple[Channel, Effects]:
    """Drop unsigned HTLCs kept for channel_reestablish, once the wait after a start is over."""
    if not ch.awaits_reestablish or ch.is_broadcast_unsafe or not _has_unsigned(ch):
        return ch, ()
    after, effects = disconnected(ch)
    return replace(after, link=ch.link), effects


def restored(ch: Channel) -> tuple[Channel, Effects]:
    """Mark a restored channel, so that nothing is broadcast until the peer confirms its state."""
    if ch.phase is ChannelLifecycle.FORCE_CLOSED and ch.awaits_reestablish:
        # the peer never came back, and the commitment that we broadcast may be revoked
        return _mark_outdated(ch)
    if ch.phase in ENDED or ch.phase in OPENING or ch.phase is ChannelLifecycle.CLOSING:
        return ch, ()
    after = replace(ch, restart=replace(ch.restart, is_old_copy=True))
    if ch.link is not PeerConnectivity.HELD:
        return after, (StoreChannel(),)
    after, dropped = disconnected(after)  # an adopted session has no channel_reestablish
    return after, (StoreChannel(), *dropped)


def outdated(ch: Channel) -> tuple[Channel, Effects]:
    """Handle proof, from the peer or the chain, that our stored state is outdated."""
    after, effects = _mark_outdated(ch)
    return after, (*effects, DataLossDetected(was_known=ch.restart.is_old_copy))


def _mark_outdated(ch: Channel) -> tuple[Channel, Effects]:
    after = replace(ch, restart=replace(ch.restart, is_old_copy=True))
    if ch.phase is ChannelLifecycle.DATA_LOSS or (ch.spent is not None and ch.spent.height):
        return after, (StoreChannel(),)
    return enter_data_loss(after, "our channel state is old: please close the channel")


def started(ch: Channel, height: int) -> tuple[Channel, Effects]:
    """Begin the wait for channel_reestablish: a machine snapshot may have rolled the database back."""
    if ch.dual is not None:  # the caller is gone
        ch = replace(ch, dual=replace(ch.dual, command_id=None))
    if ch.phase in ENDED or ch.phase in OPENING:
        return ch, ()
    if (
        ch.splicing.candidates
        and (after := outcomes.restarted(replace(ch, height=height))).splicing != ch.splicing
    ):
        return started(after, height)[0], (StoreChannel(),)
    if height < ch.restart.grace_until_height:  # many restarts must not add up, or an HTLC is lost meanwhile
        return replace(ch, height=height), ()
    restart = replace(ch.restart, grace_until_height=height + deadlines.DOUBT_BLOCKS)
    after = replace(ch, height=height, restart=restart)
    return after, (StoreChannel(),) if ch.offered or ch.received else ()


def connected(
    ch: Channel, features: NegotiatedFeatures, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Send channel_reestablish, before any other message about the channel."""
    if ch.phase is ChannelLifecycle.DATA_LOSS and ch.spent is None:
        # some peers force close on these commitment numbers, others on the error that answers their
        # reestablish
        return replace(ch, link=PeerConnectivity.ONLINE), (SendMessage(_data_loss_reestablish(ch, keys)),)
    if ch.phase in ENDED:
        # A peer that does not know of the close sends channel_reestablish, and gets our error in reply. Core
        # Lightning, once it knows, disconnects at any message about the channel, which takes our other
        # channels with it offline.
        return replace(ch, link=PeerConnectivity.ONLINE), ()  # bolt2.channel_reestablish.failed
    if ch.link is not PeerConnectivity.OFFLINE:
        ch, effects = disconnected(ch)
    else:
        effects = ()
    if ch.phase is ChannelLifecycle.FORGOTTEN:  # an open does not outlive its connection
        return ch, effects
    if ch.phase is ChannelLifecycle.CLOSING and ch.spent is not None and ch.spent.height:
        return ch, effects  # nothing is left to agree on, and Core Lightning would hang up as above
    # bolt2.channel_reestablish.go_on, bolt2.channel_reestablish.our_turn
    after = replace(ch, link=PeerConnectivity.SYNCING, features=features)
    if ch.has_peer_error and not ch.restart.is_old_copy:
        return after, effects  # Core Lightning would hang up as above. The peer's own message still counts.
    if after.splicing.candidates and features.splice:
        after, effects = locking.with_own_lock(after, policy), (StoreChannel(), *effects)
    return after, (*effects, SendMessage(_message(after, keys)))


def held(ch: Channel) -> tuple[Channel, Effects]:
    """Pause an idle channel until the peer's session is adopted or ends. Disconnect a busy one."""
    return (replace(ch, link=PeerConnectivity.HELD), ()) if ch.is_quiet else disconnected(ch)


def adopted(ch: Channel) -> tuple[Channel, Effects]:
    """Continue the same message stream, and send the HTLC resolutions made in the meantime."""
    assert ch.link is PeerConnectivity.HELD, "only what was held is adopted"
    assert ch.phase in ENDED or not ch.restart.is_old_copy, "of an older copy nothing is held"
    if ch.phase in ENDED:
        return _resend_error(ch)
    restart = replace(ch.restart, grace_until_height=0)
    after, decisions = send_decisions(replace(ch, link=PeerConnectivity.ONLINE, restart=restart))
    sends = tuple(SendMessage(message) for message in decisions)
    return after, (StoreChannel(), *sends) if sends else ()


def _resend_error(ch: Channel) -> tuple[Channel, Effects]:
    """Send our error again, unless the peer has seen the close confirm."""
    ch = replace(ch, link=PeerConnectivity.ONLINE)
    # some peers disconnect at an error about a channel that they know to be spent
    is_known = not ch.failure or (ch.spent is not None and ch.spent.height > 0)
    return ch, () if is_known else (SendMessage(error(ch, ch.failure)),)


def _data_loss_reestablish(ch: Channel, keys: ChannelKeys) -> ChannelReestablish:
    """A channel_reestablish with next_commitment_number 0, on which the peer must force close (BOLT 2)."""
    return ChannelReestablish(
        ch.channel_id,
        next_commitment_number=0,
        next_revocation_number=0,
        your_last_per_commitment_secret=bytes(32),
        my_current_per_commitment_point=per_commitment_point(keys.commitment_seed, 0),
    )


def _message(ch: Channel, keys: ChannelKeys) -> ChannelReestablish:
    revoked = ch.funded.remote_commit.number
    secret = ch.revocations.shachain.lookup(FIRST_INDEX - (revoked - 1)) if revoked else bytes(32)
    assert secret is not None, "every secret received is kept"
    return ChannelReestablish(
        ch.channel_id,
        next_commitment_number=ch.funded.local_commit.number
        + 1,  # bolt2.channel_reestablish.our_next_commitment
        next_revocation_number=revoked,  # bolt2.channel_reestablish.our_next_revocation
        your_last_per_commitment_secret=secret,  # bolt2.channel_reestablish.our_last_secret
        # bolt2.channel_reestablish.our_point
        my_current_per_commitment_point=per_commitment_point(
            keys.commitment_seed, ch.funded.local_commit.number
        ),
        next_funding=reconnection.next_funding(ch),
        my_current_funding_locked=reconnection.funding_locked(ch),
    )


def receive_reestablish(
    ch: Channel, message: ChannelReestablish, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Retransmit what the peer missed, in the original order, and then new HTLC resolutions."""
    if _proves_our_loss(ch, message, keys):
        return outdated(ch)  # bolt2.channel_reestablish.late
    message = reconnection.normalised(ch, message)
    # bolt2.channel_reestablish.no_commitment
    if not message.next_commitment_number:
        if ch.phase is ChannelLifecycle.CLOSING:  # LDK forgets a channel as soon as its close is signed
            return disconnected(ch)
        return force_close(ch, keys, "the peer has lost all data of this channel")
    resend_revocation = _lacks_revocation(ch, message, keys)
    # Core Lightning would disconnect at a retransmitted signature for that fee update, on every connection
    resend_signature = _lacks_signature(ch, message) and not ch.skips_fee_update
    if ch.restart.deferred_close_reason:
        return force_close(_mark_state_confirmed(ch), keys, ch.restart.deferred_close_reason)
    was_kept = ch.restart.is_old_copy or _has_unsigned(ch)
    # the peer confirms the copy, so what is unsigned in it was never signed
    ch, dropped = disconnected(_mark_state_confirmed(ch)) if was_kept else (ch, ())
    is_first = message.next_commitment_number == 1 and ch.funded.local_commit.number == 0
    resend_ready = ch.ready.sent and is_first and not reconnection.is_about_splice(ch, message)
    ch, spliced = reconnection.resume(ch, message, keys)
    signatures = _signed_again(ch, keys) if resend_signature else []
    revocations: list[Message] = [revocation(ch, keys)] if resend_revocation else []
    # bolt2.channel_reestablish.order
    messages = signatures + revocations if ch.revoked_last else revocations + signatures
    # bolt2.channel_reestablish.our_ready
    if resend_ready:
        messages = [ready_message(ch, keys), *messages]
    if ch.closing is not None and ch.closing.shutdown_sent:
        messages.append(shutdown_message(ch))  # bolt2.channel_reestablish.shutdown
    ch = skip_unsigned_fee_update(ch)
    after, decisions = send_decisions(replace(_mark_state_confirmed(ch), link=PeerConnectivity.ONLINE))
    effects: list[Effect] = [*spliced, *(SendMessage(sent) for sent in messages + decisions)]
    if reconnection.wants_announcement(after, message):  # bolt2.channel_reestablish.announcement
        after, announced = resend_signatures(after, keys)
        effects += announced
    return after, (StoreChannel(), *effects, *dropped) if decisions or was_kept else tuple(effects)


def receive_late_reestablish(
    ch: Channel, message: ChannelReestablish, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Answer for a failed channel with our error, unless the message proves our data loss."""
    if (
        ch.phase is ChannelLifecycle.FORCE_CLOSED
        and not ch.restart.is_old_copy
        and _proves_our_loss(ch, message, keys)
    ):
        return outdated(ch)
    return ch, (SendMessage(error(ch, ch.failure)),)


def _proves_our_loss(ch: Channel, message: ChannelReestablish, keys: ChannelKeys) -> bool:
    """Whether the peer has a per-commitment secret that we have not revealed, as far as we know.

    Commitment numbers alone prove nothing, since a peer can send any.
    """
    number = message.next_revocation_number
    if not ch.funded.local_commit.number < number <= FIRST_INDEX:
        return False
    secret = per_commitment_secret(keys.commitment_seed, number - 1)
    return message.your_last_per_commitment_secret == secret


def _lacks_revocation(ch: Channel, message: ChannelReestablish, keys: ChannelKeys) -> bool:
    """Whether our last revoke_and_ack was lost. Raises PeerFault for impossible values."""
    sent, received = ch.funded.local_commit.number, message.next_revocation_number
    if received not in {sent, sent - 1}:  # bolt2.channel_reestablish.next_revocation
        raise FatalPeerFault(f"next_revocation_number is {received} where we have revoked {sent}")
    expected = per_commitment_secret(keys.commitment_seed, received - 1) if received else bytes(32)
    if message.your_last_per_commitment_secret != expected:  # bolt2.channel_reestablish.last_secret
        raise FatalPeerFault("your_last_per_commitment_secret is not ours")
    return received == sent - 1  # bolt2.channel_reestablish.revoke_again


def _lacks_signature(ch: Channel, message: ChannelReestablish) -> bool:
    """Whether our last commitment_signed was lost. Raises PeerFault for an impossible number."""
    sent, expected = ch.remote_next or ch.funded.remote_commit, message.next_commitment_number
    if expected == sent.number + 1:
        return False
    if expected == sent.number and ch.remote_next is not None:  # bolt2.channel_reestablish.sign_again
        return True
    # bolt2.channel_reestablish.next_commitment
    raise FatalPeerFault(f"next_commitment_number is {expected} where we have signed {sent.number}")


def _signed_again(ch: Channel, keys: ChannelKeys) -> list[Message]:
    """The updates that our lost commitment_signed covered, and the same signature once more.

    Removals and the fee rate come first: whatever was affordable together is so in this order too.
    """
    removed = [h for h in ch.received.values() if h.state is UpdateState.REMOVE_SIGNED]
    added = [h for h in ch.offered.values() if h.state is UpdateState.ADD_SIGNED]
    messages: list[Message] = [removal_message(ch, htlc) for htlc in removed]
    if ch.is_opener and UpdateState.ADD_SIGNED in ch.feerates:
        messages.append(UpdateFee(ch.channel_id, ch.feerates[UpdateState.ADD_SIGNED]))
    messages += [add_message(ch, htlc) for htlc in added]
    return messages + batch_of([_signature_again(each, keys) for each in (ch, *fundings.on_candidates(ch))])


def _signature_again(ch: Channel, keys: ChannelKeys) -> CommitmentSigned:
    assert ch.remote_next is not None, "there is a signature to repeat"
    commitment = commitments.remote_next_commitment(ch, ch.remote_next)
    return signed(ch, keys, commitment, ch.revocations.next_point)
