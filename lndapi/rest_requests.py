"""A request message from a REST call's body, query and path."""

from collections.abc import Iterable
from functools import partial
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from lndapi.codec.declaration import by_name
from lndapi.codec.json_mapping import from_plain
from lndapi.errors import invalid
from lndapi.ignored import ignore
from lndapi.routes import RestMatch

BOOLEANS = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}  # as Go reads them
# LND reads the body of every other POST, and refuses an unknown key in it. It reads no other body at all.
POSTS_WITHOUT_BODY = frozenset({"ListLeases", "DeactivateTower", "TerminateSession"})


def has_body(match: RestMatch, method: str) -> bool:
    return method == "POST" and match.call.name not in POSTS_WITHOUT_BODY


def request_of(match: RestMatch, method: str, query: Iterable[tuple[str, str]], body: bytes | str) -> Message:
    """Build the request. The path overrides the query, which overrides the body. Raises LndError."""
    call, fields = match.call, _object(body)
    texts: dict[str, list[str]] = {}
    for name, text in query:
        texts.setdefault(name, []).append(text)
    for name, values in (*texts.items(), *((name, [text]) for name, text in match.variables.items())):
        if not _put(fields, call.request, name.split("."), values):
            ignore(call.name, name)
    return from_plain(call.request, fields, None if has_body(match, method) else partial(ignore, call.name))


def _object(body: bytes | str) -> dict[str, Any]:
    try:
        fields = msgspec.json.decode(body) if body else {}
    except (msgspec.MsgspecError, RecursionError) as error:
        raise invalid(f"the body is no JSON: {error}") from error
    if not isinstance(fields, dict):
        raise invalid("the body: an object is needed")
    return fields


def _put(fields: dict[str, Any], cls: type[Message], path: list[str], texts: list[str]) -> bool:
    """Sets a field that the URL names, as JSON would have it: `a.b=1` within a message, `a[b]=1` in a map.

    Returns whether there is such a field. Raises LndError.
    """
    name, _, key = path[0].removesuffix("]").partition("[")
    slot = by_name(cls).get(name)
    if slot is None:
        return False
    if slot.is_map != bool(key):
        raise invalid(f"{slot.word}: write {slot.word}{'[KEY]' if slot.is_map else ''}=VALUE")
    if len(path) > 1 and (slot.message is None or slot.is_list):
        raise invalid(f"{slot.word}: has no fields that a URL can name")
    if not key and len(path) == 1:
        is_bool = slot.kind == FieldDescriptor.TYPE_BOOL
        values = [BOOLEANS.get(text.lower(), text) if is_bool else text for text in texts]
        fields.pop(slot.json_name, None)
        fields[slot.word] = values if slot.is_list else values[-1]
        return True
    inner = fields.setdefault(slot.word, {})
    if not isinstance(inner, dict):
        raise invalid(f"{slot.word}: an object is needed")
    if slot.message is None or key:
        inner[key] = texts[-1]
        return True
    return _put(inner, slot.message, path[1:], texts)
