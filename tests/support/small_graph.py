"""A small public graph to find routes in."""

from lnsim.scenario.graph_generator import REGTEST
from node.gossip.graph import NetworkGraph
from node.pathfinding.liquidity import LiquidityScorer
from node.pathfinding.routes import LocalChannel, RouteRequest, find_routes
from node.pathfinding.topology import RoutingGraph

BLOCK = 600_000 << 40
CAPACITY_SAT = 10_000_000
NOW_S = 0.0


class Net:
    """A small public graph, and us, "A", with private knowledge of our own channels."""

    def __init__(self, pen):
        self.pen = pen
        self.graph = NetworkGraph(REGTEST)
        self.scids = {}

    def join(self, a, b, capacity_sat=CAPACITY_SAT, features=b""):
        scid = BLOCK + len(self.scids)
        self.scids[a + b] = self.scids[b + a] = scid
        self.graph.add_channel(self.pen.channel(scid, a, b, features=features), capacity_sat)
        return scid

    def terms(self, sender, target, scid=None, timestamp=1, **policy):
        """sender's channel_update for its channel to target."""
        direction = int(self.pen.node(sender) > self.pen.node(target))
        scid = scid or self.scids[sender + target]
        raw = self.pen.update(scid, sender, direction, timestamp=timestamp, **policy)
        self.graph.add_update(raw)
        return raw

    def request(self, target, amount_msat, *peers, spendable_msat=10**10, **limits):
        channels = tuple(
            LocalChannel(self.pen.node(peer), self.scids.get("A" + peer, index + 1), spendable_msat)
            for index, peer in enumerate(peers)
        )
        defaults = {"max_fee_msat": amount_msat, "final_expiry_delta": 18, "channels": channels}
        return RouteRequest(
            source=self.pen.node("A"),
            destination=self.pen.node(target),
            amount_msat=amount_msat,
            **(defaults | limits),
        )

    def find(self, request, liquidity=None):
        return find_routes(RoutingGraph(self.graph), liquidity or LiquidityScorer(), request, NOW_S)
