"""BOLT 4 route blinding: building a blinded path, decrypting a hop, and aggregating fees."""

from collections.abc import Sequence

from msgspec.structs import replace

from node.crypto.blinding import BlindedHopKeys, blind, unblind
from node.crypto.keys import is_valid_point, public_key
from node.errors import MalformedMessage, Refused
from node.wire.blinding import BlindedHop, BlindedPath, BlindedPayInfo, EncryptedData, PaymentRelay
from node.wire.codec import decode_tlvs, encode_tlvs

__all__ = [
    "BlindedHopKeys",
    "aggregate",
    "amount_to_forward",
    "is_valid",
    "make_path",
    "next_path_key",
    "open_hop",
    "unblind",
]

MILLION = 1_000_000


def make_path(
    session_key: bytes, hops: Sequence[tuple[bytes, EncryptedData]], *, pad: bool = True
) -> BlindedPath:
    """A path through these nodes, the introduction node first and the recipient last.

    With `pad`, the hops before the last look alike. The last is known to be the recipient's anyway, and padding the
    others to its path_id would not leave room in an onion.
    """
    data = [each for _, each in hops]
    lengths = [len(encode_tlvs(each)) for each in data[:-1]]
    if pad and len(set(lengths)) > 1:
        for index, length in enumerate(lengths):
            data[index] = replace(data[index], padding=bytes(max(lengths) - length))
    clear = [(node_id, encode_tlvs(each)) for (node_id, _), each in zip(hops, data, strict=True)]
    blinded = tuple(BlindedHop(*hop) for hop in blind(session_key, clear))
    return BlindedPath(hops[0][0], public_key(session_key), blinded)


def is_valid(path: BlindedPath) -> bool:
    """Whether all its points are on the curve, so that an onion can be built for it."""
    points = [path.first_path_key, *(hop.blinded_node_id for hop in path.hops)]
    if path.first_channel is None:
        points.append(path.first_node_id)
    return all(map(is_valid_point, points))


def open_hop(unblinded: BlindedHopKeys, encrypted_recipient_data: bytes) -> EncryptedData:
    """Decrypt and check this hop's encrypted_recipient_data. Raises MalformedMessage."""
    data = decode_tlvs(EncryptedData, unblinded.decrypt(encrypted_recipient_data))
    if any(data.allowed_features or b""):  # none is defined, and odd ones count too
        raise MalformedMessage("allowed_features has an unknown bit")
    if data.short_channel_id is not None and data.next_node_id is not None:
        raise MalformedMessage("encrypted_recipient_data has both short_channel_id and next_node_id")
    for point in (data.next_node_id, data.next_path_key_override):
        if point is not None and not is_valid_point(point):
            raise MalformedMessage("encrypted_recipient_data has a point that is not on the curve")
    return data


def next_path_key(unblinded: BlindedHopKeys, data: EncryptedData) -> bytes:
    return data.next_path_key_override or unblinded.next_path_key()


def amount_to_forward(relay: PaymentRelay, amount_msat: int) -> int:
    """What is left of a received amount after a hop's fee, rounded up; not positive if the fee takes it all."""
    return _ceiling(
        (amount_msat - relay.fee_base_msat) * MILLION, MILLION + relay.fee_proportional_millionths
    )


def aggregate(
    relays: Sequence[PaymentRelay], final_cltv_delta: int, htlc_minimum_msat: int, htlc_maximum_msat: int
) -> BlindedPayInfo:
    """The hops' fees and deltas as one. Raises Refused if they are too large for an invoice."""
    base_msat = fee_ppm = 0
    for relay in reversed(relays):
        own_fee_ppm = relay.fee_proportional_millionths
        base_msat = relay.fee_base_msat + _ceiling(base_msat * (MILLION + own_fee_ppm), MILLION)
        fee_ppm += own_fee_ppm + _ceiling(fee_ppm * own_fee_ppm, MILLION)
    delta = final_cltv_delta + sum(relay.cltv_expiry_delta for relay in relays)
    if max(base_msat, fee_ppm) >= 1 << 32 or delta >= 1 << 16:
        raise Refused(
            f"a blinded path of {base_msat} msat, {fee_ppm} ppm and {delta} blocks cannot be encoded"
        )
    return BlindedPayInfo(base_msat, fee_ppm, delta, htlc_minimum_msat, htlc_maximum_msat)


def _ceiling(dividend: int, divisor: int) -> int:
    return -(-dividend // divisor)
