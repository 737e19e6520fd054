"""The backend's readiness check."""

from node.backend.api.cause_alarms import cause_alarms
from node.backend.api.wait_alarms import BackendStarting
from node.backend.backend import Backend
from node.runtime.diagnosis.alarm import readiness


def readiness_problems(node: Backend) -> list[str]:
    """The reasons why the backend is not ready; empty if it is."""
    if not node.running:
        starting = BackendStarting(node.waits_for or "not started, or its journal has ended", "")
        return readiness((*node.host.alarms(), starting))
    return readiness(cause_alarms(node))
