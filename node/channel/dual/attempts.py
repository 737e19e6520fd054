"""One attempt at a dual-funded channel's funding transaction: construction, commitments, signatures and abort.

The channel leaves its opening phases when we send our first tx_signatures. Until then it can be forgotten safely.
"""

from msgspec.structs import replace

from node.bitcoin.fees import opener_cost_sat
from node.channel import fundings, opening
from node.channel.dual.model import DualFunding, FundingAttempt
from node.channel.effects import (
    CommandReply,
    Contribute,
    Effects,
    PublishTx,
    ReleaseContribution,
    SendMessage,
    SignContribution,
    StoreChannel,
    WatchFundings,
)
from node.channel.failing import forget
from node.channel.interactive import construction, signatures
from node.channel.interactive.model import (
    ContributionRequest,
    NegotiationFailed,
    SharedTransaction,
    TxParameters,
    abort_message,
    is_echo_due,
)
from node.channel.interactive.signatures import Signing
from node.channel.model import (
    OPENING,
    SAT,
    Channel,
    CommitmentTotals,
    FundingTxInfo,
    PeerConnectivity,
    UpdateState,
)
from node.channel.open_checks import LARGE_FUNDING_SAT
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.size_scaling import scaled_minimum_depth
from node.crypto.derivation import ChannelKeys
from node.crypto.hashes import hmac_sha256
from node.errors import PeerFault
from node.wire import bolt2

RESERVE_PPM = 10_000


def current(ch: Channel) -> tuple[DualFunding, FundingAttempt]:
    assert ch.dual is not None, "the channel is dual-funded"
    assert ch.dual.attempt is not None, "an attempt is under way"
    return ch.dual, ch.dual.attempt


def updated(ch: Channel, attempt: FundingAttempt) -> Channel:
    assert ch.dual is not None, "the channel is dual-funded"
    return replace(ch, dual=replace(ch.dual, attempt=attempt))


