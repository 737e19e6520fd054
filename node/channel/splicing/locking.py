"""The exchange of splice_locked, after which a candidate is the channel's funding."""

from msgspec.structs import replace

from node.channel import fundings
from node.channel.effects import Effects, SendMessage, StoreChannel
from node.channel.failing import warn
from node.channel.interactive.model import Contribution
from node.channel.model import AnnouncementState, Channel, Funding
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.size_scaling import scaled_minimum_depth
from node.wire import bolt2

MAX_FORMER_IDS = 32


def required_depth(ch: Channel, funding: Funding, policy: ChannelAcceptanceLimits) -> int:
    """Confirmations before we lock a candidate, and give up our commitment on the funding that it spends."""
    assert funding.splice is not None, "only a splice is locked"
    tx = funding.splice.shared
    # The accepter of a zero-conf channel may still trust the opener. Otherwise the peer must have no part in the
    # transaction by which it could double-spend, timelock or pin it.
    is_trusted = not ch.is_opener and policy.trusts(ch.remote_node_id)
    is_ours_alone = tx.parameters.is_initiator and not tx.remote_inputs and not tx.remote_outputs
    # A force close needs the splice in the mempool. After an eviction, only a child on its change gets it back there.
    has_change = bool(tx.local_inputs and tx.local_outputs)
    if ch.is_zero_conf and (is_trusted or (is_ours_alone and has_change)) and not _is_contested(ch, funding):
        return 0  # bolt2.splice_locked.our_zero_conf
    return scaled_minimum_depth(funding.sat, max(ch.minimum_depth, policy.splice_depth))


def _is_contested(ch: Channel, funding: Funding) -> bool:
    """Whether we know of a transaction that may confirm in its place."""
    splice = funding.splice
    if splice is not None and (splice.is_withdrawn or splice.conflict_height or splice.is_double_spent):
        return True
    rivals = (other.splice for other in ch.splicing.candidates if other.outpoint != funding.outpoint)
    return any(rival is not None and not rival.is_double_spent for rival in rivals)


def with_own_lock(ch: Channel, policy: ChannelAcceptanceLimits) -> Channel:
    """Note the candidate that is deep enough, which the caller then tells the peer."""
    attempt = ch.splicing.attempt
    if attempt is not None and attempt.locktime is not None:
        return ch  # the peer may have signed the replacement, so both sides finish or abort that first
    for each in ch.splicing.candidates:
        is_signed = each.splice is not None and bool(each.splice.tx)
        if is_signed and fundings.depth(ch, each) >= required_depth(ch, each, policy):
            return replace(ch, splicing=replace(ch.splicing, lock_sent=each.info.txid))
    return ch


def proceed(ch: Channel, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    if not ch.splicing.candidates or (ch.quiescence is not None and ch.quiescence.sent):
        return ch, ()
    after = with_own_lock(ch, policy)
    if after.splicing.lock_sent == ch.splicing.lock_sent:
        return ch, ()
    message = bolt2.SpliceLocked(ch.channel_id, after.splicing.lock_sent)  # bolt2.splice_locked.our_depth
    return promoted(after), (StoreChannel(), SendMessage(message))


def receive_locked(ch: Channel, txid: bytes) -> tuple[Channel, Effects]:
    if any(each.info.txid == txid for each in ch.splicing.candidates):
        return promoted(replace(ch, splicing=replace(ch.splicing, lock_received=txid))), (StoreChannel(),)
    if any(each.info.txid == txid for each in fundings.fundings(ch)):
        return ch, ()  # repeated after a reconnection
    return warn(ch, "splice_locked for an unknown transaction")  # bolt2.splice_locked.unknown


def promoted(ch: Channel) -> Channel:
    """Make the candidate that both sides have locked the current funding."""
    splicing = ch.splicing
    if not splicing.lock_sent or splicing.lock_sent != splicing.lock_received:
        return ch  # bolt2.splice_locked.different
    winner = next(each for each in splicing.candidates if each.info.txid == splicing.lock_sent)
    former = splicing.former_short_channel_ids
    if ch.short_channel_id is not None:
        former = (*former, ch.short_channel_id)[-MAX_FORMER_IDS:]
    after = fundings.switched(ch, winner)  # bolt2.splice_locked.both
    return replace(
        after,
        splicing=replace(after.splicing, former_short_channel_ids=former, contribution=Contribution()),
        # bolt7.announcement_signatures.splice
        announcement=AnnouncementState(early_signatures=ch.announcement.early_signatures),
    )
