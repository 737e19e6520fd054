"""The ways in which a peer misbehaves after init: floods, fake channels and fake gossip."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from struct import pack

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection
from lnsim.peers.swarm.light_peers import FEATURES, SECRET_SIZE, SwarmTarget
from lnsim.peers.swarm.sync import EVER
from node.bitcoin.transaction import Transaction, TxIn, TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.opening import open_outgoing
from node.channel.parameters import ChannelAcceptanceLimits, LocalParams, OpenContext, OpenRequest, negotiated
from node.channel.step import step
from node.crypto.derivation import channel_keys
from node.crypto.hashes import hash256
from node.crypto.keys import public_key, sign
from node.errors import MalformedMessage
from node.gossip.queries import WANT_CHECKSUMS, WANT_TIMESTAMPS, encode_ids
from node.peer.session import NO_PONG
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2, bolt7
from node.wire.codec import Message, decode, encode
from node.wire.features import Feature, Features
from node.wire.fields import MAX_MESSAGE_SIZE
from node.wire.ids import ChannelId, NodeId

# Fake channels, which cost keys and signatures but no funds.

MAX_INVENTED = 3  # of one node id: more are refused by most nodes
FUNDING_SAT = 1_000_000
FEERATE_PER_KW = 2_500
SCRIPT = b"\0\x14" + bytes(20)
MAX_BLOCK = 100  # there are as many on any chain, so that the node has to look
ANNOUNCEMENT = 256


class FakeChannel:
    """The opener's side of a channel, up to funding_created. Its funding transaction can never confirm."""

    def __init__(self, place: SwarmTarget, runtime: Runtime) -> None:
        self.is_funded = self.is_refused = False
        self._runtime = runtime
        self._keys = channel_keys(runtime.entropy(SECRET_SIZE), 0, runtime.entropy(SECRET_SIZE))
        context = OpenContext(
            remote_node_id=NodeId(place.hub_id),
            params=LocalParams(chain_hash=place.chain_hash, shutdown_script=SCRIPT),
            features=negotiated(FEATURES, FEATURES),
            alias=1,
            height=MAX_BLOCK,
        )
        request = OpenRequest(
            command_id=1,
            temporary_channel_id=ChannelId(runtime.entropy(32)),
            funding_sat=FUNDING_SAT,
            feerate_per_kw=FEERATE_PER_KW,
            announce=False,
        )
        channel, self._first = open_outgoing(request, context, self._keys, ChannelAcceptanceLimits())
        assert channel is not None, self._first
        self._channel = channel

    def begin(self) -> Sequence[bytes]:
        return self._sent(self._first)

    def receive(self, raw: bytes) -> Sequence[bytes]:
        """The replies to a message of the node; none if it is unrelated to this channel."""
        try:
            message = decode(raw)
        except MalformedMessage:
            return ()
        self.is_refused |= isinstance(message, bolt1.Error)
        if not isinstance(message, bolt2.AcceptChannel):
            return ()
        return self._step(ev.MessageReceived(message))

    def _step(self, event: ev.ChannelInput) -> Sequence[bytes]:
        self._channel, effects = step(self._channel, event, self._keys, ChannelAcceptanceLimits())
        for effect in effects:
            if isinstance(effect, fx.BuildFundingTx):
                self.is_funded = True
                return self._step(ev.FundingTxBuilt(self._fund(effect), 0))
        self.is_refused |= not self.is_funded  # it asks for parameters that we cannot handle
        return self._sent(effects)

    def _fund(self, wanted: fx.BuildFundingTx) -> bytes:
        coin = TxIn(self._runtime.entropy(32), 0, witness=(b"none",))
        return Transaction(2, (coin,), (TxOut(wanted.amount_sat, wanted.script),), 0).serialize()

    def _sent(self, effects: fx.Effects) -> Sequence[bytes]:
        messages: list[Message] = [effect.message for effect in effects if isinstance(effect, fx.SendMessage)]
        return [encode(message) for message in messages]


