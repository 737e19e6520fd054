"""Exchanges channel_ready (BOLT 2) and announcement_signatures (BOLT 7) as the funding confirms."""

from msgspec.structs import replace

from node.channel.effects import AnnounceChannel, ChannelBecameReady, Effects, SendMessage, StoreChannel
from node.channel.failing import ignore, warn
from node.channel.model import OPENING, Channel, ChannelLifecycle, PeerConnectivity
from node.channel.parameters import ChannelAcceptanceLimits
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.crypto.hashes import hash256
from node.errors import PeerFault
from node.wire import codec
from node.wire.bolt2 import ChannelReady
from node.wire.bolt7 import AnnouncementSignatures, ChannelAnnouncement

UNSIGNED_FROM = 2 + 4 * 64  # BOLT 7: the signatures cover what follows the type and themselves


def ready_message(ch: Channel, keys: ChannelKeys) -> ChannelReady:
    point = per_commitment_point(keys.commitment_seed, 1)  # bolt2.channel_ready.our_point
    return ChannelReady(ch.channel_id, point, short_channel_id=ch.alias)  # bolt2.channel_ready.our_alias


def proceed(ch: Channel, keys: ChannelKeys, policy: ChannelAcceptanceLimits) -> tuple[Channel, Effects]:
    """Send channel_ready and announcement_signatures once the funding is deep enough."""
    if ch.link is PeerConnectivity.SYNCING and ch.ready.received:
        return _send_ready(ch, keys)  # see `receive_early_ready`
    if ch.link is not PeerConnectivity.ONLINE:
        return ch, ()
    ch, effects = _send_ready(ch, keys)
    # bolt7.announcement_signatures.again
    if not ch.announcement.sent and ch.announcement.remote_signatures is None and _may_announce(ch, policy):
        ch, more = _send_signatures(ch, keys)
        effects += more
    if ch.announcement.early_signatures is not None and _may_announce(ch, policy):
        message = AnnouncementSignatures(ch.channel_id, *ch.announcement.early_signatures)
        ch = replace(ch, announcement=replace(ch.announcement, early_signatures=None))
        ch, more = receive_announcement_signatures(ch, message, keys, policy)
        effects += more
    return ch, effects


