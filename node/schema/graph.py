"""API schema: the public channel graph."""

from typing import NotRequired, TypedDict

from node.schema.call import Permission, call


class GraphChannel(TypedDict):
    """A public channel. `updates` has the timestamp of each direction's channel_update."""

    short_channel_id: str
    node_1: str
    node_2: str
    capacity_sat: int
    updates: list[int]


class AnnouncedPolicy(TypedDict):
    """The routing policy of a channel_update."""

    base_msat: int
    ppm: int
    cltv_delta: int
    htlc_minimum_msat: int
    htlc_maximum_msat: int
    disabled: bool
    updated_s: int


class GraphPolicy(AnnouncedPolicy):
    """A public routing policy, with its inbound fees (bLIP 18) and TLV records."""

    inbound_base_msat: int
    inbound_ppm: int
    records: dict[str, str]


class GraphChannelDetails(GraphChannel):
    """A public channel. Which of the further fields it has depends on the call's arguments."""

    terms: NotRequired[list[GraphPolicy | None]]
    funding_txid: NotRequired[str | None]
    spent_height: NotRequired[int | None]
    signatures: NotRequired[list[str]]


class GraphNode(TypedDict):
    """A node that has public channels."""

    node_id: str
    announced: bool
    addresses: list[str]


class GraphNodeDetails(GraphNode):
    """A node with the fields of its node_announcement."""

    alias: str
    color: str
    updated_s: int
    features: str


class NodeWithChannels(GraphNodeDetails):
    """A node with its public channels."""

    channels: list[GraphChannelDetails]


class GraphChange(TypedDict):
    """A `node`'s new announcement, a `channel`'s new policy in `direction`, or else that channel's close."""

    node: GraphNodeDetails | None
    channel: GraphChannelDetails | None
    direction: int | None


class GraphInfo(TypedDict):
    """The public graph."""

    channels: list[GraphChannel]
    nodes: list[GraphNode]


class GraphDetails(TypedDict):
    """The public graph with routing policies and node announcements."""

    channels: list[GraphChannelDetails]
    nodes: list[GraphNodeDetails]


class GraphCalls:
    """Graph."""

    @call(Permission.READ, is_large=True)
    def graph(self) -> GraphInfo:
        """Return the whole public graph. On mainnet this is several megabytes."""

    @call(Permission.READ)
    def graphnode(self, *, node_id: str, details: bool = False) -> NodeWithChannels:
        """Look up a node in the public graph, with its channels as `graphchannel` returns them."""

    @call(Permission.READ)
    def graphchannel(
        self, *, short_channel_id: str = "", funding_outpoint: str = "", details: bool = False
    ) -> GraphChannelDetails:
        """Look up a channel in the public graph, by its id or by its funding output (TXID:OUTPUT).

        `terms` holds the routing policy of each direction, or null. `details` adds the funding txid, the height of a
        close, and the signatures of its announcement.
        """

    @call(Permission.READ, is_large=True)
    def graphdetails(self, *, signatures: bool = False, brief: bool = False) -> GraphDetails:
        """Return the whole public graph, with the details that `graphchannel` and `graphnode` show.

        On mainnet this is tens of megabytes. `brief` leaves out policies and nodes.
        """
