"""Dispatches a decrypted peer message by its type: to the session, to gossip or to the backend."""

from enum import Enum

from node.wire import bolt1, bolt2, bolt4, bolt7
from node.wire.codec import BY_NUMBER, Message, message_type

FIRST_CUSTOM_TYPE = 32_768  # BOLT 1: for experiments and applications
LSPS_TYPE = 37_913  # bLIP 50
ONION_MESSAGE = bolt4.OnionMessage.number.to_bytes(2, "big")


class MessageDestination(Enum):
    """The part of the node that handles a message."""

    SESSION = "session"  # the frontend's session, at once
    GOSSIP = "gossip"  # the frontend's copy of the graph
    BACKEND = "backend"  # forwarded as the bytes that came
    IGNORE = "ignore"  # unknown and odd
    FORBIDDEN = "forbidden"  # unknown and even: the session ends


_SESSION: tuple[type[Message], ...] = (bolt1.Init, bolt1.Ping, bolt1.Pong)
_GOSSIP: tuple[type[Message], ...] = (
    bolt7.ChannelAnnouncement,
    bolt7.NodeAnnouncement,
    bolt7.ChannelUpdate,
    bolt7.QueryShortChannelIds,
    bolt7.ReplyShortChannelIdsEnd,
    bolt7.QueryChannelRange,
    bolt7.ReplyChannelRange,
    bolt7.GossipTimestampFilter,
)
_BACKEND: tuple[type[Message], ...] = (
    bolt1.Error,
    bolt1.Warning,
    bolt1.PeerStorage,
    bolt1.PeerStorageRetrieval,
    bolt4.OnionMessage,
    # defined in BOLT 7, but part of the channel protocol
    bolt7.AnnouncementSignatures,
    *(message for message in BY_NUMBER.values() if message.__module__ == bolt2.__name__),
)

ROUTES: dict[type[Message], MessageDestination] = {
    **dict.fromkeys(_SESSION, MessageDestination.SESSION),
    **dict.fromkeys(_GOSSIP, MessageDestination.GOSSIP),
    **dict.fromkeys(_BACKEND, MessageDestination.BACKEND),
}
_ROUTES_BY_TYPE_BYTES = {message.number.to_bytes(2, "big"): where for message, where in ROUTES.items()}


def route(message: bytes) -> MessageDestination:
    """The destination of a raw message. Raises MalformedMessage if it is too short to have a type."""
    found = _ROUTES_BY_TYPE_BYTES.get(message[:2])
    if found is None:
        # BOLT 1: an unknown odd message may be ignored, an unknown even one may not
        # bolt1.messages.odd, bolt1.messages.even
        if message_type(message) % 2:
            return MessageDestination.IGNORE
        # Only the backend knows whether a program takes even custom types.
        return MessageDestination.BACKEND if is_custom(message) else MessageDestination.FORBIDDEN
    return found


def is_lsps(message: bytes) -> bool:
    """Whether this is an LSPS message, the only custom one that a peer without channels needs (to buy one)."""
    return message_type(message) == LSPS_TYPE


def is_custom(message: bytes) -> bool:
    """Whether this is a custom message, which the node ignores but an API client may want."""
    return message_type(message) >= FIRST_CUSTOM_TYPE
