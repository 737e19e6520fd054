"""The onion service's state machine: keeps tor's targets equal to the healthy frontends. No IO, no clock."""

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from tor.config import TargetConfig
from tor.service_options import NOWHERE, port_lines

FIRST_RETRY_S = 0.5
LAST_RETRY_S = 15.0
REFUSED = "the network's directories refuse what tor publishes: is this host's clock right?"
ELSEWHERE = "another tor serves this key, too: clients reach whichever published last; end one of the two"


class ServiceRules(Struct, frozen=True):
    """The fixed settings. `replace_s` is the minimum time between changes of targets, or 0."""

    port: int
    rise: int
    fall: int
    replace_s: float


class TargetHealth(Struct, frozen=True):
    """A target's health. `up` is None until its first check; `streak` counts the checks that contradict it."""

    address: str
    weight: int
    up: bool | None = None
    streak: int = 0
    drained: bool = False
    since_s: float = 0.0
    detail: str = ""


class ServiceState(Struct, frozen=True):
    rules: ServiceRules
    targets: tuple[TargetHealth, ...]
    term: int = 0  # counts control connections: events of an old one are ignored
    connected: bool = False
    told: bool = False  # tor was configured on this connection; before, it may have had other options
    serving: tuple[str, ...] | None = None  # the port lines that tor has
    busy: bool = False
    applied_s: float = 0.0
    retry_at_s: float = 0.0
    retries: int = 0
    address: str = ""
    tor_version: str = ""
    circuits: int = 0
    problem: str = ""
    published_s: float | None = None
    uploads: int = 0
    failed_uploads: int = 0
    refused: bool = False  # an upload was refused, and none accepted on this connection
    elsewhere_s: float | None = None  # when another tor was last seen to serve this key
    compared_s: float | None = None  # when the last conclusive check for that ended


class ControlConnected(Struct, frozen=True):
    tor_version: str


class ControlLost(Struct, frozen=True):
    why: str


class PortsApplied(Struct, frozen=True):
    term: int
    ports: tuple[str, ...]
    address: str


class ApplyFailed(Struct, frozen=True):
    term: int
    why: str


class ServiceObserved(Struct, frozen=True):
    """The ports that tor reports for the service, or None if it does not have the service."""

    term: int
    ports: tuple[str, ...] | None
    circuits: int


class TargetProbed(Struct, frozen=True):
    address: str
    ok: bool
    detail: str


class DescriptorUploaded(Struct, frozen=True):
    address: str
    ok: bool


class DuplicateDetected(Struct, frozen=True):
    """Another tor was seen to serve this key."""


class DescriptorsCompared(Struct, frozen=True):
    """The descriptors in the network were compared with ours."""


class DrainTarget(Struct, frozen=True):
    address: str
    on: bool


class TargetsChanged(Struct, frozen=True):
    targets: tuple[TargetConfig, ...]


class ServiceTick(Struct, frozen=True):
    """Time has passed."""


Event = (
    ControlConnected
    | ControlLost
    | PortsApplied
    | ApplyFailed
    | ServiceObserved
    | TargetProbed
    | DescriptorUploaded
    | DuplicateDetected
    | DescriptorsCompared
    | DrainTarget
    | TargetsChanged
    | ServiceTick
)


class ApplyPorts(Struct, frozen=True):
    """Configure tor with these port lines. Answered by PortsApplied or ApplyFailed of the same term."""

    term: int
    ports: tuple[str, ...]
    replaces: bool


class AnnounceAddress(Struct, frozen=True):
    address: str


class LogEffect(Struct, frozen=True):
    """A line for the log."""

    level: str
    event: str
    facts: dict[str, str | int | float | tuple[str, ...]]


Effect = ApplyPorts | AnnounceAddress | LogEffect
Effects = tuple[Effect, ...]


def new_state(rules: ServiceRules, targets: tuple[TargetConfig, ...]) -> ServiceState:
    return ServiceState(rules, tuple(TargetHealth(target.address, target.weight) for target in targets))


def step(state: ServiceState, event: Event, now_s: float) -> tuple[ServiceState, Effects]:
    """Advance by one event."""
    after, effects = _step(state, event, now_s)
    settled, more = _settle(after, now_s)
    return settled, effects + more


def wanted(state: ServiceState) -> tuple[str, ...] | None:
    """The port lines that tor should have; None while a target has not been checked yet."""
    if any(target.up is None for target in state.targets):
        return None
    open_to_new = [target for target in state.targets if not target.drained]
    # None healthy: our checks may be what is wrong, and a wrong target costs no more than none.
    chosen = [target for target in open_to_new if target.up] or open_to_new
    return port_lines(state.rules.port, [(each.address, each.weight) for each in chosen] or [(NOWHERE, 1)])


def _settle(state: ServiceState, now_s: float) -> tuple[ServiceState, Effects]:
    ports = wanted(state)
    if not state.connected or state.busy or ports is None or ports == state.serving:
        return state, ()
    replaces = state.serving is not None
    earliest_s = state.applied_s + state.rules.replace_s if replaces and state.rules.replace_s else 0.0
    if now_s < max(state.retry_at_s, earliest_s):
        return state, ()
    return replace(state, busy=True), (ApplyPorts(state.term, ports, replaces),)


