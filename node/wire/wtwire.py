"""The messages of LND's watchtower protocol, wtwire. They travel over BOLT 8, on connections of their own.

A connection's static key is its session's id. After both `TowerInit`s the client sends one `CreateSession`, one
`DeleteSession`, or any number of `StateUpdate`s.
"""

from enum import IntEnum
from typing import Annotated

from node.errors import MalformedMessage
from node.wire.codec import WireStruct, decode_record, encode_record, message_type
from node.wire.fields import U8, U16, U32, U64, ChainHash, Data, FixedBytes, take

DEFAULT_PORT = 9911
MAX_MESSAGE_SIZE = 2_048  # the longest valid one is a CreateSessionReply with 1,024 bytes of data
MIN_FEERATE_PER_KW = 1_000  # LND's towers refuse less

# Feature bits. Each is the required one, and the next is its optional twin.
ALTRUIST_SESSIONS, ANCHOR_COMMIT, TAPROOT_COMMIT = 0, 2, 4


class ReplyCode(IntEnum):
    OK = 0
    TEMPORARY_FAILURE = 40
    PERMANENT_FAILURE = 50
    ALREADY_EXISTS = 60
    REJECT_MAX_UPDATES = 61
    REJECT_REWARD_RATE = 62
    REJECT_SWEEP_FEERATE = 63
    REJECT_BLOB_TYPE = 64
    CLIENT_BEHIND = 70
    MAX_UPDATES_EXCEEDED = 71
    OUT_OF_ORDER = 72
    NOT_FOUND = 80


class CompactSizeBytes:
    """Bitcoin's CompactSize length, then that many bytes."""

    code: str | None = None
    size: int | None = None

    def encode(self, value: object) -> bytes:
        assert isinstance(value, bytes)
        size = len(value)
        return (bytes((size,)) if size < 0xFD else b"\xfd" + size.to_bytes(2, "little")) + value

    def decode(self, data: bytes, offset: int) -> tuple[object, int]:
        (size,), start = take(data, offset, offset + 1), offset + 1
        if size > 0xFD:
            raise MalformedMessage("a field is longer than a message can be")
        if size == 0xFD:
            size, start = int.from_bytes(take(data, start, start + 2), "little"), start + 2
        return take(data, start, start + size), start + size


VarBytes = Annotated[bytes, CompactSizeBytes()]


class TowerInit(WireStruct, frozen=True):
    features: Data
    chain_hash: ChainHash


class TowerError(WireStruct, frozen=True):
    code: U16
    data: VarBytes = b""


class CreateSession(WireStruct, frozen=True):
    blob_type: U16
    max_updates: U16
    reward_base: U32
    reward_rate: U32
    feerate_per_kw: U64


class CreateSessionReply(WireStruct, frozen=True):
    code: U16
    last_applied: U16 = 0  # with ALREADY_EXISTS
    data: VarBytes = b""


class StateUpdate(WireStruct, frozen=True):
    sequence: U16  # from 1
    last_applied: U16  # the last that the client has seen acknowledged
    is_complete: U8  # 1: the tower closes the connection after its reply
    hint: Annotated[bytes, FixedBytes(16)]
    blob: VarBytes


class StateUpdateReply(WireStruct, frozen=True):
    code: U16
    last_applied: U16 = 0


class DeleteSession(WireStruct, frozen=True):
    pass


class DeleteSessionReply(WireStruct, frozen=True):
    code: U16


# Not `codec.Message`s: on a peer's connection these type numbers are unknown.
TYPES: dict[int, type[WireStruct]] = {
    600: TowerInit,
    601: TowerError,
    602: CreateSession,
    603: CreateSessionReply,
    604: StateUpdate,
    605: StateUpdateReply,
    606: DeleteSession,
    607: DeleteSessionReply,
}
_PREFIXES = {kind: number.to_bytes(2, "big") for number, kind in TYPES.items()}


def encode(message: WireStruct) -> bytes:
    return _PREFIXES[type(message)] + encode_record(message)


def decode(data: bytes) -> WireStruct:
    """Raises MalformedMessage. Trailing bytes are ignored, as LND does."""
    if len(data) > MAX_MESSAGE_SIZE:
        raise MalformedMessage(f"a message of {len(data)} bytes, and the limit is {MAX_MESSAGE_SIZE}")
    if (kind := TYPES.get(number := message_type(data))) is None:
        raise MalformedMessage(f"unknown message type {number}")
    return decode_record(kind, data, 2)[0]


def init(chain_hash: bytes, *, is_tower: bool) -> TowerInit:
    """A client requires the features that it uses, and a tower offers them."""
    required = 1 << ALTRUIST_SESSIONS | 1 << ANCHOR_COMMIT
    return TowerInit(bytes((required << 1 if is_tower else required,)), chain_hash)


def check_init(theirs: TowerInit, chain_hash: bytes) -> None:
    """Raises MalformedMessage for another chain, or an unknown required feature."""
    if theirs.chain_hash != chain_hash:
        raise MalformedMessage("it is on another Bitcoin network")
    bits = int.from_bytes(theirs.features, "big")
    if unknown := [bit for bit in range(TAPROOT_COMMIT + 2, bits.bit_length(), 2) if bits >> bit & 1]:
        raise MalformedMessage(f"it requires the unknown feature {unknown[0]}")


def code_name(code: int) -> str:
    return next((each.name.lower() for each in ReplyCode if each == code), f"code {code}")
