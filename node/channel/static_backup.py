"""The static channel backup (SCB): the data needed to recover our balances after losing the database.

It holds no channel state and has nothing to broadcast. An old copy is as good as a new one, since later splices
are followed on chain. The peer force closes. With this backup and the seed we find and sweep our output of its commitment, or of an earlier
one of ours.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from operator import attrgetter

from msgspec import DecodeError, Struct
from msgspec.msgpack import Decoder, Encoder
from msgspec.structs import replace

from node.bitcoin.formats import ZERO_FEE
from node.channel.events import FundingRecovered
from node.channel.fundings import for_backup, fundings
from node.channel.model import ENDED, OPENING, Channel, ChannelLifecycle, FundingTxInfo, PeerConnectivity
from node.channel.opening import channel_id_of
from node.channel.parameters import NegotiatedFeatures, PartyParams
from node.crypto.derivation import ChannelKeys
from node.crypto.keys import public_key
from node.crypto.sealing import SEAL_SIZE, seal, unseal
from node.errors import MalformedMessage
from node.wire.features import ChannelType
from node.wire.ids import ChannelId, NodeId

VERSION = 1
MAX_BLOB_SIZE = 65_531  # BOLT 1, peer_storage
MAX_IN_BLOB = 300  # a few more than fit: with tens of thousands of channels the others are not looked at
LENGTH_SIZE = 4  # of what follows, before the padding
POINT_SIZE = 33
# Backups of releases before 0.3.0 don't say since when an unconfirmed funding was awaited. BOLT 2 gives it two weeks.
MAX_UNCONFIRMED_BLOCKS = 2_016
LOST = "all that we knew of this channel is lost: please close it"


class ChannelBackup(Struct, frozen=True, array_like=True):
    """The backup of one channel. This is a stored format: new fields come last, with a default."""

    key_index: int
    node_id: NodeId
    address: str  # where the peer was found; may be empty
    funding_txid: bytes
    output_index: int
    funding_sat: int
    funding_height: int  # 0 while unconfirmed
    closed_height: int  # of the block that spends the funding output; 0 while it is there
    is_opener: bool
    anchors: bool
    to_self_delay: int  # the CSV delay of our output in our own commitment
    points: bytes  # the peer's: funding, revocation, payment, delayed payment, HTLC
    first_height: int = 0  # neither the funding nor a close is in a block below; 0 if unknown
    tx_index: int = 0  # of the funding in its block; 0 if unknown
    stored_id: bytes = b""  # the channel id; empty if BOLT 2 derives it from the funding outpoint
    commitment_format: str = ""  # empty if `anchors` tells

    @property
    def channel_id(self) -> ChannelId:
        return ChannelId(self.stored_id) or channel_id_of(self.funding_txid, self.output_index)


class StaticBackup(Struct, frozen=True, array_like=True, omit_defaults=True):
    version: int
    height: int  # of the chain when it was made; a close that we had not found yet may be in any block below
    channels: tuple[ChannelBackup, ...]
    sequence: int = 0  # counted by the database that sealed it; 0 before release 0.6.0


_ENCODER = Encoder()
_DECODER = Decoder(StaticBackup)


def backup_of(ch: Channel, key_index: int, address: str) -> ChannelBackup | None:
    """The backup of a channel; None if it is unfunded or fully closed."""
    ch = for_backup(ch)
    over = ch.phase in OPENING or ch.phase in {ChannelLifecycle.CLOSED, ChannelLifecycle.FORGOTTEN}
    if over or ch.is_pending_inbound or ch.funding is None:
        return None
    theirs = ch.remote
    points = (
        theirs.funding_pubkey,
        theirs.revocation_basepoint,
        theirs.payment_basepoint,
        theirs.delayed_payment_basepoint,
        theirs.htlc_basepoint,
    )
    return ChannelBackup(
        key_index=key_index,
        node_id=ch.remote_node_id,
        address=address,
        funding_txid=ch.funding.txid,
        output_index=ch.funding.output_index,
        funding_sat=ch.funding_sat,
        funding_height=ch.funding.height,
        closed_height=ch.spent.height if ch.spent is not None else 0,
        is_opener=ch.is_opener,
        anchors=ch.type.anchors,
        commitment_format=ch.form.name if ch.form.is_zero_fee else "",
        to_self_delay=theirs.to_self_delay,
        points=b"".join(points),
        first_height=ch.funding.earliest_height,
        tx_index=ch.funding.tx_index,
        # omitted where possible: peer storage holds 64 KiB
        stored_id=b""
        if ch.channel_id == channel_id_of(ch.funding.txid, ch.funding.output_index)
        else ch.channel_id,
    )


def merged(known: ChannelBackup, now: ChannelBackup) -> ChannelBackup:
    """Fill gaps in `now` from `known`, so an old database or unfinished rescan loses no backup data."""
    if (known.funding_txid, known.output_index) != (now.funding_txid, now.output_index):
        # after a splice or an RBF; an attempt that lost would lead a recovery nowhere
        chosen = known if known.funding_height and not now.funding_height else now
        return replace(chosen, address=now.address or known.address)
    funded = now if now.funding_height else known
    return replace(
        now,
        address=now.address or known.address,
        funding_height=funded.funding_height,
        tx_index=funded.tx_index,
        closed_height=now.closed_height or known.closed_height,
        first_height=min(filter(None, (now.first_height, known.first_height)), default=0),
    )


def rescan_height(backup: ChannelBackup, backup_height: int) -> int:
    """The lowest block that can hold the close.

    The rescan goes down from the tip, only if the funding output is spent, and ends at the close: a low bound is free.
    """
    known = filter(None, (backup.first_height, backup.funding_height))
    return min(known, default=max(1, backup_height - MAX_UNCONFIRMED_BLOCKS))


def missing_funding(ch: Channel, backup: ChannelBackup, backup_height: int) -> FundingRecovered | None:
    """The backup's funding, if the channel lacks it and may know only attempts that an RBF has replaced."""
    outpoint = backup.funding_txid, backup.output_index
    if not (ch.dual or ch.is_recovered) or ch.phase in OPENING or ch.splicing.index:
        return None  # an old backup names a funding that such a channel may rightly have forgotten
    if any(each.info.height or each.outpoint == outpoint for each in fundings(ch)):
        return None
    since_height = rescan_height(backup, backup_height)
    return FundingRecovered(outpoint, backup.funding_sat, backup.points[:POINT_SIZE], since_height)


