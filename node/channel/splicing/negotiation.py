"""Negotiates a splice or its RBF on a quiescent channel, up to the second tx_complete, and gives one up."""

from msgspec.structs import replace

from node.bitcoin.scripts import funding_script, p2wsh
from node.channel import events, fundings
from node.channel.effects import Effects, SendMessage, StoreChannel
from node.channel.failing import warn
from node.channel.interactive import construction
from node.channel.interactive.fees import contribution_fee_sat, min_rbf_feerate_per_kw
from node.channel.interactive.model import (
    NegotiationFailed,
    SharedInput,
    TxParameters,
    abort_message,
    is_echo_due,
)
from node.channel.model import Channel, PeerConnectivity, Quiescence, SpliceAttempt
from node.channel.opening import output_script
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.splicing import outcomes, quiescence, requests, signatures
from node.crypto.derivation import ChannelKeys
from node.crypto.hashes import sha256
from node.crypto.keys import is_valid_point
from node.wire import bolt2
from node.wire.codec import Message

# A peer that signs first may have done so, and its message be lost. If we then forgot the splice, the two sides would
# sign for different fundings. So it gets further connections to send the message again.
MAX_TIMEOUTS = 3
MAX_RESERVED_BLOCKS = 144  # for which a splice that is not signed may hold our UTXOs
MAX_REASON_SIZE = 200
# A splice that the peer has disowned is replaced at our cost, since that is cheaper than a force close.
REPLACE_AFTER_BLOCKS = 12  # the peer may yet sign or double-spend it
MAX_REPLACEMENTS = 3  # in a channel's life: a peer must not drain our balance by fees
MAX_PROBES = 3  # one may be lost with its connection
REPLACEMENT_FEE_SHARE = 100  # of the capacity, at most


