"""The revocation log: the HTLC data needed to punish a revoked commitment of the peer.

Keys, delay and amounts follow from the channel and the transaction. Only the HTLCs must be stored. Each is
written once, when it leaves the peer's commitments, with the first and the last commitment that held it.
"""

from collections.abc import Iterable, Mapping
from zlib import crc32

from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder

from node.bitcoin.scripts import hash_in_script
from node.channel.model import SAT, Channel, Htlc, RevokedHtlc, UpdateState
from node.crypto.hashes import ripemd160

LEAVES = {
    True: UpdateState.REMOVE_ACK_SIGNED,
    False: UpdateState.REMOVE_SIGNED,
}  # the state before the revocation, keyed by whether we offered the HTLC


class RevocationLogEntry(Struct, frozen=True, array_like=True):
    first: int  # the first commitment that held it
    htlc: RevokedHtlc


class LegacyRevokedHtlc(Struct, frozen=True, array_like=True):
    offered: bool  # by us
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int


class LegacyRevokedCommitment(Struct, frozen=True, array_like=True):
    """As release 0.1.0 stored every revoked commitment, with all of its HTLCs."""

    number: int
    txid: bytes
    feerate_per_kw: int
    local_msat: int
    remote_msat: int
    htlcs: tuple[LegacyRevokedHtlc, ...]


_ENCODER = Encoder()
_DECODER = Decoder(tuple[RevocationLogEntry, ...])
_DECODER_OF_010 = Decoder(LegacyRevokedCommitment)


def leaving(ch: Channel) -> tuple[RevocationLogEntry, ...]:
    """HTLCs that the peer's commitments will not hold any more, once it has revoked the present one."""
    return tuple(
        RevocationLogEntry(htlc.since_commitment, _revoked_htlc(htlc, offered=offered))
        for htlcs, offered in ((ch.offered, True), (ch.received, False))
        for htlc in htlcs.values()
        if htlc.state is LEAVES[offered] and htlc.amount_msat >= ch.remote.dust_limit_sat * 1_000
    )


def encode(gone: tuple[RevocationLogEntry, ...]) -> bytes:
    return _ENCODER.encode(gone)


def decode(data: bytes) -> tuple[RevocationLogEntry, ...]:
    return _DECODER.decode(data)


def checksum(previous: int, first_number: int, last_number: int, data: bytes) -> int:
    """The log's checksum after one more row."""
    return crc32(b"%d %d %b" % (first_number, last_number, data), previous)


def lacks_entries(ch: Channel, logged: Mapping[bool, int], incoming_forwards: int) -> bool:
    """Whether the accounts prove a gap in a log that has no checksum. A failed HTLC leaves no trace in them.

    `logged` counts the entries, by whether we offered the HTLC.
    """
    dust_msat = ch.remote.dust_limit_sat * SAT
    # a forward is booked at its preimage, and logged later
    leaving_count = sum(htlc.resolution is not None for htlc in ch.received.values())
    return (
        logged[False] + leaving_count < incoming_forwards
        or (not logged[False] and ch.totals.received_msat > ch.next_received_id * dust_msat)
        or (not logged[True] and ch.totals.sent_msat > ch.next_offered_id * dust_msat)
    )


def htlcs_of_commitment(
    ch: Channel, number: int, gone: Iterable[bytes], commitment: bytes = b""
) -> tuple[RevokedHtlc, ...]:
    """The HTLCs of the peer's commitment `number`, from the log, the channel and release 0.1.0's row."""
    found = [each.htlc for row in gone for each in decode(row) if each.first <= number]
    found += [
        _revoked_htlc(htlc, offered=offered)
        for htlcs, offered in ((ch.offered, True), (ch.received, False))
        for htlc in htlcs.values()
        if htlc.since_commitment <= number
    ]
    if commitment:
        old = _DECODER_OF_010.decode(commitment).htlcs
        found += [RevokedHtlc(each.offered, ripemd160(each.payment_hash), each.cltv_expiry) for each in old]
    return tuple(found)


def _revoked_htlc(htlc: Htlc, *, offered: bool) -> RevokedHtlc:
    return RevokedHtlc(offered, hash_in_script(htlc.payment_hash), htlc.cltv_expiry)
