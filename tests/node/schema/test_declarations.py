"""The declarations of API calls, and everything that repeats a part of one."""

import inspect
from collections.abc import AsyncIterator

import msgspec.inspect as mi
import pytest
import strict_results

from node.backend.api.commands import HANDLERS
from node.backend.api.commands import SUBJECTS as HANDLER_CLASSES
from node.channel import deadlines, open_checks
from node.channel import limits as channel_limits
from node.client import AsyncClient, Client
from node.client.calls import ObjectCall, TypedCalls
from node.payment import builders, invoice, routing_policy
from node.schema import limits
from node.schema.api import CALLS, SUBJECTS, AsyncApi, BlockingApi, calls_of
from node.schema.call import Stream

OBJECT_CALLS = {name: each for name, each in vars(TypedCalls).items() if isinstance(each, ObjectCall)}


def test_each_call_is_declared_once_and_handled_once():
    declared = [name for subject in SUBJECTS for name in calls_of(subject)]
    handled = [name for subject in HANDLER_CLASSES for name in vars(subject) if name[0] != "_"]
    assert sorted(declared) == sorted(handled) == sorted(CALLS)


def test_a_handler_has_the_declared_arguments_and_result():
    for name, call in CALLS.items():
        result = call.signature.return_annotation
        parameters = call.signature.parameters.values()
        expected = inspect.Signature(
            [each.replace(kind=each.KEYWORD_ONLY, default=each.empty) for each in parameters],
            return_annotation=AsyncIterator[result] if isinstance(call, Stream) else result,
        )
        assert inspect.signature(getattr(HANDLERS[name](None, None), name)) == expected, name


def test_the_limits_are_those_of_the_core():
    assert limits.MAX_MSAT == invoice.MAX_AMOUNT_MSAT
    assert limits.MAX_ACCEPTED_HTLCS == open_checks.MAX_ACCEPTED_HTLCS
    assert limits.MIN_DUST_LIMIT_SAT == open_checks.MIN_DUST_LIMIT_SAT
    assert limits.MAX_FEE == routing_policy.MAX_FEE
    assert limits.MAX_EXPIRY_BLOCKS == deadlines.MAX_EXPIRY_BLOCKS
    assert limits.MAX_CLTV_EXPIRY == channel_limits.MAX_CLTV_EXPIRY
    assert limits.KEYSEND_EXPIRY_DELTA == builders.KEYSEND_EXPIRY_DELTA
    assert limits.BLOCK_MARGIN == builders.BLOCK_MARGIN


def same_fields(kind: mi.Type, declared: mi.Type) -> bool:
    """Whether a type of the client's holds just what a declared one does."""
    match kind, declared:
        case mi.StructType(), mi.TypedDictType():
            ours, theirs = ({each.name: each for each in side.fields} for side in (kind, declared))
            return ours.keys() == theirs.keys() and all(
                same_fields(each.type, theirs[name].type) if theirs[name].required else not each.required
                for name, each in ours.items()
            )
        case mi.ListType(), mi.ListType():
            return same_fields(kind.item_type, declared.item_type)
        case (mi.DictType(), mi.TypedDictType()) | (mi.EnumType(), mi.StrType()):
            return True
        case mi.NoneType(), mi.TypedDictType():
            return not declared.fields
    return kind == declared


@pytest.mark.parametrize("name", OBJECT_CALLS)
def test_a_result_class_has_the_declared_fields(name):
    kinds = (mi.type_info(each[name].signature.return_annotation) for each in (OBJECT_CALLS, CALLS))
    assert same_fields(*kinds), "make node/client/results.py match node/schema"


def test_both_clients_have_every_call():
    blocking, asynchronous = Client("127.0.0.1:1"), AsyncClient("127.0.0.1:1")
    for name, call in CALLS.items():
        assert inspect.iscoroutinefunction(getattr(asynchronous, name)) != isinstance(call, Stream)
        if name != "events":
            assert inspect.signature(getattr(blocking, name)).parameters == call.signature.parameters


async def test_only_the_given_arguments_are_sent_in_their_order():
    def echo(name, /, **arguments):
        return name, list(arguments.items())

    async def awaited(name, /, **arguments):
        return echo(name, **arguments)

    sent = ("pay", [("bolt11", "lnbc"), ("key", "k"), ("max_parts", 8)])
    assert BlockingApi(echo).pay("lnbc", key="k", max_parts=8) == sent
    assert await AsyncApi(awaited).pay("lnbc", key="k", max_parts=8) == sent
    assert BlockingApi(None, echo).events(kinds=["block"]) == ("events", [("kinds", ["block"])])
    with pytest.raises(TypeError, match="max_part"):
        BlockingApi(echo).pay("lnbc", max_part=8)


@pytest.mark.parametrize(
    ("result", "says"),
    [
        ([{"height": 1}], "missing required field `hash`"),
        ([{"height": 1.5, "hash": "00"}], "Expected `int`"),
        ([{"height": 1, "hash": "00", "time_s": 1}], r"undeclared fields \['time_s'\]"),
    ],
)
def test_the_tests_notice_a_result_that_is_not_as_declared(result, says):
    strict_results.check("blocks", [{"height": 1, "hash": "00"}])
    with pytest.raises(AssertionError, match=says):
        strict_results.check("blocks", result)
