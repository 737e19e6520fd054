"""Rules for request fields. None is silently ignored: each is read, listed as a hint, or refused if set."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet
from msgspec import Struct

from lndapi.codec.declaration import ProtoField, by_name
from lndapi.errors import invalid, unsupported
from lndapi.ignored import ignore


class FieldRule(Enum):
    READ = auto()
    HINT = auto()
    REFUSE = auto()


class FieldRules(Struct, frozen=True):
    """Names are dotted paths. That of a message stands for every field within it, and the longest match wins."""

    call: str
    reads: frozenset[str]
    hints: Mapping[str, str]  # why ignoring each is harmless
    refuses: Mapping[str, str]  # the reason that the client is given

    def rule(self, path: str) -> tuple[FieldRule, str]:
        """The rule for a field, and its reason."""
        while path:
            if path in self.refuses:
                return FieldRule.REFUSE, self.refuses[path]
            if path in self.hints:
                return FieldRule.HINT, self.hints[path]
            if path in self.reads:
                return FieldRule.READ, ""
            path = path.rpartition(".")[0]
        return FieldRule.REFUSE, ""

    def check(self, message: Message, prefix: str = "") -> None:
        """Check a request against the rules. Raises LndError."""
        for unknown in UnknownFieldSet(message):  # type: ignore[attr-defined]  # its stub lacks __iter__
            if unknown.data:
                ignore(self.call, f"{prefix}field {unknown.field_number}")
        for field, value in message.ListFields():
            slot, path = by_name(type(message))[field.name], prefix + field.name
            values = list(value.values() if slot.is_map else value if slot.is_list else (value,))
            rule, reason = self.rule(path)
            if rule is FieldRule.REFUSE and not self._names_any_within(path) and _is_set(slot, value):
                raise unsupported(path, reason)
            if slot.members and rule is FieldRule.READ and not set(values) <= set(slot.members.values()):
                raise invalid(f"{path}: one of {', '.join(slot.members)} is needed")
            for each in values if slot.message else ():
                self.check(each, f"{path}.")

    def _names_any_within(self, path: str) -> bool:
        return any(name.startswith(f"{path}.") for name in (*self.reads, *self.hints, *self.refuses))


def _is_set(slot: ProtoField, value: Any) -> bool:
    """Some clients send empty messages, and zeros in a oneof, for what they leave out."""
    if slot.message is None or slot.is_list or slot.is_map:
        return bool(value)
    return any(_is_set(by_name(slot.message)[field.name], each) for field, each in value.ListFields())
