"""What must fit together within a backend at any moment at which nothing of it is under way."""

from collections import Counter
from collections.abc import Iterator
from itertools import chain

from lnsim.stages.world.checks.sizes import place
from node.backend.backend import Backend
from node.channel import views
from node.channel.model import ENDED, UPDATING, Channel, Link, State, View
from node.payment.htlc import HtlcKey


def contradictions(backend: Backend) -> Iterator[str]:
    """In words."""
    ties, parts = place(backend, "htlcs.circuits._forwards"), place(backend, "sending._parts")
    channels = [record.channel for record in backend.channels.by_id.values()]
    for channel in channels:
        if (
            channel.phase not in ENDED
            and channel.link is Link.OFFLINE
            and channel.closing
            and channel.closing.started
        ):
            yield f"channel {channel.channel_id.hex()[:8]}: the talks about its close outlive their connection"
        if channel.phase in UPDATING:
            name = f"channel {channel.channel_id.hex()[:8]}"
            said = chain(_sums(channel), _unsaid(channel), _unowned(backend, channel))
            yield from (f"{name}: {complaint}" for complaint in said)
    # a stale channel drops its unsigned HTLCs, whose payments stay pending: they may have been signed after the copy
    numbers = {channel.channel_id: channel.next_offered_id for channel in channels if not channel.is_stale}
    for key in (*ties, *parts):
        if key.htlc_id >= numbers.get(key.channel_id, key.htlc_id + 1):
            yield f"HTLC {key.htlc_id} of {key.channel_id.hex()[:8]} has an owner, and was never offered"
    for node_id, peer in backend.switchboard.peers.items():
        is_gone = peer.session is None and not backend.switchboard.is_held(node_id)
        if is_gone and node_id not in backend.channels.by_peer:
            yield f"peer {node_id.hex()[:8]} is gone, has no channel, and is still known"
    counted = Counter(
        chain.from_iterable((c.node_id_1, c.node_id_2) for c in backend.graph.channels.values())
    )
    if counted != {node_id: node.channels for node_id, node in backend.graph.nodes.items()}:
        yield "the graph has nodes with more channels than there are, or fewer"
    for key in ties.keys() & parts.keys():
        yield f"HTLC {key.htlc_id} of {key.channel_id.hex()[:8]} is a forward and a payment of ours"
    yield from _untaught(backend)


def _untaught(backend: Backend) -> Iterator[str]:
    """Frontends that lag behind the graph until it happens to change again."""
    if place(backend, "keeper._flushing"):
        return
    for link, feed in place(backend, "keeper._feeds").items():
        missing = backend.graph.sequence - feed.position
        if missing and link.writable and feed.snapshot is None:
            yield f"{link.frontend_id} lacks {missing} changes of the graph, and nobody tells it"


def _sums(channel: Channel) -> Iterator[str]:
    """Running sums, held against what they are of."""
    for local, view in ((True, channel.local_view), (False, channel.remote_view)):
        offered, received = views.select(channel, views.NEXT, local=local)
        rate = views.next_feerate(channel, local=local)
        counted: View = views.recounted(channel, rate, local=local)
        whose = "our" if local else "the peer's"
        if (counted.trimmed_count, counted.dust_msat) != (view.trimmed_count, view.dust_msat):
            yield f"the dust of {whose} next commitment is miscounted"
        if (len(offered), len(received)) != (view.offered_count, view.received_count) or (
            sum(htlc.amount_msat for htlc in offered),
            sum(htlc.amount_msat for htlc in received),
        ) != (view.offered_msat, view.received_msat):
            yield f"the HTLCs of {whose} next commitment are miscounted"


def _unsaid(channel: Channel) -> Iterator[str]:
    """What nobody will say any more, unless the peer happens to reconnect."""
    if channel.link is not Link.ONLINE:
        return
    if channel.wants_to_sign:
        yield "there are changes, and nobody signs them"
    for htlc in channel.received.values():
        if htlc.state is State.COMMITTED and htlc.resolution is not None:
            yield f"HTLC {htlc.id} was decided, and its peer is not told"


def _unowned(backend: Backend, channel: Channel) -> Iterator[str]:
    """Each HTLC is of interest to somebody until it is decided."""
    ties, parts = place(backend, "htlcs.circuits._forwards"), place(backend, "sending._parts")
    letters = getattr(
        backend.htlcs.payer, "_sent", {}
    )  # of a courier (lnsim.peers.worker.courier) in front of the node
    owned = ties.keys() | parts.keys() | letters.keys()
    for htlc in channel.offered.values():
        key = HtlcKey(channel.channel_id, True, htlc.id)
        if htlc.state <= State.COMMITTED and htlc.resolution is None and key not in owned:
            yield f"nobody knows what offered HTLC {htlc.id} is for"
    kept = (
        place(backend, name)
        for name in (
            "htlcs.circuits._by_upstream",
            "htlcs._waiting",
            "intercepting._held",
            "receiving._unchecked",
        )
    )
    deciding = set(chain(*kept))
    for record, waiting in place(backend, "htlcs._unconfirmed").items():
        if record.channel is channel and channel.is_unconfirmed:
            deciding.update(HtlcKey(channel.channel_id, False, effect.htlc.id) for effect, _ in waiting)
    invoices = place(backend, "receiving._open").values()
    deciding.update(part.key for row in invoices for part in row.state.parts)
    for htlc in channel.received.values():
        key = HtlcKey(channel.channel_id, False, htlc.id)
        if htlc.state is State.COMMITTED and htlc.resolution is None and key not in deciding:
            yield f"nobody decides about received HTLC {htlc.id}"
