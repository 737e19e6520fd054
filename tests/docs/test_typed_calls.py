"""A real backend answers every call as it is declared, and as the client's result classes have it."""

import asyncio
import inspect
from collections import defaultdict

import msgspec
import pytest
import strict_results
from every_call import busy_backend, responses

from node.backend.books.events import KINDS
from node.client.calls import ObjectCall, TypedCalls
from node.client.events import BY_KIND
from node.schema.api import CALLS

TYPED = {name: each.declared for name, each in vars(TypedCalls).items() if isinstance(each, ObjectCall)}
REMEDY = "make node/client/results.py match"


def drift(answers: list, kind) -> set[str]:
    """The fields that only the answers have, or only the type. Raises where a value has another type."""
    answers = msgspec.json.decode(msgspec.json.encode(answers))
    typed = [{} for _ in answers] if kind is None else msgspec.convert(answers, list[kind])
    return paths(answers) ^ paths(msgspec.to_builtins(typed))


def paths(value, prefix: str = "") -> set[str]:
    if isinstance(value, dict):
        return {
            path for key, each in value.items() for path in (prefix + key, *paths(each, f"{prefix}{key}."))
        }
    return {path for each in value for path in paths(each, prefix)} if isinstance(value, list) else set()


def test_drift_is_found_in_either_direction():
    kind = msgspec.defstruct("Kind", [("both", int), ("typed", int, 0)])
    assert drift([[{"both": 1, "answered": 2}]], list[kind]) == {"typed", "answered"}
    with pytest.raises(msgspec.ValidationError):
        drift([{"both": None}], kind)


async def test_typed_results_and_events_have_the_backends_fields():
    answers, events = defaultdict(list), defaultdict(list)

    async def listen(stream):
        async for event in stream:
            events[event.pop("kind")].append(event)

    async with busy_backend() as road:
        ask = road.ask

        async def noted(name, **arguments):
            answers[name].append(await ask(name, **arguments))
            return answers[name][-1]

        listening = asyncio.create_task(listen(await ask("events")))
        road.ask = noted
        await road.bench.settle()
        await road.forward(b"b" * 32)
        for name, answer in (found := await responses(road)).items():
            answers[name].append(answer)
        for name in ("channels", "peers", "invoices", "payments"):  # with closes, and nobody connected
            await noted(name)
        await noted("forwards", failed=True)
        listening.cancel()
        await asyncio.wait([listening])

    for name in CALLS:
        strict_results.check(name, found[name])
    for name, declared in TYPED.items():
        assert any(answers[name]) or name == "disconnect", f"{name} answered nothing to compare"
        assert drift(answers[name], inspect.signature(declared).return_annotation) == set(), (
            f"{name}: {REMEDY}"
        )
    assert set(BY_KIND) == {*KINDS, "missed"} == set(events)
    for kind, entries in events.items():
        assert drift(entries, BY_KIND[kind]) == set(), f"{kind} event: {REMEDY}"
