"""Fails a channel: forgets it if it is not funded yet, and force closes it otherwise."""

from msgspec.structs import replace

from node.channel import commitments, fundings
from node.channel.effects import (
    CommandReply,
    DisconnectPeer,
    Effect,
    Effects,
    ForceClosed,
    ForgetChannel,
    PublishTx,
    ReleaseFunding,
    SendMessage,
    StoreChannel,
)
from node.channel.model import ENDED, OPENING, Channel, ChannelLifecycle, PeerConnectivity
from node.channel.updates import forget_uncommitted
from node.crypto.derivation import ChannelKeys
from node.errors import FatalPeerFault, PeerFault
from node.wire import bolt1
from node.wire.ids import ChannelId

MAX_ERROR_SIZE = 256  # of errors that we send, and of a peer's error that we store
# LND sends these as `error` and keeps the channel, which works again on a new connection. Where it has closed after all,
# the chain tells us. Not among them: "unable to resume channel, recovery required", its request that we close.
TRANSIENT_ERRORS = frozenset(
    {
        b"internal error",  # a failed write, a shutdown under way, too much fee exposure
        b"invalid revocation",  # also when it cannot store a valid one
        b"invalid update",  # it drops what was not signed, and tries again
        b"remote error",  # its answer to any error that it receives
        b"link failed to shutdown",  # before 0.18: our shutdown met pending HTLCs
        b"unexpected protocol message",  # in its RBF cooperative close
    }
)


def fail(ch: Channel, keys: ChannelKeys, reason: str) -> tuple[Channel, Effects]:
    """Handle a protocol violation by the peer: forget the channel, send a warning, or force close."""
    if ch.phase in ENDED:
        return ch, ()
    if ch.phase in OPENING:
        return forget(ch, reason)
    if ch.phase is ChannelLifecycle.CLOSING:
        # bolt5.failing.mutual_close
        return warn(ch, reason)  # a mutual close is signed already, which beats our commitment
    if ch.is_broadcast_unsafe and not ch.restart.is_old_copy:
        return warn(ch, reason)  # the peer may be provoking us into broadcasting a revoked state
    return force_close(ch, keys, reason)


def reject(ch: Channel, keys: ChannelKeys, fault: PeerFault) -> tuple[Channel, Effects]:
    """Answer a message that breaks the protocol. It has changed nothing, and HTLC deadlines hold as for an absent peer."""
    is_open = ch.phase not in OPENING and ch.phase not in ENDED and not ch.is_pending_inbound
    if is_open and not isinstance(fault, FatalPeerFault):
        return warn(ch, str(fault), backs_off=True)
    return fail(ch, keys, str(fault))


def warn(ch: Channel, reason: str, *, backs_off: bool = False) -> tuple[Channel, Effects]:
    """Send a warning and disconnect, for a fault that a reconnection can repair."""
    warning = bolt1.Warning(ch.channel_id, reason.encode()[:MAX_ERROR_SIZE])
    return ch, (SendMessage(warning), DisconnectPeer(reason, backs_off))


