"""haproxy.cfg: peers are spread over the frontends that are ready."""

from collections.abc import Iterator, Sequence

from node.config.addresses import join_address
from node.config.balancer import PER_ADDRESS
from node.errors import Refused
from node.install.render.membership import (
    DeployedMember,
    Deployment,
    RenderedFiles,
    checked_address,
    host_of,
    port_of,
)
from node.install.templating import filled

PEER_PORT = 9735
METRICS_PORT = 8404
MAX_CONNECTIONS = 40_000
CHECK_OPTIONS = "inter 1s fall 2 rise 1 on-marked-down shutdown-sessions"


def haproxy(
    cluster: Deployment,
    *,
    bind: Sequence[str] = (),
    port: int = PEER_PORT,
    metrics: str = "",
    max_connections: int = MAX_CONNECTIONS,
    per_address: int = PER_ADDRESS,
) -> RenderedFiles:
    frontends = [each for each in cluster.with_role("frontend") if each.proxy_listen or each.listen]
    if not frontends:
        raise Refused(
            "no frontend has joined: add one with `lnnode token --role frontend`, or start from --example"
        )
    binds = [checked_address(each, "--bind", port) for each in bind]
    text = filled(
        "haproxy.cfg",
        binds=binds or [f":{port}", f"[::]:{port} v6only"],
        servers=[server(each) for each in frontends],
        metrics=checked_address(metrics or _metrics_host(cluster), "--metrics", METRICS_PORT),
        max_connections=max_connections,
        per_address=per_address,
        check_options=CHECK_OPTIONS,
        followed=None,
        in_container=False,
        by_hand=not cluster.managed,
    )
    notes = list(_notes(cluster, frontends, None if binds else port))
    if not metrics and _metrics_host(cluster) == "127.0.0.1":
        notes.append("HAProxy's metrics are on loopback; give this balancer's private address with --metrics")
    return RenderedFiles({"haproxy.cfg": text}, tuple(notes))


def server(frontend: DeployedMember) -> str:
    """Its `server` line, without that word."""
    address = frontend.proxy_listen or frontend.listen
    words = [frontend.name, address]
    if frontend.proxy_listen:
        words.append("send-proxy-v2")
    if frontend.admin:
        if host_of(frontend.admin) != host_of(address):
            words.append(f"addr {host_of(frontend.admin)}")
        words.append(f"check port {port_of(frontend.admin)}")
    return " ".join(words)


def balancer_hosts(cluster: Deployment) -> list[str]:
    """Those that are one host, not a network."""
    bare = (each.removesuffix("/128" if ":" in each else "/32") for each in cluster.all_balancers)
    return [each for each in bare if "/" not in each]


def _metrics_host(cluster: Deployment) -> str:
    hosts = balancer_hosts(cluster)
    return hosts[0] if len(hosts) == len(cluster.all_balancers) == 1 else "127.0.0.1"


def _notes(
    cluster: Deployment, frontends: Sequence[DeployedMember], wildcard_port: int | None
) -> Iterator[str]:
    if not cluster.all_balancers:
        yield "frontends trust no balancer yet, and will refuse its connections: run `lnnode balancers --add IP`"
    taken = {join_address(host, wildcard_port) for host in balancer_hosts(cluster) if wildcard_port}
    for each in cluster.with_role("frontend"):
        if each not in frontends:
            yield f"{each.name} is left out: it listens on no address that other hosts reach"
            continue
        if not each.admin:
            yield f"{each.name} gets no health check: its `admin` is off or on loopback"
        if not each.proxy_listen:
            yield f"{each.name} has no `proxy_listen`, so its limits count the balancer as one peer"
        if taken & {each.listen, each.proxy_listen}:
            yield f"{each.name} has port {wildcard_port} on the balancer's host; choose another with --port"
