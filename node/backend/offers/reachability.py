"""Checks whether a published offer or refund is still reachable, since its paths are fixed."""

from collections import Counter
from functools import cached_property
from typing import NamedTuple

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.offers.offer_table import OfferRequirements
from node.backend.peers.message_paths import OnionMessagePaths
from node.channel.limits import receivable_msat, spendable_msat
from node.channel.model import SAT, ChannelLifecycle
from node.gossip.graph import NetworkGraph

REPLACE = "publish a new one, and disable this one"


class OfferProblem(NamedTuple):
    text: str
    remedy: str


class OfferReachability:
    """Caches the node's state, so make a new one for each check of the offers."""

    def __init__(self, channels: ChannelRegistry, ways: OnionMessagePaths, graph: NetworkGraph) -> None:
        self._channels = channels
        self._ways = ways
        self._graph = graph
        self._of_paths: dict[tuple[bytes, ...], OfferProblem | None] = {}

    def problem(self, needs: OfferRequirements | None, *, receives: bool) -> OfferProblem | None:
        """The problem, if any. `receives` is true for an offer and false for a refund."""
        assert needs is not None, "the shelf fills it in"
        nodes = needs.introduction_nodes
        if nodes not in self._of_paths:
            self._of_paths[nodes] = self._path_problem(nodes)
        if self._of_paths[nodes]:
            return self._of_paths[nodes]
        if not receives:
            return self._outbound_problem(needs.outbound_msat)
        inbound_msat = sum(self._inbound_msat[each] for each in {None, *nodes})
        if max(1, needs.inbound_msat) <= inbound_msat:
            return None
        return OfferProblem(
            f"the channels with connected public peers can receive only {inbound_msat // SAT:,} sat",
            "reconnect to your peers, or get inbound liquidity: spend, or have a public peer open a channel",
        )

    def _outbound_problem(self, amount_msat: int) -> OfferProblem | None:
        if max(1, amount_msat) <= self._outbound_msat:
            return None
        return OfferProblem(
            f"the channels with connected peers can send only {self._outbound_msat // SAT:,} sat",
            "reconnect to your peers, or open a channel",
        )

    def _path_problem(self, nodes: tuple[bytes, ...]) -> OfferProblem | None:
        if not nodes:
            if self._ways.is_public:
                return None
            return OfferProblem(
                "it names this node, which has no announced channel, so only peers can reach it",
                f"open an announced channel, or wait for its sixth block; or {REPLACE}",
            )
        first, *others = map(self._peer_problem, nodes)
        if first is None:
            return None
        effect = "no path works" if all(others) else "Core Lightning tries no other"
        return OfferProblem(f"its first path begins at {first.text}, and {effect}", first.remedy)

    def _peer_problem(self, node_id: bytes) -> OfferProblem | None:
        if not self._ways.has_open_channel(node_id):
            return OfferProblem(
                f"{node_id.hex()}, with which no channel is open",
                f"open a channel with that node; or {REPLACE}",
            )
        if not self._ways.is_present(node_id):
            return OfferProblem(
                f"{node_id.hex()}, which is offline", f"`lnnode connect` to that node; or {REPLACE}"
            )
        return None

    @cached_property
    def _reachable_channels(self) -> list[ChannelRecord]:
        """The channels that are usable, or whose peer is expected back at once."""
        return [
            record
            for record in self._channels.by_id.values()
            if record.channel.is_usable
            or (record.channel.phase is ChannelLifecycle.NORMAL and self._ways.is_present(record.node_id))
        ]

    @cached_property
    def _outbound_msat(self) -> int:
        return sum(
            spendable_msat(record.channel, self._channels.policy) for record in self._reachable_channels
        )

    @cached_property
    def _inbound_msat(self) -> Counter[bytes | None]:
        """By private peer, which an invoice names only if its offer does. None: of all public peers."""
        found = Counter[bytes | None]()
        for record in self._reachable_channels:
            channel, peer = record.channel, record.node_id
            is_public = channel.announcement.remote_signatures is not None or peer in self._graph.nodes
            found[None if is_public else peer] += receivable_msat(channel)
        return found
