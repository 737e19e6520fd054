"""A BOLT 1 session after the handshake: the init exchange, pings and message dispatch. Sans-IO.

The caller feeds decrypted messages, sends what `messages_to_send` returns, and calls `check` on all its
sessions about once a second, so an idle peer needs no timer. Any fault of the peer ends the session with
SessionFault or MalformedMessage; `notice.warning` builds the last message.
"""

from msgspec import Struct

from node.errors import MalformedMessage, PeerFault
from node.peer.notice import notice, warning
from node.peer.routing import MessageDestination, route
from node.wire import bolt1
from node.wire.codec import decode_as, encode, message_type
from node.wire.features import MAX_FEATURE_BYTES, Feature, Features

CHAIN_HASH_SIZE = 32
# BOLT 7's longest address descriptor: type, length, 255 bytes of host name, port.
MAX_REMOTE_ADDR_SIZE = 259
# BOLT 1, ping: with this num_pong_bytes or more, no pong is sent (none would fit).
NO_PONG = 65_532
# Honest peers ping every 10 to 60 s; some do so in a burst after a reconnection.
MAX_PING_BURST = 10
PING_SPACING_S = 2.0
# A peer with channels may also send cover traffic, or measure its latency. The burst still bounds our pongs' memory.
CHANNEL_PEER_PING_BURST = 100
CHANNEL_PEER_PING_SPACING_S = 0.1
# LDK also pings after every few dozen messages that it sends. Such a ping is free if it asks for little.
MESSAGES_PER_FREE_PING = 16
MAX_FREE_PONG_BYTES = 64

# BOLT 9: every node has these, whether its bits say so or not.
ASSUMED = Features.of(
    optional=(
        Feature.OPTION_DATA_LOSS_PROTECT,
        Feature.VAR_ONION_OPTIN,
        Feature.OPTION_STATIC_REMOTEKEY,
        Feature.PAYMENT_SECRET,
        Feature.OPTION_CHANNEL_TYPE,
    )
)


class SessionFault(PeerFault):
    """The peer broke a rule or timed out, which ends the session. `cause` is one word, for a metric label."""

    def __init__(self, cause: str, text: str) -> None:
        super().__init__(text)
        self.cause = cause


class SessionParams(Struct, frozen=True, kw_only=True):
    """The features, chain and timeouts that all sessions of a node share."""

    features: Features
    chain_hash: bytes
    init_timeout_s: float = 30.0
    ping_interval_s: float = 30.0
    # Jitter: each session adds a random part of this to its interval, so that pings are not synchronized.
    ping_spread_s: float = 10.0
    ping_timeout_s: float = 60.0


