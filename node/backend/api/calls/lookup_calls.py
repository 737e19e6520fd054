"""Calls that find one thing by its name, for programs that keep the name alone."""

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.errors import Missing
from node.gossip.graph import KnownChannel
from node.wire import bolt7
from node.wire.codec import decode

DISABLED = 2  # of an update's channel_flags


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

    async def graphnode(self, *, node_id: str) -> View:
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
            **views.known_node(known),
            **_said(known.announcement),
            "channels": [_channel(each) for each in theirs],
        }

    async def graphchannel(self, *, short_channel_id: str) -> View:
        """Look up a channel in the public graph. `terms` holds the routing policy of each direction, or null."""
        known = self._node.graph.channels.get(given.short_channel_id(short_channel_id, "short_channel_id"))
        if known is None:
            raise Missing(
                f"short_channel_id: the graph has no such channel: {short_channel_id}; it has only public ones"
            )
        return _channel(known)


def _channel(known: KnownChannel) -> View:
    return {**views.known_channel(known), "terms": [_terms(known.update(0)), _terms(known.update(1))]}


def _terms(raw: bytes | None) -> View | None:
    if raw is None:
        return None
    update = decode(raw)
    assert isinstance(update, bolt7.ChannelUpdate)
    return {
        "base_msat": update.fee_base_msat,
        "ppm": update.fee_proportional_millionths,
        "cltv_delta": update.cltv_expiry_delta,
        "htlc_minimum_msat": update.htlc_minimum_msat,
        "htlc_maximum_msat": update.htlc_maximum_msat,
        "disabled": bool(update.channel_flags & DISABLED),
        "updated_s": update.timestamp,
    }


def _said(raw: bytes | None) -> View:
    """What a node says of itself."""
    if raw is None:
        return {"alias": "", "color": "#000000", "updated_s": 0}
    made = decode(raw)
    assert isinstance(made, bolt7.NodeAnnouncement)
    return {
        "alias": made.alias.rstrip(bytes(1)).decode(errors="replace"),
        "color": f"#{made.rgb_color.hex()}",
        "updated_s": made.timestamp,
    }
