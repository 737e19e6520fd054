"""The interfaces to which the switchboard passes opens, gossip, peer storage and onion messages."""

from typing import Protocol

from msgspec import Struct

from node.backend.channels.channels import ChannelRecord
from node.backend.link.links import FrontendLink
from node.backend.link.session import Session
from node.wire import bolt1, bolt2
from node.wire.bolt7 import ChannelUpdate
from node.wire.ids import ChannelId


class OpenChannelHandler(Protocol):
    """Takes channels that peers want to open."""

    def open_channel(self, session: Session, message: bolt2.OpenChannel | bolt2.OpenChannel2) -> None: ...
    def holds_funding_signed(self, record: ChannelRecord, message: bolt2.FundingSigned) -> bool:
        """Whether the message is held back for a batch open."""
        ...

    def withdraw(self, session: Session, channel_id: ChannelId) -> None:
        """The peer has sent an error, which ends an open that we have not answered yet."""
        ...


class GossipHandler(Protocol):
    """Takes what concerns the graph."""

    def offered(self, link: FrontendLink, number: int, raw: bytes) -> None: ...
    def graph_wanted(self, link: FrontendLink, after: int, digests: bytes = b"") -> None: ...
    def writable(self, link: FrontendLink) -> None: ...
    def link_down(self, link: FrontendLink) -> None: ...
    def private_update(self, record: ChannelRecord, message: ChannelUpdate, raw: bytes) -> None: ...
    def peer_ready(self, session: Session, *, has_channels: bool) -> bool:
        """Whether to ask this peer for its gossip."""
        ...

    def peer_adopted(self, session: Session, *, has_channels: bool) -> None: ...


class PeerStorageHandler(Protocol):
    """Handles peer_storage in both directions."""

    def greet(self, session: Session) -> None: ...
    def receive(self, session: Session, message: bolt1.PeerStorage | bolt1.PeerStorageRetrieval) -> None: ...


class OnionHandler(Protocol):
    """Takes onion messages."""

    def receive(self, session: Session, raw: bytes) -> None: ...


class PeerMessageHandlers(Struct, frozen=True):
    opener: OpenChannelHandler
    gossip: GossipHandler
    depot: PeerStorageHandler
    messenger: OnionHandler
