"""The frontend's readiness check, for load balancers."""

from node.frontend.frontend import Frontend


def readiness_problems(frontend: Frontend) -> list[str]:
    """The reasons why the frontend should not be sent peers."""
    uplink, found = frontend.uplink, []
    if uplink.welcomed is None:
        away = f"backend away, {frontend.held} sessions held"
        found.append(f"the backend refuses: {uplink.rejected}; {away}" if uplink.rejected else away)
    if frontend.sync is not None and frontend.sync.removed:
        found.append(frontend.sync.removed)
    if not frontend.gossip.current:
        found.append("the graph is not current")
    if frontend.draining is not None:
        found.append(f"draining, {len(frontend.connections)} sessions are left")
    if not found and not frontend.listening.is_set():
        found.append("the port is not open")
    return found
