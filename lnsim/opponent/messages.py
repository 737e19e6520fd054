"""Draws peer messages from their declarations, with values that were seen earlier in the run.

A new message or field in `node.wire` is drawn without a change here.
"""

import random
from collections import defaultdict
from collections.abc import Hashable
from functools import cache
from typing import Any, TypeVar, get_args, get_type_hints

from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.model import Outpoint
from node.channel.opening import channel_id_of
from node.crypto.keys import public_key
from node.wire import bolt2, fields
from node.wire.codec import BY_NUMBER, Message, Unknown, WireStruct

S = TypeVar("S", bound=Struct)

SEEN_SHARE, OTHER_KIND_SHARE = 0.7, 0.1  # of fields; the rest are new values and limits
MAX_DATA_BYTES = 16_000  # so that four such fields fit into a message
CHANNEL_ID, SHORT_CHANNEL_ID, PAYMENT_HASH = ("channel_id", 32), ("channel_id", 8), ("payment_hash", 32)
OUTPOINT, MESSAGE = "outpoint", "message"


class _Field(Struct, frozen=True):
    name: str
    codec: Any  # one of `node.wire.fields`, or the class of a record
    is_optional: bool

    @property
    def kind(self) -> tuple[str, int | None]:
        """Fields of one kind exchange values: `temporary_channel_id` and `channel_id`, or any two `…_txid`."""
        words = self.name.split("_")
        return "_".join(words[-2:] if words[-1] in {"id", "hash"} else words[-1:]), self.size

    @property
    def size(self) -> int | None:
        return getattr(self.codec, "size", None)


class SeenValues:
    """By kind. Those of hostile messages are kept apart, or one flood would bury the ids that matter."""

    def __init__(self, chance: random.Random) -> None:
        self.is_hostile = False  # what is noted now
        self._chance = chance
        self._values: dict[tuple[bool, Hashable], list[Any]] = defaultdict(list)

    def note(self, kind: Hashable, value: object) -> None:
        if value not in (values := self._values[self.is_hostile, kind]):
            values.append(value)

    def note_outpoint(self, outpoint: Outpoint) -> None:
        self.note(OUTPOINT, outpoint)
        self.note(("txid", 32), outpoint[0])
        self.note(CHANNEL_ID, channel_id_of(*outpoint))

    def note_message(self, message: Message | Unknown) -> None:
        if isinstance(message, Unknown):
            return
        self.note(MESSAGE, message)
        for field in _fields_of(type(message)):
            if (value := getattr(message, field.name)) is not None:
                self.note(field.kind, value)
                self.note((type(field.codec), field.size), value)
        if isinstance(message, bolt2.FundingCreated):
            self.note_outpoint((message.funding_txid, message.funding_output_index))

    def pick(self, kind: Hashable, otherwise: Any = None) -> Any:
        """Any value of the kind, and often the newest."""
        chance, honest, hostile = self._chance, self._values[False, kind], self._values[True, kind]
        if not (values := honest or hostile if chance.random() < 0.75 else hostile or honest):
            return otherwise
        return values[-1] if chance.random() < 0.3 else chance.choice(values)


class MessageGenerator:
    def __init__(self, seen: SeenValues, chance: random.Random) -> None:
        self._seen = seen
        self._chance = chance

    def any_type(self) -> type[Message]:
        """First a BOLT, or the many messages of BOLT 2 would crowd out the others."""
        types = [BY_NUMBER[number] for number in sorted(BY_NUMBER)]
        if self._chance.random() < 0.3:
            bolt = self._chance.choice(sorted({cls.__module__ for cls in types}))
            types = [cls for cls in types if cls.__module__ == bolt]
        return self._chance.choice(types)

    def draw(self, cls: type[S]) -> S:
        return cls(**{field.name: self._value(field) for field in _fields_of(cls)})

    def mutate(self, message: S) -> S:
        """Draw one of its fields anew."""
        field = self._chance.choice(_fields_of(type(message)))
        return replace(message, **{field.name: self._value(field)})

    def _value(self, field: _Field) -> Any:
        if field.is_optional and self._chance.random() < 0.5:
            return None
        if isinstance(field.codec, type):
            return self.draw(field.codec)
        share = self._chance.random()
        if share < SEEN_SHARE + OTHER_KIND_SHARE:
            value = self._seen.pick(field.kind if share < SEEN_SHARE else (type(field.codec), field.size))
            if _fits(field.codec, value):
                return value
        return self._new_value(field.codec)

    def _new_value(self, codec: object) -> Any:
        chance = self._chance
        match codec:
            case fields.Uint(size=size) | fields.TruncatedUint(most=size):
                return any_integer(chance, 8 * size)
            case fields.BigSize():
                return any_integer(chance, 64)
            case fields.Int(size=size):
                return any_integer(chance, 8 * size - 1) * chance.choice((1, -1))
            case fields.FixedBytes(size=fields.POINT_SIZE) if chance.random() < 0.9:
                return public_key(chance.randbytes(32))
            case fields.FixedBytes(size=size):
                return bytes(size) if chance.random() < 0.2 else chance.randbytes(size)
            case fields.CountedArray() | fields.LengthPrefixedArray():
                return tuple(chance.randbytes(fields.SIGNATURE_SIZE) for _ in range(chance.randrange(3)))
            case fields.Presence():
                return True
            case _:
                return chance.randbytes(chance.choice((0, 1, 22, 34, 300, MAX_DATA_BYTES)))


def any_integer(chance: random.Random, bits: int) -> int:
    """Small, at a limit, or of any magnitude."""
    any_size = chance.getrandbits(chance.randint(1, bits))
    return chance.choice((0, 1, 2, (1 << bits) - 1, 1 << bits - 1, any_size, any_size, any_size))


def _fits(codec: fields.FieldCodec, value: object) -> bool:
    try:
        return len(codec.encode(value)) <= MAX_DATA_BYTES
    except (AssertionError, OverflowError):
        return False


@cache
def _fields_of(cls: Any) -> list[_Field]:
    hints = get_type_hints(cls, include_extras=True)
    parts = {name: _parts_of(hints[name]) for name in cls.__struct_fields__}
    return [
        _Field(name, next(filter(_is_codec, found)), type(None) in found) for name, found in parts.items()
    ]


def _parts_of(hint: Any) -> list[Any]:
    return [hint, *(part for argument in get_args(hint) for part in _parts_of(argument))]


def _is_codec(part: Any) -> bool:
    return issubclass(part, WireStruct) if isinstance(part, type) else hasattr(part, "code")
