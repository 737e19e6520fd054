"""What channel_reestablish says about splices: next_funding and my_current_funding_locked (BOLT 2)."""

from msgspec.structs import replace

from node.channel import fundings
from node.channel.effects import Effects, StoreChannel
from node.channel.model import Channel, Funding, Quiescence
from node.channel.splicing import locking, outcomes, quiescence, signatures
from node.crypto.derivation import ChannelKeys
from node.wire.bolt2 import ChannelReestablish, NextFunding

RETRANSMIT = 1  # of retransmit_flags: commitment_signed, or announcement_signatures


def next_funding(ch: Channel) -> NextFunding | None:
    """The splice for which we have sent commitment_signed, and lack the peer's tx_signatures."""
    attempt = ch.splicing.attempt
    funding = outcomes.awaited(ch) if attempt is None else attempt.funding
    if funding is None or (funding.splice is not None and funding.splice.is_aborted):
        return None
    # bolt2.channel_reestablish.our_next_funding
    return NextFunding(funding.info.txid, RETRANSMIT * (funding.local_commit is None))


def funding_locked(ch: Channel) -> NextFunding | None:
    """The funding for which we have last sent splice_locked or channel_ready."""
    if not (ch.features.splice and ch.ready.sent):
        return None
    # bolt2.channel_reestablish.our_funding_locked
    lacks_signatures = bool(ch.splicing.lock_sent) or ch.announcement.remote_signatures is None
    txid = ch.splicing.lock_sent or ch.funded.funding.txid
    return NextFunding(txid, RETRANSMIT * (ch.announce and lacks_signatures))


def is_about_splice(ch: Channel, message: ChannelReestablish) -> bool:
    """Whether either side's message names a splice, which acknowledges channel_ready."""
    if ch.splicing.index or ch.splicing.lock_sent or next_funding(ch) is not None:
        return True
    named = (message.next_funding, message.my_current_funding_locked)
    return ch.ready.received and any(
        each is not None and each.funding_txid != ch.funded.funding.txid for each in named
    )


def normalised(ch: Channel, message: ChannelReestablish) -> ChannelReestablish:
    """Accept the form of BOLT 2's splicing tests, which ask for the splice's commitment_signed by its number."""
    asked, number = message.next_funding, message.next_commitment_number
    if asked is None or ch.remote_next is not None or number != ch.funded.remote_commit.number:
        return message
    if not number and _splice_by_txid(ch, asked.funding_txid) is None:
        return message  # the peer has lost its data
    flagged = NextFunding(asked.funding_txid, RETRANSMIT)
    return replace(message, next_commitment_number=number + 1, next_funding=flagged)


def _splice_by_txid(ch: Channel, txid: bytes) -> Funding | None:
    attempt = ch.splicing.attempt
    known = (*fundings.fundings(ch), *([attempt.funding] if attempt and attempt.funding else ()))
    return next((each for each in known if each.info.txid == txid and each.splice is not None), None)


def resume(ch: Channel, message: ChannelReestablish, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Finish or abort the signing of a splice, and lock one. This comes before any update is retransmitted."""
    if not (ch.ready.sent and ch.ready.received):
        return ch, ()
    stalled = outcomes.after_reconnection(ch)
    stored = () if stalled is ch else (StoreChannel(),)
    ch, effects = _resume_signing(stalled, message.next_funding, keys)
    effects = (*stored, *effects)
    locked = message.my_current_funding_locked
    if locked is not None and any(each.info.txid == locked.funding_txid for each in ch.splicing.candidates):
        ch, more = locking.receive_locked(ch, locked.funding_txid)  # bolt2.channel_reestablish.funding_locked
        return ch, effects + more
    after = locking.promoted(ch)  # our message has locked what the peer had locked before
    return after, effects if after is ch else (StoreChannel(), *effects)


def _resume_signing(ch: Channel, asked: NextFunding | None, keys: ChannelKeys) -> tuple[Channel, Effects]:
    attempt, effects = ch.splicing.attempt, Effects()
    funding = None if asked is None else _splice_by_txid(ch, asked.funding_txid)
    if asked is not None and funding is not None:  # bolt2.channel_reestablish.next_funding
        if asked.retransmit_flags & RETRANSMIT:
            effects = signatures.commitment_again(ch, funding, keys)
        if attempt is not None and funding is attempt.funding:
            state = Quiescence(attempt.is_initiator, sent=True, received=True, splice_txid=asked.funding_txid)
            return replace(ch, quiescence=state), (StoreChannel(), *effects)
        effects += signatures.signatures_again(ch, funding, keys)
    is_unknown = asked is not None and funding is None and asked.funding_txid != ch.funded.funding.txid
    if attempt is None and not is_unknown:
        return ch, effects
    # One side has forgotten the transaction, so neither has sent tx_signatures for it.
    # bolt2.channel_reestablish.unknown_funding
    after, more = quiescence.abort(ch, "the splice was interrupted before both sides had stored it")
    return after, effects + more


def wants_announcement(ch: Channel, message: ChannelReestablish) -> bool:
    """Whether the peer asks for our announcement_signatures of the current funding."""
    locked = message.my_current_funding_locked
    return (
        locked is not None
        and bool(locked.retransmit_flags & RETRANSMIT)
        and locked.funding_txid == ch.funded.funding.txid
    )
