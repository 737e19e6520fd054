"""Kubernetes manifests and a Compose file for a node of the same network and size as the membership."""

import re

from node.config.balancer import PER_ADDRESS
from node.errors import Refused
from node.install.render.haproxy import CHECK_OPTIONS, MAX_CONNECTIONS, PEER_PORT, server
from node.install.render.membership import NETWORKS, DeployedMember, Deployment, RenderedFiles
from node.install.templating import filled

IMAGE = "localhost/lnnode"  # a bare name would be pulled from Docker Hub, where it is not ours
RPC_PORTS = {"mainnet": 8332, "testnet": 18332, "testnet4": 48332, "signet": 38332, "regtest": 18443}
DEFAULT_FRONTENDS = 2


def kubernetes(
    cluster: Deployment, *, image: str = IMAGE, frontends: int | None = None, wallet: str = ""
) -> RenderedFiles:
    values = _values(cluster, image, frontends, wallet)
    backends = max(2, len(cluster.with_role("backend")))
    files = {
        f"{part}.yaml": filled(f"kubernetes-{part}.yaml", backends=backends, **values)
        for part in ("backend", "frontend")
    }
    return RenderedFiles(files)


def kubernetes_joining(
    cluster: Deployment, *, image: str = IMAGE, frontends: int | None = None
) -> RenderedFiles:
    """Frontends that join a running cluster with a reusable token."""
    return RenderedFiles(
        {"frontend.yaml": filled("kubernetes-joining.yaml", **_values(cluster, image, frontends))}
    )


def compose(
    cluster: Deployment, *, image: str = IMAGE, frontends: int | None = None, wallet: str = ""
) -> RenderedFiles:
    names = [f"frontend-{number + 1}" for number in range(_count(cluster, frontends))]
    balancer = filled(
        "haproxy.cfg",
        binds=[f":{PEER_PORT}"],
        servers=[
            server(DeployedMember(name, "frontend", proxy_listen=f"{name}:9738", admin=f"{name}:9740"))
            for name in names
        ],
        metrics=":8404",
        max_connections=MAX_CONNECTIONS,
        per_address=PER_ADDRESS,
        check_options=CHECK_OPTIONS,
        followed=None,
        in_container=True,
        by_hand=False,
    )
    text = filled(
        "compose.yaml", names=names, balancer=balancer, **_values(cluster, image, frontends, wallet)
    )
    has_standby = len(cluster.with_role("backend")) > 1
    notes = ("Compose runs on one host, so the standby is left out",) if has_standby else ()
    return RenderedFiles({"compose.yaml": text}, notes)


def new_node(network: str) -> Deployment:
    if network not in NETWORKS:
        raise Refused(f"--network: {network!r:.80} is not known; use one of {', '.join(NETWORKS)}")
    return Deployment(network, ())


def _count(cluster: Deployment, frontends: int | None) -> int:
    return frontends or len(cluster.with_role("frontend")) or DEFAULT_FRONTENDS


def _is_latest(image: str) -> bool:
    """Whether the tag is `latest` or missing, for which Kubernetes pulls at every start by default."""
    return image.endswith(":latest") or ":" not in image.rpartition("/")[2]


def _values(cluster: Deployment, image: str, frontends: int | None, wallet: str = "") -> dict[str, object]:
    if not re.fullmatch(r"[\w ./-]{0,255}", wallet):
        raise Refused(
            f"--wallet: {wallet!r:.80} is not a wallet's name; use letters, digits, spaces and ._/-"
        )
    if not re.fullmatch(r"\w[\w.:/@-]{0,511}", image, re.ASCII):
        raise Refused(f"--image: {image!r:.80} is not an image; use [REGISTRY/]NAME[:TAG]")
    return {
        "network": cluster.network,
        "rpc_port": RPC_PORTS[cluster.network],
        "image": image,
        "wallet": wallet,
        "pull_policy": "Never"
        if image.startswith("localhost/")
        else "Always"
        if _is_latest(image)
        else "IfNotPresent",
        "frontends": _count(cluster, frontends),
    }
