"""The node's maintenance switch: no new HTLC, and each peer is disconnected once its channels have none left.

No message forbids a connected peer to add an HTLC, so only a closed connection makes it certain that none is pending
when the node stops.
"""

import asyncio
from functools import partial
from itertools import islice

from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.backend.graph.announcer import POLICIES_PER_COMMIT, Announcer
from node.backend.graph.policy_store import MAINTENANCE, NOTHING
from node.backend.payments.sending import PaymentSender
from node.backend.peers.switchboard import IN_MAINTENANCE, Switchboard
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.channel.model import ENDED, STEADY, Channel, PeerConnectivity
from node.payment.routing_policy import PolicyOverride
from node.runtime.batched_iteration import CHUNK_SIZE, one_by_one
from node.wire.ids import NodeId


class MaintenanceSwitch:
    """Its state is the routing policy's topmost override, so it is stored and announced as that."""

    def __init__(
        self,
        journal: Journal,
        channels: ChannelRegistry,
        announcer: Announcer,
        switchboard: Switchboard,
        htlcs: HtlcSwitch,
        sending: PaymentSender,
        opener: ChannelOpener,
    ) -> None:
        self._journal = journal
        self._channels = channels
        self._announcer = announcer
        self._announcing = asyncio.Lock()  # peers stay connected until they have the channel_updates
        self._switchboard = switchboard
        self._htlcs = htlcs
        self._sending = sending
        self._opener = opener
        self._connected: dict[NodeId, None] = {}  # channel peers that are still to be disconnected
        journal.after_commit(self._disconnect_idle)

    @property
    def is_on(self) -> bool:
        return self._announcer.own_policies.setting(MAINTENANCE) != NOTHING

    def resume(self) -> None:
        """Call it after the stored HTLCs are decided: only new ones are refused."""
        self._refuse_new(is_on=self.is_on)
        self.on_tick()

    def _refuse_new(self, *, is_on: bool) -> None:
        self._htlcs.refuses_new = self._sending.refuses_new = self._opener.refuses_new = is_on

    async def set(self, *, is_on: bool) -> None:
        async with self._announcing:
            self._refuse_new(is_on=is_on)
            for payment in self._sending.in_flight if is_on else ():
                self._sending.cancel(payment.payment_hash, None)
            await self._announcer.set_policy(MAINTENANCE, PolicyOverride(disabled=True) if is_on else NOTHING)
            async for peer in one_by_one(self._channels.by_peer, POLICIES_PER_COMMIT):
                if not is_on:
                    self._channels.gone[peer] = None  # it is dialled first
                elif (session := self._switchboard.session_of(peer)) is not None:
                    self._announcer.greet(session)  # the next gossip flush would find it disconnected
        self.on_tick()

    def on_tick(self) -> None:
        peers = self._channels.by_peer if self.is_on and not self._announcing.locked() else {}
        self._connected = dict.fromkeys(filter(self._switchboard.connected.__contains__, peers))
        if self._connected and any(map(self._is_idle, self._connected)):
            self._journal.wake()

    def refuses_peer(self, peer: NodeId) -> bool:
        """A channel peer may connect only to resolve its HTLCs, so that a node that is safe stays safe."""
        channels = [record.channel for record in self._channels.of_peer(peer)] if self.is_on else []
        return bool(channels) and not any(
            channel.phase not in ENDED and (channel.offered or channel.received) for channel in channels
        )

    def _is_idle(self, peer: NodeId) -> bool:
        """Whether the peer has channels, and none of them needs a connection to finish something."""
        records = self._channels.of_peer(peer) if self.is_on else []
        return bool(records) and not any(_needs_peer(record.channel) for record in records)

    def _disconnect_idle(self) -> None:
        """After every commit, since a busy channel is idle only for an instant."""
        for peer in list(islice(filter(self._is_idle, self._connected), CHUNK_SIZE)):
            del self._connected[peer]
            self._journal.send(partial(self._disconnect, peer))  # behind the messages that are waiting

    def _disconnect(self, peer: NodeId) -> None:
        if self._is_idle(peer):
            self._switchboard.end_session(peer, IN_MAINTENANCE)
        elif self.is_on:
            self._connected[peer] = None

    @property
    def pending_htlcs(self) -> int:
        """Also those of force-closed channels, which may have to be claimed by a deadline."""
        channels = (record.channel for record in self._channels.summary.with_htlcs)
        return sum(len(channel.offered) + len(channel.received) for channel in channels)

    @property
    def connected_peers(self) -> int:
        """Those that could still add an HTLC."""
        channels = (record.channel for record in self._channels.by_id.values())
        return len(
            {
                c.remote_node_id
                for c in channels
                if c.phase not in ENDED and c.link is not PeerConnectivity.OFFLINE
            }
        )


def _needs_peer(channel: Channel) -> bool:
    if channel.phase in ENDED:
        return False
    is_negotiating = channel.phase not in STEADY or channel.quiescence is not None
    return is_negotiating or bool(channel.offered or channel.received) or channel.remote_next is not None
