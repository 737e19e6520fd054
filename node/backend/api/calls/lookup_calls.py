"""Calls that find one thing by its name, for programs that keep the name alone."""

from node.backend.api import given, graph_details, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.errors import Invalid, Missing
from node.gossip.graph import KnownChannel


class LookupCalls(Calls):
    async def payment(self, *, payment_hash: str) -> View:
        """Look up an outgoing payment. If the hash was used several times, return the latest attempt."""
        found = await self._node.sending.find(given.hexed(payment_hash, "payment_hash"))
        if found is None:
            raise Missing(
                f"payment_hash: no such payment was sent: {payment_hash}; `received` finds incoming ones"
            )
        number, payment = found
        return views.payment(payment, number)

    async def graphnode(self, *, node_id: str, details: bool = False) -> View:
        """Look up a node in the public graph, with its channels as `graphchannel` returns them."""
        graph, wanted = self._node.graph, given.node_id(node_id)
        known = graph.nodes.get(wanted)
        if known is None:
            raise Missing(
                f"node_id: the graph has no such node: {node_id}; it has only nodes with public channels"
            )
        theirs = (
            each for each in tuple(graph.channels.values()) if wanted in (each.node_id_1, each.node_id_2)
        )
        return {
            **graph_details.node_of(known),
            "channels": [self._graph_channel(each, details=details) for each in theirs],
        }

    async def graphchannel(
        self, *, short_channel_id: str = "", funding_outpoint: str = "", details: bool = False
    ) -> View:
        """Look up a channel in the public graph, by its id or by its funding output (TXID:OUTPUT).

        `terms` holds the routing policy of each direction, or null. `details` adds the funding txid, the height of a
        close, and the signatures of its announcement.
        """
        if short_channel_id and funding_outpoint:
            raise Invalid("funding_outpoint: cannot be combined with short_channel_id; give one of them")
        if funding_outpoint:
            name = "funding_outpoint"
            number = self._node.chain.public.short_channel_id(*given.coins([funding_outpoint])[0]) or 0
        else:
            name = "short_channel_id"
            number = given.short_channel_id(short_channel_id, name)
        known = self._node.graph.channels.get(number)
        if known is None:
            raise Missing(
                f"{name}: the graph has no such channel: {short_channel_id or funding_outpoint}; it has only public ones"
            )
        return self._graph_channel(known, details=details)

    def _graph_channel(self, known: KnownChannel, *, details: bool) -> View:
        return (
            graph_details.channel(known, self._node, signatures=True)
            if details
            else graph_details.with_terms(known)
        )
