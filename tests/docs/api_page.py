"""The API reference and the OpenAPI document, both from the declarations in node/schema."""

import inspect
import json
import tomllib

import msgspec.inspect as mi
from field_pages import default, leaves, type_name
from markup import ROOT, page, table

from node.backend.books import idempotency
from node.schema import openapi
from node.schema.api import SUBJECTS, calls_of
from node.schema.call import Declaration

HEAD = f"""
The backend serves HTTP on a Unix socket (`api.sock` in its data directory), or on TCP with a password and optional
TLS. Each call is `POST /NAME` with a JSON object of arguments, and answers with JSON.

```sh
curl --unix-socket ~/.lnnode/api.sock -X POST http://node/invoice -d '{{"amount_msat": 5000000, "description": "tea"}}'
```

- **OpenAPI.** [openapi.json](openapi.json) has the type of every argument and result, for client generators. A node
  serves its own at `GET /openapi.json`, to any valid password. Below, a field with `?` may be absent.
- **Errors** are `{{"error": "message", "code": "..."}}`; see [error codes](error-codes.md). The status is 400 in general, 401
  or 403 for a wrong password, 404 for something missing, 409 for something already done or in progress, and 503
  while the node stops.
- **Units** end the field name: `_msat`, `_sat`, `_ms`, and `_s` for durations and Unix times. Feerates are in sat per 1,000
  weight units (250 per sat/vB). Ids and hashes are hex, and txids are in block explorer order.
- **Idempotency.** Calls that move money take a `key` of up to {idempotency.MAX_KEY} characters. Repeating a call with the same key
  within {idempotency.KEPT_S // 86_400} days returns the first result and moves nothing more.
- **Paging.** Lists are newest first, and each entry has a `number` that only grows. With `after`, a list returns the
  entries above that number, oldest first.
- **Authorization** is HTTP basic authentication with any user name. `api_password` authorizes every call; other
  passwords are named under the calls that they authorize.
"""
# Its description says which fields each kind adds.
SHAPES = {"events": "{event, kind, …}"}


def openapi_document() -> str:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    return json.dumps(openapi.document(version), indent=1) + "\n"


def api() -> str:
    parts = []
    for subject in SUBJECTS:
        parts.append(f"## {openapi.title_of(subject)}")
        parts += [part for call in calls_of(subject).values() for part in _call(call)]
    return page("HTTP API", HEAD, *parts)


def _call(call: Declaration) -> list[str]:
    about = inspect.getdoc(call.declared)
    assert about, f"{call.name} has no description"
    passwords = " and ".join(f"`{each}`" for each in openapi.PASSWORDS[call.permission])
    shape = " or ".join(_shape(mi.type_info(each)) for each in openapi.result_types(call))
    return [
        f"### {call.name}",
        about + (f"\n\nAlso authorized by {passwords}." if passwords else ""),
        table(("Argument", "Type", "Default"), _arguments(call)),
        f"Answers `{SHAPES.get(call.name, shape)}`",
    ]


def _arguments(call: Declaration) -> list[tuple[str, str, str]]:
    rows = []
    for each in call.signature.parameters.values():
        kind = mi.type_info(each.annotation)
        given = "required" if each.default is each.empty else f"`{json.dumps(each.default)}`"
        rows.append((f"`{each.name}`", type_name(kind), given))
        for option in getattr(kind, "types", ()):
            if isinstance(option, mi.StructType):
                rows += [
                    (f"`{path}`", type_name(f.type), default(f))
                    for path, f in leaves(option, f"{each.name}.")
                ]
        if isinstance(item := getattr(kind, "item_type", None), mi.StructType):
            rows += [
                (f"`{path}`", type_name(f.type), default(f)) for path, f in leaves(item, f"{each.name}[].")
            ]
    return rows


def _shape(kind: mi.Type) -> str:
    """The fields of a result, without their types. Empty for a scalar."""
    match kind:
        case mi.UnionType():
            return next(filter(None, map(_shape, kind.types)), "")
        case mi.CollectionType():
            return f"[{item}, …]" if (item := _shape(kind.item_type)) else "[…]"
        case mi.DictType():
            return "{…}"
        case mi.TypedDictType():
            by_name = {each.name: each for each in kind.fields}
            return "{" + ", ".join(_field(by_name[name]) for name in kind.cls.__annotations__) + "}"
    return ""


def _field(field: mi.Field) -> str:
    name = field.name if field.required else f"{field.name}?"
    return f"{name}: {shape}" if (shape := _shape(field.type)) else name
