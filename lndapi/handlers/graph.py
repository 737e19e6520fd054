"""The graph as LND keeps it: the public channels that are not closed, and our own unannounced ones."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Iterable, Sequence
from statistics import median
from typing import NamedTuple, TypeVar, cast

import wallycore

from lndapi.calls import serve
from lndapi.centrality import betweenness
from lndapi.errors import GrpcCode, LndError, NodeRefusedError, request_error
from lndapi.features import feature_map
from lndapi.handlers import channel_stages as stages
from lndapi.handlers.channel_stages import ChannelStage
from lndapi.node import HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.schema.channels import LocalPolicy
from node.schema.graph import AnnouncedPolicy, GraphChannelDetails, GraphNodeDetails, GraphPolicy
from node.schema.status import NodeInfo

NO_COLOR = "#000000"
UNKNOWN_TXID = "0" * 64  # of a channel that is assumed valid
KEY_DIGITS = 66
AT_ONCE = 500  # edges per batch, before yielding to other calls
INBOUND_FEES = "55555"  # bLIP 18; they have fields of their own
MAX_INT64 = (1 << 63) - 1


T = TypeVar("T")
Policy = GraphPolicy | LocalPolicy | AnnouncedPolicy


class LndEdge(NamedTuple):
    """A channel of the graph, or one of ours."""

    short_channel_id: str
    ends: tuple[str, str]  # the lesser node id first
    capacity_sat: int
    funding_txid: str | None
    policies: Sequence[Policy | None]  # in the order of `ends`
    signatures: list[str] | None = None
    is_announced: bool = True


@serve("lnrpc.Lightning.GetChanInfo", reads="chan_id chan_point include_auth_proof")
async def get_chan_info(node: HandlerContext, request: ln.ChanInfoRequest) -> ln.ChannelEdge:
    number, point = request.chan_id, request.chan_point.lower()
    if not number and not point:
        raise request_error("specify either chan_id or chan_point")
    name = f"{number >> 40}x{number >> 16 & 0xFFFFFF}x{number & 0xFFFF}"
    public = await _found(
        node.api.graphchannel(short_channel_id=name, details=True)
        if number
        else node.api.graphchannel(funding_outpoint=point, details=True)
    )
    edges = _unspent([public] if public else [])
    own_id = (await node.api.getinfo())["node_id"]
    if not public or (own_id in _ends(public) and not (all(public["terms"]) and public["funding_txid"])):
        edges = await _with_ours(node, own_id, edges)
    for view in edges:
        edge = _edge(view, proof=request.include_auth_proof)
        if edge.channel_id == number if number else edge.chan_point == point:
            return edge
    raise LndError(GrpcCode.NOT_FOUND, "edge not found")


@serve("lnrpc.Lightning.GetNodeInfo", reads="pub_key include_channels include_auth_proof")
async def get_node_info(node: HandlerContext, request: ln.NodeInfoRequest) -> ln.NodeInfo:
    """Our unannounced channels count, but are not listed."""
    if request.include_auth_proof and not request.include_channels:
        raise request_error("include_auth_proof depends on include_channels")
    node_id = request.pub_key.lower()
    if len(node_id) != KEY_DIGITS:
        raise request_error(f"invalid vertex string length of {len(node_id)}, want {KEY_DIGITS}")
    info, found = await node.api.getinfo(), await _found(node.api.graphnode(node_id=node_id, details=True))
    edges = await _with_ours(node, info["node_id"], _unspent(found["channels"] if found else []), node_id)
    if node_id != info["node_id"] and not edges:
        raise LndError(GrpcCode.NOT_FOUND, "unable to find node")
    listed = [each for each in edges if request.include_channels and each.is_announced]
    return ln.NodeInfo(
        node=_node(node_id, found, info),
        num_channels=len(edges),
        total_capacity=sum(each.capacity_sat for each in edges),
        channels=[_edge(each, proof=request.include_auth_proof) for each in listed],
    )


async def _found(call: Awaitable[T]) -> T | None:
    try:
        return await call
    except NodeRefusedError as error:
        if error.code is GrpcCode.NOT_FOUND:
            return None
        raise


@serve("lnrpc.Lightning.DescribeGraph", reads="include_unannounced include_auth_proof")
async def describe_graph(node: HandlerContext, request: ln.ChannelGraphRequest) -> ln.ChannelGraph:
    info, graph = (
        await node.api.getinfo(),
        await node.api.graphdetails(signatures=request.include_auth_proof),
    )
    edges = await _with_ours(node, info["node_id"], _unspent(graph["channels"]))
    nodes = {each["node_id"]: each for each in graph["nodes"]}
    ends = sorted({info["node_id"], *(end for each in edges for end in each.ends)})
    made = ln.ChannelGraph(nodes=[_node(each, nodes.get(each), info) for each in ends])
    for count, view in enumerate(edges, 1):
        if request.include_unannounced or view.is_announced:
            made.edges.append(_edge(view, proof=request.include_auth_proof))
        if count % AT_ONCE == 0:
            await asyncio.sleep(0)
    return made


@serve("lnrpc.Lightning.GetNetworkInfo")
async def get_network_info(node: HandlerContext, _: ln.NetworkInfoRequest) -> ln.NetworkInfo:
    own_id, graph = (await node.api.getinfo())["node_id"], await node.api.graphdetails(brief=True)
    edges = await _with_ours(node, own_id, _unspent(graph["channels"]))
    sizes = [each.capacity_sat for each in edges] or [0]
    neighbours = _neighbours(own_id, edges)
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


@serve("lnrpc.Lightning.GetNodeMetrics", reads="types")
async def get_node_metrics(node: HandlerContext, request: ln.NodeMetricsRequest) -> ln.NodeMetricsResponse:
    answer = ln.NodeMetricsResponse()
    if ln.BETWEENNESS_CENTRALITY not in request.types:
        return answer
    own_id, graph = (await node.api.getinfo())["node_id"], await node.api.graphdetails(brief=True)
    values = await betweenness(
        _neighbours(own_id, await _with_ours(node, own_id, _unspent(graph["channels"])))
    )
    highest = max(values.values())
    for node_id, value in values.items():
        metric = answer.betweenness_centrality[node_id]
        metric.value, metric.normalized_value = value, value / highest if highest else 0.0
    return answer


@serve("lnrpc.Lightning.SubscribeChannelGraph")
async def subscribe_channel_graph(
    node: HandlerContext, _: ln.GraphTopologySubscription
) -> AsyncIterator[ln.GraphTopologyUpdate]:
    """One message for each change of the public graph. As in LND, a new channel shows with its first policy."""
    async with node.news.listen("graph") as events:
        async for change in events:
            if (announced := change["node"]) is not None:
                yield ln.GraphTopologyUpdate(node_updates=[_node_update(announced)])
            elif (channel := change["channel"]) is not None:
                yield _channel_change(channel, change["direction"])


def _node_update(view: GraphNodeDetails) -> ln.NodeUpdate:
    described = _described(view, updated_s=0)
    return ln.NodeUpdate(
        identity_key=view["node_id"],
        alias=view["alias"],
        color=view["color"],
        addresses=view["addresses"],
        node_addresses=described.addresses,
        features=described.features,
    )


def _channel_change(view: GraphChannelDetails, direction: int | None) -> ln.GraphTopologyUpdate:
    name, capacity_sat = view["short_channel_id"], view["capacity_sat"]
    point = stages.point_of(f"{view['funding_txid'] or UNKNOWN_TXID}:{name.rpartition('x')[2]}")
    update = ln.GraphTopologyUpdate()
    if direction is None:
        update.closed_chans.add(
            chan_id=short_channel_id(name),
            chan_point=point,
            capacity=capacity_sat,
            closed_height=view["spent_height"] or 0,
        )
        return update
    edge = update.channel_updates.add(
        chan_id=short_channel_id(name),
        chan_point=point,
        capacity=capacity_sat,
        routing_policy=_policy(view["terms"][direction]),
        advertising_node=_ends(view)[direction],
        connecting_node=_ends(view)[1 - direction],
    )
    edge.routing_policy.last_update = 0  # LND leaves it out here
    return update


def _neighbours(own_id: str, edges: Iterable[LndEdge]) -> dict[str, list[str]]:
    """A node appears once for each channel."""
    neighbours = defaultdict[str, list[str]](list, {own_id: []})
    for one, other in (edge.ends for edge in edges):
        neighbours[one].append(other)
        neighbours[other].append(one)
    return neighbours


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


def _ends(channel: GraphChannelDetails) -> tuple[str, str]:
    return channel["node_1"], channel["node_2"]


def _unspent(channels: Iterable[GraphChannelDetails]) -> list[LndEdge]:
    """The node keeps a closed channel for some blocks."""
    return [
        LndEdge(
            each["short_channel_id"],
            _ends(each),
            each["capacity_sat"],
            each.get("funding_txid"),
            each.get("terms", (None, None)),
            each.get("signatures"),
        )
        for each in channels
        if not each["spent_height"]
    ]


async def _with_ours(
    node: HandlerContext, own_id: str, public: list[LndEdge], of: str | None = None
) -> list[LndEdge]:
    """The edges by short channel id, with our channels added where gossip lacks them. `of`: only that node's."""
    edges = {each.short_channel_id: each for each in public}
    for view in await node.api.channeldetails(node_id=None if of == own_id else of):
        name, policies, close = view["short_channel_id"], view["terms"], view["close"]
        if not name or stages.stage(view) < ChannelStage.OPEN or not policies or (close and close["height"]):
            continue
        peer, ours, theirs = view["node_id"], policies["local"], policies["remote"]
        ends, direct = ((own_id, peer), [ours, theirs]) if own_id < peer else ((peer, own_id), [theirs, ours])
        edge = edges.get(name) or LndEdge(name, ends, 0, None, direct, is_announced=False)
        edges[name] = edge._replace(
            capacity_sat=view["capacity_sat"],
            funding_txid=view["funding_txid"],
            policies=[told or own for told, own in zip(edge.policies, direct, strict=True)],
        )
    return sorted(edges.values(), key=lambda each: short_channel_id(each.short_channel_id))