def announcement(chain_hash: bytes, runtime: Runtime) -> bytes:
    """A channel_announcement with four valid signatures, whose short channel id names no funding output."""
    nodes = sorted((runtime.entropy(SECRET_SIZE) for _ in range(2)), key=public_key)
    secrets = [*nodes, runtime.entropy(SECRET_SIZE), runtime.entropy(SECRET_SIZE)]
    block, output = runtime.random.randrange(1, MAX_BLOCK), runtime.random.randrange(1 << 16)
    body = pack(">H32sQ", 0, chain_hash, block << 40 | output) + b"".join(map(public_key, secrets))
    digest = hash256(body)
    return pack(">H", ANNOUNCEMENT) + b"".join(sign(secret, digest) for secret in secrets) + body


# A misbehaving connection, and what all misbehaviours share.

AGAIN_S = 0.1  # between two bursts of a flood
_ERROR = bolt1.Error.number.to_bytes(2, "big")


class MisbehavingPeer(ConnectionHandler):
    def __init__(self, recorder: MetricsRecorder) -> None:
        self._recorder = recorder
        self._heard: asyncio.Queue[bytes] | None = None  # of who listens
        self.ended = asyncio.Event()
        self.was_ready = False

    async def hears(self) -> bytes:
        """The next message, or nothing once the connection has ended."""
        if self._heard is None:
            self._heard = asyncio.Queue()
        return b"" if self.ended.is_set() else await self._heard.get()

    def ready(self) -> None:
        self.was_ready = True

    def received(self, raw: bytes) -> None:
        if raw[:2] == _ERROR:
            self._recorder.count("rude.errors")
        if self._heard is not None:
            self._heard.put_nowait(raw)

    def lost(self) -> None:
        self.ended.set()
        if self._heard is not None:
            self._heard.put_nowait(b"")


async def again(peer: MisbehavingPeer, every_s: float, act: Callable[[], None]) -> None:
    """Repeat until the node disconnects."""
    while not peer.ended.is_set():
        act()
        try:
            async with asyncio.timeout(every_s):
                await peer.ended.wait()
        except TimeoutError:
            continue


def flood(connection: LightConnection, raws: Sequence[bytes]) -> None:
    """Send unless the write buffer is full, which bounds our memory if the node has stopped reading."""
    if connection.writable:
        connection.send(raws)


def open_channel(chain_hash: bytes, runtime: Runtime) -> bolt2.OpenChannel:
    """An open_channel that a node accepts. The funding never comes."""
    points = [public_key(runtime.entropy(SECRET_SIZE)) for _ in range(6)]
    channel_type = Features.of(compulsory=(Feature.OPTION_STATIC_REMOTEKEY,))
    return bolt2.OpenChannel(
        chain_hash,
        temporary_channel_id=ChannelId(runtime.entropy(32)),
        funding_satoshis=1_000_000,
        push_msat=0,
        dust_limit_satoshis=354,
        max_htlc_value_in_flight_msat=1_000_000_000,
        channel_reserve_satoshis=10_000,
        htlc_minimum_msat=1,
        feerate_per_kw=2_500,
        to_self_delay=144,
        max_accepted_htlcs=30,
        funding_pubkey=points[0],
        revocation_basepoint=points[1],
        payment_basepoint=points[2],
        delayed_payment_basepoint=points[3],
        htlc_basepoint=points[4],
        first_per_commitment_point=points[5],
        channel_flags=0,
        channel_type=channel_type.to_bytes(),
    )


# Cheap DoS attacks by peers without channels. Each goes on until the node disconnects.
#
# None needs funds or a channel. All of them have stalled nodes, or delayed the payments of others.

MESSAGES_AT_ONCE = 100  # a thousand a second, of each connection
NONSENSE_AT_ONCE = 500  # ignored messages are the cheapest to send: 18 KB
TINY_QUERIES = 19  # one less than a node may well call a flood; 3 KB ask for many megabytes
NONSENSE = b"\x9c\x41"  # an odd type that means nothing to anybody (BOLT 1)
ANNOUNCEMENTS_AT_ONCE = 1  # each costs us four signatures, and the node a look at its chain


