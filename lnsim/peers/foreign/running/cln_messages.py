"""The few gRPC messages of Core Lightning that a run uses, converted to and from the fields of its JSON-RPC."""

from collections.abc import Mapping
from functools import cache
from typing import Any, TypeAlias

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import Message

# By JSON name: the field's number, and "text", "hex", "number", "msat", a message, or a list of one message.
Fields: TypeAlias = Mapping[str, tuple[int, "str | Fields | list[Fields]"]]

_FIELD = descriptor_pb2.FieldDescriptorProto
_SCALARS = {"text": _FIELD.TYPE_STRING, "hex": _FIELD.TYPE_BYTES, "number": _FIELD.TYPE_UINT64}
_AMOUNT: Fields = {"msat": (1, "number")}
_PAID: Fields = {
    "payment_preimage": (1, "hex"), "parts": (5, "number"), "amount_msat": (6, "msat"), "amount_sent_msat": (7, "msat"),
}  # fmt: skip
_XPAID: Fields = {
    "payment_preimage": (1, "hex"), "successful_parts": (3, "number"), "amount_msat": (4, "msat"),
    "amount_sent_msat": (5, "msat"),
}  # fmt: skip
_LISTED: Fields = {
    "payment_hash": (1, "hex"), "status": (2, "number"), "destination": (3, "hex"), "amount_msat": (8, "msat"),
    "amount_sent_msat": (9, "msat"), "preimage": (13, "hex"),
}  # fmt: skip

# By JSON-RPC method: its gRPC name, its request and its response.
METHODS: Mapping[str, tuple[str, Fields, Fields]] = {
    "getinfo": ("Getinfo", {}, {"id": (1, "hex"), "alias": (2, "text"), "version": (8, "text"), "network": (12, "text")}),
    "listfunds": (
        "ListFunds",
        {},
        {"channels": (2, [{"peer_id": (1, "hex"), "amount_msat": (3, "msat"), "state": (7, "number")}])},
    ),
    "listnodes": ("ListNodes", {}, {"nodes": (1, [{"nodeid": (1, "hex"), "alias": (3, "text")}])}),
    "listpays": ("ListPays", {}, {"pays": (1, [_LISTED])}),
    "invoice": (
        "Invoice",
        {"description": (2, "text"), "label": (3, "text"), "amount_msat": (10, {"amount": (1, "msat")})},
        {"bolt11": (1, "text")},
    ),
    "pay": ("Pay", {"bolt11": (1, "text"), "retry_for": (5, "number")}, _PAID),
    "xpay": ("Xpay", {"invstring": (1, "text"), "retry_for": (5, "number")}, _XPAID),
    "keysend": ("KeySend", {"destination": (1, "hex"), "retry_for": (5, "number"), "amount_msat": (10, "msat")}, _PAID),
    "xkeysend": ("Xkeysend", {"destination": (1, "hex"), "amount_msat": (2, "msat"), "retry_for": (6, "number")}, _XPAID),
}  # fmt: skip


@cache
def message_types(method: str) -> tuple[type[Message], type[Message]]:
    """The protobuf classes of a method's request and response."""
    file, pool = (
        descriptor_pb2.FileDescriptorProto(name="cln", syntax="proto3"),
        descriptor_pool.DescriptorPool(),
    )
    names = [_declare(file, fields) for fields in METHODS[method][1:]]
    pool.AddSerializedFile(file.SerializeToString())
    request, response = (message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in names)
    return request, response


def _declare(file: descriptor_pb2.FileDescriptorProto, fields: Fields) -> str:
    message = file.message_type.add(name=f"Message{len(file.message_type)}")
    for name, (number, kind) in fields.items():
        label = _FIELD.LABEL_REPEATED if isinstance(kind, list) else _FIELD.LABEL_OPTIONAL
        field = message.field.add(name=name, number=number, label=label)
        if isinstance(kind, str) and kind in _SCALARS:
            field.type = _SCALARS[kind]
        else:
            inner = _AMOUNT if isinstance(kind, str) else kind[0] if isinstance(kind, list) else kind
            field.type, field.type_name = _FIELD.TYPE_MESSAGE, f".{_declare(file, inner)}"
    return message.name


def to_request(method: str, params: Mapping[str, Any]) -> Message:
    fields = METHODS[method][1]
    return message_types(method)[0](
        **{name: _encoded(value, fields[name][1]) for name, value in params.items()}
    )


def _encoded(value: Any, kind: Any) -> Any:
    if not isinstance(kind, str):  # a choice, of which we declare one alternative
        ((name, (_, inner)),) = kind.items()
        return {name: _encoded(value, inner)}
    return bytes.fromhex(value) if kind == "hex" else {"msat": value} if kind == "msat" else value


def from_response(method: str, response: Message) -> dict[str, Any]:
    decoded: dict[str, Any] = _decoded(response, METHODS[method][2])
    return decoded


def _decoded(value: Any, kind: Any) -> Any:
    if isinstance(kind, list):
        return [_decoded(each, kind[0]) for each in value]
    if not isinstance(kind, str):
        return {name: _decoded(getattr(value, name), inner) for name, (_, inner) in kind.items()}
    return value.hex() if kind == "hex" else value.msat if kind == "msat" else value
