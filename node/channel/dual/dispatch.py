"""Where `step` enters dual funding. It takes the events that are its own, and adds to the handling of others."""

from collections.abc import Callable

from msgspec.structs import replace

from node.channel import events
from node.channel.dual import attempts, on_chain, opening, rbf, reconnection
from node.channel.dual.model import DualFunding
from node.channel.effects import Effects, ReleaseContribution, StoreChannel
from node.channel.failing import forget, ignore
from node.channel.interactive import signatures
from node.channel.interactive.model import Contribution, NegotiationFailed
from node.channel.model import ENDED, OPENING, Channel, ChannelLifecycle, PeerConnectivity
from node.channel.parameters import ChannelAcceptanceLimits
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault
from node.wire import bolt1, bolt2
from node.wire.codec import Message

NOT_FUNDED = "we cannot fund this now"  # the peer must not learn of our balance

Result = tuple[Channel, Effects]
Step = Callable[[Channel, events.ChannelInput], Result]


def step(
    ch: Channel, event: events.ChannelInput, keys: ChannelKeys, policy: ChannelAcceptanceLimits, usual: Step
) -> Result | None:
    """The result of an event that concerns dual funding; None for any other. `usual` is for other channels."""
    dual = ch.dual
    assert dual is not None, "the channel is dual-funded"
    match event:
        case events.MessageReceived(bolt2.ChannelReestablish() as message) if (
            ch.link is PeerConnectivity.SYNCING
        ):
            return _reestablish(ch, message, keys, usual)
        case events.MessageReceived(message) if ch.link is PeerConnectivity.ONLINE and ch.phase not in ENDED:
            try:
                return _receive(ch, dual, message, keys, policy)
            except NegotiationFailed as failure:
                # once we have sent tx_signatures, BOLT 2 forbids tx_abort
                return ignore(ch, str(failure)) if ch.awaited_funding else attempts.abort(ch, str(failure))
        case events.Contributed() | events.ContributionSigned() | events.ContributionFailed() if dual.attempt:
            return _wallet(ch, event, keys)
        case events.BumpFunding():
            return rbf.start(ch, event)
        case events.SignFundingEarly():
            return attempts.sign_early(ch, keys)
        case events.AbandonOpening(reason, told) if ch.phase not in OPENING and event.is_attempt_only:
            return attempts.abort(ch, reason, told=told) if dual.attempt else attempts.answered(ch)
        case events.SharedTxDoubleSpent(txid) if any(each.tx.txid == txid for each in dual.signed):
            return on_chain.double_spent(ch, txid)
        case events.FundingConflictConfirmed() if len(dual.signed) > 1 and not ch.splicing.index:
            return ch, ()  # it tells nothing of the other attempts
        case events.FundingUnconfirmed():
            after, effects = usual(ch, event)
            return after, (*effects, *(() if after.funding is None else attempts.published(after)))
        case events.PeerConnected() if ch.phase not in OPENING:
            after, effects = usual(ch, event)
            return after, effects if after.phase in ENDED else reconnection.with_next_funding(after, effects)
        case _:
            return (
                _step_while_unsigned(ch, event, keys) if ch.phase in OPENING and dual.is_committed else None
            )


def _step_while_unsigned(ch: Channel, event: events.ChannelInput, keys: ChannelKeys) -> Result | None:
    """Between our commitment_signed and our tx_signatures, an opening channel is stored and outlives its connection."""
    match event:
        case events.PeerDisconnected() | events.SessionHeld():
            return replace(ch, link=PeerConnectivity.OFFLINE), ()
        case events.PeerConnected(features):
            return reconnection.connected_unsigned(ch, features, keys)
        case events.DatabaseRestored():  # it may have been funded since: then the static channel backup has it
            return forget(ch, "the database is an older copy", tell=False)
        case events.MessageReceived(message) if not isinstance(message, bolt1.Error):
            return ch, ()
        case _:
            return None


def _reestablish(ch: Channel, message: bolt2.ChannelReestablish, keys: ChannelKeys, usual: Step) -> Result:
    message = reconnection.normalised(ch, message)
    if ch.phase in OPENING:
        return reconnection.resume(replace(ch, link=PeerConnectivity.ONLINE), message.next_funding, keys)
    ch, later = usual(ch, events.MessageReceived(message))
    if ch.phase in ENDED or ch.link is not PeerConnectivity.ONLINE:
        return ch, later
    ch, first = reconnection.resume(ch, message.next_funding, keys)
    return ch, first + later


