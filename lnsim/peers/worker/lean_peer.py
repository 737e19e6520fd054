"""A load-generating peer: runs a `LeanChannel` on its own connection, reestablishes it and signs."""

import asyncio
from collections.abc import Callable

from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from lnsim.peers.worker.lean_channel import HtlcListener, LeanChannel, LeanHtlc
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import Channel
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.step import step
from node.crypto.derivation import ChannelKeys
from node.errors import PeerFault, Refused
from node.peer.handshake import HandshakeInitiator
from node.peer.notice import notice
from node.runtime.runtime import Runtime
from node.wire import bolt1
from node.wire.codec import Message, Unknown, decode, encode, message_type
from node.wire.features import Feature, Features

TIMEOUT_S = 30.0  # for the reestablishment, and for pending updates to finish
# Each commitment_signed signs every HTLC again. So a peer with many in flight batches several new ones, as
# other implementations do, and delays none for long. It also waits for the successors of payments that have
# just ended, which come from another process.
NEW_SHARE = 2  # one of so many HTLCs is new
MAX_HOLD_S = 0.1

_OF_CHANNELS = range(128, 137)  # updates, signatures, revocations and channel_reestablish


class LeanPeer(ConnectionHandler, HtlcListener):
    """A subclass decides what happens to HTLCs."""

    # A lean channel neither makes nor verifies attribution data, and cannot be spliced.
    unannounced_bits = (
        3 << Feature.OPTION_ATTRIBUTION_DATA | 3 << Feature.OPTION_QUIESCE | 3 << Feature.OPTION_SPLICE
    )

    def __init__(
        self,
        runtime: Runtime,
        channel: Channel,
        keys: ChannelKeys,
        policy: ChannelAcceptanceLimits,
        features: bytes,
    ) -> None:
        self._runtime, self._channel, self._keys, self._policy = runtime, channel, keys, policy
        self._lean: LeanChannel | None = None  # once the channel is reestablished
        self._out: list[bytes] = []
        self._is_due = False
        self._awaited = 0  # payments that have ended, and whose payer has not sent the next yet
        self._hold: asyncio.TimerHandle | None = None
        self._moved = asyncio.Event()
        self._lost = ""  # why the connection is over
        self._warned = ""  # the last warning of the node under test, which may explain a close
        bits = Features.from_bytes(features).bits & ~self.unannounced_bits
        init = encode(bolt1.Init(b"", Features(bits).to_bytes(), networks=channel.chain_hash))
        handshake = HandshakeInitiator(keys.node_secret, runtime.entropy(32), channel.remote_node_id)
        settled = asyncio.get_running_loop().create_future()
        self._connection = LightConnection(self, SwarmTraffic(), handshake, init, settled)

    async def connect(self, address: str) -> None:
        """Raises Refused if the node under test does not reestablish the channel."""
        try:
            await self._runtime.connect(address, lambda: self._connection)
        except OSError as error:
            raise Refused(f"{address}: {error}") from error
        await self._until(lambda: self._lean is not None, "nobody says where the channel stands")

    async def disconnect(self) -> LeanChannel:
        """Wait until the channel is idle, disconnect, and return it. Raises Refused if it stays busy."""
        await self._until(lambda: self._lean is not None and self._lean.is_quiet, "HTLCs have no end")
        assert self._lean is not None, "it has just come to rest"
        self._connection.abort()
        return self._lean

    def add(self, event: ev.Add) -> LeanHtlc | str:
        """Offer an HTLC, or return why it cannot be offered."""
        assert self._lean is not None, "nobody pays before it has begun"
        self._awaited = max(0, self._awaited - 1)
        htlc = self._lost or self._lean.offer(event)
        self._wake()
        return htlc

    async def _until(self, reached: Callable[[], bool], otherwise: str) -> None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while not reached():
                    if self._lost:
                        raise Refused(self._lost)
                    self._moved.clear()
                    await self._moved.wait()
        except TimeoutError:
            raise Refused(otherwise) from None

    # connection.ConnectionHandler

    def ready(self) -> None:
        """Send channel_reestablish, as the node would."""
        self._step(ev.PeerConnected(self._channel.features))

    def received(self, raw: bytes) -> None:
        kind = message_type(raw)
        if kind == bolt1.Error.number:
            self._give_up(f"the node under test says: {notice(raw)}")
        elif kind == bolt1.Warning.number:
            self._warned = f": {notice(raw)}"
        elif kind in _OF_CHANNELS:
            try:
                self._receive(decode(raw))
            except PeerFault as fault:
                self._give_up(str(fault))
        self._wake()

    def lost(self) -> None:
        self._lost = self._lost or f"the node under test closed the connection{self._warned}"
        self._moved.set()

    def _give_up(self, why: str) -> None:
        self._lost = why
        self._connection.abort()

    def _receive(self, message: Message | Unknown) -> None:
        if self._lean is not None:
            self._lean.receive(message)
            return
        if not isinstance(message, Unknown):
            self._step(ev.MessageReceived(message))
        if self._channel.wants_to_sign:  # of what was on its way when the node's connection was closed
            self._step(ev.SignCommitment())
        if LeanChannel.can_take_over(self._channel):
            self._lean = LeanChannel(self._channel, self._keys, self, self._out.append)

    def _step(self, event: ev.ChannelInput) -> None:
        """Step our own copy of the channel, which the peer's node never sees."""
        self._channel, effects = step(self._channel, event, self._keys, self._policy)
        self._out += [encode(effect.message) for effect in effects if isinstance(effect, fx.SendMessage)]
        self._wake()

    # messages

    def _wake(self) -> None:
        """Flush two loop iterations later, so that tasks woken by the received messages can add updates first."""
        if not self._is_due:
            self._is_due = True
            loop = asyncio.get_running_loop()
            loop.call_soon(loop.call_soon, self._speak)

    def _speak(self) -> None:
        self._is_due = False
        lean = self._lean
        if lean is not None and lean.wants_to_sign:
            if not self._awaited and lean.unsigned * NEW_SHARE >= lean.in_flight:
                lean.sign()
            elif self._hold is None:
                self._hold = asyncio.get_running_loop().call_later(MAX_HOLD_S, self._sign_at_last)
        if self._out:
            self._connection.send(self._out)
            self._out.clear()
        self._moved.set()

    def _sign_at_last(self) -> None:
        self._hold, self._awaited = None, 0
        if self._lean is not None and self._lean.wants_to_sign:
            self._lean.sign()
            self._wake()
