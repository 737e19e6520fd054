"""Describes the fields of a protobuf message, for JSON mapping, query strings and request checks."""

from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

T = TypeVar("T")


class ProtoField(NamedTuple):
    word: str  # the field's name
    json_name: str  # in camel case, which clients may use too
    kind: int  # FieldDescriptor.TYPE_*; for a map, that of its values
    message: type[Message] | None  # of one value
    members: dict[str, int]  # of an enum
    is_list: bool
    is_map: bool
    oneof: str


def _per_class(function: Callable[[type[Message]], T]) -> Callable[[type[Message]], T]:
    return cache(function)  # type: ignore[return-value]  # a class is hashable, though its messages are not


@_per_class
def slots(cls: type[Message]) -> tuple[ProtoField, ...]:
    return tuple(map(_slot, cls.DESCRIPTOR.fields))


@_per_class
def by_name(cls: type[Message]) -> dict[str, ProtoField]:
    return {name: slot for slot in slots(cls) for name in (slot.json_name, slot.word)}


def _slot(field: Any) -> ProtoField:
    is_map = field.type == FieldDescriptor.TYPE_MESSAGE and field.message_type.GetOptions().map_entry
    value = field.message_type.fields_by_name["value"] if is_map else field
    return ProtoField(
        word=field.name,
        json_name=field.json_name,
        kind=value.type,
        message=GetMessageClass(value.message_type) if value.message_type else None,
        members={each.name: each.number for each in value.enum_type.values} if value.enum_type else {},
        is_list=field.is_repeated and not is_map,
        is_map=is_map,
        oneof=field.containing_oneof.name if field.containing_oneof else "",
    )
