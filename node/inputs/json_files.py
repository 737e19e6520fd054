"""The JSON parser for files that users bring. Errors name the line but never the value, which may be a secret."""

import json
import re
from collections import Counter
from typing import Any, TypeVar

import msgspec

from node.errors import Invalid
from node.inputs.text import printable, quoted

T = TypeVar("T")
JsonBytes = bytes | bytearray  # UTF-8: as `str`, one emoji would make a large file four times as large

MAX_VALUES = 2_000_000  # a sim-ln file of the whole public network has 1,200,000
MAX_MESSAGE_CHARACTERS = 300

_POSITION = re.compile(r"(?:JSON is malformed: )?(.*) \(byte (\d+)\)")
_REMEDIES = {
    (b"//", b"/*", b"#"): "JSON has no comments; remove it",
    (b"'", "\u201c".encode(), "\u201d".encode()): 'use plain double quotes (")',
    ("\xa0".encode(),): "it has a no-break space; use plain spaces",
    (b"```",): "remove the lines with ```",
}


def parse_json(data: JsonBytes, source: str) -> Any:
    """Any one value. Raises Invalid, beginning with `source`."""
    check_values(data, source, MAX_VALUES)
    value = decode_json(data, source, object)

    def check_keys(pairs: list[tuple[str, Any]]) -> None:
        if len(dict(pairs)) < len(pairs):
            ((key, _),) = Counter(key for key, _ in pairs).most_common(1)
            raise Invalid(f"{source}: an object has the key {quoted(key, 40)} twice; merge the two")

    try:
        json.loads(data, object_pairs_hook=check_keys, parse_int=len)  # msgspec keeps the last one in silence
    except RecursionError:
        raise Invalid(f"{source}: is nested too deeply") from None
    return value


def decode_json(data: JsonBytes, source: str, kind: type[T], *, strict: bool = True) -> T:
    """Builds only what `kind` declares. Raises Invalid, beginning with `source`."""
    try:
        return msgspec.json.decode(data, type=kind, strict=strict)
    except msgspec.ValidationError as error:
        raise Invalid(f"{source}: {printable(str(error)[:MAX_MESSAGE_CHARACTERS])}") from None
    except msgspec.DecodeError as error:
        raise Invalid(f"{source}, {_syntax(error, data)}") from None
    except UnicodeDecodeError:
        raise Invalid(f"{source}: is not UTF-8 text; save the file as UTF-8") from None
    except RecursionError:
        raise Invalid(f"{source}: is nested too deeply") from None


def check_values(data: JsonBytes, source: str, max_values: int) -> None:
    """Counts without parsing, since `{},` takes 3 bytes in a file and 72 in memory. Raises Invalid."""
    if sum(map(data.count, (b",", b"[", b"{"))) > max_values:
        raise Invalid(
            f"{source}: has more than {max_values:,} values, which is the limit; use a smaller file"
        )


def _syntax(error: msgspec.DecodeError, data: JsonBytes) -> str:
    position = _POSITION.fullmatch(str(error))
    offset = int(position[2]) if position else len(data) - 1
    line = (data.count(b"\n", 0, offset) or data.count(b"\r", 0, offset)) + 1
    if position is None:
        return f"line {line}: invalid JSON: it is truncated; close each bracket and quote, or copy the file again"
    # msgspec's offset is that of the wrong character, or of the one after it.
    starts = (offset, max(0, offset - 1))
    remedies = (text for marks, text in _REMEDIES.items() if any(data.startswith(marks, at) for at in starts))
    return (
        f"line {line}: invalid JSON: {position[1]}; {next(remedies, 'check the commas, brackets and quotes')}"
    )