def recovered_channel(
    backup: ChannelBackup, height: int, keys: ChannelKeys, local_node_id: NodeId, chain_hash: bytes
) -> Channel:
    """A channel in DATA_LOSS, whose peer will be asked to force close. `height` is the backup's."""
    points = [backup.points[at : at + POINT_SIZE] for at in range(0, len(backup.points), POINT_SIZE)]
    secrets = (
        keys.funding_secret,
        keys.revocation_base_secret,
        keys.payment_base_secret,
        keys.delayed_payment_base_secret,
        keys.htlc_base_secret,
    )
    return Channel(
        channel_id=backup.channel_id,
        local_node_id=local_node_id,
        remote_node_id=backup.node_id,
        chain_hash=chain_hash,
        is_opener=backup.is_opener,
        announce=False,
        type=ChannelType(backup.anchors, zero_fee=backup.commitment_format == ZERO_FEE.name),
        phase=ChannelLifecycle.DATA_LOSS,
        link=PeerConnectivity.OFFLINE,
        features=NegotiatedFeatures(),
        local=_party(map(public_key, secrets)),
        remote=_party(points, backup.to_self_delay),
        funding_sat=backup.funding_sat,
        minimum_depth=0,
        alias=0,
        shutdown_script=b"",
        funding=FundingTxInfo(
            backup.funding_txid,
            backup.output_index,
            first_height=rescan_height(backup, height),
            height=backup.funding_height,
            tx_index=backup.tx_index,
        ),
        failure=LOST,
        height=height,
    )


def _party(points: Iterable[bytes], to_self_delay: int = 0) -> PartyParams:
    funding, revocation, payment, delayed_payment, htlc = points
    return PartyParams(
        funding_pubkey=funding,
        revocation_basepoint=revocation,
        payment_basepoint=payment,
        delayed_payment_basepoint=delayed_payment,
        htlc_basepoint=htlc,
        to_self_delay=to_self_delay,
    )


def needs_peer(ch: Channel) -> bool:
    """Whether we still need to reach the peer. After a data loss, that is to ask it to close."""
    return ch.phase not in ENDED or (ch.phase is ChannelLifecycle.DATA_LOSS and ch.spent is None)


# encrypted forms


def pack(secret: bytes, height: int, channels: Sequence[ChannelBackup], sequence: int = 0) -> bytes:
    """Encrypt all channels, for a backup file."""
    return seal(secret, _plain(height, channels, sequence))


def pack_for_peer(
    secret: bytes, height: int, channels: Sequence[ChannelBackup], node_id: NodeId, sequence: int = 0
) -> bytes:
    """Encrypt for peer_storage (BOLT 1), padded to a fixed size. `channels` is sorted by peer.

    If not all channels fit, each peer gets its own and those that follow in the order, so each recovered blob
    leads to the next peers.
    """
    first = bisect_left(channels, node_id, key=attrgetter("node_id"))
    ring = [*channels[first : first + MAX_IN_BLOB], *channels[: min(first, MAX_IN_BLOB)]][:MAX_IN_BLOB]
    room = MAX_BLOB_SIZE - SEAL_SIZE
    data = _plain(height, ring, sequence)
    while len(data) > room:
        ring = ring[: len(ring) * room // len(data)]
        data = _plain(height, ring, sequence)
    return seal(secret, data.ljust(room, b"\0"))  # bolt1.peer_storage.our_size


def peers_holding(channels: Sequence[ChannelBackup], node_id: NodeId) -> list[NodeId]:
    """The peers whose blob may change with this peer's channels, if there are more than MAX_IN_BLOB."""
    first = bisect_left(channels, node_id, key=attrgetter("node_id"))
    return [node_id, *(channels[index].node_id for index in range(first - MAX_IN_BLOB, first))]


def _plain(height: int, channels: Sequence[ChannelBackup], sequence: int) -> bytes:
    data = _ENCODER.encode(StaticBackup(VERSION, height, tuple(channels), sequence))
    return len(data).to_bytes(LENGTH_SIZE, "big") + data


def unpack(secret: bytes, sealed: bytes) -> StaticBackup:
    """Decrypt a backup. Raises MalformedMessage if it is damaged, for another seed, or too new."""
    data = unseal(secret, sealed)
    if data is None:
        raise MalformedMessage("is damaged, or of another seed")
    size = int.from_bytes(data[:LENGTH_SIZE], "big")
    try:
        found = _DECODER.decode(data[LENGTH_SIZE : LENGTH_SIZE + size])
    except DecodeError as error:
        raise MalformedMessage(f"was made by a newer release: {error}") from error
    if found.version > VERSION:
        raise MalformedMessage("was made by a newer release")
    return found