def reserve_sat(capacity_sat: int, dust_limit_sat: int) -> int:
    return max(capacity_sat * RESERVE_PPM // 1_000_000, dust_limit_sat)  # bolt2.open_channel2.reserve


def max_capacity_sat(ch: Channel, policy: ChannelAcceptanceLimits) -> int:
    return (
        policy.max_funding_sat
        if ch.features.large_channel
        else min(policy.max_funding_sat, LARGE_FUNDING_SAT - 1)
    )


def requires_confirmed(ch: Channel) -> bool:
    """Whether we ask for confirmed inputs: the peer's unconfirmed parent could hold up our contribution."""
    return not ch.is_opener and ch.dual is not None and ch.dual.terms.amount_sat > 0


def ask_wallet(ch: Channel) -> Contribute:
    dual, attempt = current(ch)
    confirmations = dual.terms.min_confirmations
    if dual.terms.coins and not ch.minimum_depth:  # replacing a chosen UTXO's parent would void the channel
        confirmations = max(1, confirmations)
    request = ContributionRequest(
        dual.terms.amount_sat,
        attempt.feerate_per_kw,
        attempt.is_initiator,
        requires_confirmed=dual.peer_requires_confirmed,  # bolt2.open_channel2.confirmed
        previous=dual.previous,  # bolt2.tx_init_rbf.our_conflict
        coins=() if dual.signed else dual.terms.coins,
        min_confirmations=confirmations,
        dust_limit_sat=max(ch.local.dust_limit_sat, ch.remote.dust_limit_sat),
        max_fee_sat=attempt.max_fee_sat,
        is_for_peer=not ch.is_opener,
    )
    return Contribute(request)


# construction


def construct(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Begin the interactive transaction, now that both contributions are known."""
    dual, attempt = current(ch)
    assert attempt.remote_sat is not None, "the peer has answered"
    assert attempt.contribution is not None, "the wallet has answered"
    parameters = TxParameters(
        ch.channel_id,
        attempt.is_initiator,
        attempt.feerate_per_kw,
        attempt.locktime,
        min(ch.local.dust_limit_sat, ch.remote.dust_limit_sat),
        opening.output_script(ch),
        dual.terms.amount_sat,
        attempt.remote_sat,
        has_lower_node_id=ch.local_node_id < ch.remote_node_id,
        requires_confirmed=requires_confirmed(ch),
    )
    seed = hmac_sha256(keys.funding_secret, b"serial ids")
    state, first = construction.start(parameters, attempt.contribution, seed, dual.previous)
    return updated(ch, replace(attempt, construction=state)), () if first is None else (SendMessage(first),)


def receive_construction(
    ch: Channel, message: bolt2.TxConstruction, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    _, attempt = current(ch)
    if attempt.construction is None:
        raise NegotiationFailed(f"unexpected {type(message).__name__}")
    state, reply, tx = construction.receive(attempt.construction, message)
    sends = () if reply is None else (SendMessage(reply),)
    if tx is None:
        return updated(ch, replace(attempt, construction=state)), sends
    ch = updated(_check_transaction(ch, tx), replace(attempt, construction=None, signing=Signing(tx)))
    signs = (SignContribution(tx),) if tx.local_inputs else ()
    # bolt2.dual_commitment_signed.ours
    return ch, (StoreChannel(), *signs, *sends, SendMessage(commitment_signed(ch, tx, keys)))


def _check_transaction(ch: Channel, tx: SharedTransaction) -> Channel:
    """Raise NegotiationFailed unless we can take part in it. The result waits for enough confirmations."""
    dual, _ = current(ch)
    if any(each.tx.txid == tx.txid for each in dual.signed):
        raise NegotiationFailed("the replacement is the same transaction as an earlier attempt")
    if tx.local_inputs and tx.signs_first and not dual.terms.may_sign_first:
        raise NegotiationFailed(
            "we contribute only if you sign first; open again to go without our contribution"
        )
    view = on_transaction(ch, tx).local_view
    opener_msat = view.local_msat if ch.is_opener else view.remote_msat
    if opener_msat < SAT * opener_cost_sat(ch.form, ch.feerates[UpdateState.COMMITTED], 0):
        raise NegotiationFailed("the opener cannot pay for the first commitment")
    depth = ch.minimum_depth
    # a reorg could then void it, by a double-spend of the peer or by another attempt
    has_rivals = bool(tx.remote_inputs or dual.signed)
    if ch.is_opener and has_rivals:
        if ch.type.zero_conf:
            raise NegotiationFailed("the accepter of a zero-conf channel must add no inputs")
        depth = max(depth, dual.terms.min_depth)
    if depth and (has_rivals or not ch.is_opener):
        depth = scaled_minimum_depth(tx.parameters.funding_sat, depth)
    return replace(ch, minimum_depth=depth)


# the first commitments


def on_transaction(ch: Channel, tx: SharedTransaction) -> Channel:
    """The channel as this transaction would fund it, before its commitments are signed."""
    parameters = tx.parameters
    push_msat = (ch.push_msat or 0) * (1 if ch.is_opener else -1)
    view = CommitmentTotals(parameters.local_sat * SAT - push_msat, parameters.remote_sat * SAT + push_msat)
    # implementations differ in whose dust limit counts, so we keep the higher reserve and ask for the lower
    lower_sat, higher_sat = sorted((ch.local.dust_limit_sat, ch.remote.dust_limit_sat))
    return replace(
        ch,
        funding=FundingTxInfo(tx.txid, tx.funding_index, first_height=ch.height),
        funding_sat=parameters.funding_sat,
        local=replace(ch.local, channel_reserve_sat=reserve_sat(parameters.funding_sat, lower_sat)),
        remote=replace(ch.remote, channel_reserve_sat=reserve_sat(parameters.funding_sat, higher_sat)),
        local_view=view,
        remote_view=view,
    )


def commitment_signed(ch: Channel, tx: SharedTransaction, keys: ChannelKeys) -> bolt2.CommitmentSigned:
    return bolt2.CommitmentSigned(
        ch.channel_id, opening.sign_first(on_transaction(ch, tx), keys)[1], (), tx.txid
    )


def receive_commitment(
    ch: Channel, message: bolt2.CommitmentSigned, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    _, attempt = current(ch)
    if attempt.signing is None:
        raise NegotiationFailed("commitment_signed before tx_complete")
    if message.htlc_signatures:  # bolt2.dual_commitment_signed.htlcs
        raise NegotiationFailed("the first commitment has no HTLCs")
    try:
        opening.take_first(on_transaction(ch, attempt.signing.tx), keys, message.signature)
    except PeerFault as fault:
        hint = "; the peer may not support a push amount in a dual-funded open" if ch.push_msat else ""
        raise NegotiationFailed(f"{fault}{hint}") from None
    signing = signatures.with_commitment(attempt.signing)
    return stored(
        sign(updated(ch, replace(attempt, signing=signing, remote_signature=message.signature)), keys)
    )


def stored(result: tuple[Channel, Effects]) -> tuple[Channel, Effects]:
    return result[0], (StoreChannel(), *result[1])


# tx_signatures


def sign(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Send tx_signatures if it is our turn. From then on, the transaction may confirm whatever we do."""
    dual, attempt = current(ch)
    if attempt.signing is None or not attempt.signing.may_send or ch.link is not PeerConnectivity.ONLINE:
        return ch, ()
    signing, message = signatures.send(attempt.signing)
    funded, _ = opening.sign_first(on_transaction(ch, signing.tx), keys)
    funded = opening.take_first(funded, keys, attempt.remote_signature)
    if ch.phase in OPENING:
        ch = replace(funded, contributed_sat=dual.terms.amount_sat)
    else:
        inactive = (*ch.splicing.inactive, fundings.current(funded))
        ch = replace(ch, splicing=replace(ch.splicing, inactive=inactive))
    ch = replace(ch, dual=replace(dual, attempt=None, signed=(*dual.signed, signing)))
    ch, effects = _complete_attempt(ch, signing) if signing.is_complete else (ch, ())
    # bolt2.dual_tx_signatures.remember
    return ch, (StoreChannel(), SendMessage(message), WatchFundings(), *effects)


def sign_early(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Core Lightning's `fundchannel` waits for the accepter's signatures, whoever should sign first."""
    dual = ch.dual
    if dual is None or dual.attempt is None or dual.attempt.signing is None:
        return ch, ()
    if ch.is_opener or not dual.terms.may_sign_first:
        return ch, ()
    return sign(
        updated(ch, replace(dual.attempt, signing=replace(dual.attempt.signing, is_early=True))), keys
    )


def receive_signatures(
    ch: Channel, message: bolt2.TxSignatures, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    dual = ch.dual
    assert dual is not None, "the channel is dual-funded"
    known = next((each for each in dual.signed if each.tx.txid == message.txid), None)
    if known is None:
        if dual.attempt is None or dual.attempt.signing is None:
            raise NegotiationFailed("tx_signatures for an unknown transaction")
        signing = signatures.receive(dual.attempt.signing, message)
        if not dual.terms.may_sign_first and not signatures.has_only_key_spends(signing):
            # an invalid script would be as good as no signature
            raise NegotiationFailed("we contribute only beside P2WPKH and Taproot key inputs; open again")
        return stored(sign(updated(ch, replace(dual.attempt, signing=signing)), keys))
    if known.remote is not None or ch.ready.sent:  # bolt2.dual_tx_signatures.late
        return ch, ()
    signing = signatures.receive(known, message)
    signed = tuple(signing if each is known else each for each in dual.signed)
    return stored(_complete_attempt(replace(ch, dual=replace(dual, signed=signed)), signing))


def _complete_attempt(ch: Channel, signing: Signing) -> tuple[Channel, Effects]:
    """Both sides have signed: it is the best candidate now, unless an earlier one has confirmed."""
    funding = fundings.at(ch, (signing.tx.txid, signing.tx.funding_index))
    if funding is not None and not ch.funded.funding.height and ch.spent is None and not ch.ready.sent:
        ch = ch if funding.outpoint == ch.funded.funding.outpoint else fundings.switched(ch, funding)
    ch, replies = answered(ch)
    return ch, (*published(ch), *replies)


def published(ch: Channel) -> Effects:
    """Broadcast the current funding if it has inputs of ours. Else the peer has our signatures, and its fee at stake."""
    funding = ch.funded.funding
    return tuple(
        PublishTx(signatures.signed_tx(each), "funding")  # bolt2.dual_tx_signatures.publish
        for each in (ch.dual.signed if ch.dual and not funding.height else ())
        if each.is_complete and each.tx.local_inputs and each.tx.txid == funding.txid
    )


def answered(ch: Channel, error: str | None = None) -> tuple[Channel, Effects]:
    """Reply to the command that is waiting, if one is. The value is the newest txid that we have signed."""
    if ch.dual is None or ch.dual.command_id is None:
        return ch, ()
    value = ch.dual.signed[-1].tx.txid if error is None else None
    return replace(ch, dual=replace(ch.dual, command_id=None)), (
        CommandReply(ch.dual.command_id, error, value),
    )


# giving up


def dropped(ch: Channel, reason: str) -> tuple[Channel, Effects]:
    """Forget the attempt, if there is one, and release its inputs."""
    if ch.dual is None or (attempt := ch.dual.attempt) is None:
        return ch, ()
    release = ReleaseContribution(attempt.signing.tx.txid if attempt.signing else b"")
    ch, replies = answered(replace(ch, dual=replace(ch.dual, attempt=None)), reason)
    return ch, (release, *replies)


def abort(ch: Channel, reason: str, *, told: str = "", is_echo: bool = False) -> tuple[Channel, Effects]:
    """End the negotiation with tx_abort. The first attempt takes the channel with it."""
    is_online = ch.link is PeerConnectivity.ONLINE
    sends = (SendMessage(abort_message(ch.channel_id, told or reason)),) if is_online else ()
    ch, effects = dropped(ch, reason)  # bolt2.tx_abort.forget
    if ch.phase in OPENING:
        ch, forgotten = forget(ch, reason, tell=False)
        return ch, (*forgotten, *sends, *effects)
    assert ch.dual is not None, "the channel is dual-funded"
    ch = replace(ch, dual=replace(ch.dual, is_aborting=is_online and not is_echo))
    return ch, (StoreChannel(), *sends, *effects)


def receive_abort(ch: Channel, message: bolt2.TxAbort) -> tuple[Channel, Effects]:
    dual = ch.dual
    assert dual is not None, "the channel is dual-funded"
    if dual.is_aborting:
        return replace(ch, dual=replace(dual, is_aborting=False)), ()
    if dual.attempt is None and dual.awaited is None and ch.phase not in OPENING:
        if not is_echo_due(message, ch.echoed_aborts):
            return ch, ()
        ch = replace(ch, echoed_aborts=ch.echoed_aborts + 1)
    # bolt2.tx_abort.text
    text = "".join(chr(each) if 32 <= each <= 126 else "?" for each in message.data[:256])
    reason = f"the peer sent tx_abort: {text}"
    replies: Effects = ()
    if dual.attempt is None and (awaited := dual.awaited) is not None:
        # The peer can still publish it, so the command has not failed. bolt2.tx_abort.signed
        ch, replies = answered(replace(ch, dual=replace(dual, disowned=(*dual.disowned, awaited.tx.txid))))
    ch, effects = abort(ch, reason, told="aborted", is_echo=True)  # bolt2.tx_abort.echo
    if ch.is_pending_inbound and dual.signed and not any(each.is_complete for each in dual.signed):
        ch, forgotten = forget(ch, reason, tell=False)  # nothing of ours is in it
        return ch, (*effects, *forgotten, *replies)
    return ch, (*effects, *replies)