def ignore(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Warn about an ill-timed message and drop it. If it was needed, the wait's timeout reconnects."""
    return ch, (SendMessage(bolt1.Warning(ch.channel_id, reason.encode()[:MAX_ERROR_SIZE])),)


def forget(ch: Channel, reason: str, *, tell: bool = True, told: str = "") -> tuple[Channel, Effects]:
    """Forget an unfunded channel. If given, `told` is sent to the peer instead of the reason."""
    effects: list[Effect] = [ForgetChannel()]
    if tell and ch.link is not PeerConnectivity.OFFLINE:
        effects.append(SendMessage(error(ch, told or reason)))
    if ch.phase in OPENING and ch.funding is not None and ch.funding.tx:
        effects.append(ReleaseFunding(ch.funding.tx))
    if ch.opening is not None and ch.opening.command_id is not None:
        effects.append(CommandReply(ch.opening.command_id, reason))
    return replace(ch, phase=ChannelLifecycle.FORGOTTEN, failure=reason), tuple(effects)


def force_close(ch: Channel, keys: ChannelKeys, reason: str, *, tell: bool = True) -> tuple[Channel, Effects]:
    """Broadcast our commitment, keeping all that is needed to sweep its outputs.

    A pending inbound channel is forgotten instead. If our commitment may be revoked, the close is deferred,
    or the peer is asked to close.
    """
    if ch.is_pending_inbound and not ch.restart.is_old_copy:
        # Nothing to close: an opener that lost our funding_signed, or never meant to fund, broadcasts
        # nothing.
        return forget(ch, reason, tell=tell)
    if ch.restart.is_old_copy:  # bolt5.failing.outdated
        return enter_data_loss(ch, reason)
    if ch.is_broadcast_unsafe:
        return replace(ch, restart=replace(ch.restart, deferred_close_reason=reason)), (StoreChannel(),)
    ch = fundings.for_close(ch)
    tx = commitments.published(ch, keys)  # bolt5.failing.publish
    after, dropped = mark_force_closed(ch, ChannelLifecycle.FORCE_CLOSED, reason)
    sends = (
        (SendMessage(error(ch, reason)),) if tell and ch.link is not PeerConnectivity.OFFLINE else ()
    )  # bolt1.error.our_use
    # bolt1.error.our_end
    return after, (StoreChannel(), *sends, PublishTx(tx, "commitment"), *dropped, ForceClosed(reason))


def rebroadcast_commitment(ch: Channel, keys: ChannelKeys) -> Effects:
    """Rebroadcast our commitment if the channel is force-closed and no close has confirmed."""
    is_closed = ch.spent is not None and ch.spent.height > 0
    if ch.phase is not ChannelLifecycle.FORCE_CLOSED or ch.is_broadcast_unsafe or is_closed:
        return ()
    if not ch.funded.local_commit.txid:  # the close was of an earlier funding, for which ours is revoked
        return ()
    return (PublishTx(commitments.published(ch, keys), "commitment"),)


def mark_force_closed(ch: Channel, phase: ChannelLifecycle, reason: str) -> tuple[Channel, Effects]:
    """Move the channel to a final phase and drop unsigned updates, which cannot reach the chain."""
    after, dropped = forget_uncommitted(ch)
    if ch.is_broadcast_unsafe:
        # keep offered HTLCs: they may have been signed after the database copy was made, and their preimages
        # may appear on chain
        after = replace(after, offered=ch.offered | after.offered, next_offered_id=ch.next_offered_id)
        dropped = ()
    return replace(after, phase=phase, failure=reason), dropped


def enter_data_loss(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Ask the peer to force close, since our own commitment is or may be revoked."""
    after, dropped = mark_force_closed(ch, ChannelLifecycle.DATA_LOSS, reason)
    return after, (StoreChannel(), SendMessage(error(ch, reason)), *dropped, ForceClosed(reason))


def error(ch: Channel, reason: str) -> bolt1.Error:
    return bolt1.Error(ch.channel_id, reason.encode()[:MAX_ERROR_SIZE])  # bolt1.error.our_temporary_id


def unknown_channel_error(channel_id: ChannelId, reason: str) -> bolt1.Error | bolt1.Warning:
    """The error for a channel id that we do not have. For the all-zero id, a warning."""
    # BOLT 1, error: an all-zero channel_id would fail every channel that we have with the peer
    kind = bolt1.Warning if channel_id == bolt1.ALL_CHANNELS else bolt1.Error
    return kind(channel_id, reason.encode()[:MAX_ERROR_SIZE])


def is_transient(ch: Channel, message: bolt1.Error) -> bool:
    """Whether the channel only has to wait for a new connection. Its HTLC deadlines hold meanwhile, as for any absent peer."""
    return message.data in TRANSIENT_ERRORS and ch.phase not in OPENING and ch.phase not in ENDED


def receive_error(ch: Channel, message: bolt1.Error, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """BOLT 1, error: the channel fails for the peer, so it does for us, unless the error is transient."""
    text = message.data[:MAX_ERROR_SIZE].decode("ascii", "replace")
    reason = "the peer sent an error: " + "".join(c if c.isprintable() else "?" for c in text)
    if ch.phase in ENDED or ch.phase is ChannelLifecycle.CLOSING or is_transient(ch, message):
        return ch, ()
    if ch.phase in OPENING:
        return forget(ch, reason, tell=False)
    if ch.is_broadcast_unsafe and not ch.restart.is_old_copy:
        # a pending channel waits too: the rescan after a start may still find its funding
        restart = replace(ch.restart, deferred_close_reason=reason)
        return replace(ch, restart=restart, has_peer_error=True), (StoreChannel(),)
    return force_close(ch, keys, reason, tell=False)
