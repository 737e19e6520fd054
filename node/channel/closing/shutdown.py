"""The shutdown exchange (BOLT 2), and the start of fee negotiation once no HTLCs remain."""

from msgspec.structs import replace

from node.bitcoin.scripts import is_standard_shutdown_script
from node.channel import events, feerates
from node.channel.closing.legacy import begin_legacy, receive_closing_signed
from node.channel.closing.model import MutualCloseState, reconnected
from node.channel.closing.simple import MAX_CLOSES, begin_simple, receive_closing_complete
from node.channel.effects import CommandReply, DisconnectPeer, Effects, SendMessage, StoreChannel
from node.channel.failing import force_close, ignore, warn
from node.channel.model import Channel, ChannelLifecycle, PeerConnectivity, UpdateState
from node.channel.parameters import ChannelAcceptanceLimits
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault, Refused
from node.wire import bolt2

CLOSABLE = frozenset(
    {ChannelLifecycle.FUNDING_CONFIRMED, ChannelLifecycle.NORMAL, ChannelLifecycle.SHUTTING_DOWN}
)
NEGOTIABLE = frozenset(
    {ChannelLifecycle.SHUTTING_DOWN, ChannelLifecycle.NEGOTIATING, ChannelLifecycle.CLOSING}
)
RAISE_BLOCKS = 6  # what a fee estimate aims at: a close that waits longer pays too little
ANSWER_BLOCKS = 3  # after so many, a closing_complete is offered again; Eclair would refuse it sooner