def _step(state: ServiceState, event: Event, now_s: float) -> tuple[ServiceState, Effects]:
    match event:
        case ServiceTick():
            return state, ()
        case TargetProbed():
            return _probed(state, event, now_s)
        case ControlConnected(tor_version):
            return _connected(state, tor_version)
        case ControlLost(why):
            return _lost(state, why)
        case PortsApplied() | ApplyFailed() | ServiceObserved() if event.term != state.term:
            return state, ()
        case PortsApplied():
            return _applied(state, event, now_s)
        case ApplyFailed(why=why):
            return _failed(state, why, now_s)
        case ServiceObserved():
            return _seen(state, event)
        case DescriptorUploaded():
            return _published(state, event, now_s)
        case DuplicateDetected():
            return replace(state, elsewhere_s=now_s), (
                LogEffect("error", "served_elsewhere", {"why": ELSEWHERE}),
            )
        case DescriptorsCompared():
            return replace(state, compared_s=now_s), ()
        case DrainTarget(address, on):
            return _drain(state, address, on)
        case TargetsChanged(targets):
            return _retarget(state, targets)
        case _:
            assert_never(event)


def _connected(state: ServiceState, tor_version: str) -> tuple[ServiceState, Effects]:
    after = replace(
        state,
        term=state.term + 1,
        connected=True,
        told=False,
        serving=None,
        busy=False,
        tor_version=tor_version,
        problem="",
        retry_at_s=0.0,
        retries=0,
    )
    return after, (LogEffect("info", "tor_connected", {"tor_version": tor_version}),)


def _lost(state: ServiceState, why: str) -> tuple[ServiceState, Effects]:
    after = replace(
        state,
        connected=False,
        serving=None,
        busy=False,
        circuits=0,
        published_s=None,
        refused=False,
        problem=why,
    )
    return after, (LogEffect("warning", "tor_lost", {"why": why}),) if why != state.problem else ()


def _applied(state: ServiceState, event: PortsApplied, now_s: float) -> tuple[ServiceState, Effects]:
    after = replace(
        state,
        busy=False,
        told=True,
        serving=event.ports,
        address=event.address,
        applied_s=now_s,
        problem="",
        retry_at_s=0.0,
        retries=0,
    )
    note = LogEffect("info", "serving", {"address": event.address, "ports": event.ports})
    return after, ((AnnounceAddress(event.address),) if event.address != state.address else ()) + (note,)


def _failed(state: ServiceState, why: str, now_s: float) -> tuple[ServiceState, Effects]:
    pause_s = min(LAST_RETRY_S, FIRST_RETRY_S * 2**state.retries)
    after = replace(
        state, busy=False, problem=why, retry_at_s=now_s + pause_s, retries=min(state.retries + 1, 10)
    )
    return after, (LogEffect("error", "not_serving", {"why": why, "retry_s": pause_s}),)


def _seen(state: ServiceState, event: ServiceObserved) -> tuple[ServiceState, Effects]:
    after = replace(state, circuits=event.circuits)
    if state.busy or not state.told or event.ports == state.serving:
        return after, ()
    # Somebody else changed tor's options, or it reloaded its torrc.
    gone = replace(after, serving=event.ports, published_s=state.published_s if event.ports else None)
    lost = state.serving is not None
    return gone, (
        LogEffect("warning", "service_changed_in_tor", {"ports": event.ports or ()}),
    ) if lost else ()


def _published(state: ServiceState, event: DescriptorUploaded, now_s: float) -> tuple[ServiceState, Effects]:
    if event.address != state.address:
        return state, ()
    if not event.ok:
        return replace(state, failed_uploads=state.failed_uploads + 1, refused=state.published_s is None), ()
    first = state.published_s is None
    after = replace(state, published_s=now_s, uploads=state.uploads + 1, refused=False)
    return after, (LogEffect("info", "published", {"address": event.address}),) if first else ()


def _probed(state: ServiceState, event: TargetProbed, now_s: float) -> tuple[ServiceState, Effects]:
    notes: list[Effect] = []
    targets = []
    for target in state.targets:
        known = _judged(target, event, state.rules, now_s) if target.address == event.address else target
        if known.up is not target.up:
            level, name = ("info", "target_up") if known.up else ("warning", "target_down")
            notes.append(LogEffect(level, name, {"target": known.address, "why": event.detail}))
        targets.append(known)
    return replace(state, targets=tuple(targets)), tuple(notes)


def _judged(target: TargetHealth, event: TargetProbed, rules: ServiceRules, now_s: float) -> TargetHealth:
    if event.ok is target.up:
        return replace(target, streak=0, detail=event.detail)
    streak = target.streak + 1
    if target.up is None or streak >= (rules.rise if event.ok else rules.fall):
        return replace(target, up=event.ok, streak=0, since_s=now_s, detail=event.detail)
    return replace(target, streak=streak, detail=event.detail)


def _drain(state: ServiceState, address: str, on: bool) -> tuple[ServiceState, Effects]:
    targets = tuple(
        replace(target, drained=on) if target.address == address else target for target in state.targets
    )
    return replace(state, targets=targets), (
        LogEffect("info", "drained" if on else "undrained", {"target": address}),
    )


def _retarget(state: ServiceState, targets: tuple[TargetConfig, ...]) -> tuple[ServiceState, Effects]:
    known = {target.address: target for target in state.targets}
    after = tuple(
        replace(known[target.address], weight=target.weight)
        if target.address in known
        else TargetHealth(target.address, target.weight)
        for target in targets
    )
    names = tuple(target.address for target in targets)
    return replace(state, targets=after), (LogEffect("info", "targets_changed", {"targets": names}),)