def _node(node_id: str, known: GraphNodeDetails | None, own: NodeInfo) -> ln.LightningNode:
    """Before its first public channel this node has announced nothing, so `own` describes it."""
    if node_id == own["node_id"] and not (known and known["announced"]):
        return _described(own, updated_s=0)
    if known is None:
        return ln.LightningNode(pub_key=node_id, color=NO_COLOR)
    return _described(known, updated_s=known["updated_s"])


def _described(view: GraphNodeDetails | NodeInfo, *, updated_s: int) -> ln.LightningNode:
    return ln.LightningNode(
        pub_key=view["node_id"],
        alias=view["alias"],
        color=view["color"],
        last_update=updated_s,
        addresses=[ln.NodeAddress(network="tcp", addr=address) for address in view["addresses"]],
        features=feature_map(int(view["features"] or "0", 16)),
    )


def _edge(view: LndEdge, *, proof: bool) -> ln.ChannelEdge:
    name, policies = view.short_channel_id, view.policies
    edge = ln.ChannelEdge(
        channel_id=short_channel_id(name),
        chan_point=f"{view.funding_txid or UNKNOWN_TXID}:{name.rpartition('x')[2]}",
        last_update=max((each["updated_s"] for each in policies if each), default=0),
        node1_pub=view.ends[0],
        node2_pub=view.ends[1],
        capacity=view.capacity_sat,
        node1_policy=_policy(policies[0]),
        node2_policy=_policy(policies[1]),
    )
    if proof and view.signatures is not None:
        signed = edge.auth_proof
        signed.node_sig1, signed.node_sig2, signed.bitcoin_sig1, signed.bitcoin_sig2 = map(
            _der, view.signatures
        )
    return edge