def shutdown(ch: Channel, event: events.StartMutualClose, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Start a mutual close, or raise the fee of one that is under way."""
    # a fee bump keeps the same script
    agreed = b"" if ch.closing is None else ch.closing.local_script
    script = event.script or agreed or ch.shutdown_script
    _check_own_script(ch, script)
    if ch.phase in {ChannelLifecycle.NEGOTIATING, ChannelLifecycle.CLOSING}:
        return _pay_more(ch, event, script, keys)
    if ch.phase not in CLOSABLE:  # bolt2.shutdown.our_time
        raise Refused(f"the channel is {ch.phase.value}")
    if _is_splicing(ch):
        raise Refused("a splice of the channel is pending; close it once that is locked, or force close")
    if ch.closing is not None and ch.closing.shutdown_sent:
        raise Refused("the channel is shutting down already")
    remote_script = ch.closing.remote_script if ch.closing else b""
    received = ch.closing is not None and ch.closing.shutdown_received
    is_ours = ch.closing is None or ch.closing.is_ours
    closing = MutualCloseState(
        event.feerates, script, remote_script=remote_script, shutdown_received=received, is_ours=is_ours
    )
    after = replace(ch, phase=ChannelLifecycle.SHUTTING_DOWN, closing=closing)
    return after, (StoreChannel(), CommandReply(event.command_id))


def _is_splicing(ch: Channel) -> bool:
    return ch.quiescence is not None or ch.has_pending_splice  # bolt2.shutdown.our_splice


def _check_own_script(ch: Channel, script: bytes) -> None:
    features = ch.features
    # bolt2.shutdown.our_script
    if not is_standard_shutdown_script(script, features.shutdown_anysegwit, features.simple_close):
        raise Refused("the peer would not accept this script")
    if ch.local.upfront_shutdown_script not in (b"", script):  # bolt2.shutdown.our_promise
        raise Refused("another script was promised when the channel was opened")


def _pay_more(
    ch: Channel, event: events.StartMutualClose, script: bytes, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    assert ch.closing is not None, "a negotiation has begun"
    if ch.phase is ChannelLifecycle.NEGOTIATING and not ch.features.simple_close:
        if event.feerates == ch.closing.feerates:  # as when the command has crossed the peer's shutdown
            return ch, (CommandReply(event.command_id),)
        # BOLT 2: closing_signed negotiation restarts on each reconnection, with the same scripts
        after = replace(ch, closing=replace(ch.closing, feerates=event.feerates, began_height=ch.height))
        return after, (
            StoreChannel(),
            DisconnectPeer("to agree on another closing fee"),
            CommandReply(event.command_id),
        )
    if not ch.features.simple_close or ch.link is not PeerConnectivity.ONLINE or not ch.closing.started:
        raise Refused("the close cannot be renegotiated now")
    if _awaits_closing_sig(ch) or (ch.closing.offer is not None and script != ch.closing.local_script):
        raise Refused("the peer has not answered our last closing_complete")
    closing = replace(ch.closing, feerates=event.feerates, local_script=script, began_height=ch.height)
    after, effects = _offer_again(replace(ch, closing=closing), keys)
    return after, (*effects, CommandReply(event.command_id))


def _awaits_closing_sig(ch: Channel) -> bool:
    offer = None if ch.closing is None else ch.closing.offer
    return offer is not None and ch.height <= offer.locktime + ANSWER_BLOCKS


def _offer_again(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send closing_complete at the new feerate; on the next connection, if the last one is unanswered."""
    assert ch.closing is not None, "a negotiation has begun"
    if ch.closing.offer is None:  # bolt2.closing_complete.our_next
        return begin_simple(ch, keys)
    return ch, (StoreChannel(), DisconnectPeer("to agree on another closing fee"))


def bump_or_force_close(
    ch: Channel, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """At a new block, RBF an unconfirmed mutual close, and force close if it takes too long."""
    closing = ch.closing
    assert closing is not None, "there is a close that both signed"
    if not closing.agreed_height:  # signed under a release that did not store the height
        return replace(ch, closing=replace(closing, agreed_height=ch.height)), (StoreChannel(),)
    if ch.height >= closing.agreed_height + policy.close_patience_blocks:
        return force_close(ch, keys, "no block took the mutual close")
    fee_range = closing.feerates
    wanted_per_kw = min(feerates.for_close(ch, policy).preferred_per_kw, fee_range.max_per_kw)
    can_raise = (
        ch.features.simple_close
        and ch.link is PeerConnectivity.ONLINE
        and closing.started
        and not _awaits_closing_sig(ch)
    )
    since = max(closing.agreed_height, closing.raised_height)
    if (
        not can_raise
        or ch.height < since + RAISE_BLOCKS
        or wanted_per_kw * 4 < fee_range.preferred_per_kw * 5
    ):
        return ch, ()
    raised = replace(
        closing, feerates=replace(fee_range, preferred_per_kw=wanted_per_kw), raised_height=ch.height
    )
    return _offer_again(replace(ch, closing=raised), keys)


def negotiation_timeout_reason(ch: Channel, policy: ChannelAcceptanceLimits) -> str:
    """The reason to force close if fee negotiation has lasted too long; otherwise empty."""
    if ch.phase is not ChannelLifecycle.NEGOTIATING or ch.closing is None or not ch.closing.began_height:
        return ""
    if not ch.depth:  # nothing could be mined yet
        return ""
    # bolt2.closing_signed.our_patience
    is_over = ch.height >= ch.closing.began_height + policy.close_patience_blocks
    return "the peer has agreed to no closing transaction" if is_over else ""


def receive_shutdown(
    ch: Channel, message: bolt2.Shutdown, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    if ch.phase not in CLOSABLE | NEGOTIABLE:  # bolt2.shutdown.time
        raise PeerFault(f"shutdown while {ch.phase.value}")
    features, script = ch.features, message.scriptpubkey
    # bolt2.shutdown.script
    if not is_standard_shutdown_script(script, features.shutdown_anysegwit, features.simple_close):
        return warn(ch, "the shutdown script has no standard form")
    if ch.remote.upfront_shutdown_script not in (b"", script):  # bolt2.shutdown.promise
        return warn(ch, "the shutdown script is not the one promised")
    closing = ch.closing or MutualCloseState(
        feerates.for_close(ch, policy), _own_script(ch, policy), is_ours=False
    )
    after = replace(
        ch,
        phase=ch.phase if ch.phase in NEGOTIABLE else ChannelLifecycle.SHUTTING_DOWN,
        closing=replace(closing, remote_script=script, shutdown_received=True),
    )
    return after, (StoreChannel(),)


def suspend_negotiation(ch: Channel) -> Channel:
    """Before an update of the peer: LDK retransmits its shutdown ahead of updates that it had signed earlier.

    An HTLC is then failed back, so a close that we have signed meanwhile has the right balances.
    """
    if ch.closing is None or ch.phase is not ChannelLifecycle.NEGOTIATING or ch.skips_fee_update:
        return ch
    closing = replace(reconnected(ch.closing), shutdown_received=True)
    return replace(ch, phase=ChannelLifecycle.SHUTTING_DOWN, closing=closing)


def _own_script(ch: Channel, policy: ChannelAcceptanceLimits) -> bytes:
    """Our shutdown script. Empty while there is no wallet, and our shutdown then waits for one."""
    if ch.local.upfront_shutdown_script or policy.shutdown_script is None:
        return ch.local.upfront_shutdown_script
    return policy.shutdown_script or ch.shutdown_script


def proceed(ch: Channel, keys: ChannelKeys, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """Take the next step of a close that only waited for updates to clear."""
    if ch.closing is None or ch.link is not PeerConnectivity.ONLINE or ch.phase not in NEGOTIABLE:
        return ch, ()
    if not ch.closing.local_script:
        if not (script := _own_script(ch, policy)):
            return ch, ()
        return proceed(replace(ch, closing=replace(ch.closing, local_script=script)), keys, policy)
    effects: Effects = ()
    # bolt2.shutdown.our_pending, bolt2.shutdown.our_once, bolt2.shutdown.reply
    if not ch.closing.shutdown_sent and not _has_unsigned_updates(ch) and not _is_splicing(ch):
        ch, effects = replace(ch, closing=replace(ch.closing, shutdown_sent=True)), (StoreChannel(),)
        effects += (SendMessage(shutdown_message(ch)),)
    closing = ch.closing
    assert closing is not None, "it was there above"
    is_agreed = closing.shutdown_sent and closing.shutdown_received
    if closing.started or ch.awaits_retransmission or not (is_agreed and is_clear(ch)):
        return ch, effects
    phase = ChannelLifecycle.NEGOTIATING if ch.phase is ChannelLifecycle.SHUTTING_DOWN else ch.phase
    began_height = closing.began_height or ch.height
    ch = replace(ch, phase=phase, closing=replace(closing, started=True, began_height=began_height))
    if len(closing.txs) >= MAX_CLOSES:  # or the peer would get one more with each connection
        return ch, effects
    # bolt2.closing_complete.our_turn, bolt2.closing_signed.our_turn, bolt1.messages.our_even
    after, more = (begin_simple if ch.features.simple_close else begin_legacy)(ch, keys)
    return after, effects + more


def receive_offer(
    ch: Channel,
    message: bolt2.ClosingSigned | bolt2.ClosingComplete,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel, Effects]:
    """Handle closing_signed or closing_complete, which may come before we begin to negotiate."""
    is_simple = isinstance(message, bolt2.ClosingComplete)
    name = "closing_complete" if is_simple else "closing_signed"
    if ch.closing is None or ch.features.simple_close is not is_simple:
        raise PeerFault(f"unexpected {name}")
    begun: Effects = ()
    if not ch.closing.started:  # bolt2.closing_signed.early
        if not _has_final_outputs(ch):
            return ignore(ch, f"{name} before both sides' shutdown, or with HTLCs pending")
        # BOLT 2 lets a peer retransmit this in place of its shutdown.
        # Core Lightning sends it without waiting for our signature of its update_fee.
        skips = ch.skips_fee_update or not is_clear(ch)
        closing = replace(ch.closing, shutdown_received=True, skips_fee_update=skips)
        ch, begun = proceed(replace(ch, closing=closing, awaits_retransmission=False), keys, policy)
    if isinstance(message, bolt2.ClosingComplete):
        after, effects = receive_closing_complete(ch, message, keys)
    else:
        after, effects = receive_closing_signed(ch, message, keys)
    return after, begun + effects


def skip_unsigned_fee_update(ch: Channel) -> Channel:
    """At a reconnection: stop waiting for the peer to sign our update_fee, and make the first closing_signed.

    Core Lightning signs nothing after its shutdown. Other peers do, and may ignore an offer that comes before that.
    """
    if ch.closing is None or ch.features.simple_close or not _has_final_outputs(ch):
        return ch
    if ch.is_opener and ch.remote_next is None and UpdateState.ADD_REVOKED in ch.feerates:
        return replace(ch, closing=replace(ch.closing, skips_fee_update=True))
    return ch


def _has_final_outputs(ch: Channel) -> bool:
    """Whether the scripts and balances of the close are known. The commitment's feerate changes neither."""
    closing = ch.closing
    has_scripts = closing is not None and closing.shutdown_sent and bool(closing.remote_script)
    return has_scripts and not ch.offered and not ch.received


def shutdown_message(ch: Channel) -> bolt2.Shutdown:
    assert ch.closing is not None, "there is a close to announce"
    return bolt2.Shutdown(ch.channel_id, ch.closing.local_script)


def _has_unsigned_updates(ch: Channel) -> bool:
    """Whether we have unsigned updates, which must be signed before our shutdown (BOLT 2)."""
    return (
        any(htlc.state is UpdateState.ADD_SENT for htlc in ch.offered.values())
        or any(htlc.state is UpdateState.REMOVE_SENT for htlc in ch.received.values())
        or (ch.is_opener and UpdateState.ADD_SENT in ch.feerates)
    )


def is_clear(ch: Channel) -> bool:
    """Whether no HTLC remains, no revocation is owed, and every fee update is committed or skipped."""
    if ch.offered or ch.received:
        return False
    return ch.skips_fee_update or (ch.remote_next is None and len(ch.feerates) == 1)
