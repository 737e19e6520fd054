"""The service's status as text, JSON and Prometheus metrics."""

import time
from collections.abc import Iterator
from typing import Any, Protocol

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily
from prometheus_client.registry import Collector

from tor import publishing
from tor.config import Config
from tor.duplicate_check import PUBLISHED_AGAIN_S
from tor.following import RosterFollower
from tor.publisher import AddressAnnouncer
from tor.service_state import ELSEWHERE, REFUSED, ServiceState, wanted


def status(
    state: ServiceState, config: Config, now_s: float, told: publishing.AnnounceState
) -> dict[str, Any]:
    """The service's status. Times are in seconds ago."""
    return {
        "address": f"{state.address}.onion:{config.service.port}" if state.address else None,
        "mode": config.service.mode,
        "anonymous": not config.service.single_hop_mode,
        "tor": {"connected": state.connected, "version": state.tor_version or None},
        "serving": state.serving is not None,
        "in_sync": state.serving is not None and state.serving == wanted(state),
        "problem": state.problem or (REFUSED if state.refused else None),
        "published_ago_s": _ago_s(state.published_s, now_s),
        "served_elsewhere_ago_s": _ago_s(state.elsewhere_s, now_s),
        "key_compared_ago_s": _ago_s(state.compared_s, now_s),
        "backend": _backend(told, now_s) if config.tells_backend else None,
        "descriptor_uploads": state.uploads,
        "descriptor_failures": state.failed_uploads,
        "client_circuits": state.circuits,
        "targets": [
            {
                "address": each.address,
                "weight": each.weight,
                "up": each.up,
                "drained": each.drained,
                "since_s": round(now_s - each.since_s, 1) if each.up is not None else None,
                "detail": each.detail or None,
            }
            for each in state.targets
        ],
    }


def trouble(state: ServiceState) -> str:
    """Why the onion service reaches no frontend; empty if it does."""
    if not state.connected:
        return "Tor does not answer on its control port"
    if state.targets and all(each.up is False for each in state.targets):
        return "it reaches no frontend"
    return (
        f"Tor does not serve the onion address: {state.problem}"
        if state.serving is None and state.problem
        else ""
    )


def text(picture: dict[str, Any]) -> str:
    """The status as text."""
    tor = picture["tor"]
    lines = [
        f"address     {picture['address'] or 'not known yet'}",
        f"tor         {tor['version'] or 'unknown'}, {'connected' if tor['connected'] else 'NOT CONNECTED'}",
        f"service     {picture['mode']}, {'serving' if picture['serving'] else 'NOT SERVING'}",
        f"descriptor  {_published(picture)}",
        f"circuits    {picture['client_circuits']} of clients",
    ]
    if picture["backend"] is not None:
        lines.append(f"announced   {_announced(picture['backend'])}")
    if (membership := picture.get("membership")) and membership["problem"]:
        lines.append(f"WARNING     the targets no longer follow the membership: {membership['problem']}")
    if not picture["anonymous"]:
        lines.append("WARNING     single hop mode: this service is NOT ANONYMOUS")
    if picture["served_elsewhere_ago_s"] is not None:
        lines.append(f"WARNING     {ELSEWHERE} (seen {picture['served_elsewhere_ago_s']:.0f} s ago)")
    if picture["problem"]:
        lines.append(f"problem     {picture['problem']}")
    lines += [_target(each) for each in picture["targets"]]
    return "\n".join(lines)


def _backend(told: publishing.AnnounceState, now_s: float) -> dict[str, Any]:
    said = told.announced is not None
    return {
        "announce": told.announce,
        "announced": publishing.is_announced(told),
        "api": told.api or None,
        "told_ago_s": round(now_s - told.told_s, 1) if said else None,
        "problem": told.problem or None,
    }


def _announced(backend: dict[str, Any]) -> str:
    ago_s, problem = backend["told_ago_s"], backend["problem"]
    when = "never so far" if ago_s is None else f"{ago_s:.0f} s ago by {backend['api']}"
    if problem:
        return f"PROBLEM: {problem} (last taken: {when})"
    if ago_s is None:
        return "not yet: the backend is told once tor has the service"
    return f"{'yes' if backend['announced'] else 'no, by service.announce'}; taken {when}"


def _ago_s(at_s: float | None, now_s: float) -> float | None:
    return None if at_s is None else round(now_s - at_s, 1)


def _published(picture: dict[str, Any]) -> str:
    ago_s = picture["published_ago_s"]
    return (
        "none published since lntor was connected to tor" if ago_s is None else f"published {ago_s:.0f} s ago"
    )


def _target(target: dict[str, Any]) -> str:
    state = {True: "up", False: "DOWN", None: "not checked yet"}[target["up"]]
    drained = ", drained" if target["drained"] else ""
    why = f" ({target['detail']})" if target["detail"] else ""
    since = f" for {target['since_s']:.0f} s" if target["since_s"] is not None else ""
    return f"target      {target['address']} weight {target['weight']}: {state}{since}{drained}{why}"


def _elsewhere(state: ServiceState) -> bool:
    """Whether another tor may still serve the key. Its end cannot be seen until its descriptor has expired."""
    return state.elsewhere_s is not None and time.monotonic() - state.elsewhere_s < PUBLISHED_AGAIN_S


class StatusSource(Protocol):
    """The running server, as the status reads it."""

    @property
    def state(self) -> ServiceState: ...

    @property
    def config(self) -> Config: ...

    @property
    def publisher(self) -> AddressAnnouncer: ...

    @property
    def follower(self) -> RosterFollower | None: ...


class LntorMetrics(Collector):
    """Collects the metrics from the state at scrape time."""

    def __init__(self, keeper: StatusSource) -> None:
        self._keeper = keeper

    def collect(self) -> Iterator[GaugeMetricFamily | CounterMetricFamily | InfoMetricFamily]:
        state = self._keeper.state
        figures = {
            "connected": ("1 if the control connection is up", state.connected),
            "serving": ("1 if Tor serves the onion service", state.serving is not None),
            "in_sync": ("1 if Tor has the intended targets", state.serving == wanted(state)),
            "client_circuits": ("rendezvous circuits of clients", state.circuits),
            "served_elsewhere": (
                "1 if another Tor served this key in the last three hours",
                _elsewhere(state),
            ),
        }
        if self._keeper.config.tells_backend:
            told = publishing.is_announced(self._keeper.publisher.state)
            figures["announced"] = ("1 if the backend accepted the last report of the address", told)
        if follower := self._keeper.follower:
            figures["membership_current"] = ("1 if the leader answered the last call", not follower.problem)
        for name, (about, value) in figures.items():
            yield GaugeMetricFamily(f"lntor_{name}", about, float(value))
        yield CounterMetricFamily("lntor_control_connections", "control connections made", float(state.term))
        yield CounterMetricFamily("lntor_descriptor_uploads", "descriptors published", float(state.uploads))
        yield CounterMetricFamily(
            "lntor_descriptor_failures", "descriptors refused", float(state.failed_uploads)
        )
        yield InfoMetricFamily("lntor_tor", "version of Tor", {"version": state.tor_version})
        up = GaugeMetricFamily(
            "lntor_target_up", "1 if the target passes its health checks", labels=["target"]
        )
        drained = GaugeMetricFamily("lntor_target_drained", "1 if the target is drained", labels=["target"])
        for target in state.targets:
            up.add_metric([target.address], float(bool(target.up)))
            drained.add_metric([target.address], float(target.drained))
        yield from (up, drained)
