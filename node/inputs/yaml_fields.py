"""Resolves YAML scalars by their field's type: `no` is a boolean or a string, and `1M` is an amount."""

import re
from collections.abc import Iterator
from decimal import Decimal
from functools import cache
from typing import Any

from msgspec import inspect

from node.errors import Invalid
from node.inputs.amounts import parse_field
from node.inputs.yaml_files import BASE_60, BOOLEAN_WORD, DATE, LEADING_ZERO, QUOTE, UnquotedScalar

_ANY = inspect.AnyType()
_TYPE_NAMES = {type(None): "null", dict: "object", list: "array"}  # as msgspec's own errors have them
_type_info = cache(inspect.type_info)


def resolve(raw: Any, kind: type, path: str = "") -> Any:
    """`raw`, ready for `msgspec.convert(raw, kind)`. Raises Invalid, beginning with the field's path."""
    return _resolve(raw, _type_info(kind), path)


def _resolve(value: Any, kind: inspect.Type, path: str) -> Any:
    kinds = list(alternatives(kind))
    if isinstance(value, str):
        return _text(value, kinds, path)
    if isinstance(value, dict) and not _is_text(kinds, inspect.StructType, inspect.DictType):
        return {
            key: _resolve(each, _field(kinds, value, key), f"{path}.{key}" if path else str(key))
            for key, each in value.items()
        }
    if isinstance(value, list) and not _is_text(kinds, inspect.CollectionType, inspect.TupleType):
        return [_resolve(each, _item(kinds, at), f"{path}[{at}]") for at, each in enumerate(value)]
    if value is None and _has(kinds, inspect.NoneType):
        return None
    if value is None and len(kinds) == 1 and _has(kinds, inspect.StructType):
        return {}  # a section whose lines are all commented out
    if _is_text(kinds, inspect.IntType, inspect.FloatType, inspect.BoolType):
        found = _TYPE_NAMES.get(type(value), type(value).__name__)
        why = "it is empty, or begins with # or &; " if value is None else ""
        raise Invalid(f"{path}: Expected `str`, got `{found}`; {why}{QUOTE}")
    return value


def _text(text: str, kinds: list[inspect.Type], path: str) -> Any:
    is_unquoted = isinstance(text, UnquotedScalar)
    if is_unquoted and DATE.fullmatch(text):
        raise Invalid(f"{path}: YAML reads this as a date; {QUOTE}")
    if _has(kinds, inspect.StrType, inspect.LiteralType):
        return str(text)
    if is_unquoted and BOOLEAN_WORD.fullmatch(text):
        return text.lower() in ("yes", "on")
    is_number = _has(kinds, inspect.IntType, inspect.FloatType)
    if is_unquoted and (number := _whole_number(text, path, is_number=is_number)) is not None:
        return number
    if _has(kinds, inspect.IntType) and "e" not in text.lower():
        amount = parse_field(text, path)
        if amount is not None:
            return amount
    if is_number and not is_unquoted and re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", text):
        raise Invalid(f"{path}: {text} is in quotes, which make it text; remove them")
    if not is_unquoted or not (is_number or "." in text):
        return str(text)
    exact = Decimal(text)
    is_whole = _has(kinds, inspect.IntType) and "e" in text.lower() and exact == int(exact)
    return int(exact) if is_whole else float(exact)


def _whole_number(text: str, path: str, *, is_number: bool) -> int | None:
    """Parse integer forms that YAML 1.1 reads as octal or base 60. Errors show the value only for numeric fields."""
    if BASE_60.fullmatch(text):
        remedy = "write a plain number" if is_number else f"write a plain number, or {QUOTE}"
        raise Invalid(f"{path}: YAML reads digits with colons in base 60; {remedy}")
    if not LEADING_ZERO.fullmatch(text):
        return None
    digits = text.replace("_", "")
    if abs(int(digits)) < 8 or set(digits) & {"8", "9"}:
        return int(digits)
    if is_number:
        raise Invalid(
            f"{path}: {text} could mean {int(digits)} or, in octal, {int(digits, 8)}; drop the leading zero"
        )
    raise Invalid(f"{path}: YAML reads a leading zero as octal; drop it, or {QUOTE}")


def alternatives(kind: inspect.Type) -> Iterator[inspect.Type]:
    if isinstance(kind, inspect.Metadata):
        yield from alternatives(kind.type)
    elif isinstance(kind, inspect.UnionType):
        for each in kind.types:
            yield from alternatives(each)
    else:
        yield kind


def _has(kinds: list[inspect.Type], *wanted: type[inspect.Type]) -> bool:
    return any(isinstance(kind, wanted) for kind in kinds)


def _is_text(kinds: list[inspect.Type], *unless: type[inspect.Type]) -> bool:
    return _has(kinds, inspect.StrType) and not _has(kinds, *unless)


def _field(kinds: list[inspect.Type], mapping: dict[Any, Any], key: object) -> inspect.Type:
    for kind in kinds:
        if isinstance(kind, inspect.DictType):
            return kind.value_type
        if isinstance(kind, inspect.StructType) and mapping.get(kind.tag_field, kind.tag) == kind.tag:
            return next((field.type for field in kind.fields if field.encode_name == key), _ANY)
    return _ANY


def _item(kinds: list[inspect.Type], at: int) -> inspect.Type:
    for kind in kinds:
        if isinstance(kind, inspect.CollectionType):
            return kind.item_type
        if isinstance(kind, inspect.TupleType) and at < len(kind.item_types):
            return kind.item_types[at]
    return _ANY
