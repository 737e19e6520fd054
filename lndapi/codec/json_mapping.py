"""Protobuf's JSON mapping as LND's REST proxy does it, with errors that name the field."""

import base64
import math
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from lndapi.codec.declaration import ProtoField, by_name, slots
from lndapi.errors import invalid, unknown_field

M = TypeVar("M", bound=Message)
Ignore = Callable[[str], None] | None

NEEDED = {
    FieldDescriptor.TYPE_BOOL: "true or false",
    FieldDescriptor.TYPE_STRING: "text",
    FieldDescriptor.TYPE_BYTES: "base64",
    FieldDescriptor.TYPE_DOUBLE: "a number",
    FieldDescriptor.TYPE_FLOAT: "a number",
    FieldDescriptor.TYPE_INT32: f"a whole number from {-(2**31)} to {2**31 - 1}",
    FieldDescriptor.TYPE_INT64: f"a whole number from {-(2**63)} to {2**63 - 1}",
    FieldDescriptor.TYPE_UINT32: f"a whole number from 0 to {2**32 - 1}",
    FieldDescriptor.TYPE_UINT64: f"a whole number from 0 to {2**64 - 1}",
    FieldDescriptor.TYPE_MESSAGE: "an object",
}
DEFAULTS: tuple[object, ...] = (None, 0, "", "0", "false", [], {})  # of any type, in JSON or in a query


def to_plain(message: Message) -> dict[str, Any]:
    """For a JSON encoder. As in LND, every field is there, except the unset ones of a oneof."""
    made = json_format.MessageToDict(
        message, always_print_fields_with_no_presence=True, preserving_proto_field_name=True
    )
    _add_nulls(type(message), made)
    return made


def _add_nulls(cls: type[Message], made: dict[str, Any]) -> None:
    for slot in slots(cls):
        if slot.message is None:
            continue
        if slot.word in made:
            for each in _values(slot, made[slot.word]):
                _add_nulls(slot.message, each)
        elif not slot.oneof:
            made[slot.word] = None


def _values(slot: ProtoField, value: Any) -> Any:
    return value.values() if slot.is_map else value if slot.is_list else (value,)


def from_plain(cls: type[M], data: object, ignore: Ignore = None) -> M:
    """A message from decoded JSON. Unknown keys with a value go to `ignore`, or are refused without it.
    Raises LndError.
    """
    if not isinstance(data, Mapping):
        raise invalid("the body: an object is needed")
    return json_format.ParseDict(_checked(cls, data, "", ignore), cls())


def _checked(cls: type[Message], data: Mapping[str, Any], prefix: str, ignore: Ignore) -> dict[str, Any]:
    """Validate a JSON object so that it is certain to parse, and drop its nulls and unknown keys."""
    fields: dict[str, Any] = {}
    taken: dict[str, str] = {}
    for name, value in data.items():
        slot = by_name(cls).get(name)
        if slot is None and value not in DEFAULTS:
            if ignore is None:
                raise unknown_field(prefix + name)
            ignore(prefix + name)
        if slot is None or value is None:
            continue
        if (other := taken.setdefault(slot.oneof or slot.word, name)) != name:
            raise invalid(f"{prefix}{other} and {prefix}{name}: set only one of them")
        fields[slot.word] = _field(cls, slot, value, prefix + slot.word, ignore)
    return fields


def _field(cls: type[Message], slot: ProtoField, value: Any, path: str, ignore: Ignore) -> Any:
    if slot.is_list and not isinstance(value, list):
        raise invalid(f"{path}: a list is needed")
    if slot.is_map and not isinstance(value, Mapping):
        raise invalid(f"{path}: an object is needed")
    needed = f"one of {', '.join(slot.members)}" if slot.members else NEEDED[slot.kind]
    refusal = invalid(f"{path}: {needed} is needed" + (", under a valid key" if slot.is_map else ""))
    try:
        if not all(_is_exact(slot, each) for each in _values(slot, value)):
            raise refusal
        if slot.message is not None:
            inner = [_checked(slot.message, each, f"{path}.", ignore) for each in _values(slot, value)]
            value = (
                dict(zip(value, inner, strict=True)) if slot.is_map else inner if slot.is_list else inner[0]
            )
        json_format.ParseDict({slot.word: value}, cls())
    except (json_format.ParseError, ValueError, TypeError, OverflowError, AttributeError) as error:
        raise refusal from error
    return value


def _is_exact(slot: ProtoField, value: Any) -> bool:
    """The library would skip bad characters of base64, round an enum's number, and accept NaN. May raise."""
    if slot.message is not None:
        return isinstance(value, Mapping)
    if slot.kind == FieldDescriptor.TYPE_BYTES:
        text = value.rstrip("=")
        base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    if slot.kind in (FieldDescriptor.TYPE_DOUBLE, FieldDescriptor.TYPE_FLOAT):
        return math.isfinite(float(value))
    return not (slot.members and isinstance(value, bool | float))
