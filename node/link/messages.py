"""The control messages of the link between frontend and backend. `node.link.frames` has the bulk frames.

Every message is a msgpack map with a `t` tag. Unknown fields are ignored and new ones have defaults, so that a
frontend one release behind or ahead works; what can't be expressed so raises the protocol number.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

PROTOCOL_MIN = 1
PROTOCOL_MAX = 2
PRESENTING = 2  # from this version on, held sessions are adopted; before, they end with the link

DRAINS = "drain"  # capability of a frontend that understands DrainFrontend
PROXIES = "proxy"  # capability: follows Welcome.dialling
KNOWS = "known"  # capability: understands PeerHasChannels
# Capability: limits onion messages and understands ONION frames. A backend does if it announces the feature.
ONIONS = "onion_messages"
REDIALS = "dialling"  # capability: understands DialPolicyChanged
# Capability: routes the messages of quiescence, splicing and dual funding to the backend.
INTERACTIVE_TX = "interactive_tx"
SYNC_ROUNDS = "sync_rounds"  # capability: reports `Heartbeat.synced_round`
STANDBYS = "standbys"  # capability: sends LeaderReport to the other backends that it knows
OWN_PROXY = "own_proxy"  # capability: has its own SOCKS proxy configured

MAX_FRONTEND_ID = 64  # characters; names a process in logs and metrics


Key = Annotated[bytes, Meta(min_length=32, max_length=32)]
Point = Annotated[bytes, Meta(min_length=33, max_length=33)]
Count = Annotated[
    int, Meta(ge=0, le=1 << 62)
]  # also session numbers: both are stored in signed 64-bit columns
Interval = Annotated[float, Meta(gt=0)]


class ControlMessage(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="t"):
    """A control message of the link."""


class SessionSettings(msgspec.Struct, frozen=True):
    """The timeouts and limits that the backend sets for all frontends."""

    session_window_bytes: int = 262_144
    handshake_timeout_s: float = 20.0
    init_timeout_s: float = 20.0
    ping_interval_s: float = 30.0
    ping_timeout_s: float = 30.0
    beat_interval_s: float = 1.0
    beat_timeout_s: float = 3.0
    silent_hold_s: float = 3.0  # after a heartbeat timeout; the next leader has taken over by then
    queries_per_s: Interval = 5.0
    flush_interval_s: Interval = 60.0
    max_write_buffer_bytes: int = 4_194_304


class DialPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """How frontends reach peers: "direct", "proxy" or "never" for each kind of address.

    `socks` is for frontends without a proxy of their own. `isolate` asks for a separate proxy user name for
    each peer. `only` forbids a frontend any port that other hosts can reach.
    """

    socks: str = ""
    onion: str = "proxy"
    ipv4: str = "direct"
    ipv6: str = "direct"
    dns: str = "direct"
    isolate: bool = True
    only: bool = False

    def way(self, kind: str | None) -> str:
        """The policy for this kind of address. None stands for a Unix socket."""
        match kind:
            case None:
                return "direct"
            case "onion":
                return self.onion
            case "ipv4":
                return self.ipv4
            case "ipv6":
                return self.ipv6
            case "dns":
                return self.dns
            case _:
                return "never"


class Hello(ControlMessage, frozen=True, tag="hello"):
    """A frontend's first message: its id, capabilities and protocol versions."""

    protocol_min: int
    protocol_max: int
    frontend_id: str
    version: str
    highest_epoch: int = 0
    capabilities: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


class Welcome(ControlMessage, frozen=True, tag="welcome"):
    """The backend's reply to Hello: protocol version, epoch, node id, features and settings."""

    protocol: int
    epoch: int
    node_id: bytes
    chain_hash: bytes
    features: bytes
    graph_sequence: int
    limits: SessionSettings = SessionSettings()
    frontend_handshakes: bool = False
    dialling: DialPolicy = DialPolicy()


class LinkRejected(ControlMessage, frozen=True, tag="rejected"):
    """The backend refuses this frontend, and closes the link."""

    reason: str
    is_standby: bool = False


class LeaderReport(ControlMessage, frozen=True, tag="leader_report"):
    """All that a frontend sends to a standby, in place of Hello: when it last heard the leader of `epoch`."""

    frontend_id: str
    epoch: Count = 0
    is_linked: bool = False
    silent_s: float = 0.0
    hears_standby: bool = False


