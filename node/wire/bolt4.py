"""The BOLT 4 wire types: hop payloads, onion messages and failure messages."""

import re
from collections.abc import Callable
from typing import Annotated, ClassVar, TypeVar

from node.errors import MalformedMessage
from node.wire.codec import Message, TlvStream, Unknown, WireStruct, decode_as, encode, message
from node.wire.fields import (
    TU32,
    TU64,
    U16,
    U32,
    U64,
    Bytes32,
    Data,
    Point,
    Remainder,
    Sha256,
    ShortChannelId,
    Size,
    Tlv,
)

BADONION = 0x8000
PERM = 0x4000
NODE = 0x2000
UPDATE = 0x1000


class PaymentData(WireStruct, frozen=True):
    payment_secret: Bytes32
    total_msat: TU64


class HopPayload(TlvStream, frozen=True, kw_only=True):
    """A hop's `payload`; keysend_preimage is bLIP 3's record, amp that of LND's atomic multi-path payments."""

    amt_to_forward: Annotated[TU64 | None, Tlv(2)] = None
    outgoing_cltv_value: Annotated[TU32 | None, Tlv(4)] = None
    short_channel_id: Annotated[ShortChannelId | None, Tlv(6)] = None
    payment_data: Annotated[PaymentData | None, Tlv(8)] = None
    encrypted_recipient_data: Annotated[Remainder | None, Tlv(10)] = None
    current_path_key: Annotated[Point | None, Tlv(12)] = None
    amp: Annotated[Remainder | None, Tlv(14)] = None
    payment_metadata: Annotated[Remainder | None, Tlv(16)] = None
    total_amount_msat: Annotated[TU64 | None, Tlv(18)] = None
    keysend_preimage: Annotated[Bytes32 | None, Tlv(5_482_373_484)] = None


@message(513)
class OnionMessage(Message, frozen=True):
    path_key: Point
    onion_message_packet: Data


class FailureMessage(Message, frozen=True):
    """A failure message; its number is the failure code. It travels inside an onion, never as a peer message."""

    name: ClassVar[str]  # BOLT 4's


FAILURES: dict[int, type[FailureMessage]] = {}
F = TypeVar("F", bound=FailureMessage)


def failure(code: int) -> Callable[[type[F]], type[F]]:
    def register(cls: type[F]) -> type[F]:
        assert code not in FAILURES
        cls.number = code
        cls.name = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).lower()
        FAILURES[code] = cls
        return cls

    return register


@failure(NODE | 2)
class TemporaryNodeFailure(FailureMessage, frozen=True):
    pass


@failure(PERM | NODE | 2)
class PermanentNodeFailure(FailureMessage, frozen=True):
    pass


@failure(PERM | NODE | 3)
class RequiredNodeFeatureMissing(FailureMessage, frozen=True):
    pass


@failure(BADONION | PERM | 4)
class InvalidOnionVersion(FailureMessage, frozen=True):
    sha256_of_onion: Sha256


@failure(BADONION | PERM | 5)
class InvalidOnionHmac(FailureMessage, frozen=True):
    sha256_of_onion: Sha256


@failure(BADONION | PERM | 6)
class InvalidOnionKey(FailureMessage, frozen=True):
    sha256_of_onion: Sha256


@failure(UPDATE | 7)
class TemporaryChannelFailure(FailureMessage, frozen=True):
    channel_update: Data


@failure(PERM | 8)
class PermanentChannelFailure(FailureMessage, frozen=True):
    pass


@failure(PERM | 9)
class RequiredChannelFeatureMissing(FailureMessage, frozen=True):
    pass


@failure(PERM | 10)
class UnknownNextPeer(FailureMessage, frozen=True):
    pass


@failure(UPDATE | 11)
class AmountBelowMinimum(FailureMessage, frozen=True):
    htlc_msat: U64
    channel_update: Data


@failure(UPDATE | 12)
class FeeInsufficient(FailureMessage, frozen=True):
    htlc_msat: U64
    channel_update: Data


@failure(UPDATE | 13)
class IncorrectCltvExpiry(FailureMessage, frozen=True):
    cltv_expiry: U32
    channel_update: Data


@failure(UPDATE | 14)
class ExpiryTooSoon(FailureMessage, frozen=True):
    channel_update: Data


@failure(PERM | 15)
class IncorrectOrUnknownPaymentDetails(FailureMessage, frozen=True):
    htlc_msat: U64
    height: U32


@failure(18)
class FinalIncorrectCltvExpiry(FailureMessage, frozen=True):
    cltv_expiry: U32


@failure(19)
class FinalIncorrectHtlcAmount(FailureMessage, frozen=True):
    incoming_htlc_amt: U64


@failure(UPDATE | 20)
class ChannelDisabled(FailureMessage, frozen=True):
    disabled_flags: U16
    channel_update: Data


@failure(21)
class ExpiryTooFar(FailureMessage, frozen=True):
    pass


@failure(PERM | 22)
class InvalidOnionPayload(FailureMessage, frozen=True):
    type: Size
    offset: U16


@failure(23)
class MppTimeout(FailureMessage, frozen=True):
    pass


@failure(BADONION | PERM | 24)
class InvalidOnionBlinding(FailureMessage, frozen=True):
    sha256_of_onion: Sha256


def encode_failure(value: FailureMessage) -> bytes:
    """A failure message, code first."""
    return encode(value)


def decode_failure(data: bytes) -> FailureMessage | Unknown:
    """Decode an untrusted failure message. An unknown code gives Unknown.

    Raises MalformedMessage for fewer than two bytes or a known code whose data is cut.
    """
    if len(data) < 2:
        raise MalformedMessage("a failure has at least the two bytes of its code")
    code = int.from_bytes(data[:2], "big")
    cls = FAILURES.get(code)
    return Unknown(code, data[2:]) if cls is None else decode_as(cls, data)
