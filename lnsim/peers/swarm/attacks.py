"""What strangers can do to a node for next to nothing: each way goes on until the node has had enough.

None of this needs a coin or a channel. All of it has stopped nodes, or held up the payments of others.
"""

from lnsim.peers.swarm.connection import Connection
from lnsim.peers.swarm.crowd import Place
from lnsim.peers.swarm.invented import MAX_INVENTED, InventedChannel, announcement
from lnsim.peers.swarm.rude_peer import AGAIN_S, RudePeer, again, flood, open_channel
from lnsim.peers.swarm.sync import EVER
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2, bolt7
from node.wire.codec import encode
from node.wire.ids import ChannelId

MESSAGES_AT_ONCE = 100  # a thousand a second, of each connection
NONSENSE_AT_ONCE = 500  # what a node ignores is the cheapest to say: 18 KB
TINY_QUERIES = 19  # one less than a node may well call a flood; 3 KB ask for many megabytes
NONSENSE = b"\x9c\x41"  # an odd type that means nothing to anybody (BOLT 1)
ANNOUNCEMENTS_AT_ONCE = 1  # each costs us four signatures, and the node a look at its chain


async def unknown_channel(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    """Messages for channels that there are not."""

    def burst() -> None:
        flood(
            connection,
            [encode(bolt2.UpdateFee(ChannelId(runtime.entropy(32)), 1_000)) for _ in range(MESSAGES_AT_ONCE)],
        )

    await again(peer, AGAIN_S, burst)


async def open_and_error(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    """A channel is offered and taken back, again and again."""
    offer = open_channel(place.chain_hash, runtime)
    pair = [encode(offer), encode(bolt1.Error(offer.temporary_channel_id, b"no"))]
    await again(peer, AGAIN_S, lambda: flood(connection, pair * (MESSAGES_AT_ONCE // 2)))


async def tiny_warning(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    """A node writes down what its peers warn of: so many lines."""
    warnings = [encode(bolt1.Warning(bolt1.ALL_CHANNELS, b"!"))] * MESSAGES_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, warnings))


async def nonsense(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    """Messages that a node may ignore, and has to read, decrypt and look at all the same."""
    messages = [NONSENSE] * NONSENSE_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, messages))


async def tiny_query(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    """The whole graph's ids and times, many times over."""
    query = bolt7.QueryChannelRange(place.chain_hash, 0, EVER, query_option=1)
    connection.send([encode(query)] * TINY_QUERIES)
    await peer.ended.wait()


async def invented_funding(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    """Channels up to the transaction that nobody will ever see: each holds a place for two weeks."""
    for _ in range(MAX_INVENTED):
        channel = InventedChannel(place, runtime)
        connection.send(channel.begin())
        while not (channel.is_funded or channel.is_refused):
            if not (raw := await peer.hears()):
                return  # the connection has ended
            connection.send(channel.receive(raw))
    await peer.ended.wait()


async def invented_announcement(
    connection: Connection, peer: RudePeer, place: Place, runtime: Runtime
) -> None:
    """Well-formed, signed by all four keys, and about outputs that are no channels."""

    def burst() -> None:
        flood(connection, [announcement(place.chain_hash, runtime) for _ in range(ANNOUNCEMENTS_AT_ONCE)])

    await again(peer, AGAIN_S, burst)
