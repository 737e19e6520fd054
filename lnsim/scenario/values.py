"""Parses the shorthand in scenario files: `30s`, `10/s`, `95%`, and one value for a range or a list."""

import re
from collections.abc import Sequence
from decimal import Decimal
from functools import cache
from typing import Any

from msgspec import inspect

from node.errors import Invalid
from node.inputs.durations import DURATION, NUMBER, SECONDS_PER, TIME_UNIT, seconds_of
from node.inputs.text import quoted
from node.inputs.yaml_fields import alternatives

RATE = re.compile(rf"({NUMBER})(k?) ?(?:/| per ) ?({TIME_UNIT})")
PERCENT = re.compile(rf"({NUMBER}) ?%")
PLAIN = re.compile(r"[-+]?[0-9._:]+(?:[eE][-+]?[0-9]+)?")  # `resolve` reads these, or says why not
EXAMPLES = {
    "duration": "30s, 500ms or 1m30s",
    "rate": "10, 10/s or 600/min",
    "share": "0.5 or 50%",
    "amount": "50000, 10k sat or 0.01 btc",
}

_type_info = cache(inspect.type_info)


def per_second(text: str) -> float | None:
    """The rate per second in a rate with a unit; None for any other text."""
    found = RATE.fullmatch(text)
    return found and float(Decimal(found[1]) * (1_000 if found[2] else 1) / SECONDS_PER[found[3]])


def expand(raw: Any, kind: type, path: str = "") -> Any:
    """`raw` with plain numbers, ranges and lists, as `resolve` takes it. Raises Invalid, beginning with the path."""
    return _expand(raw, _type_info(kind), path)


def _expand(value: Any, kind: inspect.Type, path: str) -> Any:
    kinds = list(alternatives(kind))
    if isinstance(value, dict):
        return {
            key: _expand(each, _within(kinds, value, key), f"{path}.{key}" if path else str(key))
            for key, each in value.items()
        }
    if isinstance(value, list):
        return [_expand(each, _within(kinds, value, at), f"{path}[{at}]") for at, each in enumerate(value)]
    if value is None:
        return None
    if isinstance(kinds[0], inspect.TupleType):
        return [value] * len(kinds[0].item_types)
    if isinstance(value, str) and _is_names(kinds[0]):
        return [value]
    measure = _measure(path, kinds[0])
    if not isinstance(value, str) or measure in ("", "amount") or PLAIN.fullmatch(value):
        return value
    number = _number(value.strip(), measure)
    if number is None:
        raise Invalid(
            f"{path}: Expected a {measure}, got {quoted(value, 40)}; write it as {EXAMPLES[measure]}"
        )
    return int(number) if number.is_integer() else number


def _number(text: str, measure: str) -> float | None:
    if measure == "share":
        found = PERCENT.fullmatch(text)
        return found and float(Decimal(found[1]) / 100)
    return seconds_of(text) if measure == "duration" else per_second(text)


def _measure(path: str, kind: inspect.Type) -> str:
    """A key of EXAMPLES, or nothing."""
    name = re.sub(r"\[\d+\]$", "", path)
    if not isinstance(kind, inspect.IntType | inspect.FloatType):
        return ""
    if name.endswith("_s"):
        return "rate" if name.endswith("per_s") else "duration"
    if name.endswith(("_sat", "_msat")):
        return "amount"
    return "share" if isinstance(kind, inspect.FloatType) and kind.le == 1 else ""


def example(raw: Any, kind: type, keys: Sequence[str | int], path: str = "") -> str:
    """Valid values for the field at `keys`, whose path is `path`; empty where nothing is known of it."""
    found = _type_info(kind)
    for key in keys:
        found = _within(list(alternatives(found)), raw, key)
        raw = raw[key] if isinstance(raw, list) and isinstance(key, int) else _get(raw, key)
    return _example(next(alternatives(found)), path)


def _get(raw: Any, key: str | int) -> Any:
    return raw.get(key) if isinstance(raw, dict) else None


def _example(kind: inspect.Type, path: str) -> str:
    match kind:
        case inspect.IntType() | inspect.FloatType():
            return _number_example(kind, _measure(path, kind))
        case inspect.BoolType():
            return "true or false"
        case inspect.TupleType():
            return "10k sat, or a range as [1k sat, 50k sat]"
        case inspect.CollectionType():
            return "[shops]" if _is_names(kind) and path.endswith(("payers", "payees")) else "a list, in [ ]"
        case inspect.StructType() | inspect.DictType():
            return "{} or a mapping of fields"
        case _:
            return ""


def _number_example(kind: inspect.IntType | inspect.FloatType, measure: str) -> str:
    if measure == "duration" and kind.le is not None and kind.le < 90:
        return "50ms"
    if measure == "amount" and (kind.ge or 0) > 10_000:
        return "1M sat or 0.01 btc"
    return EXAMPLES.get(measure) or f"{max(kind.ge or 0, 1):g}"


def allow_in_schema(properties: dict[str, Any]) -> None:
    """Let the properties of one object of a JSON Schema take what `expand` and `resolve` read."""
    for name, plain in properties.items():
        first = plain.get("anyOf", [plain])[0]
        more: list[dict[str, Any]]
        if first.get("items") == {"type": "string"}:
            more = [{"type": "string"}]
        elif "prefixItems" in first:
            amount = {"anyOf": [first["prefixItems"][0], {"type": "string"}]}
            more = [amount, {"type": "array", "items": amount, "minItems": 2, "maxItems": 2}]
        elif first.get("type") in ("number", "integer") and (pattern := _pattern(name, first)):
            more = [{"type": "string", "pattern": f"^(?:{pattern})$"}]
        else:
            continue
        default = {"default": plain.pop("default")} if "default" in plain else {}
        properties[name] = {"anyOf": [plain, *more], **default}


def _pattern(name: str, schema: dict[str, Any]) -> str:
    kind = inspect.FloatType(le=schema.get("maximum") if schema["type"] == "number" else None)
    patterns = {
        "duration": DURATION.pattern,
        "rate": RATE.pattern,
        "share": PERCENT.pattern,
        "amount": "[0-9.].*",
    }
    return patterns.get(_measure(name, kind), "")


def _is_names(kind: inspect.Type) -> bool:
    return isinstance(kind, inspect.CollectionType) and isinstance(kind.item_type, inspect.StrType)


def _within(kinds: list[inspect.Type], value: Any, key: object) -> inspect.Type:
    """The type of `value[key]`."""
    for kind in kinds:
        if isinstance(kind, inspect.DictType):
            return kind.value_type
        if isinstance(kind, inspect.CollectionType) and isinstance(key, int):
            return kind.item_type
        if isinstance(kind, inspect.TupleType) and isinstance(key, int) and key < len(kind.item_types):
            return kind.item_types[key]
        if isinstance(kind, inspect.StructType) and _get(value, kind.tag_field or "") == kind.tag:
            return next((field.type for field in kind.fields if field.encode_name == key), inspect.AnyType())
    return inspect.AnyType()