class PeerSession:
    """One peer's session. Mutable, one owner; some 300 bytes while idle.

    `features` are the peer's, None until its init. `remote_addr` is our address as the peer sees it (a BOLT 7
    descriptor). `latency_s` is the last ping's round-trip time. A caller that has paused reading may move
    `last_received_s` forward. `padding_in_a_row` counts the messages since the last one that meant something:
    pings that ask for no pong, and unknown odd messages.
    """

    __slots__ = (
        "_has_channels",
        "_messages_since_ping",
        "_outgoing",
        "_ping_interval_s",
        "_pings_paid_until_s",
        "_pong_size",
        "_rules",
        "features",
        "last_received_s",
        "latency_s",
        "padding_in_a_row",
        "ping_sent_s",
        "remote_addr",
    )

    def __init__(
        self, rules: SessionParams, now_s: float, spread: float, remote_addr: bytes | None = None
    ) -> None:
        """Queue our init; `spread` in [0, 1) is this session's share of ping_spread_s, drawn by the shell.

        `remote_addr` tells the peer its public address, where it dialled us and we know it.
        """
        self._rules = rules
        self._ping_interval_s = rules.ping_interval_s + spread * rules.ping_spread_s
        self._outgoing = [encode(_init(rules, remote_addr))]  # bolt1.init.our_turn
        self._pings_paid_until_s = now_s
        self._messages_since_ping = 0
        self._pong_size = 0
        self.features: Features | None = None
        self._has_channels = False
        self.padding_in_a_row = 0
        self.remote_addr: bytes | None = None
        self.last_received_s = now_s
        self.ping_sent_s: float | None = None
        self.latency_s: float | None = None

    @property
    def ready(self) -> bool:
        """Whether the peer's init has come: BOLT 1 lets nothing but our init out before."""
        return self.features is not None

    def messages_to_send(self) -> list[bytes]:
        """Remove and return the queued outgoing messages, in order."""
        if not self._outgoing:
            return []
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def receive(self, message: bytes, now_s: float) -> MessageDestination:
        """Take one decrypted message; SESSION and IGNORE need nothing more of the caller.

        Raises SessionFault or MalformedMessage: the session is over.
        """
        where = route(message)
        padding, self.padding_in_a_row = self.padding_in_a_row, 0
        if self.features is None:
            self._receive_first(message)
        elif where is MessageDestination.SESSION:
            if _is_padding(message):  # bolt1.ping.no_answer
                self.padding_in_a_row = padding + 1
            else:
                self._receive(message, now_s)
        elif where is MessageDestination.FORBIDDEN:
            raise SessionFault("unknown_even", f"unknown even message type {message_type(message)}")
        else:
            self._messages_since_ping += 1
            if where is MessageDestination.IGNORE:
                self.padding_in_a_row = padding + 1
        self.last_received_s = now_s
        return where

    def next_deadline(self) -> float:
        """When `check` will have something to do, as things stand."""
        if self.features is None:
            return self.last_received_s + self._rules.init_timeout_s
        if self.ping_sent_s is None:
            return self.last_received_s + self._ping_interval_s
        return max(self.ping_sent_s, self.last_received_s) + self._rules.ping_timeout_s

    def check(self, now_s: float, pong_size: int) -> None:
        """Send a ping after silence, and time out after a longer one. Call it about once a second.

        A ping sent now asks for `pong_size` bytes; the caller may draw one size for all its sessions. Any
        message counts as a sign of life, so a peer that is busy sending gossip is not disconnected. Raises
        SessionFault.
        """
        if now_s < self.next_deadline():
            return
        if self.features is None:
            raise SessionFault("no_init", f"no init within {self._rules.init_timeout_s:g} s")
        if self.ping_sent_s is not None:
            # bolt1.ping.silence
            raise SessionFault("no_pong", f"silent for {self._rules.ping_timeout_s:g} s after a ping")
        self.ping_sent_s = now_s
        self._pong_size = pong_size
        self._outgoing.append(encode(bolt1.Ping(pong_size, b"")))  # bolt1.ping.our_bytes

    def _receive_first(self, message: bytes) -> None:
        if message_type(message) != bolt1.Init.number:
            raise SessionFault("init_expected", f"init must come first, not {_describe_message(message)}")
        init = decode_as(bolt1.Init, message)
        features = _compatible_features(init, self._rules.features)
        _check_networks(init.networks, self._rules.chain_hash)
        self.features = features
        if init.remote_addr is not None and len(init.remote_addr) <= MAX_REMOTE_ADDR_SIZE:
            self.remote_addr = init.remote_addr

    def _receive(self, message: bytes, now_s: float) -> None:
        match message_type(message):
            case bolt1.Ping.number:
                self._receive_ping(decode_as(bolt1.Ping, message), now_s)
            case bolt1.Pong.number:
                self._receive_pong(decode_as(bolt1.Pong, message), now_s)
            case _:
                raise SessionFault("second_init", "init comes only once")

    def _receive_ping(self, ping: bolt1.Ping, now_s: float) -> None:
        if self._messages_since_ping < MESSAGES_PER_FREE_PING or ping.num_pong_bytes > MAX_FREE_PONG_BYTES:
            self._pay(now_s)
        self._messages_since_ping = 0
        self._outgoing.append(encode(bolt1.Pong(bytes(ping.num_pong_bytes))))  # bolt1.ping.answer

    def _pay(self, now_s: float) -> None:
        """Rate-limit pings and unsolicited pongs."""
        burst, spacing_s = MAX_PING_BURST, PING_SPACING_S
        if self._has_channels:
            burst, spacing_s = CHANNEL_PEER_PING_BURST, CHANNEL_PEER_PING_SPACING_S
        self._pings_paid_until_s = max(self._pings_paid_until_s, now_s) + spacing_s
        if self._pings_paid_until_s > now_s + burst * spacing_s:
            raise SessionFault("ping_flood", f"more than {burst} pings at once")

    def mark_has_channels(self) -> None:
        """Apply the higher ping limit, from a full burst."""
        if not self._has_channels:
            self._has_channels, self._pings_paid_until_s = True, self.last_received_s

    def _receive_pong(self, pong: bolt1.Pong, now_s: float) -> None:
        if self.ping_sent_s is None:
            self._pay(now_s)
            return
        if len(pong.ignored) == self._pong_size:
            self.latency_s = now_s - self.ping_sent_s
        else:
            self._outgoing.append(warning(f"pong of {len(pong.ignored)} bytes, not {self._pong_size}"))
        self.ping_sent_s = None


def _is_padding(message: bytes) -> bool:
    """Whether it is a ping that asks for no pong. Core Lightning fills up its writes with these."""
    is_ping = message_type(message) == bolt1.Ping.number
    return is_ping and decode_as(bolt1.Ping, message).num_pong_bytes >= NO_PONG


def _init(rules: SessionParams, remote_addr: bytes | None) -> bolt1.Init:
    # bolt1.init.our_features, bolt1.init.our_chain
    return bolt1.Init(b"", rules.features.to_bytes(), networks=rules.chain_hash, remote_addr=remote_addr)


def _compatible_features(init: bolt1.Init, ours: Features) -> Features:
    """The peer's features. Raises SessionFault where BOLT 1 has us close: unknown even bits, missing dependencies."""
    if max(len(init.globalfeatures), len(init.features)) > MAX_FEATURE_BYTES:
        raise MalformedMessage(f"more than {MAX_FEATURE_BYTES} bytes of features")
    # bolt1.init.both_fields
    theirs = Features.from_bytes(init.globalfeatures) | Features.from_bytes(init.features)
    unknown = theirs.unknown_even(ours | ASSUMED)  # bolt1.init.even, bolt1.init.known
    if unknown:
        named = ", ".join(map(str, unknown[:8]))
        raise SessionFault("features", f"compulsory features that we do not have: {named}")
    missing = (theirs | ASSUMED).missing_dependencies()  # bolt1.init.dependencies
    if missing:
        feature, needed = missing[0]
        raise SessionFault("features", f"{feature.name.lower()} without {needed.name.lower()}")
    return theirs


def _check_networks(networks: bytes | None, chain_hash: bytes) -> None:
    """BOLT 1, init: a peer that names its chains must have ours among them."""
    if not networks:
        return
    if len(networks) % CHAIN_HASH_SIZE:
        raise MalformedMessage(f"networks of {len(networks)} bytes are no whole chain hashes")
    chains = (networks[i : i + CHAIN_HASH_SIZE] for i in range(0, len(networks), CHAIN_HASH_SIZE))
    if chain_hash not in chains:
        raise SessionFault("networks", "no chain in common")


def _describe_message(message: bytes) -> str:
    number = message_type(message)
    if number in (bolt1.Error.number, bolt1.Warning.number):
        return f"{notice(message)!r}"
    return f"type {number}"
