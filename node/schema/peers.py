"""API schema: peer connections and custom messages."""

from typing import TypedDict, final

from node.schema.call import Empty, Permission, call, stream


class PeerSummary(TypedDict):
    """A peer that is connected or has channels with the node."""

    node_id: str
    connected: bool
    frontend: str | None
    session: str | None
    address: str
    channels: int


class PeerInfo(PeerSummary):
    """A peer, with the alias that it announces.

    Since its oldest open channel opened, it was connected for `uptime_s` of the `observed_s` in which we were up.
    `last_seen_s` is null if no connection is on record.
    """

    alias: str
    last_seen_s: float | None
    observed_s: int
    uptime_s: int
    disconnections: int


class PeerErrorInfo(TypedDict):
    """An error or a warning of a peer."""

    time_s: float
    text: str


class PeerDetails(PeerSummary):
    """A connected peer, with its traffic and latest errors."""

    bytes_received: int
    bytes_sent: int
    ping_us: int | None
    incoming: bool
    features: str
    sent_msat: int
    received_msat: int
    flaps: int
    flapped_s: float
    errors: list[PeerErrorInfo]


class PeerConnectionInfo(TypedDict):
    """A peer's connection, and the frontend that holds it."""

    node_id: str
    frontend: str
    session: str


@final
class CustomMessage(TypedDict):
    """A custom message from a peer. `data` is hex."""

    node_id: str
    message_type: int
    data: str


@final
class MissedMessages(TypedDict):
    """The count of messages that were dropped for a slow reader; 0 in a keepalive."""

    missed: int


class PeerCalls:
    """Peers and custom messages."""

    @call(Permission.READ)
    def peers(self) -> list[PeerInfo]:
        """List peers that are connected or have channels with this node. `alias` is what each calls itself in gossip."""

    @call(Permission.READ)
    def peerdetails(self) -> list[PeerDetails]:
        """List connected peers as `peers` does, with features, totals of their channels, and their latest errors.

        `flaps` counts connections and disconnections since its oldest open channel opened. Byte counts and the last
        ping are of this connection; each frontend reports them for 100 peers a second.
        """

    @call(Permission.ADMIN)
    def connect(self, node_id: str, address: str = "", *, persistent: bool = False) -> PeerConnectionInfo:
        """Connect to a peer. `node_id` may be ID@HOST:PORT; without an address, its known addresses are tried.

        A `persistent` peer is redialled like one with channels, also if this attempt fails, until `disconnect`.
        That outlasts a restart.
        """

    @call(Permission.ADMIN)
    def disconnect(self, node_id: str) -> Empty:
        """Disconnect a peer. One with channels, or in the setting `peers`, is reconnected automatically."""

    @call(Permission.ADMIN)
    def sendmessage(self, *, node_id: str, message_type: int, data: str = "") -> Empty:
        """Send a custom message to a connected peer. `data` is hex. A peer disconnects at an even type that it does not know."""

    @stream(Permission.ADMIN)
    def messages(self, *, even_types: bool = False) -> CustomMessage | MissedMessages:
        """Stream the custom messages of odd types that peers with channels send, and LSPS messages of any peer.

        `even_types` adds those of even types, from any peer. While no stream takes them, they end the peer's session.
        An entry with `missed` counts those dropped for a slow reader; it is also sent, with 0, as a keepalive.
        """
