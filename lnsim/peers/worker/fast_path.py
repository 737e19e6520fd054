"""Takes over a simulated node's channel with the node under test, to drive load on its own connection.

Meanwhile the rest of the node is disconnected. Afterwards the node continues with the channel's new state.
"""

from lnsim.peers.worker.lean_channel import LeanHtlc
from lnsim.peers.worker.lean_peer import LeanPeer
from lnsim.peers.worker.prepared_payments import PreparedPayer
from node.backend.backend import Backend
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import NEVER_SPLICED
from node.errors import Refused
from node.payment.htlc import HtlcKey
from node.payment.relay import IncomingHtlc
from node.wire import bolt2
from node.wire.ids import ChannelId, NodeId


class FastPathPeer(LeanPeer):
    """Implements `lean_channel.HtlcListener` and `prepared_payments.HtlcSender`."""

    def __init__(self, backend: Backend, courier: PreparedPayer, hub_id: NodeId) -> None:
        """Raises Refused unless there is exactly one channel with that node, which was never spliced."""
        records = backend.channels.of_peer(hub_id)
        if len(records) != 1:
            raise Refused(f"{len(records)} channels with this node, and one is needed")
        if records[0].channel.splicing != NEVER_SPLICED:
            raise Refused("the channel with this node was spliced; load needs one that has a single funding")
        self._backend, self._courier = backend, courier
        self._record = records[0]
        policy = backend.channels.policy
        super().__init__(backend.runtime, self._record.channel, self._record.keys, policy, backend.features)

    async def begin(self, address: str) -> None:
        """Call it with the node's own connections closed.

        Raises Refused if the channel is not reestablished.
        """
        await self.connect(address)
        self._courier.set_sender(self)

    async def end(self) -> None:
        """Hand the channel back to the node. Raises Refused if its pending updates do not finish."""
        lean = await self.disconnect()
        self._courier.set_sender(None)
        self._record.channel = lean.to_channel(self._record.channel)
        self._backend.journal.store(self._record)

    def commitments(self) -> dict[str, int]:
        """How many commitments the node under test has signed and verified since the channel was opened."""
        assert self._lean is not None, "it has begun"
        signed, verified = self._lean.commitments
        return {"signed": signed, "verified": verified}

    # prepared_payments.HtlcSender

    def offer(self, channel_id: ChannelId, event: ev.Add) -> HtlcKey | str:
        htlc = self.add(event)
        return htlc if isinstance(htlc, str) else HtlcKey(channel_id, True, htlc.id)

    # lean_channel.HtlcListener

    def arrived(self, htlc: LeanHtlc, message: bolt2.UpdateAddHtlc) -> None:
        assert self._lean is not None, "it is the one that says so"
        incoming = IncomingHtlc(
            key=self._key(htlc),
            amount_msat=message.amount_msat,
            payment_hash=message.payment_hash,
            cltv_expiry=message.cltv_expiry,
            onion=message.onion_routing_packet,
        )
        self._lean.remove(htlc, self._courier.preimage(incoming, self._record.keys.node_secret))

    def fulfilled(self, htlc: LeanHtlc, preimage: bytes) -> None:
        self._awaited += 1
        self._courier.part_fulfilled(self._key(htlc), preimage)

    def failed(self, htlc: LeanHtlc, reason: bytes) -> None:
        self._courier.part_failed(self._key(htlc), fx.HtlcFailed(htlc.id, reason))

    def _key(self, htlc: LeanHtlc) -> HtlcKey:
        return HtlcKey(self._channel.channel_id, htlc.is_offered, htlc.id)

    # connection.ConnectionHandler

    def lost(self) -> None:
        super().lost()
        for htlc in () if self._lean is None else self._lean.abandoned():
            self._courier.part_failed(self._key(htlc), fx.HtlcDropped(htlc.id))