class TakenOver(ControlMessage, frozen=True, tag="taken_over"):
    """Ends a connection that carried LeaderReport: this backend leads now, and the frontend should link to it."""

    epoch: Count


class Heartbeat(ControlMessage, frozen=True, tag="beat"):
    """`echo` is the number of the other side's last heartbeat, to measure the delay."""

    number: int
    echo: int = 0
    synced_round: int = (
        0  # a frontend's: of a finished StartGossipSync, if all of that peer's gossip has arrived since
    )
    time_s: Count = 0  # a frontend's system clock, or the backend's time once a frontend has sent that
    is_leader_heard: bool = False  # a standby's: some frontend hears the leader that this one had last


class SessionTraffic(msgspec.Struct, frozen=True, array_like=True):
    """The traffic counters of one session."""

    session: Count
    bytes_in: Count = 0
    bytes_out: Count = 0
    ping_us: Count | None = None  # the last round trip
    ignores_queries: bool = False  # it sent no reply to our query_channel_range


class FrontendStatus(ControlMessage, frozen=True, tag="status"):
    """A frontend's load, sent with each heartbeat."""

    sessions: int
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int
    graph_sequence: int
    handshakes: int = 0
    connections_per_s: float = 0.0
    gossip_bytes_per_s: float = 0.0
    shares: int = 0  # number of the last LimitShares received
    draining: bool = False
    ready: bool = True
    traffic: tuple[SessionTraffic, ...] = ()  # of some sessions, in rotation
    onion_messages_per_s: float = 0.0


class LimitShares(ControlMessage, frozen=True, tag="shares"):
    """A frontend's share of the node-wide limits. Sent only to frontends with the capability for it.

    Per-address and per-peer limits are the same for all frontends.
    """

    number: int
    handshakes: int
    connections: int
    connections_per_s: float
    gossip_bytes_per_s: float
    handshakes_per_address: int = 0  # 0, here and below: no limit
    connections_per_address: int = 0
    connections_per_s_per_address: int = 0
    gossip_bytes_per_s_per_peer: int = 0
    gossip_burst_per_peer: int = 0
    onion_messages_per_s: float = 0.0  # 0, here and below: the frontend's default
    onion_messages_per_s_per_peer: int = 0


class DrainFrontend(ControlMessage, frozen=True, tag="drain"):
    """Refuse new peers, and disconnect the others evenly over this time. None ends the drain.

    Only for a frontend whose Hello names the capability DRAINS: an older one would not know the message.
    """

    over_s: Annotated[float, Meta(ge=0)] | None


class SessionAcks(ControlMessage, frozen=True, tag="acks"):
    """Cumulative acknowledgements: (session, highest sequence number processed)."""

    acks: tuple[tuple[int, int], ...]


class HandshakeStarted(ControlMessage, frozen=True, tag="started"):
    """An inbound connection has sent act one."""

    session: Count
    address: str
    act: bytes


class HandshakeAct(ControlMessage, frozen=True, tag="act"):
    """A later handshake act, from the peer to the backend or the other way."""

    session: Count
    act: bytes
    dial: int | None = None


class HandshakeEstablished(ControlMessage, frozen=True, tag="established"):
    """The backend finished a handshake: the transport keys, and act three if we are the initiator."""

    session: int
    node_id: bytes
    send_key: Key
    receive_key: Key
    chaining_key: Key
    act: bytes = b""


class LocalHandshakeDone(ControlMessage, frozen=True, tag="done"):
    """A frontend with the node key finished an inbound handshake. Needs `Welcome.frontend_handshakes`."""

    session: Count
    address: str
    node_id: Annotated[bytes, Meta(min_length=33, max_length=33)]


class HandshakeRefused(ControlMessage, frozen=True, tag="refused"):
    session: int
    cause: str


class DialPeer(ControlMessage, frozen=True, tag="dial"):
    """Connect to a peer and start the handshake with this act one."""

    dial: int
    node_id: bytes
    address: str
    act: bytes
    timeout_s: float = 20.0


class DialFailed(ControlMessage, frozen=True, tag="dial_failed"):
    dial: int
    cause: str


