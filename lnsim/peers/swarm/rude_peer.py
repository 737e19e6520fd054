"""One connection that misbehaves, and what every way of it needs."""

import asyncio
from collections.abc import Callable, Sequence

from lnsim.peers.swarm.connection import Connection
from lnsim.peers.swarm.crowd import SECRET_SIZE, Recorder
from node.crypto.keys import public_key
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2
from node.wire.features import Feature, Features
from node.wire.ids import ChannelId

AGAIN_S = 0.1  # between two bursts of a flood
_ERROR = bolt1.Error.number.to_bytes(2, "big")


class RudePeer:
    """Implements `connection.Owner`."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._heard: asyncio.Queue[bytes] | None = None  # of who listens
        self.ended = asyncio.Event()
        self.was_ready = False

    async def hears(self) -> bytes:
        """The next message; nothing once the connection has ended."""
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

    def ponged(self, as_asked: bool) -> None: ...

    def lost(self) -> None:
        self.ended.set()
        if self._heard is not None:
            self._heard.put_nowait(b"")


async def again(peer: RudePeer, every_s: float, act: Callable[[], None]) -> None:
    """Until the node has had enough."""
    while not peer.ended.is_set():
        act()
        try:
            async with asyncio.timeout(every_s):
                await peer.ended.wait()
        except TimeoutError:
            continue


def flood(connection: Connection, raws: Sequence[bytes]) -> None:
    """A node that does not read any more holds up what we send: that much stays in our memory, and no more."""
    if connection.writable:
        connection.send(raws)


def open_channel(chain_hash: bytes, runtime: Runtime) -> bolt2.OpenChannel:
    """One that a node takes: it waits for the funding, which never comes."""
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