def start(ch: Channel, event: events.StartSplice, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    requests.check_start(ch, event, policy)
    state = Quiescence(is_initiator=True, command_id=event.command_id)
    return _with_attempt(replace(ch, quiescence=state), requests.attempt_of(event)), (StoreChannel(),)


def _with_attempt(ch: Channel, attempt: SpliceAttempt) -> Channel:
    return replace(ch, splicing=replace(ch.splicing, attempt=attempt))


def proceed(ch: Channel, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """Send stfu once our updates are committed, and our proposal once the channel is quiescent."""
    attempt, state = ch.splicing.attempt, ch.quiescence
    if state is None:
        probing = probe(ch, policy)
        if probing is ch:
            return ch, ()
        after, effects = proceed(probing, policy)
        return after, (StoreChannel(), *effects)
    if attempt is None or attempt.locktime is not None:
        return quiescence.send_stfu(ch)
    if state.sent and not quiescence.is_quiescent(ch):  # bolt2.splice_init.our_quiescence
        return ch, ()
    if not attempt.is_probe and (reason := requests.own_rejection_reason(ch, attempt, policy)):
        if state.sent:
            return quiescence.abort(ch, reason, told="the splice is withdrawn")
        ch, effects = quiescence.drop_attempt(ch, reason)
        ch, more = quiescence.end(ch)
        return ch, effects + more
    if not state.sent:
        return quiescence.send_stfu(ch)
    feerate_per_kw, amount_sat = attempt.feerate_per_kw, attempt.amount_sat
    message = (
        bolt2.TxInitRbf(ch.channel_id, ch.height, feerate_per_kw, amount_sat)
        if attempt.is_rbf
        # our funding key stays: an old static channel backup recognises the channel by it
        else bolt2.SpliceInit(ch.channel_id, amount_sat, feerate_per_kw, ch.height, ch.local.funding_pubkey)
    )
    return _with_attempt(ch, replace(attempt, locktime=ch.height)), (SendMessage(message),)


def probe(ch: Channel, policy: ChannelAcceptanceLimits) -> Channel:
    """Begin an RBF of a splice that the peer aborted at a reconnection, only to learn whether it still has it.

    Core Lightning aborts a splice that its user has yet to sign, but keeps it and goes on signing commitments for it.
    """
    funding = outcomes.awaited(ch)
    splice = None if funding is None else funding.splice
    if funding is None or splice is None or not splice.probes_left or ch.splicing.attempt is not None:
        return ch
    if ch.is_zero_conf or ch.closing is not None:  # bolt2.splice_rbf.zero_conf
        return ch
    feerate_per_kw = max(
        min_rbf_feerate_per_kw(splice.shared.parameters.feerate_per_kw), policy.close_feerate_per_kw
    )
    attempt = SpliceAttempt(is_initiator=True, is_rbf=True, feerate_per_kw=feerate_per_kw, is_probe=True)
    ch = fundings.with_splice(ch, funding, replace(splice, probes_left=splice.probes_left - 1))
    return _with_attempt(replace(ch, quiescence=Quiescence(is_initiator=True)), attempt)


def receive_proposal(
    ch: Channel,
    message: bolt2.SpliceInit | bolt2.TxInitRbf,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel, Effects]:
    state = ch.quiescence
    # bolt2.splice_init.quiescence, bolt2.splice_rbf.quiescence
    if state is None or state.is_initiator or not quiescence.is_quiescent(ch):
        return warn(ch, f"{type(message).__name__} from a peer that has not made the channel quiescent")
    if ch.splicing.attempt is not None or state.splice_txid:
        return warn(ch, "another splice is being negotiated")
    is_rbf = isinstance(message, bolt2.TxInitRbf)
    feerate_per_kw = (
        message.feerate if isinstance(message, bolt2.TxInitRbf) else message.funding_feerate_perkw
    )
    attempt = SpliceAttempt(
        is_initiator=False, is_rbf=is_rbf, feerate_per_kw=feerate_per_kw, locktime=message.locktime
    )
    requests.check_proposal(ch, attempt, policy)
    reply: Message = bolt2.SpliceAck(ch.channel_id, 0, ch.local.funding_pubkey)
    if is_rbf:
        amount_sat, contribution = requests.repeated_contribution(ch, feerate_per_kw)
        label = requests.pending_label(ch)
        attempt = replace(attempt, amount_sat=amount_sat, contribution=contribution, label=label)
        reply = bolt2.TxAckRbf(ch.channel_id, amount_sat)
    if _forbids_our_input(attempt, message):
        raise NegotiationFailed("require_confirmed_inputs is new, and our inputs are chosen already")
    after, _ = _begin(ch, attempt, message, keys, policy)
    return after, (SendMessage(reply),)  # bolt2.splice_init.reply


def receive_ack(
    ch: Channel, message: bolt2.SpliceAck | bolt2.TxAckRbf, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    attempt = ch.splicing.attempt
    is_awaited = attempt is not None and attempt.locktime is not None and attempt.funding is None
    if attempt is None or not is_awaited or attempt.is_rbf is not isinstance(message, bolt2.TxAckRbf):
        return warn(ch, f"unexpected {type(message).__name__}")  # bolt2.splice_ack.unasked
    if attempt.is_probe:
        return quiescence.abort(outcomes.acknowledged(ch), "the peer still has the splice that it aborted")
    if _forbids_our_input(attempt, message):
        ch = replace(ch, splicing=replace(ch.splicing, peer_requires_confirmed=True))
        reason = "the peer requires confirmed inputs, and one of ours is not; try again, and only confirmed ones are used"
        return quiescence.abort(ch, reason, told="one of our inputs is unconfirmed")
    return _begin(ch, attempt, message, keys, policy)


def _forbids_our_input(
    attempt: SpliceAttempt, message: bolt2.SpliceInit | bolt2.SpliceAck | bolt2.TxInitRbf | bolt2.TxAckRbf
) -> bool:
    # bolt2.tx_add_input.our_confirmed
    return bool(message.require_confirmed_inputs) and attempt.contribution.has_unconfirmed_input


def _begin(
    ch: Channel,
    attempt: SpliceAttempt,
    message: bolt2.SpliceInit | bolt2.SpliceAck | bolt2.TxInitRbf | bolt2.TxAckRbf,
    keys: ChannelKeys,
    policy: ChannelAcceptanceLimits,
) -> tuple[Channel, Effects]:
    """Begin to construct the transaction, now that both contributions are known."""
    if isinstance(message, bolt2.SpliceInit | bolt2.SpliceAck):
        remote_sat, remote_pubkey = message.funding_contribution_satoshis, message.funding_pubkey
    elif not requests.shared_candidates(ch):
        raise NegotiationFailed("the splice to replace was double-spent")
    else:
        remote_sat = message.funding_output_contribution or 0
        remote_pubkey = requests.shared_candidates(ch)[-1].remote_pubkey
    if not is_valid_point(remote_pubkey) or remote_pubkey == ch.local.funding_pubkey:
        raise NegotiationFailed("funding_pubkey is no point, or is ours")
    if reason := requests.amount_rejection_reason(ch, attempt.amount_sat, remote_sat, policy):
        raise NegotiationFailed(reason)
    # a fee bump of what we have agreed to is no new request
    if not (attempt.is_rbf and any(tx.parameters.remote_sat == remote_sat for tx in requests.replaced(ch))):
        capacity_sat = ch.funding_sat + attempt.amount_sat + remote_sat
        if reason := policy.admission.resize_refusal(ch.remote_node_id, remote_sat, capacity_sat):
            raise NegotiationFailed(reason)
    old = ch.funded.funding
    parameters = TxParameters(
        channel_id=ch.channel_id,
        is_initiator=attempt.is_initiator,
        feerate_per_kw=attempt.feerate_per_kw,
        locktime=attempt.locktime or 0,
        dust_limit_sat=min(ch.local.dust_limit_sat, ch.remote.dust_limit_sat),
        funding_script=p2wsh(funding_script(ch.local.funding_pubkey, remote_pubkey)),
        local_sat=attempt.amount_sat,
        remote_sat=remote_sat,
        has_lower_node_id=ch.local_node_id < ch.remote_node_id,
        # bolt2.splice.our_shared_input
        shared_input=SharedInput(old.txid, old.output_index, ch.funding_sat, output_script(ch)),
    )
    seed = sha256(b"serial ids" + keys.commitment_seed + old.txid)
    previous = requests.replaced(ch) if attempt.is_rbf else ()
    state, first = construction.start(parameters, attempt.contribution, seed, previous)
    funding = requests.proposed_funding(ch, attempt.amount_sat, remote_sat, remote_pubkey)
    after = _with_attempt(ch, replace(attempt, construction=state, funding=funding))
    return after, () if first is None else (SendMessage(first),)


def receive_construction(
    ch: Channel, message: bolt2.TxConstruction, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    attempt = ch.splicing.attempt
    if attempt is None or attempt.construction is None:
        return warn(ch, f"unexpected {type(message).__name__}")
    state, reply, tx = construction.receive(attempt.construction, message)
    sends = () if reply is None else (SendMessage(reply),)
    if tx is None:
        return _with_attempt(ch, replace(attempt, construction=state)), sends
    requests.check_transaction(ch, tx)
    after, effects = signatures.begin(ch, replace(attempt, construction=None), tx, keys)
    return after, (StoreChannel(), *sends, *effects)


def receive_abort(ch: Channel, message: bolt2.TxAbort) -> tuple[Channel, Effects]:
    state = ch.quiescence
    if state is not None and state.is_aborting:
        return quiescence.end(ch)
    echo = SendMessage(abort_message(ch.channel_id, ""))  # bolt2.tx_abort.echo
    is_negotiating = state is not None and state.sent and state.received
    unsigned = outcomes.awaited(ch)
    if unsigned is not None and (not is_negotiating or (state and state.splice_txid == unsigned.info.txid)):
        # bolt2.tx_abort.signed
        ch = outcomes.disowned(ch, unsigned, probes=0 if is_negotiating or not ch.is_stalled else MAX_PROBES)
    elif unsigned and unsigned.splice and ch.splicing.attempt and ch.splicing.attempt.is_probe:
        ch = fundings.with_splice(ch, unsigned, replace(unsigned.splice, probes_left=0))
    if not is_negotiating:
        echoes = (echo,) if is_echo_due(message, ch.echoed_aborts) else ()
        return replace(ch, echoed_aborts=ch.echoed_aborts + len(echoes)), (StoreChannel(), *echoes)
    text = message.data[:MAX_REASON_SIZE].decode("ascii", "replace")
    reason = "the peer aborted the splice: " + "".join(c if c.isprintable() else "?" for c in text)
    ch, dropped = quiescence.drop_attempt(ch, reason)
    after, effects = quiescence.end(ch)
    return after, (StoreChannel(), echo, *dropped, *effects)


def timed_out(ch: Channel) -> tuple[Channel, Effects]:
    """Disconnect, which ends quiescence. A splice that waits for the peer's signatures is given up in the end."""
    if ch.quiescence is None:
        return ch, ()
    reason, attempt, effects = "the splice negotiation timed out", ch.splicing.attempt, Effects()
    if attempt is not None and attempt.is_committed and attempt.signing is not None:
        if _is_waiting_for_chain(ch, attempt):
            reason = "the splice is withdrawn, and is finished once its double spend has confirmed"
        elif attempt.signing.tx.signs_first or attempt.timeouts + 1 >= MAX_TIMEOUTS:
            ch, effects = quiescence.abort(ch, reason)
        else:
            ch, effects = (
                _with_attempt(ch, replace(attempt, timeouts=attempt.timeouts + 1)),
                (StoreChannel(),),
            )
    elif attempt is not None:
        ch, effects = quiescence.drop_attempt(ch, reason)
    after, more = warn(ch, reason)  # bolt2.stfu.timeout
    return after, effects + more


def _is_waiting_for_chain(ch: Channel, attempt: SpliceAttempt) -> bool:
    """Whether the peer has signed a withdrawn splice. It may fail the channel for tx_abort, so that comes last."""
    is_overdue = ch.height >= attempt.stalled_height + MAX_RESERVED_BLOCKS
    return attempt.awaits_double_spend and attempt.stalled_height > 0 and not is_overdue


def abandon(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Give up the attempt, if there is one, whether or not the peer is connected."""
    attempt, state = ch.splicing.attempt, ch.quiescence
    if attempt is None:
        return ch, ()
    if ch.link is not PeerConnectivity.ONLINE or state is None:
        return quiescence.drop_attempt(ch, reason)
    if state.sent and state.received:
        return quiescence.abort(ch, reason, told="the splice is withdrawn")
    ch, effects = quiescence.drop_attempt(ch, reason)
    after, more = warn(ch, "the splice is withdrawn") if state.sent else quiescence.end(ch)
    return after, effects + more


def withdraw(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Take our UTXOs back from the attempt, without stalling a peer that has signed it.

    Such an attempt is finished only once the wallet has double-spent it, which both sides see.
    """
    attempt = ch.splicing.attempt
    if attempt is None or not attempt.may_be_signed_by_peer:
        return abandon(ch, reason)
    if attempt.is_withdrawn:
        return ch, ()
    return _with_attempt(ch, replace(attempt, is_withdrawn=True)), (StoreChannel(),)


def replace_disowned(ch: Channel, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """At a new block, begin a splice that only pays its fee. Once that is locked, the disowned one cannot confirm."""
    splices = [funding.splice for funding in ch.splicing.candidates if funding.splice]
    is_due = all(
        splice.is_disowned
        and not splice.conflict_height
        and ch.height >= splice.stalled_height + REPLACE_AFTER_BLOCKS
        for splice in splices
    )
    if not splices or not is_due or ch.splicing.disowned_count > MAX_REPLACEMENTS:
        return ch, ()
    feerate_per_kw = max(policy.close_feerate_per_kw, policy.min_feerate_per_kw)
    fee_sat = contribution_fee_sat(feerate_per_kw, is_initiator=True, has_shared_input=True)
    attempt = SpliceAttempt(
        is_initiator=True, is_rbf=False, feerate_per_kw=feerate_per_kw, amount_sat=-fee_sat
    )
    if fee_sat > ch.funding_sat // REPLACEMENT_FEE_SHARE or not requests.may_begin(ch, attempt, policy):
        return ch, ()
    return _with_attempt(replace(ch, quiescence=Quiescence(is_initiator=True)), attempt), (StoreChannel(),)


def expire(ch: Channel) -> tuple[Channel, Effects]:
    """At a new block, take our UTXOs back from a peer that has left without signing."""
    attempt = ch.splicing.attempt
    if attempt is None or attempt.funding is None or not attempt.contribution.inputs:
        return ch, ()
    if ch.height < attempt.funding.info.first_height + MAX_RESERVED_BLOCKS:
        return ch, ()
    return withdraw(ch, f"the peer has not signed the splice in {MAX_RESERVED_BLOCKS} blocks")
