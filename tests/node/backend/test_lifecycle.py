"""The list of a backend's parts: none is left out, and the order that protects funds holds."""

from functools import wraps
from inspect import iscoroutinefunction

import pytest

from node.backend import lifecycle

STEPS = ("load", "restored", "resume", "on_tick", "beat")
NOT_STEPS = {
    "membership.load",  # in the constructor
    "circuits.load",  # by htlcs
    "interceptor.resume",  # of one HTLC
    "checkpoints.on_tick",  # by the switchboard
}


def recorded(method, name, calls):
    """In place of the method, which is not run."""

    async def later(*_):
        calls.append(name)

    def now(*_, **__):
        calls.append(name)

    return wraps(method)(later if iscoroutinefunction(method) else now)


@pytest.fixture
async def steps(chain, start_bench):
    """The lifecycle methods of the backend's parts, and the order in which the list calls them."""
    backend, calls = (await start_bench(chain)).backend, []
    methods = {
        f"{name}.{step}": (part, step)
        for name, part in vars(backend).items()
        for step in (*STEPS, "resume_htlcs")
        if type(part).__module__.startswith("node.backend.") and hasattr(part, step)
    }
    for name, (part, step) in methods.items():
        setattr(part, step, recorded(getattr(part, step), name, calls))
    parts = lifecycle.parts(backend, is_restored=False)
    for load in filter(None, (part.load for part in parts)):
        load(backend.store)
    for step in filter(None, (*(part.restored for part in parts), *(part.resume for part in parts))):
        step()
    for _, timer in lifecycle.timers(parts):
        if (running := timer()) is not None:
            await running
    for part, step in methods.values():
        delattr(part, step)
    return set(methods), calls


async def test_the_list_runs_every_step_of_every_part_once(steps):
    methods, calls = steps
    assert sorted(calls) == sorted(methods - NOT_STEPS), "add the part to lifecycle.parts"


async def test_parts_load_and_resume_after_those_that_they_rely_on(steps):
    _, calls = steps
    for order in (
        "wallets.load chain.load graph_service.load",
        "channels.load htlcs.load chain.load",
        "books.load segments.load",
        "switchboard.resume channels.resume htlcs.resume chain.resume announcer.resume lsp.resume",
        "lsp.resume channels.resume_htlcs sending.resume",
        "channels.resume receiving.resume chain.resume channels.resume_htlcs",
    ):
        assert [call for call in calls if call in order.split()] == order.split()
