"""The node's maintenance switch: no new HTLC, and each peer is disconnected once its channels have none left.

No message forbids a connected peer to add an HTLC, so only a closed connection makes it certain that none is pending
when the node stops.
"""

from functools import partial

from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.backend.graph.announcer import Announcer
from node.backend.graph.policy_store import MAINTENANCE, NOTHING
from node.backend.payments.sending import PaymentSender
from node.backend.peers.switchboard import IN_MAINTENANCE, Switchboard
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.channel.model import ENDED, STEADY, Channel, PeerConnectivity
from node.payment.routing_policy import PolicyOverride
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
        self._htlcs.refuses_new = self._sending.refuses_new = self._opener.refuses_new = self.is_on
        self.on_tick()

    def set(self, *, is_on: bool) -> None:
        for record in self._announcer.set_policy(
            MAINTENANCE, PolicyOverride(disabled=True) if is_on else NOTHING
        ):
            self._announcer.renewed(record, self._switchboard.session_of(record.node_id))
        self.resume()
        if is_on:
            for payment in self._sending.in_flight:
                self._sending.cancel(payment.payment_hash, None)
            # the next gossip flush would find them disconnected
            for session in filter(None, map(self._switchboard.session_of, self._connected)):
                self._announcer.greet(session)
        else:
            self._channels.gone.update(dict.fromkeys(self._channels.by_peer))  # they are dialled first

    def on_tick(self) -> None:
        peers = self._channels.by_peer if self.is_on else ()
        self._connected = dict.fromkeys(filter(self._switchboard.session_of, peers))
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
        for peer in list(filter(self._is_idle, self._connected)):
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
        channels = (record.channel for record in self._channels.by_id.values())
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
