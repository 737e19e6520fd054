"""API handlers: the state of frontends and backends, and draining a frontend."""

from node.backend.api.bitcoinds import bitcoinds
from node.backend.api.handlers.base import Handlers
from node.backend.link.links import FrontendLink
from node.backend.node import Node
from node.errors import ErrorCode, Invalid, Refused
from node.link import frames
from node.link.messages import DRAINS, DrainFrontend
from node.schema.cluster import (
    BackendInfo,
    BackendRole,
    ClusterInfo,
    FrontendDetails,
    FrontendInfo,
)

MAX_DRAIN_S = 86_400.0


class ClusterHandlers(Handlers):
    async def cluster(self) -> ClusterInfo:
        return _cluster_info(self._node)

    async def drain(self, *, frontend: str, over_s: float) -> FrontendDetails:
        return set_drain(self._node, frontend, over_s)

    async def undrain(self, *, frontend: str) -> FrontendDetails:
        return set_drain(self._node, frontend, None)

    async def backends(self) -> list[BackendInfo]:
        node, settings = self._node, self._node.settings
        await settings.read_reports()
        found = [(settings.name, "leader", node.version)] + [
            (name, "standby" if settings.is_up(name) else "down", each.report.release)
            for name, each in settings.standbys.items()
        ]
        return [
            {
                "name": name,
                "state": state,
                "version": version,
                "differs": settings.differences(name),
                "problems": node.succession.problems(name),
                "objection": "" if state == "leader" else node.succession.objection(name),
            }
            for name, state, version in found
        ]

    async def switchover(self, *, to: str, force: bool) -> BackendRole:
        leader = await self._node.succession.switch_over(to, is_forced=force)
        return {"role": "standby", "version": self._node.version, "leader": leader, "epoch": 0}

    async def role(self) -> BackendRole:
        return {
            "role": "leader",
            "version": self._node.version,
            "leader": self._node.settings.name,
            "epoch": self._node.epoch,
        }


def _cluster_info(node: Node) -> ClusterInfo:
    """The leader, its connected frontends, and those whose sessions are held."""
    return {
        "backend": {
            "node_id": node.node_id.hex(),
            "version": node.version,
            "network": node.config.network,
            "epoch": node.epoch,
            "block_height": node.chain.height,
            "chain_failure": node.chain.failure,
            "chain_trouble": problem.text if (problem := node.chain.health.problem) else None,
            "bitcoinds": bitcoinds(node),
            "channels": len(node.channels.by_id),
            "graph_sequence": node.graph.sequence,
        },
        "frontends": [_frontend_details(node, link) for link in node.switchboard.links.values()],
        "away": [{"id": name, "held": count} for name, count in sorted(node.switchboard.held.items())],
    }


def set_drain(node: Node, frontend: str, over_s: float | None) -> FrontendDetails:
    """Ask a frontend to drain (None: to serve again). Raises Refused."""
    link = node.switchboard.links.get(frontend)
    if link is None:
        known = ", ".join(sorted(node.switchboard.links)) or "none"
        raise Refused(
            f'there is no frontend "{frontend}"; connected are: {known}', error_code=ErrorCode.NOT_FOUND
        )
    if over_s is not None and over_s > MAX_DRAIN_S:
        raise Invalid(f"over_s: at most {MAX_DRAIN_S:g} is allowed, not {over_s:g}")
    if DRAINS not in link.capabilities:
        raise Refused(f"{frontend} runs {link.version}, which can't be drained; stop it instead")
    link.drained = over_s is not None
    link.write(frames.control(DrainFrontend(over_s)))
    return _frontend_details(node, link)


def _frontend_details(node: Node, link: FrontendLink) -> FrontendDetails:
    now_s, sequence = node.runtime.monotonic(), graph_sequence(link)
    return {
        **frontend_info(link),
        "state": _state(link),
        "protocol": link.protocol,
        "capabilities": list(link.capabilities),
        "queue_bytes": link.queue_bytes,
        "silent_s": round(now_s - link.heard_s, 3),
        "graph_behind": node.graph.sequence - sequence,
        "graph_age_s": round(node.graph_ages.age_s(now_s, sequence), 3),
    }


def _state(link: FrontendLink) -> str:
    if link.draining:
        return "draining" if sessions(link) else "drained"
    return "serving" if link.status is None or link.status.ready else "syncing"


def sessions(link: FrontendLink) -> int:
    """The count of sessions that have completed their handshake."""
    return sum(1 for session in link.sessions.values() if session.node_id)


def graph_sequence(link: FrontendLink) -> int:
    return link.status.graph_sequence if link.status else 0


def frontend_info(link: FrontendLink) -> FrontendInfo:
    status = link.status
    return {
        "id": link.frontend_id,
        "version": link.version,
        "sessions": sum(1 for session in link.sessions.values() if session.node_id),
        "messages_in": status.messages_in if status else 0,
        "messages_out": status.messages_out if status else 0,
        "bytes_in": status.bytes_in if status else 0,
        "bytes_out": status.bytes_out if status else 0,
        "delay_ms": round(1_000 * link.delay_s, 3),
        "graph_sequence": status.graph_sequence if status else 0,
    }
