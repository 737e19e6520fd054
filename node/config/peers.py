"""The `peers` setting and the `bootstrap` section: whom the node connects to without a channel."""

import re
from typing import Annotated

from node.config.addresses import kind_of
from node.config.section import ConfigSection, about
from node.crypto.keys import is_valid_point
from node.errors import Refused
from node.inputs.addresses import parse_address
from node.inputs.text import quoted
from node.wire.ids import NodeId

MAX_PEERS = 1_000
MAX_SEEDS = 10
MAX_SEED_CHARACTERS = 190  # a node's label goes in front, and a name has at most 253
_DOMAIN = re.compile(r"([a-zA-Z0-9-]{1,63}\.)*[a-zA-Z][a-zA-Z0-9-]{0,62}\.?")


class BootstrapConfig(ConfigSection, frozen=True):
    """Finding peers through DNS seeds (BOLT 10)."""

    enabled: Annotated[
        bool, about("Find peers in the graph and at DNS seeds while the node has fewer than `min_peers`.")
    ] = True
    seeds: Annotated[
        tuple[str, ...],
        about(
            "Domains of DNS seeds. If empty, those of the public network; none on regtest or a custom signet."
        ),
    ] = ()
    dns_server: Annotated[
        str, about("IP:PORT of the DNS server to ask. If empty, the resolver of the backend's host.")
    ] = ""
    min_peers: Annotated[
        int, about("Peers to keep, counting those with channels and those that we dialled.", ge=1, le=20)
    ] = 3


def parse_peers(peers: tuple[str, ...], field: str = "peers") -> dict[NodeId, list[str]]:
    """The addresses of each peer. Raises Refused."""
    if len(peers) > MAX_PEERS:
        raise Refused(f"{field}: has {len(peers)} entries; use at most {MAX_PEERS}")
    addresses: dict[NodeId, list[str]] = {}
    for peer in peers:
        node_id, _, address = peer.partition("@")
        if not (
            re.fullmatch("[0-9a-fA-F]{66}", node_id) and is_valid_point(bytes.fromhex(node_id)) and address
        ):
            raise Refused(f"{field}: {quoted(peer)} is not a peer; use NODE_ID@HOST:PORT")
        kind, host, port = parse_address(address, field)
        if kind == "unix" or not host or not port:
            raise Refused(f"{field}: {quoted(address)} cannot be dialled; use NODE_ID@HOST:PORT")
        addresses.setdefault(NodeId(bytes.fromhex(node_id)), []).append(address)
    return addresses


def check_bootstrap(bootstrap: BootstrapConfig, source: str) -> None:
    """Raises Refused."""
    if len(bootstrap.seeds) > MAX_SEEDS:
        raise Refused(
            f"{source}: bootstrap.seeds: has {len(bootstrap.seeds)} entries; use at most {MAX_SEEDS}"
        )
    for seed in bootstrap.seeds:
        if len(seed) > MAX_SEED_CHARACTERS or not _DOMAIN.fullmatch(seed):
            raise Refused(
                f"{source}: bootstrap.seeds: {quoted(seed)} is not a domain; use one like seed.example"
            )
    if server := bootstrap.dns_server:
        _, _, port = parse_address(server, f"{source}: bootstrap.dns_server")
        if kind_of(server) not in ("ipv4", "ipv6") or not port:
            raise Refused(f"{source}: bootstrap.dns_server: {quoted(server)} is invalid; use IP:PORT")
