"""Kubernetes manifests and a Compose file for a node of the same network and size as the membership."""

import re

from node.errors import Refused
from node.operations.render.haproxy import MAX_CONNECTIONS, PEER_PORT, server
from node.operations.render.membership import NETWORKS, Member, Membership, Rendered
from node.operations.templating import filled

IMAGE = "lnnode"
RPC_PORTS = {"mainnet": 8332, "testnet": 18332, "testnet4": 48332, "signet": 38332, "regtest": 18443}
DEFAULT_FRONTENDS = 2


def kubernetes(cluster: Membership, *, image: str = IMAGE, frontends: int | None = None) -> Rendered:
    values = _values(cluster, image, frontends)
    backends = max(2, len(cluster.with_role("backend")))
    files = {
        f"{part}.yaml": filled(f"kubernetes-{part}.yaml", backends=backends, **values)
        for part in ("backend", "frontend")
    }
    return Rendered(files)


def compose(cluster: Membership, *, image: str = IMAGE, frontends: int | None = None) -> Rendered:
    names = [f"frontend-{number + 1}" for number in range(_count(cluster, frontends))]
    balancer = filled(
        "haproxy.cfg",
        binds=[f":{PEER_PORT}"],
        servers=[
            server(Member(name, "frontend", proxy_listen=f"{name}:9738", admin=f"{name}:9740"))
            for name in names
        ],
        metrics=":8404",
        max_connections=MAX_CONNECTIONS,
        in_container=True,
        by_hand=False,
    )
    text = filled("compose.yaml", names=names, balancer=balancer, **_values(cluster, image, frontends))
    has_standby = len(cluster.with_role("backend")) > 1
    notes = ("Compose runs on one host, so the standby is left out",) if has_standby else ()
    return Rendered({"compose.yaml": text}, notes)


def new_node(network: str) -> Membership:
    if network not in NETWORKS:
        raise Refused(f"--network: {network!r:.80} is not known; use one of {', '.join(NETWORKS)}")
    return Membership(network, ())


def _count(cluster: Membership, frontends: int | None) -> int:
    return frontends or len(cluster.with_role("frontend")) or DEFAULT_FRONTENDS


def _values(cluster: Membership, image: str, frontends: int | None) -> dict[str, object]:
    if not re.fullmatch(r"\w[\w.:/@-]{0,511}", image, re.ASCII):
        raise Refused(f"--image: {image!r:.80} is not an image; use [REGISTRY/]NAME[:TAG]")
    return {
        "network": cluster.network,
        "rpc_port": RPC_PORTS[cluster.network],
        "image": image,
        "frontends": _count(cluster, frontends),
    }
