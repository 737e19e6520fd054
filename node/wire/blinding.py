"""The wire types of route blinding (BOLTs 4 and 12): blinded paths, their pay info and encrypted hop data."""

from typing import Annotated

from node.errors import MalformedMessage
from node.wire.codec import RepeatedField, TlvStream, WireStruct, decode_record, encode_record
from node.wire.fields import (
    POINT_SIZE,
    TU32,
    TU64,
    U16,
    U32,
    U64,
    Data,
    Point,
    Remainder,
    ShortChannelId,
    Tlv,
    take,
)

SCIDDIR_SIZE = 9


class SciddirOrPubkey:
    """BOLT 1: a node, by its id or as one end of a channel."""

    code: str | None = None
    size: int | None = None

    def encode(self, value: object) -> bytes:
        assert isinstance(value, bytes)
        assert len(value) == (SCIDDIR_SIZE if value[0] < 2 else POINT_SIZE)
        return value

    def decode(self, data: bytes, offset: int) -> tuple[object, int]:
        first = take(data, offset, offset + 1)[0]
        if first > 3:
            raise MalformedMessage(f"sciddir_or_pubkey starts with {first}, not with 0 to 3")
        end = offset + (SCIDDIR_SIZE if first < 2 else POINT_SIZE)
        return take(data, offset, end), end


def sciddir(short_channel_id: int, direction: int) -> bytes:
    """Names the channel's node_id_1 with direction 0, and its node_id_2 with 1."""
    return bytes((direction,)) + short_channel_id.to_bytes(8, "big")


class BlindedHop(WireStruct, frozen=True):
    blinded_node_id: Point
    encrypted_recipient_data: Data


class BlindedHopsField:
    """A count in one byte, then that many hops."""

    code: str | None = None
    size: int | None = None

    def encode(self, value: object) -> bytes:
        assert isinstance(value, tuple)
        return bytes((len(value),)) + b"".join(map(encode_record, value))

    def decode(self, data: bytes, offset: int) -> tuple[object, int]:
        count = take(data, offset, offset + 1)[0]
        if not count:
            raise MalformedMessage("a blinded path has no hops")
        hops, offset = [], offset + 1
        for _ in range(count):
            hop, offset = decode_record(BlindedHop, data, offset)
            hops.append(hop)
        return tuple(hops), offset


class BlindedPath(WireStruct, frozen=True):
    """The first hop is the introduction node's."""

    first_node_id: Annotated[bytes, SciddirOrPubkey()]
    first_path_key: Point
    hops: Annotated[tuple[BlindedHop, ...], BlindedHopsField()]

    @property
    def first_channel(self) -> tuple[int, int] | None:
        """The short channel id and direction, if the introduction node is named by those."""
        if len(self.first_node_id) != SCIDDIR_SIZE:
            return None
        return int.from_bytes(self.first_node_id[1:], "big"), self.first_node_id[0]


class BlindedPayInfo(WireStruct, frozen=True):
    """A whole path as one hop; the delta includes the recipient's final one."""

    fee_base_msat: U32
    fee_proportional_millionths: U32
    cltv_expiry_delta: U16
    htlc_minimum_msat: U64
    htlc_maximum_msat: U64
    features: Data = b""

    def fee_msat(self, amount_msat: int) -> int:
        """For delivering this amount."""
        return self.fee_base_msat + amount_msat * self.fee_proportional_millionths // 1_000_000


BlindedPaths = Annotated[tuple[BlindedPath, ...], RepeatedField(BlindedPath)]
BlindedPayInfos = Annotated[tuple[BlindedPayInfo, ...], RepeatedField(BlindedPayInfo)]


class PaymentRelay(WireStruct, frozen=True):
    cltv_expiry_delta: U16
    fee_proportional_millionths: U32
    fee_base_msat: TU32


class PaymentConstraints(WireStruct, frozen=True):
    max_cltv_expiry: U32
    htlc_minimum_msat: TU64


class EncryptedData(TlvStream, frozen=True, kw_only=True):
    """BOLT 4's `encrypted_data_tlv`."""

    padding: Annotated[Remainder | None, Tlv(1)] = None
    short_channel_id: Annotated[ShortChannelId | None, Tlv(2)] = None
    next_node_id: Annotated[Point | None, Tlv(4)] = None
    path_id: Annotated[Remainder | None, Tlv(6)] = None
    next_path_key_override: Annotated[Point | None, Tlv(8)] = None
    payment_relay: Annotated[PaymentRelay | None, Tlv(10)] = None
    payment_constraints: Annotated[PaymentConstraints | None, Tlv(12)] = None
    allowed_features: Annotated[Remainder | None, Tlv(14)] = None
