"""A node's channel with the node under test, on a connection of its own: all that load needs of a simulated peer.

While it runs, the rest of the node is cut off from the network. Afterwards the node goes on with the channel as it is then.
"""

import asyncio
from collections.abc import Callable

from lnsim.peers.swarm.connection import Connection, Owner, Traffic
from lnsim.peers.worker.courier import Courier
from lnsim.peers.worker.lean_channel import Htlc, LeanChannel
from node.backend.backend import Backend
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.step import step
from node.errors import PeerFault, Refused
from node.payment.htlc import HtlcKey
from node.payment.relay import IncomingHtlc
from node.peer.handshake import Initiator
from node.peer.notice import notice
from node.wire import bolt1, bolt2
from node.wire.codec import Message, Unknown, decode, encode, message_type
from node.wire.ids import ChannelId, NodeId

TIMEOUT_S = 30.0  # until both sides know where the channel stands, and until nothing is on its way
# A signature covers every HTLC that is there, each time anew. So who has many on their way signs for some new ones together, as
# other implementations do, and lets none wait for long. It also waits for the successors of payments that just ended,
# which come from another process.
NEW_SHARE = 2  # one of so many HTLCs is new
MAX_HOLD_S = 0.1

_OF_CHANNELS = range(128, 137)  # updates, signatures, revocations, and where a channel stands


class Express(Owner):
    """Implements `lean_channel.Holder` and `courier.Road`."""

    def __init__(self, backend: Backend, courier: Courier, hub_id: NodeId) -> None:
        """Raises Refused unless there is exactly one channel with that node."""
        records = backend.channels.of_peer(hub_id)
        if len(records) != 1:
            raise Refused(f"{len(records)} channels with this node, and one is needed")
        self._backend, self._courier = backend, courier
        self._record = records[0]
        self._channel = self._record.channel
        self._lean: LeanChannel | None = None  # once both sides know where the channel stands
        self._out: list[bytes] = []
        self._is_due = False
        self._awaited = 0  # payments that have ended, and whose payer has not sent the next yet
        self._hold: asyncio.TimerHandle | None = None
        self._moved = asyncio.Event()
        self._lost = ""  # why the connection is over
        self._warned = ""  # what the node under test said last: some say why, and then close
        init = encode(bolt1.Init(b"", backend.features, networks=backend.chain_hash))
        handshake = Initiator(self._record.keys.node_secret, backend.runtime.entropy(32), hub_id)
        settled = asyncio.get_running_loop().create_future()
        self._connection = Connection(self, Traffic(), handshake, init, settled)

    async def begin(self, address: str) -> None:
        """The node's own connections are closed. Raises Refused where the node under test does not go on with the channel."""
        try:
            await self._backend.runtime.connect(address, lambda: self._connection)
        except OSError as error:
            raise Refused(f"{address}: {error}") from error
        await self._until(lambda: self._lean is not None, "nobody says where the channel stands")
        self._courier.leave_by(self)

    async def end(self) -> None:
        """Leave the channel to the node. Raises Refused where it does not come to rest."""
        await self._until(lambda: self._lean is not None and self._lean.is_quiet, "HTLCs have no end")
        assert self._lean is not None, "it has just come to rest"
        self._courier.leave_by(None)
        self._connection.abort()
        self._record.channel = self._lean.given_back(self._record.channel)
        self._backend.journal.store(self._record)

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

    # courier.Road

    def offer(self, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        assert self._lean is not None, "nobody pays before it has begun"
        self._awaited = max(0, self._awaited - 1)
        htlc = self._lost or self._lean.offer(event)
        self._wake()
        return htlc if isinstance(htlc, str) else HtlcKey(channel_id, True, htlc.id)

    # lean_channel.Holder

    def arrived(self, htlc: Htlc, message: bolt2.UpdateAddHtlc) -> None:
        assert self._lean is not None, "it is the one that says so"
        incoming = IncomingHtlc(
            key=self._key(htlc),
            amount_msat=message.amount_msat,
            payment_hash=message.payment_hash,
            cltv_expiry=message.cltv_expiry,
            onion=message.onion_routing_packet,
        )
        self._lean.remove(htlc, self._courier.preimage(incoming, self._record.keys.node_secret))

    def fulfilled(self, htlc: Htlc, preimage: bytes) -> None:
        self._awaited += 1
        self._courier.part_fulfilled(self._key(htlc), preimage)

    def failed(self, htlc: Htlc, reason: bytes) -> None:
        self._courier.part_failed(self._key(htlc), fx.HtlcFailed(htlc.id, reason))

    def _key(self, htlc: Htlc) -> HtlcKey:
        return HtlcKey(self._channel.channel_id, htlc.is_offered, htlc.id)

    # connection.Owner

    def ready(self) -> None:
        """Say where the channel stands, as the node would."""
        self._step(ev.Connected(self._channel.features))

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
        for htlc in () if self._lean is None else self._lean.abandoned():
            self._courier.part_failed(self._key(htlc), fx.HtlcDropped(htlc.id))
        self._moved.set()

    def _give_up(self, why: str) -> None:
        self._lost = why
        self._connection.abort()

    def _receive(self, message: Message | Unknown) -> None:
        if self._lean is not None:
            self._lean.receive(message)
            return
        if not isinstance(message, Unknown):
            self._step(ev.Received(message))
        if self._channel.wants_to_sign:  # of what was on its way when the node's connection was closed
            self._step(ev.Sign())
        if LeanChannel.is_fit(self._channel):
            self._lean = LeanChannel(self._channel, self._record.keys, self, self._out.append)

    def _step(self, event: ev.Event) -> None:
        """On a value that the node never sees."""
        self._channel, effects = step(self._channel, event, self._record.keys, self._backend.channels.policy)
        self._out += [encode(effect.message) for effect in effects if isinstance(effect, fx.Send)]
        self._wake()

    # what is said

    def _wake(self) -> None:
        """Speak once whoever is woken by what just came has had its turn."""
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
