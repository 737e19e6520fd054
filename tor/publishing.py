"""The state machine that has the backend announce the onion address, with retries. No IO, no clock."""

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from tor.service_state import LogEffect

SAY_AGAIN_S = 60.0  # the backend withdraws an address that is not repeated for ten minutes
FIRST_RETRY_S = 1.0
LAST_RETRY_S = 60.0
MAX_RETRIES = 6  # counted; by then the pause is the longest
STAYS = (
    "still announced, by the backend's announce_addresses or tor.address_file; "
    "take it out there, and restart the backend"
)


class AnnounceState(Struct, frozen=True):
    """`announced` is the backend's last answer about this address, or None before the first."""

    announce: bool
    address: str = ""
    announced: bool | None = None
    api: str = ""  # the backend that gave that answer
    told_s: float = 0.0
    busy: bool = False
    due_s: float = 0.0
    retries: int = 0
    problem: str = ""


class AddressKnown(Struct, frozen=True):
    """ADDRESS.onion:PORT is ours."""

    address: str


class AnnounceSucceeded(Struct, frozen=True):
    """A backend accepted the request for this address."""

    address: str
    api: str
    announced: bool


class AnnounceFailed(Struct, frozen=True):
    address: str
    why: str


class AnnounceTick(Struct, frozen=True):
    """Time has passed."""


Event = AddressKnown | AnnounceSucceeded | AnnounceFailed | AnnounceTick


class SendAnnounceRequest(Struct, frozen=True):
    """Have the backend announce or withdraw the address. `api` is the backend that last accepted it."""

    address: str
    announce: bool
    api: str


Effects = tuple[SendAnnounceRequest | LogEffect, ...]


def is_announced(state: AnnounceState) -> bool:
    """Whether the backend's last answer confirmed the announcement."""
    return state.announced is True and not state.problem


def step(state: AnnounceState, event: Event, now_s: float) -> tuple[AnnounceState, Effects]:
    """Advance by one event."""
    after, notes = _step(state, event, now_s)
    if not after.address or after.busy or now_s < after.due_s:
        return after, notes
    return replace(after, busy=True), (*notes, SendAnnounceRequest(after.address, after.announce, after.api))


def _step(state: AnnounceState, event: Event, now_s: float) -> tuple[AnnounceState, tuple[LogEffect, ...]]:
    match event:
        case AnnounceTick():
            return state, ()
        case AddressKnown(address):
            if address == state.address:
                return state, ()
            return AnnounceState(state.announce, address, api=state.api, busy=state.busy), ()
        case AnnounceSucceeded() | AnnounceFailed() if event.address != state.address:
            return replace(state, busy=False), ()  # about a former address
        case AnnounceSucceeded():
            return _told(state, event, now_s)
        case AnnounceFailed(why=why):
            return _failed(state, why, now_s)
        case _:
            assert_never(event)


def _told(
    state: AnnounceState, event: AnnounceSucceeded, now_s: float
) -> tuple[AnnounceState, tuple[LogEffect, ...]]:
    problem = STAYS if event.announced and not state.announce else ""
    after = replace(
        state,
        announced=event.announced,
        api=event.api,
        told_s=now_s,
        busy=False,
        due_s=now_s + SAY_AGAIN_S,
        retries=0,
        problem=problem,
    )
    if (after.announced, after.api, after.problem) == (state.announced, state.api, state.problem):
        return after, ()
    facts: dict[str, str | int | float | tuple[str, ...]] = {"address": event.address, "backend": event.api}
    if problem:
        return after, (LogEffect("warning", "announced", {**facts, "why": problem}),)
    return after, (LogEffect("info", "announced" if event.announced else "not_announced", facts),)


def _failed(state: AnnounceState, why: str, now_s: float) -> tuple[AnnounceState, tuple[LogEffect, ...]]:
    pause_s = min(LAST_RETRY_S, FIRST_RETRY_S * 2**state.retries)
    after = replace(
        state,
        busy=False,
        due_s=now_s + pause_s,
        retries=min(state.retries + 1, MAX_RETRIES),
        problem=why,
    )
    return after, (LogEffect("warning", "backend_not_told", {"why": why}),) if why != state.problem else ()
