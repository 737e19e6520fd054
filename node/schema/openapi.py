"""The OpenAPI 3.1 document of the HTTP API, generated from the declarations."""

import inspect
from functools import reduce
from operator import or_
from types import UnionType
from typing import Annotated, Any, TypedDict, Union, get_args, get_origin

import msgspec

from node.schema.api import CALLS, SUBJECTS, calls_of
from node.schema.call import Declaration, Permission, Stream
from node.schema.limits import MAX_MSAT

Json = dict[str, Any]

DESCRIPTION = """\
Each call is `POST /NAME` with a JSON object of arguments. Later releases may add fields to any result.

Units end the field name: `_msat`, `_sat`, `_ms`, and `_s` for durations and Unix times. Amounts in msat can exceed
32 bits. The node also accepts an amount as text, such as "50k", which this document leaves out.

Authorization is HTTP basic authentication with any user name. `x-passwords` names the settings whose password
authorizes a call.
"""
PASSWORDS = {
    Permission.READ: ("api_read_password", "allowance.password"),
    Permission.SPEND: ("allowance.password",),
    Permission.ONION: ("api_onion_password",),
    Permission.ADMIN: (),
}
ERRORS = {
    "400": "An argument is invalid, or the node refuses the call.",
    "401": "The password is missing or wrong.",
    "403": "The password does not authorize this call.",
    "404": "What the call names does not exist.",
    "409": "It is already done, or in progress.",
    "500": "An internal error; the node's log has the details.",
    "503": "The node is starting or stopping, or no backend leads.",
}
SCHEMAS = "#/components/schemas/{name}"


class ErrorBody(TypedDict):
    """A failed call: `error` is for people, and `code` for programs."""

    error: str
    code: str


def document(version: str) -> Json:
    """`version` is the node's release."""
    arguments = {name: _arguments_type(call) for name, call in CALLS.items()}
    results = [each for call in CALLS.values() for each in result_types(call)]
    types = list(dict.fromkeys((ErrorBody, *arguments.values(), *results)))
    found, components = msgspec.json.schema_components(types, ref_template=SCHEMAS)
    schemas = dict(zip(types, found, strict=True))
    paths = {
        f"/{name}": {"post": _operation(call, title_of(subject), schemas[arguments[name]], schemas)}
        for subject in SUBJECTS
        for name, call in calls_of(subject).items()
    }
    error = {"application/json": {"schema": schemas[ErrorBody]}}
    return {
        "openapi": "3.1.0",
        "info": {"title": "lnnode", "version": version, "description": DESCRIPTION},
        "security": [{"password": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"password": {"type": "http", "scheme": "basic"}},
            "responses": {
                f"Error{code}": {"description": text, "content": error} for code, text in ERRORS.items()
            },
            "schemas": _without_tuples(components),
        },
    }


def title_of(subject: type) -> str:
    return (subject.__doc__ or "").removesuffix(".")


def result_types(call: Declaration) -> tuple[Any, ...]:
    """The alternatives of its result. msgspec takes no union of TypedDicts as one type."""
    result = call.signature.return_annotation
    return get_args(result) if get_origin(result) in (Union, UnionType) else (result,)


def _operation(call: Declaration, tag: str, arguments: Json, schemas: dict[Any, Json]) -> Json:
    description = inspect.getdoc(call.declared) or ""
    results = [schemas[each] for each in result_types(call)]
    result = {"schema": results[0] if len(results) == 1 else {"anyOf": results}}
    if isinstance(call, Stream):
        success = {
            "description": "One JSON object on each line.",
            "content": {"application/x-ndjson": result},
        }
    else:
        success = {"description": "The result.", "content": {"application/json": result}}
    body = {
        "required": len(call.defaults) < len(call.signature.parameters),
        "content": {"application/json": {"schema": arguments}},
    }
    return {
        "operationId": call.name,
        "tags": [tag],
        "summary": " ".join(description.partition("\n\n")[0].split()),
        "description": description,
        "x-passwords": ["api_password", *PASSWORDS[call.permission]],
        **({"requestBody": body} if call.signature.parameters else {}),
        "responses": {"200": success}
        | {code: {"$ref": f"#/components/responses/Error{code}"} for code in ERRORS},
    }


def _arguments_type(call: Declaration) -> type:
    fields = [
        (name, _with_bounds(each.annotation), call.defaults.get(name, msgspec.NODEFAULT))
        for name, each in call.signature.parameters.items()
    ]
    name = call.name.title().replace("_", "") + "Arguments"
    return msgspec.defstruct(name, fields, kw_only=True, forbid_unknown_fields=True)


def _without_tuples(schema: Any) -> Any:
    """A pair of one type becomes an array of two, since client generators refuse JSON Schema's form of a tuple."""
    if not isinstance(schema, dict):
        return schema
    plain = {key: _without_tuples(value) for key, value in schema.items()}
    if (items := plain.get("prefixItems")) and all(each == items[0] for each in items):
        plain["items"] = plain.pop("prefixItems")[0]
    return plain


def _with_bounds(kind: Any) -> Any:
    """With the range that the server allows for every number among a call's arguments."""
    if isinstance(kind, UnionType):
        return reduce(or_, map(_with_bounds, get_args(kind)))
    return Annotated[kind, msgspec.Meta(ge=0, le=MAX_MSAT)] if kind in (int, float) else kind
