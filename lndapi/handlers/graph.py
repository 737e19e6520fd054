"""The public graph: nodes, channels, and what each asks for a forward."""

from collections.abc import Sequence
from statistics import median_low

from lndapi.calls import serve
from lndapi.errors import Code, Failed
from lndapi.handlers.channels import channel_point
from lndapi.node import Node, View, short_channel_id
from lndapi.protos import lightning_pb2 as ln

NO_COLOR = "#000000"
UNKNOWN_TXID = "0" * 64


@serve("lnrpc.Lightning.GetChanInfo", reads="chan_id")
async def get_chan_info(node: Node, request: ln.ChanInfoRequest) -> ln.ChannelEdge:
    number = request.chan_id
    name = f"{number >> 40}x{number >> 16 & 0xFFFFFF}x{number & 0xFFFF}"
    try:
        found = await node.ask("graphchannel", short_channel_id=name)
    except Failed as error:
        raise _named(error, "edge not found") from error
    ours = (view for view in await node.ask("channels") if view["short_channel_id"] == name)
    return _edge(found, next(map(channel_point, ours), ""))


@serve("lnrpc.Lightning.GetNodeInfo", reads="pub_key include_channels")
async def get_node_info(node: Node, request: ln.NodeInfoRequest) -> ln.NodeInfo:
    try:
        found = await node.ask("graphnode", node_id=request.pub_key)
    except Failed as error:
        raise _named(error, "unable to find node") from error
    channels = found["channels"]
    return ln.NodeInfo(
        node=_node(found),
        num_channels=len(channels),
        total_capacity=sum(each["capacity_sat"] for each in channels),
        channels=tuple(map(_edge, channels)) if request.include_channels else (),
    )


def _named(error: Failed, text: str) -> Failed:
    """With LND's words, which clients compare."""
    return Failed(Code.NOT_FOUND, text) if error.code is Code.NOT_FOUND else error


@serve("lnrpc.Lightning.DescribeGraph")
async def describe_graph(node: Node, _: ln.ChannelGraphRequest) -> ln.ChannelGraph:
    """Who is connected with whom; what each asks for is in the calls above."""
    graph = await node.ask("graph")
    return ln.ChannelGraph(
        nodes=tuple(map(_node, graph["nodes"])), edges=tuple(map(_edge, graph["channels"]))
    )


@serve("lnrpc.Lightning.GetNetworkInfo")
async def get_network_info(node: Node, _: ln.NetworkInfoRequest) -> ln.NetworkInfo:
    graph = await node.ask("graph")
    sizes: Sequence[int] = [channel["capacity_sat"] for channel in graph["channels"]] or [0]
    nodes, channels = len(graph["nodes"]), len(graph["channels"])
    return ln.NetworkInfo(
        avg_out_degree=2 * channels / nodes if nodes else 0.0,
        num_nodes=nodes,
        num_channels=channels,
        total_network_capacity=sum(sizes),
        avg_channel_size=sum(sizes) / len(sizes),
        min_channel_size=min(sizes),
        max_channel_size=max(sizes),
        median_channel_size_sat=median_low(sizes),
    )


def _node(view: View) -> ln.LightningNode:
    return ln.LightningNode(
        pub_key=view["node_id"],
        alias=view.get("alias", ""),
        color=view.get("color", NO_COLOR),
        last_update=view.get("updated_s", 0),
        addresses=tuple(ln.NodeAddress(network="tcp", addr=address) for address in view["addresses"]),
    )


def _edge(view: View, point: str = "") -> ln.ChannelEdge:
    """`point`: its funding output; of others' channels the node keeps no more than the number."""
    terms = view.get("terms", (None, None))
    return ln.ChannelEdge(
        channel_id=short_channel_id(view["short_channel_id"]),
        chan_point=point or f"{UNKNOWN_TXID}:{view['short_channel_id'].rpartition('x')[2]}",
        last_update=max(view["updates"]),
        node1_pub=view["node_1"],
        node2_pub=view["node_2"],
        capacity=view["capacity_sat"],
        node1_policy=_policy(terms[0]),
        node2_policy=_policy(terms[1]),
    )


def _policy(terms: View | None) -> ln.RoutingPolicy | None:
    if terms is None:
        return None
    return ln.RoutingPolicy(
        time_lock_delta=terms["cltv_delta"],
        min_htlc=terms["htlc_minimum_msat"],
        max_htlc_msat=terms["htlc_maximum_msat"],
        fee_base_msat=terms["base_msat"],
        fee_rate_milli_msat=terms["ppm"],
        disabled=terms["disabled"],
        last_update=terms["updated_s"],
    )
