"""Fields of a configuration that the environment sets: a text as it stands there, anything else as YAML.

Read as YAML, a secret of digits was a number, and one with " #" in it was cut short without a word. Quotes around a text
still go, as they did when they were needed.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.inspect import Metadata, StrType, StructType, Type, type_info

from node.errors import Refused
from node.inputs.yaml_files import parse_yaml
from node.runtime.config.section import Section

QUOTES = ("'", '"')


def override(raw: dict[str, Any], kind: type[Section], keys: Sequence[str], text: str, name: str) -> None:
    """Set the field at this path, in what is to become a `kind`. Raises Refused, with the variable's name."""
    for key in keys[:-1]:
        if raw.get(key) is None:
            raw[key] = {}
        raw = raw[key]
        if not isinstance(raw, dict):
            raise Refused(f"{name}: {key} is not a section; its fields can't be set")
    if _is_text(kind, keys) and not text.startswith(QUOTES):
        raw[keys[-1]] = text
        return
    raw[keys[-1]] = parse_yaml(text, name)


def _is_text(kind: type[Section], keys: Sequence[str]) -> bool:
    found: Type | None = type_info(kind)
    for key in keys:
        fields = found.fields if isinstance(found, StructType) else ()
        found = next((field.type for field in fields if field.encode_name == key), None)
        if isinstance(found, Metadata):
            found = found.type
    return isinstance(found, StrType)
