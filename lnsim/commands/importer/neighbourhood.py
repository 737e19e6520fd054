"""Cuts a network down to what competes with one node for forwards."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence

from lnsim.commands.importer.formats import Channel, Network
from node.errors import Refused

RIVAL_SHARE = 3  # one in so many nodes is kept for routes that pass the hub by
MIN_PREFIX = 6  # hex digits of a node id


def find_node(network: Network, wanted: str) -> str:
    """By id, the beginning of one, or alias. Raises Refused."""
    wanted = wanted.strip()
    nodes = {node for channel in network.channels for node in channel.nodes}
    node_id = wanted.partition("@")[0].lower()
    found = [node for node in nodes if node.lower() == node_id] or [
        node
        for node in nodes
        if (len(node_id) >= MIN_PREFIX and node.lower().startswith(node_id))
        or (wanted and network.aliases.get(node, "").casefold() == wanted.casefold())
    ]
    if not found:
        raise Refused(f"--node {wanted!r}: no node with channels has this id or alias; give the node's id")
    if len(found) > 1:
        raise Refused(f"--node {wanted!r}: {len(found)} nodes match; give the whole id")
    return found[0]


def cut(
    channels: Sequence[Channel], hub: str, max_nodes: int, fits: Callable[[list[Channel]], bool]
) -> list[Channel]:
    """The hub's largest peers, then the nodes that link most of them, as long as the result `fits`.

    All channels among the chosen nodes are kept: without its competition the hub would earn too much.
    """
    of_node: defaultdict[str, list[Channel]] = defaultdict(list)
    for channel in channels:
        for node in channel.nodes:
            of_node[node].append(channel)
    nodes, kept = {hub}, list[Channel]()

    def add(candidates: Iterable[str], most: int) -> None:
        for node in candidates:
            if len(nodes) >= most:
                return
            more = [each for each in of_node[node] if _other(each, node) in nodes]
            if node not in nodes and more and fits(kept + more):
                nodes.add(node)
                kept.extend(more)

    capacities = Counter[str]()
    for channel in of_node[hub]:
        capacities[_other(channel, hub)] += channel.capacity_sat
    peers = [peer for peer, _ in capacities.most_common()]
    add(peers, max(3, max_nodes - max_nodes // RIVAL_SHARE))
    links = Counter(
        node
        for peer in sorted(nodes - {hub})
        for node in sorted({_other(each, peer) for each in of_node[peer]})
    )
    add((node for node, count in links.most_common() if count > 1), max_nodes)
    add(peers, max_nodes)
    add((node for node, _ in links.most_common()), max_nodes)
    return kept


def _other(channel: Channel, node: str) -> str:
    return channel.nodes[channel.nodes[0] == node]