class SessionReady(ControlMessage, frozen=True, tag="ready"):
    """Init messages were exchanged; `init` is the peer's, raw."""

    session: int
    init: bytes
    address: str


class SessionEnded(ControlMessage, frozen=True, tag="ended"):
    session: int
    cause: str


class CloseSession(ControlMessage, frozen=True, tag="close"):
    """End a session; `message` (raw) goes out first."""

    session: int
    cause: str
    message: Annotated[bytes, Meta(max_length=65_535)] = b""


class HeldSession(msgspec.Struct, frozen=True, array_like=True):
    """A session that a frontend kept open while there was no backend. `init` is the peer's, raw.

    From the peer, `sent` messages were passed to the backend, and `acked` of them acknowledged. For the peer,
    `received` messages were accepted from the backend. The session is `age_s` old, and the peer dialled it if
    `incoming`.
    """

    number: int
    node_id: Point
    init: Annotated[bytes, Meta(max_length=65_535)]
    address: str
    sent: Count
    acked: Count
    received: Count
    age_s: float = 0.0
    incoming: bool = True


class HeldSessions(ControlMessage, frozen=True, tag="present"):
    """After Welcome: a batch of the frontend's held sessions. The backend adopts or closes each."""

    sessions: tuple[HeldSession, ...]
    last: bool = False


class SessionsAdopted(ControlMessage, frozen=True, tag="adopted"):
    """(session, sequence) pairs of held sessions that continue. Messages after `sequence` are resent."""

    sessions: tuple[tuple[int, int], ...]


class BackendStopping(ControlMessage, frozen=True, tag="leaving"):
    """The backend is shutting down. If it `returns`, frontends hold their sessions for the next one."""

    returns: bool = True


class StartGossipSync(ControlMessage, frozen=True, tag="sync"):
    """Run a BOLT 7 gossip sync with this peer. Gossip after the Unix time `synced_until_s` may have been missed."""

    session: int
    sync_round: int = 0
    synced_until_s: Annotated[int, Meta(ge=0)] | None = None


class DialPolicyChanged(ControlMessage, frozen=True, tag="dialling"):
    """Replaces `Welcome.dialling`. Only for a frontend whose Hello names the capability REDIALS."""

    dialling: DialPolicy = DialPolicy()


class PeerHasChannels(ControlMessage, frozen=True, tag="known"):
    """The session's peer has channels, so only flow control limits its messages.

    Only for a frontend whose Hello names the capability KNOWS.
    """

    session: int


class GraphRequest(ControlMessage, frozen=True, tag="graph_wanted"):
    """Requests the graph deltas after sequence number `after`; -1 for a snapshot.

    `digests`: of the frontend's copy from an earlier epoch. A backend of 0.5.0 ignores them.
    """

    after: int
    digests: bytes = b""


class GraphDiffers(ControlMessage, frozen=True, tag="graph_differs"):
    """Answers `GraphRequest.digests`: the snapshot that follows has only these buckets, and the others stay."""

    buckets: tuple[int, ...]


class GraphSynced(ControlMessage, frozen=True, tag="graph_current"):
    """All records up to `sequence` have been sent."""

    sequence: int


class GossipVerdicts(ControlMessage, frozen=True, tag="verdicts"):
    """(offer, `GossipVerdict`) pairs for the announcements that a frontend has offered."""

    verdicts: tuple[tuple[int, int], ...]


ToBackend = (
    Hello
    | Heartbeat
    | FrontendStatus
    | SessionAcks
    | HandshakeStarted
    | LocalHandshakeDone
    | HandshakeAct
    | DialFailed
    | SessionReady
    | SessionEnded
    | GraphRequest
    | HeldSessions
    | LeaderReport
)
ToFrontend = (
    Welcome
    | LinkRejected
    | Heartbeat
    | SessionAcks
    | HandshakeAct
    | HandshakeEstablished
    | HandshakeRefused
    | DialPeer
    | CloseSession
    | SessionsAdopted
    | BackendStopping
    | StartGossipSync
    | PeerHasChannels
    | DialPolicyChanged
    | DrainFrontend
    | GraphSynced
    | GraphDiffers
    | GossipVerdicts
    | LimitShares
    | TakenOver
)
