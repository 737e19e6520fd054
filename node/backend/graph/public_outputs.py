"""Looks up the funding outputs of announced channels, or assumes them valid if so configured."""

from node.backend.chain.chain_service import ChainService
from node.gossip.graph import ChannelRemoved, Delta, NetworkGraph
from node.gossip.raw import ChannelAnnouncementFields, block_height
from node.gossip.validation import AnnouncedOutput, assumed_funding
from node.wire.ids import NodeId

KEPT_BLOCKS = 288  # the newest ones, which every bitcoind has, pruned or not


class PublicFundingSource:
    """Implements `graph_service.FundingOutputSource` and `graph_service.GraphListener`."""

    def __init__(
        self, graph: NetworkGraph, node_id: NodeId, chain: ChainService, *, assumes_valid: bool
    ) -> None:
        self._chain = chain
        self._graph = graph
        self._node_id = node_id
        self.assumes_valid = assumes_valid

    @property
    def height(self) -> int:
        return self._chain.height

    async def funding_output(self, channel: ChannelAnnouncementFields) -> AnnouncedOutput | None:
        if self._assumes(channel):
            return assumed_funding(channel, len(self._graph.channels))
        return await self._chain.funding_output(channel.short_channel_id)

    def watch_public(self, channel: ChannelAnnouncementFields) -> None:
        if not self._assumes(channel):
            self._chain.watch_public(channel.short_channel_id)

    def apply(self, delta: Delta) -> None:
        if isinstance(delta, ChannelRemoved):
            self._chain.public.forget(delta.short_channel_id)

    def loaded(self) -> None:
        """Each stored channel has been handed to `watch_public`."""

    def _assumes(self, channel: ChannelAnnouncementFields) -> bool:
        """Whether the chain is not asked about this channel. It always is about our own.

        security: new channels are looked up too. Assumed channels are limited in number, so fake ones could
        otherwise crowd them out.
        """
        if not self.assumes_valid or self._node_id in (channel.node_id_1, channel.node_id_2):
            return False
        return not 0 <= self.height - block_height(channel.short_channel_id) < KEPT_BLOCKS