def _receive(
    ch: Channel, dual: DualFunding, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> Result | None:
    if isinstance(message, bolt2.TxSignatures) and any(each.tx.txid == message.txid for each in dual.signed):
        return attempts.receive_signatures(ch, message, keys)
    if ch.ready.received and ch.features.splice and not dual.is_aborting:
        return None  # from here on, these messages are about splices
    match message:
        case bolt2.TxAbort():
            return attempts.receive_abort(ch, message)
        case bolt2.CommitmentSigned() if not ch.ready.received:
            # without an attempt it has crossed our tx_abort
            return attempts.receive_commitment(ch, message, keys) if dual.attempt else (ch, ())
        case bolt2.TxInitRbf() | bolt2.TxAckRbf() | bolt2.TxSignatures():
            return (ch, ()) if dual.is_aborting else _negotiate(ch, dual, message, keys, policy)
        case _ if isinstance(message, bolt2.TxConstruction):
            return (ch, ()) if dual.is_aborting else _negotiate(ch, dual, message, keys, policy)
        case bolt2.AcceptChannel2() if ch.phase is ChannelLifecycle.ACCEPT_CHANNEL:
            return opening.receive_accept(ch, message, policy)
        case _ if ch.phase in OPENING and not isinstance(message, bolt1.Error | bolt1.Warning):
            raise PeerFault(f"unexpected {type(message).__name__} in a dual-funded open")
        case bolt2.AcceptChannel2():
            return ignore(ch, "unexpected AcceptChannel2")
        case _:
            return None


def _negotiate(
    ch: Channel, dual: DualFunding, message: Message, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> Result:
    match message:
        case bolt2.TxInitRbf():
            return rbf.receive_init(ch, message, keys, policy)
        case bolt2.TxSignatures():
            return attempts.receive_signatures(ch, message, keys)
        case bolt2.TxAckRbf() if dual.attempt:
            return rbf.receive_ack(ch, message, keys, policy)
        case _ if dual.attempt and isinstance(message, bolt2.TxConstruction):
            return attempts.receive_construction(ch, message, keys)
        case _:
            raise NegotiationFailed(f"unexpected {type(message).__name__}")


def _wallet(ch: Channel, event: events.WalletEvent, keys: ChannelKeys) -> Result:
    dual, attempt = attempts.current(ch)
    is_accepting = not dual.signed and not ch.is_opener and attempt.contribution is None
    match event:
        case events.Contributed(contribution) if attempt.contribution is None:
            if is_accepting:
                return opening.accept(ch, contribution, keys)
            if dual.signed:
                return rbf.contributed(ch, contribution, keys)
            return attempts.construct(attempts.updated(ch, replace(attempt, contribution=contribution)), keys)
        case events.Contributed():  # for an attempt that was aborted
            return ch, () if attempt.contribution and attempt.contribution.inputs else (
                ReleaseContribution(),
            )
        case events.ContributionSigned(txid, witnesses) if (
            attempt.signing and attempt.signing.tx.txid == txid
        ):
            signing = signatures.with_witnesses(attempt.signing, witnesses)
            return attempts.stored(
                attempts.sign(attempts.updated(ch, replace(attempt, signing=signing)), keys)
            )
        case events.ContributionFailed() if is_accepting:
            return opening.accept(ch, Contribution(), keys)
        case events.ContributionFailed(reason):
            return attempts.abort(ch, reason, told=NOT_FUNDED)
        case _:
            return ch, ()


def settle(ch: Channel, event: events.ChannelInput, keys: ChannelKeys) -> Result:
    """After any event: follow the chain, and end the attempt or the command that the event has overtaken."""
    if ch.phase in OPENING:
        return ch, ()
    ch, effects = (ch, ()) if ch.phase in _GONE else on_chain.followed(ch, keys)
    ch, ended = _drop_overtaken_attempt(ch)
    if isinstance(event, events.NewBlock) and ch.phase not in _GONE:
        ch, pruned = on_chain.block(ch)
        ended += pruned
    return ch, effects + ended


_GONE = frozenset({ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN})


def _drop_overtaken_attempt(ch: Channel) -> Result:
    dual = ch.dual
    assert dual is not None, "the channel is dual-funded"
    if ch.phase in ENDED:
        reason = ch.failure or f"the channel is {ch.phase.value}"
        ch, effects = attempts.dropped(ch, reason)
        ch, replies = attempts.answered(ch, reason)
        return ch, effects + replies
    if dual.attempt is not None and (why := rbf.rejection_reason(ch)):  # bolt2.tx_init_rbf.abandon
        return attempts.abort(ch, why)
    if ch.link is not PeerConnectivity.ONLINE and (
        dual.is_aborting or (dual.attempt and not dual.is_committed)
    ):
        ch, effects = attempts.dropped(
            replace(ch, dual=replace(dual, is_aborting=False)), "the connection was lost"
        )
        return ch, (StoreChannel(), *effects)
    return attempts.answered(ch) if dual.attempt is None and ch.awaited_funding is None else (ch, ())
