"""How to misbehave past the init messages: each way goes on until the node has had enough."""

from collections.abc import Awaitable, Callable
from functools import cache

from lnsim.peers.swarm import attacks
from lnsim.peers.swarm.connection import Connection
from lnsim.peers.swarm.crowd import Place
from lnsim.peers.swarm.rude_peer import AGAIN_S, RudePeer, again, flood, open_channel
from lnsim.peers.swarm.sync import EVER
from node.gossip.queries import WANT_CHECKSUMS, WANT_TIMESTAMPS, encode_ids
from node.peer.session import NO_PONG
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt7
from node.wire.codec import encode
from node.wire.fields import MAX_MESSAGE_SIZE

PINGS_AT_ONCE = 20
QUERIES_AT_ONCE = 5
SIGN_OF_LIFE_S = 2.0  # a connection that is not read shows its end only to who writes
MAX_QUERIED_IDS = (MAX_MESSAGE_SIZE - 37) // 8  # behind type, chain hash, length and encoding


async def _slow_reader(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    connection.stop_reading()
    ask_for_all = encode(bolt7.QueryChannelRange(place.chain_hash, 0, EVER))
    connection.send((place.filter(0), ask_for_all))
    unanswered = encode(bolt1.Ping(NO_PONG, b""))
    await again(peer, SIGN_OF_LIFE_S, lambda: connection.send((unanswered,)))


async def _ping_flood(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    pings = (encode(bolt1.Ping(NO_PONG - 1, b"")),) * PINGS_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, pings))


async def _oversized_query(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    everything = bolt7.QueryChannelRange(
        place.chain_hash, 0, EVER, query_option=WANT_TIMESTAMPS | WANT_CHECKSUMS
    )
    queries = (encode(everything), _query_for_all(place.chain_hash)) * QUERIES_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, queries))


async def _fake_open(connection: Connection, peer: RudePeer, place: Place, runtime: Runtime) -> None:
    connection.send((encode(open_channel(place.chain_hash, runtime)),))
    await peer.ended.wait()


@cache
def _query_for_all(chain_hash: bytes) -> bytes:
    """For as many ids as a message holds, of channels that there are not."""
    return encode(bolt7.QueryShortChannelIds(chain_hash, encode_ids(range(1, MAX_QUERIED_IDS + 1))))


Way = Callable[[Connection, RudePeer, Place, Runtime], Awaitable[None]]
WAYS: dict[str, Way] = {
    "slow_reader": _slow_reader,
    "ping_flood": _ping_flood,
    "oversized_query": _oversized_query,
    "fake_open": _fake_open,
    "unknown_channel": attacks.unknown_channel,
    "open_and_error": attacks.open_and_error,
    "tiny_warning": attacks.tiny_warning,
    "nonsense": attacks.nonsense,
    "tiny_query": attacks.tiny_query,
    "invented_funding": attacks.invented_funding,
    "invented_announcement": attacks.invented_announcement,
}