def _der(signature: str) -> bytes:
    return bytes(wallycore.ec_sig_to_der(bytes.fromhex(signature)))


def _policy(routing_policy: Policy | None) -> ln.RoutingPolicy | None:
    if routing_policy is None:
        return None
    policy = ln.RoutingPolicy(
        time_lock_delta=routing_policy["cltv_delta"],
        min_htlc=min(routing_policy["htlc_minimum_msat"], MAX_INT64),
        max_htlc_msat=routing_policy["htlc_maximum_msat"],
        fee_base_msat=routing_policy["base_msat"],
        fee_rate_milli_msat=routing_policy["ppm"],
        disabled=routing_policy["disabled"],
        last_update=routing_policy["updated_s"],
    )
    if "records" in routing_policy:
        gossip = cast(GraphPolicy, routing_policy)
        policy.inbound_fee_base_msat = gossip["inbound_base_msat"]
        policy.inbound_fee_rate_milli_msat = gossip["inbound_ppm"]
        for kind, value in gossip["records"].items():
            if kind != INBOUND_FEES:
                policy.custom_records[int(kind)] = bytes.fromhex(value)
    elif "inbound_discount_ppm" in routing_policy:
        local = cast(LocalPolicy, routing_policy)
        policy.inbound_fee_base_msat = -local["inbound_discount_base_msat"]
        policy.inbound_fee_rate_milli_msat = -local["inbound_discount_ppm"]
    return policy
