"""No request field of any served call is silently ignored: its handler reads it, it is a hint, or it is refused."""

import ast
import inspect
import textwrap
import typing
from functools import cache

import pytest
from google.protobuf.descriptor import FieldDescriptor as Field
from structlog.testing import capture_logs

from lndapi.calls import SERVED
from lndapi.codec.declaration import slots
from lndapi.errors import GrpcCode, LndError
from lndapi.fields import FieldRule
from lndapi.protos import lightning_pb2 as ln
from lndapi.table import CALLS

every_call = pytest.mark.parametrize("call", CALLS, ids=lambda call: call.uri)


def leaves(cls, prefix=""):
    """(path, constructor arguments that set this field and no other)"""
    for slot in slots(cls):
        if slot.message and slots(slot.message):
            found = leaves(slot.message, f"{prefix}{slot.word}.")
        elif slot.message:
            continue
        else:
            scalar = {Field.TYPE_STRING: "a", Field.TYPE_BYTES: b"a", Field.TYPE_BOOL: True}.get(slot.kind, 1)
            found = [(prefix + slot.word, max(slot.members.values(), default=scalar))]
        for path, value in found:
            if slot.is_map:
                key = cls.DESCRIPTOR.fields_by_name[slot.word].message_type.fields_by_name["key"]
                yield path, {slot.word: {"a" if key.type == Field.TYPE_STRING else 1: value}}
            else:
                yield path, {slot.word: [value] if slot.is_list else value}


@cache
def parsed(thing):
    (tree,) = ast.parse(textwrap.dedent(inspect.getsource(thing))).body
    return [node for statement in tree.body for node in ast.walk(statement)]


def attributes_read(thing, seen):
    """By a function or class of lndapi, and by those that it names."""
    seen.add(thing)
    scope, found = vars(inspect.getmodule(thing)), set()
    for node in parsed(thing):
        other = None
        match node:
            case ast.Name(id=name):
                other = scope.get(name)
            case ast.Attribute(value=value, attr=name):
                found.add(name)
                if isinstance(value, ast.Name) and inspect.ismodule(scope.get(value.id)):
                    other = getattr(scope[value.id], name, None)
            case ast.Call(func=ast.Name(id="getattr"), args=[_, ast.Constant(value=name)]):
                found.add(name)
        other = inspect.unwrap(other) if callable(other) else None
        is_code = inspect.isfunction(other) or inspect.isclass(other)
        if is_code and other.__module__.startswith("lndapi.handlers") and other not in seen:
            found |= attributes_read(other, seen)
    return found


@every_call
def test_a_field_that_is_declared_as_read_is_read(call):
    read = attributes_read(call.handler, set())
    declared = [path for path, _ in leaves(call.request) if call.fields.rule(path)[0] is FieldRule.READ]
    assert [path for path in declared if not set(path.split(".")) <= read] == []


@every_call
async def test_any_other_field_is_refused_before_the_handler_runs(call):
    async def only(request):
        yield request

    for path, arguments in leaves(call.request):
        request = call.request(**arguments)
        if call.fields.rule(path)[0] is not FieldRule.REFUSE:
            call.fields.check(request)
            continue
        if call.hears:
            refused = anext(call._checked(only(request)))
        else:
            refused = anext(call.stream(None, request)) if call.streams else call.answer(None, request)
        with pytest.raises(LndError) as failed:
            await refused
        assert failed.value.code is GrpcCode.UNIMPLEMENTED
        assert path.startswith(failed.value.text.partition(":")[0])


@every_call
def test_declarations_name_real_fields_and_give_reasons(call):
    paths, fields = [f"{path}." for path, _ in leaves(call.request)], call.fields
    named = [*fields.reads, *fields.hints, *fields.refuses]
    assert [name for name in named if not any(path.startswith(f"{name}.") for path in paths)] == []
    assert len(named) == len(set(named))
    assert all((*fields.hints.values(), *fields.refuses.values()))


@every_call
def test_a_handler_takes_and_gives_the_messages_of_its_call(call):
    _, asked, answered = typing.get_type_hints(call.handler).values()
    assert (typing.get_args(asked)[0] if call.hears else asked) is call.request
    assert (typing.get_args(answered)[0] if call.streams else answered) is call.response


FIELD_999 = b"\xb8\x3e"  # a number


@pytest.mark.parametrize(
    ("data", "named"), [(FIELD_999 + b"\1", "field 999"), (b"\x0a\3" + FIELD_999 + b"\1", "addr.field 999")]
)
def test_a_field_of_a_later_lnd_is_ignored_and_logged_once(data, named):
    with capture_logs() as logged:
        for _ in range(2):
            SERVED["lnrpc.Lightning.ConnectPeer"].fields.check(ln.ConnectPeerRequest.FromString(data))
    assert [(each["event"], each["key"]) for each in logged] == [("unknown_key_ignored", named)]


def test_defaults_that_a_client_spells_out_are_accepted():
    check = SERVED["lnrpc.Lightning.OpenChannelSync"].fields.check
    check(ln.OpenChannelRequest(funding_shim={"psbt_shim": {}}))
    check(ln.OpenChannelRequest.FromString(FIELD_999 + b"\0"))
    with pytest.raises(LndError, match=r"^funding_shim"):
        check(ln.OpenChannelRequest(funding_shim={"psbt_shim": {"no_publish": True}}))


def test_an_enum_value_of_a_later_lnd_is_refused():
    with pytest.raises(LndError, match=r"^type: one of WITNESS_PUBKEY_HASH"):
        SERVED["lnrpc.Lightning.NewAddress"].fields.check(ln.NewAddressRequest(type=99))
