"""The graph as LND keeps it: the public channels that are not closed, and our own unannounced ones."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from statistics import median
from typing import Any

import wallycore

from lndapi.calls import serve
from lndapi.errors import Code, Failed, NodeRefused, wrong
from lndapi.features import feature_map
from lndapi.handlers import channel_stages as stages
from lndapi.handlers.channel_stages import Stage
from lndapi.node import Node, View, short_channel_id
from lndapi.protos import lightning_pb2 as ln

NO_COLOR = "#000000"
UNKNOWN_TXID = "0" * 64  # of a channel that is assumed valid
KEY_DIGITS = 66
AT_ONCE = 500  # edges, before other calls have a turn
INBOUND_FEES = "55555"  # bLIP 18; they have fields of their own
MAX_INT64 = (1 << 63) - 1


@serve("lnrpc.Lightning.GetChanInfo", reads="chan_id chan_point include_auth_proof")
async def get_chan_info(node: Node, request: ln.ChanInfoRequest) -> ln.ChannelEdge:
    number, point = request.chan_id, request.chan_point.lower()
    if not number and not point:
        raise wrong("specify either chan_id or chan_point")
    name = f"{number >> 40}x{number >> 16 & 0xFFFFFF}x{number & 0xFFFF}"
    where = {"short_channel_id": name} if number else {"funding_outpoint": point}
    public = await _found(node, "graphchannel", **where)
    edges = [public] if public and not public["spent_height"] else []
    own_id = (await node.ask("getinfo"))["node_id"]
    if not public or (own_id in _ends(public) and not (all(public["terms"]) and public["funding_txid"])):
        edges = await _with_ours(node, own_id, edges)
    for view in edges:
        edge = _edge(view, proof=request.include_auth_proof)
        if edge.channel_id == number if number else edge.chan_point == point:
            return edge
    raise Failed(Code.NOT_FOUND, "edge not found")


@serve("lnrpc.Lightning.GetNodeInfo", reads="pub_key include_channels include_auth_proof")
async def get_node_info(node: Node, request: ln.NodeInfoRequest) -> ln.NodeInfo:
    """Our unannounced channels count, but are not listed."""
    if request.include_auth_proof and not request.include_channels:
        raise wrong("include_auth_proof depends on include_channels")
    node_id = request.pub_key.lower()
    if len(node_id) != KEY_DIGITS:
        raise wrong(f"invalid vertex string length of {len(node_id)}, want {KEY_DIGITS}")
    info, found = await node.ask("getinfo"), await _found(node, "graphnode", node_id=node_id)
    edges = await _with_ours(node, info["node_id"], _unspent(found["channels"] if found else []), node_id)
    if node_id == info["node_id"]:
        found = _own_node(info, found)
    elif not edges:
        raise Failed(Code.NOT_FOUND, "unable to find node")
    listed = [each for each in edges if request.include_channels and not each.get("is_unannounced")]
    return ln.NodeInfo(
        node=_node(found or {"node_id": node_id}),
        num_channels=len(edges),
        total_capacity=sum(each["capacity_sat"] for each in edges),
        channels=[_edge(each, proof=request.include_auth_proof) for each in listed],
    )


async def _found(node: Node, call: str, **arguments: Any) -> View | None:
    try:
        found: View = await node.ask(call, details=True, **arguments)
    except NodeRefused as error:
        if error.code is Code.NOT_FOUND:
            return None
        raise
    return found


@serve("lnrpc.Lightning.DescribeGraph", reads="include_unannounced include_auth_proof")
async def describe_graph(node: Node, request: ln.ChannelGraphRequest) -> ln.ChannelGraph:
    info, graph = (
        await node.ask("getinfo"),
        await node.ask("graphdetails", signatures=request.include_auth_proof),
    )
    edges = await _with_ours(node, info["node_id"], _unspent(graph["channels"]))
    nodes = {each["node_id"]: each for each in graph["nodes"]}
    nodes[info["node_id"]] = _own_node(info, nodes.get(info["node_id"]))
    ends = sorted({info["node_id"], *(end for each in edges for end in _ends(each))})
    made = ln.ChannelGraph(nodes=[_node(nodes.get(each, {"node_id": each})) for each in ends])
    for count, view in enumerate(edges, 1):
        if request.include_unannounced or not view.get("is_unannounced"):
            made.edges.append(_edge(view, proof=request.include_auth_proof))
        if count % AT_ONCE == 0:
            await asyncio.sleep(0)
    return made


@serve("lnrpc.Lightning.GetNetworkInfo")
async def get_network_info(node: Node, _: ln.NetworkInfoRequest) -> ln.NetworkInfo:
    own_id, graph = (await node.ask("getinfo"))["node_id"], await node.ask("graphdetails", brief=True)
    edges = await _with_ours(node, own_id, _unspent(graph["channels"]))
    sizes = [each["capacity_sat"] for each in edges] or [0]
    neighbours = defaultdict[str, list[str]](list, {own_id: []})
    for one, other in map(_ends, edges):
        neighbours[one].append(other)
        neighbours[other].append(one)
    return ln.NetworkInfo(
        graph_diameter=_diameter(neighbours),
        avg_out_degree=2 * len(edges) / len(neighbours),
        max_out_degree=max(map(len, neighbours.values())),
        num_nodes=len(neighbours),
        num_channels=len(edges),
        total_network_capacity=sum(sizes),
        avg_channel_size=sum(sizes) / len(sizes),
        min_channel_size=min(sizes),
        max_channel_size=max(sizes),
        median_channel_size_sat=int(median(sizes)),
    )


def _diameter(neighbours: dict[str, list[str]]) -> int:
    """A lower bound, by breadth-first searches from the best-connected node and from the farthest one found."""
    start, longest = max(neighbours, key=lambda each: len(neighbours[each])), 0
    for _ in range(3):
        seen, front, hops = {start}, {start}, 0
        while following := {other for each in front for other in neighbours[each]} - seen:
            seen |= following
            front, hops = following, hops + 1
        start, longest = min(front), max(longest, hops)
    return longest


def _ends(edge: View) -> tuple[str, str]:
    return edge["node_1"], edge["node_2"]


def _unspent(edges: Iterable[View]) -> list[View]:
    """The node keeps a closed channel for some blocks."""
    return [each for each in edges if not each["spent_height"]]


async def _with_ours(node: Node, own_id: str, public: list[View], of: str | None = None) -> list[View]:
    """By short channel id. What gossip lacks of our own channels is added; `of`: only those of this node."""
    edges = {each["short_channel_id"]: each for each in public}
    for view in await node.ask("channeldetails", node_id=None if of == own_id else of):
        name, stage = view["short_channel_id"], stages.stage(view)
        if not name or stage < Stage.OPEN or not view["terms"] or (view["close"] or {}).get("height"):
            continue
        (one, ours), (other, theirs) = (
            (own_id, view["terms"]["local"]),
            (view["node_id"], view["terms"]["remote"]),
        )
        direct = [ours, theirs] if one < other else [theirs, ours]
        unannounced = {"node_1": min(one, other), "node_2": max(one, other), "is_unannounced": True}
        edge = edges.get(name, unannounced)
        edges[name] = edge | {
            "short_channel_id": name,
            "capacity_sat": view["capacity_sat"],
            "funding_txid": view["funding_txid"],
            "terms": [told or own for told, own in zip(edge.get("terms", direct), direct, strict=True)],
        }
    return sorted(edges.values(), key=lambda each: short_channel_id(each["short_channel_id"]))


def _own_node(info: View, announced: View | None) -> View:
    """Before its first public channel the node has announced nothing."""
    if announced and announced["announced"]:
        return announced
    return {
        name: info[name] for name in ("node_id", "alias", "addresses", "color", "features") if name in info
    }


def _node(view: View) -> ln.LightningNode:
    return ln.LightningNode(
        pub_key=view["node_id"],
        alias=view.get("alias", ""),
        color=view.get("color", NO_COLOR),
        last_update=view.get("updated_s", 0),
        addresses=[ln.NodeAddress(network="tcp", addr=address) for address in view.get("addresses", ())],
        features=feature_map(int(view.get("features") or "0", 16)),
    )


def _edge(view: View, *, proof: bool) -> ln.ChannelEdge:
    name, terms = view["short_channel_id"], view["terms"]
    edge = ln.ChannelEdge(
        channel_id=short_channel_id(name),
        chan_point=f"{view['funding_txid'] or UNKNOWN_TXID}:{name.rpartition('x')[2]}",
        last_update=max((each["updated_s"] for each in terms if each), default=0),
        node1_pub=view["node_1"],
        node2_pub=view["node_2"],
        capacity=view["capacity_sat"],
        node1_policy=_policy(terms[0]),
        node2_policy=_policy(terms[1]),
    )
    if proof and "signatures" in view:
        signed = edge.auth_proof
        signed.node_sig1, signed.node_sig2, signed.bitcoin_sig1, signed.bitcoin_sig2 = map(
            _der, view["signatures"]
        )
    return edge


def _der(signature: str) -> bytes:
    return bytes(wallycore.ec_sig_to_der(bytes.fromhex(signature)))


def _policy(terms: View | None) -> ln.RoutingPolicy | None:
    if terms is None:
        return None
    return ln.RoutingPolicy(
        time_lock_delta=terms["cltv_delta"],
        min_htlc=min(terms["htlc_minimum_msat"], MAX_INT64),
        max_htlc_msat=terms["htlc_maximum_msat"],
        fee_base_msat=terms["base_msat"],
        fee_rate_milli_msat=terms["ppm"],
        disabled=terms["disabled"],
        last_update=terms["updated_s"],
        custom_records={
            int(kind): bytes.fromhex(value)
            for kind, value in terms.get("records", {}).items()
            if kind != INBOUND_FEES
        },
        inbound_fee_base_msat=terms.get("inbound_base_msat", -terms.get("inbound_discount_base_msat", 0)),
        inbound_fee_rate_milli_msat=terms.get("inbound_ppm", -terms.get("inbound_discount_ppm", 0)),
    )
