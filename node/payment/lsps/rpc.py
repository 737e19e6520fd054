"""LSPS0 (bLIP 50): JSON-RPC 2.0 in a peer message, and how its values are written."""

import re
from datetime import UTC, datetime
from enum import IntEnum
from typing import Annotated, Any, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from node.errors import MalformedMessage, Refused
from node.peer.routing import LSPS_TYPE

MESSAGE_TYPE = LSPS_TYPE
MAX_MESSAGE_BYTES = 16_384  # honest ones have a few hundred
MAX_ERROR_CHARACTERS = 400  # it may quote the request, escaped to several times its size

Json = dict[str, Any]
Amount = Annotated[str, Meta(pattern=r"\A[0-9]{1,20}\Z")]
Token = Annotated[str, Meta(max_length=256)]
P = TypeVar("P", bound=Struct)


class LspsErrorCode(IntEnum):
    PARSE_ERROR = -32_700
    METHOD_NOT_FOUND = -32_601
    INVALID_PARAMS = -32_602
    INTERNAL_ERROR = -32_603
    RATE_LIMITED = -32_000
    CLIENT_REJECTED = 1
    OPTION_MISMATCH = 100
    NOT_FOUND = 101
    LSPS1_UNRECOGNIZED_TOKEN = 102
    LSPS2_UNRECOGNIZED_TOKEN = 200
    INVALID_OPENING_FEE_PARAMS = 201
    PAYMENT_SIZE_TOO_SMALL = 202
    PAYMENT_SIZE_TOO_LARGE = 203


class LspsRefused(Refused):
    """An error to return to an LSPS client."""

    def __init__(self, rpc_code: LspsErrorCode, message: str, **data: object) -> None:
        super().__init__(message)
        self.rpc_code = rpc_code
        self.data = data


class LspsRequest(Struct, frozen=True):
    jsonrpc: Literal["2.0"]
    id: str | int
    method: str
    params: Json | list[Any] = {}


class LspsError(Struct, frozen=True):
    code: int
    message: str = ""


class LspsResponse(Struct, frozen=True):
    id: str | int | None = None
    result: Json | None = None
    error: LspsError | None = None


class NoParams(Struct, frozen=True):
    pass


def parse(payload: bytes) -> LspsRequest | LspsResponse:
    """Raises MalformedMessage. A broken response is one without a result: two LSPs must not trade errors for ever."""
    if len(payload) > MAX_MESSAGE_BYTES:
        raise MalformedMessage(f"the message has {len(payload)} bytes, and the limit is {MAX_MESSAGE_BYTES}")
    raw: Json = {}
    try:
        raw = msgspec.json.decode(payload, type=dict[str, Any])
        return msgspec.convert(raw, LspsResponse) if _is_response(raw) else msgspec.convert(raw, LspsRequest)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        if _is_response(raw):
            return LspsResponse()
        raise MalformedMessage(f"not a JSON-RPC 2.0 request: {error}") from error


def _is_response(raw: Json) -> bool:
    return "method" not in raw and ("result" in raw or "error" in raw)


def params_of(request: LspsRequest, kind: type[P]) -> P:
    """Raises LspsRefused."""
    if not isinstance(request.params, dict):
        raise LspsRefused(LspsErrorCode.INVALID_PARAMS, "params: must be an object", unrecognized=[])
    if unknown := [name for name in request.params if name not in kind.__struct_fields__]:
        # blip50.error.unrecognized
        raise LspsRefused(LspsErrorCode.INVALID_PARAMS, "unrecognized parameters", unrecognized=unknown)
    try:
        return msgspec.convert(request.params, kind)
    except msgspec.ValidationError as error:
        named = re.search(r"`\$\.([\w.]+)`$", str(error)) or re.search(r"field `(\w+)`", str(error))
        field = named[1] if named else ""
        # blip51.order.fields
        raise LspsRefused(
            LspsErrorCode.INVALID_PARAMS, str(error), unrecognized=[], property=field
        ) from error


def request(request_id: str, method: str, params: Json) -> bytes:
    return msgspec.json.encode(LspsRequest("2.0", request_id, method, params))


def result(request_id: str | int, value: Json) -> bytes:
    return msgspec.json.encode({"jsonrpc": "2.0", "id": request_id, "result": value})


def error(request_id: str | int | None, refusal: LspsRefused) -> bytes:
    text = str(refusal)[:MAX_ERROR_CHARACTERS]
    said: Json = {"code": int(refusal.rpc_code), "message": text}
    if refusal.data:  # only where it says more: LDK cannot read an error whose data is an object
        said["data"] = {"message": text, **refusal.data}
    return msgspec.json.encode({"jsonrpc": "2.0", "id": request_id, "error": said})


def time_text(time_s: float) -> str:
    return datetime.fromtimestamp(int(time_s), UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")


def time_of(text: str) -> float | None:
    """None where it is no time with a zone."""
    try:
        parsed = msgspec.convert(text, datetime)
    except msgspec.ValidationError:
        return None
    return None if parsed.tzinfo is None else parsed.timestamp()


def scid_text(short_channel_id: int) -> str:
    return f"{short_channel_id >> 40}x{short_channel_id >> 16 & 0xFFFFFF}x{short_channel_id & 0xFFFF}"
