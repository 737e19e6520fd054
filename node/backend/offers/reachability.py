"""Checks whether a published offer or refund is still reachable, since its paths are fixed."""

from collections.abc import Iterator
from functools import cached_property
from itertools import chain
from typing import NamedTuple

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.summary import Trait
from node.backend.offers.offer_table import OfferRequirements
from node.backend.peers.message_paths import OnionMessagePaths
from node.channel.limits import receivable_msat, spendable_msat
from node.channel.model import SAT, ChannelLifecycle
from node.gossip.graph import NetworkGraph
from node.wire.ids import NodeId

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
        # an invoice names a private peer only if its offer does
        named = (record for peer in set(nodes) for record in self._channels.of_peer(NodeId(peer)))
        private_msat = sum(
            receivable_msat(r.channel) for r in named if self._is_reachable(r) and not self._is_public(r)
        )
        inbound_msat = private_msat + self._public_inbound_msat.up_to(
            max(1, needs.inbound_msat) - private_msat
        )
        if max(1, needs.inbound_msat) <= inbound_msat:
            return None
        return OfferProblem(
            f"the channels with connected public peers can receive only {inbound_msat // SAT:,} sat",
            "reconnect to your peers, or get inbound liquidity: spend, or have a public peer open a channel",
        )

    def _outbound_problem(self, amount_msat: int) -> OfferProblem | None:
        if max(1, amount_msat) <= (outbound_msat := self._outbound_msat.up_to(max(1, amount_msat))):
            return None
        return OfferProblem(
            f"the channels with connected peers can send only {outbound_msat // SAT:,} sat",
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

    def _is_reachable(self, record: ChannelRecord) -> bool:
        """Whether it is usable, or its peer is expected back at once."""
        channel = record.channel
        return channel.is_usable or (
            channel.phase is ChannelLifecycle.NORMAL and self._ways.is_present(record.node_id)
        )

    def _is_public(self, record: ChannelRecord) -> bool:
        return (
            record.channel.announcement.remote_signatures is not None or record.node_id in self._graph.nodes
        )

    @cached_property
    def _outbound_msat(self) -> "_LazySum":
        records = filter(self._is_reachable, list(self._channels.by_id.values()))
        return _LazySum(spendable_msat(record.channel, self._channels.policy) for record in records)

    @cached_property
    def _public_inbound_msat(self) -> "_LazySum":
        announced = dict.fromkeys(self._channels.summary[Trait.ANNOUNCED])
        others = (r for r in list(self._channels.by_id.values()) if self._is_public(r) and r not in announced)
        return _LazySum(
            receivable_msat(r.channel) for r in filter(self._is_reachable, chain(announced, others))
        )


class _LazySum:
    """Adds only as many terms as a comparison needs."""

    def __init__(self, terms: Iterator[int]) -> None:
        self._terms, self._total = terms, 0

    def up_to(self, enough: int) -> int:
        while self._total < enough and (term := next(self._terms, None)) is not None:
            self._total += term
        return self._total
