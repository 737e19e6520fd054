"""Resumes the signing of a dual-funded channel's funding transaction after a reconnection: next_funding (BOLT 2)."""

from msgspec.structs import replace

from node.channel.dual import attempts
from node.channel.effects import Effects, SendMessage, SignContribution
from node.channel.interactive import signatures
from node.channel.model import Channel, PeerConnectivity
from node.channel.parameters import NegotiatedFeatures
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.wire.bolt2 import ChannelReestablish, NextFunding

RETRANSMIT_COMMITMENT = 1


def next_funding(ch: Channel) -> NextFunding | None:
    """The transaction for which we have sent commitment_signed, and lack the peer's tx_signatures."""
    # bolt2.dual_reestablish.our_next_funding
    if ch.dual is not None and ch.dual.attempt is not None and (signing := ch.dual.attempt.signing):
        return NextFunding(signing.tx.txid, 0 if signing.has_commitment else RETRANSMIT_COMMITMENT)
    awaited = ch.awaited_funding
    return None if awaited is None else NextFunding(awaited.tx.txid, 0)


def connected_unsigned(
    ch: Channel, features: NegotiatedFeatures, keys: ChannelKeys
) -> tuple[Channel, Effects]:
    """Send channel_reestablish for a channel that has no funding yet."""
    point = per_commitment_point(keys.commitment_seed, 0)
    message = ChannelReestablish(ch.channel_id, 1, 0, bytes(32), point, next_funding(ch))
    return replace(ch, link=PeerConnectivity.SYNCING, features=features), (SendMessage(message),)


def with_next_funding(ch: Channel, effects: Effects) -> Effects:
    """Add next_funding to our channel_reestablish, if that is among the effects."""
    named = next_funding(ch)
    return tuple(
        SendMessage(replace(each.message, next_funding=named))
        if named and isinstance(each, SendMessage) and isinstance(each.message, ChannelReestablish)
        else each
        for each in effects
    )


def normalised(ch: Channel, message: ChannelReestablish) -> ChannelReestablish:
    """Accept the earlier form, which asks for the first commitment_signed by a next_commitment_number of 0."""
    if message.next_funding is None or message.next_commitment_number or ch.ready.received:
        return message
    flagged = NextFunding(message.next_funding.funding_txid, RETRANSMIT_COMMITMENT)
    return replace(message, next_commitment_number=1, next_funding=flagged)


def resume(ch: Channel, asked: NextFunding | None, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Retransmit what the peer lacks, and abort an attempt that only one side has stored."""
    dual = ch.dual
    assert dual is not None, "the channel is dual-funded"
    pending = dual.attempt.signing if dual.attempt else None
    known = (*dual.signed, *filter(None, [pending]))
    signing = next((each for each in known if asked and each.tx.txid == asked.funding_txid), None)
    effects: Effects = ()
    if asked is not None and signing is not None:  # bolt2.dual_reestablish.next_funding
        if asked.retransmit_flags & RETRANSMIT_COMMITMENT and not ch.ready.received:
            effects = (SendMessage(attempts.commitment_signed(ch, signing.tx, keys)),)
        if signing is pending:
            ch, more = attempts.sign(ch, keys)
            return ch, (*effects, *more, *([SignContribution(signing.tx)] if signing.needs_wallet else ()))
        effects += (SendMessage(signatures.send(signing)[1]),)
    # once the channel is ready, an unknown transaction is a splice
    is_unknown = asked is not None and signing is None and not (ch.ready.sent and ch.ready.received)
    if pending is None and not is_unknown:
        return ch, effects
    # bolt2.dual_reestablish.unknown
    ch, more = attempts.abort(
        ch, "the connection was lost before both sides had stored the funding transaction"
    )
    return ch, effects + more
