"""Fails a simulation if a process logs an internal error, or a protocol violation by an honest peer."""

import sys
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any

import structlog

from lnsim.stages.world.loop import GATE
from lnsim.stages.world.process import WorldProcess

OWN_FAULTS = frozenset(
    {"internal_error", "api_error", "link_malformed", "link_overflow", "handshake_not_ours", "older_database"}
)
PEER_FAULT = "peer_fault"  # somebody broke a rule of the BOLTs
OF_DATA_LOSS = ("older_database", PEER_FAULT)  # a stale channel_reestablish is one
MAX_SAME = 3  # of one event of one process: the others would say the same
UNSAID = ("event", "part", "exc_info")  # of a line, as words beside the event itself


class ErrorLogChecker:
    """A structlog processor that lets only errors through, and of each only the first."""

    def __init__(
        self,
        report_violation: Callable[[str], None],
        honest: Callable[[], Collection[str]],
        has_lost_data: Callable[[], bool] = bool,
    ) -> None:
        """`honest`: the ids of nodes that follow the protocol.

        `has_lost_data`: whether the hub has lost data.
        """
        self._has_lost_data = has_lost_data
        self._report_violation = report_violation
        self._honest = honest
        self.is_silent = False  # log nothing: among many runs, the lines would bury the findings
        self.bypassed: Collection[str] = ()  # nodes that find a close of their own which they never made
        self._passed: set[tuple[str, str]] = set()
        self._told: Counter[tuple[str, str]] = Counter()

    def __call__(self, _logger: Any, method: str, event: structlog.typing.EventDict) -> Any:
        name, gate = str(event["event"]), GATE.get()
        who = gate.name if isinstance(gate, WorldProcess) else "somebody"
        is_fault = name in OWN_FAULTS or (name == PEER_FAULT and event["peer"] in self._honest())
        if is_fault and not (name in OF_DATA_LOSS and (who in self.bypassed or self._has_lost_data())):
            self._tell(who, name, event)
        if method == "warning" or self.is_silent or (who, name) in self._passed:
            raise structlog.DropEvent
        self._passed.add((who, name))
        return event

    def _tell(self, who: str, name: str, event: structlog.typing.EventDict) -> None:
        self._told[who, name] += 1
        if self._told[who, name] > MAX_SAME:
            return
        words = [f"{key}={value}" for key, value in event.items() if key not in UNSAID]
        if event.get("exc_info"):
            words.append(repr(sys.exc_info()[1]))
        self._report_violation(f"{who} logged {name}: {' '.join(words)}")