async def unknown_channel(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Send messages for channels that do not exist."""

    def burst() -> None:
        flood(
            connection,
            [encode(bolt2.UpdateFee(ChannelId(runtime.entropy(32)), 1_000)) for _ in range(MESSAGES_AT_ONCE)],
        )

    await again(peer, AGAIN_S, burst)


async def open_and_error(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Send open_channel and then an error, repeatedly."""
    offer = open_channel(place.chain_hash, runtime)
    pair = [encode(offer), encode(bolt1.Error(offer.temporary_channel_id, b"no"))]
    await again(peer, AGAIN_S, lambda: flood(connection, pair * (MESSAGES_AT_ONCE // 2)))


async def tiny_warning(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Send many small warnings, each of which a node might log."""
    warnings = [encode(bolt1.Warning(bolt1.ALL_CHANNELS, b"!"))] * MESSAGES_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, warnings))


async def nonsense(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Send messages that a node may ignore, but has to read and decrypt."""
    messages = [NONSENSE] * NONSENSE_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, messages))


async def tiny_query(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Query the whole graph's ids and timestamps, repeatedly."""
    query = bolt7.QueryChannelRange(place.chain_hash, 0, EVER, query_option=1)
    connection.send([encode(query)] * TINY_QUERIES)
    await peer.ended.wait()


async def invented_funding(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Open channels whose funding never confirms. Each holds a pending slot for two weeks."""
    for _ in range(MAX_INVENTED):
        channel = FakeChannel(place, runtime)
        connection.send(channel.begin())
        while not (channel.is_funded or channel.is_refused):
            if not (raw := await peer.hears()):
                return  # the connection has ended
            connection.send(channel.receive(raw))
    await peer.ended.wait()


async def invented_announcement(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    """Send well-formed channel_announcements, signed by all four keys, for channels that do not exist."""

    def burst() -> None:
        flood(connection, [announcement(place.chain_hash, runtime) for _ in range(ANNOUNCEMENTS_AT_ONCE)])

    await again(peer, AGAIN_S, burst)


PINGS_AT_ONCE = 20
QUERIES_AT_ONCE = 5
SIGN_OF_LIFE_S = 2.0  # a connection that is not read shows its end only on a write
MAX_QUERIED_IDS = (MAX_MESSAGE_SIZE - 37) // 8  # behind type, chain hash, length and encoding


async def _slow_reader(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    connection.stop_reading()
    ask_for_all = encode(bolt7.QueryChannelRange(place.chain_hash, 0, EVER))
    connection.send((place.filter(0), ask_for_all))
    unanswered = encode(bolt1.Ping(NO_PONG, b""))
    await again(peer, SIGN_OF_LIFE_S, lambda: connection.send((unanswered,)))


async def _ping_flood(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    pings = (encode(bolt1.Ping(NO_PONG - 1, b"")),) * PINGS_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, pings))


async def _oversized_query(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    everything = bolt7.QueryChannelRange(
        place.chain_hash, 0, EVER, query_option=WANT_TIMESTAMPS | WANT_CHECKSUMS
    )
    queries = (encode(everything), _query_for_all(place.chain_hash)) * QUERIES_AT_ONCE
    await again(peer, AGAIN_S, lambda: flood(connection, queries))


async def _fake_open(
    connection: LightConnection, peer: MisbehavingPeer, place: SwarmTarget, runtime: Runtime
) -> None:
    connection.send((encode(open_channel(place.chain_hash, runtime)),))
    await peer.ended.wait()


@cache
def _query_for_all(chain_hash: bytes) -> bytes:
    """A query_short_channel_ids of maximum size, for channels that do not exist."""
    return encode(bolt7.QueryShortChannelIds(chain_hash, encode_ids(range(1, MAX_QUERIED_IDS + 1))))


Way = Callable[[LightConnection, MisbehavingPeer, SwarmTarget, Runtime], Awaitable[None]]
WAYS: dict[str, Way] = {
    "slow_reader": _slow_reader,
    "ping_flood": _ping_flood,
    "oversized_query": _oversized_query,
    "fake_open": _fake_open,
    "unknown_channel": unknown_channel,
    "open_and_error": open_and_error,
    "tiny_warning": tiny_warning,
    "nonsense": nonsense,
    "tiny_query": tiny_query,
    "invented_funding": invented_funding,
    "invented_announcement": invented_announcement,
}
