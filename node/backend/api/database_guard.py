"""Fails API calls that would otherwise hang for as long as the database is away."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from node.backend.store.store import StoreUnavailable
from node.runtime.diagnosis.alarm import Alarm
from node.schema.api import CALLS, is_read_only

PATIENCE_S = 3.0  # a call rides out a shorter outage
POLL_S = 0.25
UNGUARDED = frozenset({"alarms", "stop"})
ADMIN_READS = frozenset({"getconfig"})

Outage = Callable[[], Alarm | None]


@asynccontextmanager
async def database_deadline(name: str, outage: Outage) -> AsyncIterator[None]:
    """Around a call. Raises StoreUnavailable, and then the call has changed nothing."""
    if name in UNGUARDED:
        yield
    elif not (is_read_only(name) or name in ADMIN_READS):
        await _before_change(name, outage)  # once it has begun, only the commit decides its outcome
        yield
    elif "timeout_s" in CALLS[name].signature.parameters:  # it is meant to wait
        yield
    else:
        async with _while_available(name, outage):
            yield


async def _before_change(name: str, outage: Outage) -> None:
    clock = asyncio.get_running_loop().time
    end_s = clock() + PATIENCE_S
    while (alarm := outage()) is not None:
        if clock() >= end_s:
            raise _refusal(name, alarm)
        await asyncio.sleep(POLL_S)


@asynccontextmanager
async def _while_available(name: str, outage: Outage) -> AsyncIterator[None]:
    loop = asyncio.get_running_loop()
    alarm: Alarm | None = None
    timer: asyncio.TimerHandle

    def on_tick() -> None:
        nonlocal alarm, timer
        if (alarm := outage()) is None:
            timer = loop.call_later(POLL_S, on_tick)
        else:
            limit.reschedule(0)

    timer = loop.call_later(PATIENCE_S, on_tick)
    try:
        async with asyncio.timeout(None) as limit:
            yield
    except TimeoutError:
        if alarm is None:
            raise
        raise _refusal(name, alarm) from None
    finally:
        timer.cancel()


def _refusal(name: str, alarm: Alarm) -> StoreUnavailable:
    return StoreUnavailable(f"{name}: {alarm.text}; {alarm.remedy}. Nothing was done")
