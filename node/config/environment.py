"""Applies environment variables to a configuration: strings literally, and other types as YAML.

Parsed as YAML, a secret of digits would become a number, and one that contains " #" would be silently
truncated. Quotes around a string are still removed, for compatibility.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from msgspec.inspect import CollectionType, Metadata, StrType, StructType, Type, type_info

from node.config.section import ConfigSection
from node.errors import Refused
from node.inputs.yaml_files import parse_yaml

QUOTES = ("'", '"')


def override(
    raw: dict[str, Any], kind: type[ConfigSection], keys: Sequence[str], text: str, name: str
) -> None:
    """Set the field at this path in `raw`, the unvalidated form of a `kind`. Raises Refused, naming the variable."""
    part: Any = raw
    for key, inner in pairwise(keys):
        at: Any = _index(part, key, name) if isinstance(part, list) else key
        if (part[at] if isinstance(part, list) else part.get(at)) is None:
            part[at] = [] if inner.isdecimal() else {}
        part = part[at]
        if not isinstance(part, list if inner.isdecimal() else dict):
            raise Refused(
                f"{name}: {key} is not a {'list' if inner.isdecimal() else 'section'}; its fields can't be set"
            )
    is_literal = _is_text(kind, keys) and not text.startswith(QUOTES)
    at = _index(part, keys[-1], name) if isinstance(part, list) else keys[-1]
    part[at] = text if is_literal else parse_yaml(text, name)


def _index(items: list[Any], key: str, name: str) -> int:
    """Parse a list index. The index after the last one appends an entry."""
    if int(key) > len(items):
        raise Refused(f"{name}: the list has {len(items)} entries; number them from 0, without gaps")
    if int(key) == len(items):
        items.append(None)
    return int(key)


def _is_text(kind: type[ConfigSection], keys: Sequence[str]) -> bool:
    found: Type | None = type_info(kind)
    for key in keys:
        fields = found.fields if isinstance(found, StructType) else ()
        item = found.item_type if isinstance(found, CollectionType) else None
        found = next((field.type for field in fields if field.encode_name == key), item)
        if isinstance(found, Metadata):
            found = found.type
    return isinstance(found, StrType)
