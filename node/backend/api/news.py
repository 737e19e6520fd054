"""Events as the API tells them."""

from collections.abc import AsyncIterator

from node.backend.api import graph_details, htlc_views, views
from node.backend.api.lsp_views import order_view
from node.backend.api.views import View
from node.backend.books.events import Event, Missed, Reader
from node.backend.books.htlc_events import HtlcEvent
from node.backend.channels.channels import Channels, Record
from node.backend.payments.receiving import Received
from node.backend.payments.sending import Progress
from node.backend.peers.peer import Peer
from node.backend.store.tables import EndedForwardRow
from node.gossip.graph import Graph
from node.payment.lsps.order import Order
from node.payment.send import Payment


async def told(reader: Reader, channels: Channels, graph: Graph) -> AsyncIterator[View]:
    """Each with its `kind`, and beside it what the call for such things shows."""
    async for event in reader.news():
        match event:
            case Missed(count):
                yield {"kind": "missed", "events": count}
            case Event(number, kind, what):
                yield {"event": number, "kind": kind, **_view(what, number, channels, graph)}


def _view(what: object, number: int, channels: Channels, graph: Graph) -> View:
    match what:
        case EndedForwardRow():
            return views.ended_forward(what)
        case Payment():
            return views.payment(what, number)
        case Progress(payment):
            return htlc_views.payment_details(payment, number)
        case HtlcEvent():
            return htlc_views.htlc_event(what, channels)
        case Received():
            return views.received(what)
        case Record():
            return views.channel(what, channels)
        case Order():
            return order_view(what, channels)
        case Peer():
            alias = graph_details.alias_of(graph.nodes.get(what.node_id))
            return views.peer(what, len(channels.of_peer(what.node_id))) | {"alias": alias}
        case int():
            return {"height": what}
        case str():
            return {"text": what}
        case _:
            raise AssertionError(f"nobody shows a {type(what).__name__}")