def _send_ready(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    # bolt2.channel_ready.our_depth
    if ch.phase is not ChannelLifecycle.FUNDING_CONFIRMED or ch.ready.sent or ch.depth < ch.minimum_depth:
        return ch, ()
    if ch.awaited_funding is not None:  # zero-conf: after channel_ready, tx_signatures are ignored
        return ch, ()
    ch, effects = _if_both(replace(ch, ready=replace(ch.ready, sent=True)))
    return ch, (StoreChannel(), SendMessage(ready_message(ch, keys)), *effects)


def _if_both(ch: Channel) -> tuple[Channel, Effects]:
    # bolt7.channel_update.when
    if ch.phase is ChannelLifecycle.FUNDING_CONFIRMED and ch.ready.sent and ch.ready.received:
        return replace(ch, phase=ChannelLifecycle.NORMAL), (ChannelBecameReady(),)
    return ch, ()


def receive_ready(ch: Channel, message: ChannelReady) -> tuple[Channel, Effects]:
    # a zero-conf peer sends it right after funding_signed, which we hold until the whole batch has signed
    if ch.phase in OPENING and ch.phase is not ChannelLifecycle.FUNDING_SIGNED:
        raise PeerFault("channel_ready before the funding is signed")
    if message.short_channel_id is not None:
        ch = replace(ch, ready=replace(ch.ready, remote_alias=message.short_channel_id))
    stored: Effects = () if ch.phase in OPENING else (StoreChannel(),)
    if ch.ready.received:
        # bolt2.channel_reestablish.ready
        return ch, stored  # BOLT 2: redundant ones count for their alias only
    if not secp.is_valid_point(message.second_per_commitment_point):
        raise PeerFault("second_per_commitment_point is no point")
    revocations = replace(ch.revocations, next_point=message.second_per_commitment_point)
    after, effects = _if_both(replace(ch, ready=replace(ch.ready, received=True), revocations=revocations))
    return after, (*stored, *effects)


def receive_early_ready(ch: Channel, message: ChannelReady, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """A channel_ready before the peer's channel_reestablish, which only LND sends.

    If the channel was unconfirmed when LND connected, it reestablishes only once it has our channel_ready.
    """
    after, effects = receive_ready(ch, message)
    if ch.ready.sent and not ch.ready.received:  # ours may have been lost with the last connection
        return after, (*effects, SendMessage(ready_message(after, keys)))
    after, more = _send_ready(after, keys)
    return after, effects + more


def keep_announcement_signatures(ch: Channel, message: AnnouncementSignatures) -> tuple[Channel, Effects]:
    """Keep early signatures until we can announce. They are not stored: a reconnection resends them."""
    early = (message.short_channel_id, message.node_signature, message.bitcoin_signature)
    if ch.announce:
        ch = replace(ch, announcement=replace(ch.announcement, early_signatures=early))
    return ch, ()


def _may_announce(ch: Channel, policy: ChannelAcceptanceLimits) -> bool:
    """BOLT 7, announcement_signatures: ready both ways, deep enough, and no shutdown sent."""
    return (
        ch.announce
        and ch.phase is ChannelLifecycle.NORMAL  # bolt7.announcement_signatures.never
        and ch.depth >= policy.announce_depth  # bolt7.announcement_signatures.when
        and ch.short_channel_id is not None
        and ch.quiescence is None  # Core Lightning expects no other message while it negotiates
    )


def resend_signatures(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Answer the peer's request in channel_reestablish. If we lack its signatures too, `proceed` sends ours."""
    is_due = ch.phase is ChannelLifecycle.NORMAL and ch.announcement.remote_signatures is not None
    return _send_signatures(ch, keys) if is_due and ch.quiescence is None else (ch, ())


def _send_signatures(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    digest = _digest(_announcement(ch, (bytes(64),) * 2, (bytes(64),) * 2))
    message = AnnouncementSignatures(
        ch.channel_id,
        ch.short_channel_id or 0,
        secp.sign(keys.node_secret, digest),
        secp.sign(keys.funding_secret, digest),
    )
    return replace(ch, announcement=replace(ch.announcement, sent=True)), (SendMessage(message),)


def receive_announcement_signatures(
    ch: Channel, message: AnnouncementSignatures, keys: ChannelKeys, policy: ChannelAcceptanceLimits
) -> tuple[Channel, Effects]:
    """Complete the announcement, or keep the peer's signatures until we can."""
    if not ch.announce or message.short_channel_id in ch.splicing.former_short_channel_ids:
        return ch, ()
    is_unlocked = any(each.short_channel_id == message.short_channel_id for each in ch.splicing.candidates)
    if is_unlocked or not _may_announce(ch, policy):
        return keep_announcement_signatures(ch, message)  # bolt7.announcement_signatures.early
    if message.short_channel_id != ch.short_channel_id:
        # bolt7.announcement_signatures.wrong: the peer may be on the other side of a reorg
        return ignore(ch, "announcement_signatures for another short_channel_id")
    digest = _digest(_announcement(ch, (bytes(64),) * 2, (bytes(64),) * 2))
    if not secp.verify(ch.remote_node_id, digest, message.node_signature):
        return warn(ch, "invalid node_signature")
    if not secp.verify(ch.remote.funding_pubkey, digest, message.bitcoin_signature):
        return warn(ch, "invalid bitcoin_signature")
    effects: Effects = ()
    if not ch.announcement.sent:  # bolt7.announcement_signatures.again
        ch, effects = _send_signatures(ch, keys)
    if ch.announcement.remote_signatures is not None:
        return ch, effects  # the peer asks for ours once more
    signatures = message.node_signature, message.bitcoin_signature
    after = replace(ch, announcement=replace(ch.announcement, remote_signatures=signatures))
    # bolt7.announcement_signatures.announce
    return after, (StoreChannel(), *effects, AnnounceChannel(announcement(after, keys)))


def announcement(ch: Channel, keys: ChannelKeys) -> ChannelAnnouncement:
    """The whole channel_announcement of a channel whose signatures were exchanged."""
    assert ch.announcement.remote_signatures is not None, "the peer has signed"
    digest = _digest(_announcement(ch, (bytes(64),) * 2, (bytes(64),) * 2))
    ours = (secp.sign(keys.node_secret, digest), secp.sign(keys.funding_secret, digest))
    return _announcement(ch, ours, ch.announcement.remote_signatures)


def _announcement(ch: Channel, ours: tuple[bytes, ...], theirs: tuple[bytes, ...]) -> ChannelAnnouncement:
    sides = sorted(
        (
            (ch.local_node_id, ch.local.funding_pubkey, *ours),
            (ch.remote_node_id, ch.remote.funding_pubkey, *theirs),
        )
    )
    (node_id_1, key_1, node_signature_1, signature_1), (node_id_2, key_2, node_signature_2, signature_2) = (
        sides
    )
    return ChannelAnnouncement(  # bolt7.channel_announcement.origin
        node_signature_1=node_signature_1,
        node_signature_2=node_signature_2,
        bitcoin_signature_1=signature_1,
        bitcoin_signature_2=signature_2,
        features=b"",
        chain_hash=ch.chain_hash,
        short_channel_id=ch.short_channel_id or 0,
        node_id_1=node_id_1,
        node_id_2=node_id_2,
        bitcoin_key_1=key_1,
        bitcoin_key_2=key_2,
    )


def _digest(message: ChannelAnnouncement) -> bytes:
    return hash256(codec.encode(message)[UNSIGNED_FROM:])
