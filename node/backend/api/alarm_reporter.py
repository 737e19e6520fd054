"""Logs a leader's alarms as they begin and end, whether or not anybody asks for them."""

from node.backend.api.alarms import raised_alarms
from node.backend.api.cause_alarms import cause_alarms
from node.backend.node import Node
from node.runtime import logs
from node.runtime.diagnosis.alarm import AlarmLog

FIRST_S = 5.0  # after the start, for frontends to connect
INTERVAL_S = 30.0  # a change among the causes does not wait for it

log = logs.get("alarms")


class AlarmReporter:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._log = AlarmLog()
        self._causes: list[str] | None = None
        self._due_s = node.runtime.monotonic() + FIRST_S

    def on_tick(self) -> None:
        node, now_s = self._node, self._node.runtime.monotonic()
        node.host.poll()
        causes = [alarm.code for alarm in cause_alarms(node)]
        if now_s < self._due_s and self._causes in (None, causes):
            return
        self._causes, self._due_s = causes, now_s + INTERVAL_S
        try:
            self._log.update(list(raised_alarms(node)))
        except Exception:  # a fault in a check must not stop the node
            log.exception("internal_error")
