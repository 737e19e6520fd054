"""The backend's readiness check."""

from node.backend.backend import Backend


def readiness_problems(node: Backend) -> list[str]:
    """The reasons why the backend is not ready; empty if it is."""
    if not node.running:
        return [node.waits_for or "not started, or its journal has ended"]
    if node.store.lease_left_s == 0:
        return ["the lease expired: the database is unreachable, or another backend leads"]
    failure = node.chain.failure
    return [f"the chain can't be followed: {failure}"] if failure else []
