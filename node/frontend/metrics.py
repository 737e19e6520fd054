"""The frontend's Prometheus metrics, read at scrape time."""

from collections import Counter
from collections.abc import Iterator

from prometheus_client.metrics_core import Metric

from node.frontend.frontend import Frontend
from node.frontend.health import readiness_problems
from node.runtime.metrics import certificate_expiry, counter, counters, gauge, gauges, histogram

QUANTILES = (0.5, 0.9, 0.99, 1.0)


def gather(frontend: Frontend) -> Iterator[Metric]:
    labels = ((frontend.id, frontend.version), 1.0)
    yield gauges("lnnode_frontend_info", "identity of the frontend", ("frontend", "version"), [labels])
    yield gauge("lnnode_frontend_ready", "1 if the frontend accepts peers", not readiness_problems(frontend))
    yield gauge("lnnode_frontend_draining", "1 if the frontend is draining", frontend.draining is not None)
    if frontend.tls is not None:
        yield certificate_expiry(frontend.tls.expires_s)
    yield from _link(frontend)
    yield from _sessions(frontend)
    yield from _gossip(frontend)
    name, onions = "lnnode_frontend_onion_messages", frontend.onions
    yield counters(name, "onion messages that passed", ("direction",), _by_cause(onions.passed))
    about = "onion messages that the frontend dropped"
    yield counters(f"{name}_dropped", about, ("cause",), _by_cause(onions.dropped))


def _link(frontend: Frontend) -> Iterator[Metric]:
    uplink, name = frontend.uplink, "lnnode_frontend_link"
    silent_s = frontend.runtime.monotonic() - uplink.heard_s if uplink.welcomed else 0.0
    yield gauge(f"{name}_up", "1 if the link to the backend is up", uplink.welcomed is not None)
    yield counter(f"{name}_welcomes", "times the link was established", uplink.welcomes)
    yield gauge(
        f"{name}_protocol", "link protocol version", uplink.welcomed.protocol if uplink.welcomed else 0
    )
    yield gauge(f"{name}_silence_seconds", "time since the backend's last message", silent_s)
    yield gauge(f"{name}_queue_bytes", "bytes queued for the backend", uplink.queue_bytes)
    yield gauge("lnnode_frontend_epoch", "highest backend epoch seen", uplink.highest_epoch)


def _sessions(frontend: Frontend) -> Iterator[Metric]:
    states, latencies = Counter({"handshake": 0, "init": 0, "ready": 0}), []
    unread = 0
    for connection in frontend.connections.values():
        session = connection.session
        states["handshake" if session is None else "ready" if session.ready else "init"] += 1
        unread += connection.unread
        if session is not None and session.latency_s is not None:
            latencies.append(session.latency_s)
    name = "lnnode_frontend"
    yield gauges(
        f"{name}_sessions", "connections by state", ("state",), [((s,), n) for s, n in states.items()]
    )
    yield gauge(f"{name}_sessions_unread", "sessions paused by back-pressure", unread)
    yield gauge(f"{name}_sessions_held", "sessions that wait for a backend to adopt them", frontend.held)
    messages = (frontend.messages_in, frontend.messages_out)
    traffic = (frontend.bytes_in, frontend.bytes_out)
    yield counters(f"{name}_messages", "peer messages", ("direction",), _both(messages))
    yield counters(f"{name}_traffic_bytes", "encrypted peer traffic", ("direction",), _both(traffic))
    endings = frontend.endings
    about = "failed handshakes"
    yield counters(f"{name}_handshakes_failed", about, ("cause",), _by_cause(endings.handshakes))
    refused = [((cause,), float(count)) for cause, count in frontend.admission.refused.items()]
    about = "connections refused, by the limit that was reached"
    yield counters(f"{name}_refused", about, ("cause",), refused)
    about = "ended sessions"
    yield counters(f"{name}_sessions_ended", about, ("cause",), _by_cause(endings.sessions))
    latencies.sort()
    quantiles = (
        [((str(q),), latencies[int(q * (len(latencies) - 1))]) for q in QUANTILES] if latencies else []
    )
    yield gauges(
        f"{name}_ping_seconds", "round-trip time of each session's last ping", ("quantile",), quantiles
    )


def _gossip(frontend: Frontend) -> Iterator[Metric]:
    gossip, name = frontend.gossip, "lnnode_frontend"
    verdicts = [((verdict.name.lower(),), count) for verdict, count in gossip.verdicts.items()]
    yield counters(
        f"{name}_gossip", "announcements by verdict, own and the backend's", ("verdict",), verdicts
    )
    yield histogram(
        f"{name}_verdict_seconds", "time that the backend takes to validate gossip", gossip.verdict_s
    )
    waiting = [((where,), count) for where, count in gossip.waiting.items()]
    yield gauges(f"{name}_gossip_waiting", "gossip messages awaiting validation", ("where",), waiting)
    yield gauge(f"{name}_graph_current", "1 if its copy of the graph is current", gossip.current)
    yield gauge(f"{name}_graph_sequence", "sequence number of its last graph update", gossip.graph.sequence)
    yield gauge(f"{name}_graph_channels", "channels in its copy of the graph", len(gossip.graph.channels))
    yield gauge(f"{name}_graph_nodes", "nodes in its copy of the graph", len(gossip.graph.nodes))


def _both(pair: tuple[int, int]) -> list[tuple[tuple[str, ...], float]]:
    return [(("in",), pair[0]), (("out",), pair[1])]


def _by_cause(counts: Counter[str]) -> list[tuple[tuple[str, ...], float]]:
    return [((cause,), count) for cause, count in counts.items()]
