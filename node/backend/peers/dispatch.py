"""Hands each message of a peer to its channel or handler, by type and channel id.

Whatever a peer sends, it can end its own session or fail its own channel, and nothing else notices.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.link.session import Session
from node.backend.peers.checkpoints import SessionCheckpoints
from node.backend.peers.custom_messages import CustomMessages
from node.backend.peers.handlers import PeerMessageHandlers
from node.backend.peers.link_resets import TransientErrorReconnects
from node.backend.peers.open_rate_limiter import ONE_OPEN_AT_A_TIME, OpenRateLimiter
from node.backend.peers.peer import TrackedPeer
from node.backend.store.journal import Journal
from node.channel import events as ev
from node.channel.failing import TRANSIENT_ERRORS, is_transient, unknown_channel_error
from node.errors import MalformedMessage, PeerFault
from node.peer.notice import notice
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2
from node.wire.bolt7 import AnnouncementSignatures, ChannelUpdate
from node.wire.codec import Message, Unknown, decode, encode
from node.wire.ids import ChannelId, NodeId

MAX_UNKNOWN_CHANNEL_MESSAGES = (
    100  # in one session: an honest peer may still know as many channels that we have forgotten
)
REESTABLISH_S = 5.0  # a shutdown so soon after channel_reestablish may be a retransmission
RETRANSMISSION_S = 2.0  # for the rest of what a peer sends at once after channel_reestablish

log = logs.get("switchboard")


class PeerLookup(Protocol):
    def peer(self, node_id: NodeId) -> TrackedPeer: ...
    def session_of(self, node_id: NodeId) -> Session | None: ...
    def is_stranger(self, node_id: NodeId) -> bool: ...


class PeerMessageDispatcher:
    _handlers: PeerMessageHandlers

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        checkpoints: SessionCheckpoints,
        peers: PeerLookup,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._checkpoints = checkpoints
        self._peers = peers
        self._retransmitting: dict[ChannelRecord, float] = {}  # until when
        self.custom_messages = CustomMessages()
        self.offers = OpenRateLimiter(runtime)
        self.link_resets = TransientErrorReconnects()
        channels.on_peer_fault = self._reconnect_for_fault

    def set_handlers(self, handlers: PeerMessageHandlers) -> None:
        self._handlers = handlers

    def receive(self, session: Session, raw: bytes) -> None:
        self._guard(session, raw, partial(self._dispatch, session, raw))

    def _guard(self, session: Session, raw: bytes, deal: Callable[[], None]) -> None:
        """Run a handler so that any error ends only this peer's session."""
        try:
            deal()
        except MalformedMessage as error:
            self._expel(session, f"undecodable: {error}")  # bolt1.messages.extension
        except PeerFault as fault:
            self._expel(session, str(fault))
        except Exception:
            # A fault of ours that this peer's bytes brought to light: `step` is pure, so nothing has changed.
            log.exception("internal_error", peer=session.node_id.hex(), message_type=raw[:2].hex())
            self._expel(session, "internal error")

    def _expel(self, session: Session, reason: str) -> None:
        log.warning("peer_fault", peer=session.node_id.hex(), reason=reason)
        warning = encode(bolt1.Warning(bolt1.ALL_CHANNELS, reason.encode()[:200]))
        session.link.end_session(session, reason, warning)

    def _dispatch(self, session: Session, raw: bytes) -> None:
        message = self.custom_messages.even_message(raw) or decode(raw)
        match message:
            case bolt2.ChannelMessage():
                self._to_channel(session, message.channel_id, message)
            case Unknown():
                self.custom_messages.receive(session.node_id, message)
            case bolt1.Error():
                self._error(session, message, raw)
            case bolt1.Warning():
                # bolt1.error.warning
                log.warning("peer_warning", peer=session.node_id.hex(), text=notice(raw))
            case bolt1.PeerStorage() | bolt1.PeerStorageRetrieval():
                self._handlers.depot.receive(session, message)
            case bolt2.OpenChannel() | bolt2.OpenChannel2():
                self._offer(session, message, raw)
            case bolt2.AcceptChannel() | bolt2.AcceptChannel2() | bolt2.FundingCreated():
                self._to_channel(session, message.temporary_channel_id, message)
            case ChannelUpdate():
                self._private_update(session, message, raw)
            case _:
                raise PeerFault(f"{type(message).__name__} is not for a backend")

    def _offer(self, session: Session, offer: bolt2.OpenChannel | bolt2.OpenChannel2, raw: bytes) -> None:
        def answer() -> None:
            self._checkpoints.begin(session)
            self._handlers.opener.open_channel(session, offer)

        if not self._peers.is_stranger(session.node_id) or self.offers.has_turn():
            answer()
        elif session in self.offers:
            session.post(self._journal, unknown_channel_error(offer.temporary_channel_id, ONE_OPEN_AT_A_TIME))
        else:
            # the next backend would not know of the queued open_channel
            self._checkpoints.forget(session.node_id)
            self.offers.wait(session, partial(self._guard, session, raw, answer))

    def _to_channel(self, session: Session, channel_id: ChannelId, message: Message) -> None:
        record = self._channels.find(session.node_id, channel_id)
        if record is not None:
            if channel_id in session.reestablished or isinstance(message, bolt2.ChannelReestablish):
                self._follow_reestablish(session, record, message)
            if not (
                isinstance(message, bolt2.FundingSigned)
                and self._handlers.opener.holds_funding_signed(record, message)
            ):
                self._channels.apply(record, ev.MessageReceived(message))
        elif not isinstance(
            message, bolt2.Shutdown | AnnouncementSignatures | bolt2.ClosingSigned | bolt2.TxAbort
        ):
            session.unknown_channel_messages += 1
            if session.unknown_channel_messages > MAX_UNKNOWN_CHANNEL_MESSAGES:
                raise PeerFault("too many messages for channels that are not there")
            # BOLT 1, error: naming a channel that we don't know fails that channel and no other
            # bolt1.error.our_unknown
            session.post(self._journal, unknown_channel_error(channel_id, "unknown channel"))

    def _reconnect_for_fault(self, node_id: NodeId, reason: str) -> None:
        if (session := self._peers.session_of(node_id)) is None:
            return
        log.warning("peer_fault", peer=session.node_id.hex(), reason=reason)
        self.link_resets.plan(session, self._runtime.monotonic())
        self._journal.send(self.reset_links)  # after the warning

    def _follow_reestablish(self, session: Session, record: ChannelRecord, message: Message) -> None:
        """LDK retransmits its shutdown before its HTLCs, and force closes if our closing_signed crosses those."""
        channel_id = record.channel.channel_id
        session.reestablished = tuple(each for each in session.reestablished if each != channel_id)
        now_s = self._runtime.monotonic()
        if isinstance(message, bolt2.ChannelReestablish):
            session.reestablished_s = now_s
        if isinstance(message, bolt2.ChannelReestablish | bolt2.ChannelReady | AnnouncementSignatures):
            session.reestablished += (channel_id,)
        elif isinstance(message, bolt2.Shutdown) and now_s < session.reestablished_s + REESTABLISH_S:
            self._channels.apply(record, ev.AwaitRetransmission(is_waiting=True))
            self._retransmitting[record] = now_s + RETRANSMISSION_S

    def on_tick(self) -> None:
        self.reset_links()
        now_s = self._runtime.monotonic()
        for record in [each for each, until_s in self._retransmitting.items() if until_s <= now_s]:
            del self._retransmitting[record]
            self._channels.apply_all([record], ev.AwaitRetransmission(is_waiting=False))

    def _error(self, session: Session, message: bolt1.Error, raw: bytes) -> None:
        log.warning(
            "peer_error", peer=session.node_id.hex(), channel=message.channel_id.hex(), text=notice(raw)
        )
        self._peers.peer(session.node_id).erred(self._runtime.monotonic(), notice(raw))
        self._handlers.opener.withdraw(session, message.channel_id)
        if message.channel_id == bolt1.ALL_CHANNELS:
            records = self._channels.of_peer(session.node_id)  # bolt1.error.all
        else:
            records = self._channels.channels_for_error(session.node_id, message.channel_id)
        self._channels.apply_all(records, ev.MessageReceived(message))
        if message.data not in TRANSIENT_ERRORS:
            return
        if waiting := [record for record in records if is_transient(record.channel, message)]:
            self._channels.apply_all(waiting, ev.PeerDisconnected())  # the peer no longer listens for them
            self.link_resets.plan(session, self._runtime.monotonic())
            self.reset_links()

    def reset_links(self) -> None:
        for session in self.link_resets.take_due(self._runtime.monotonic()):
            if self._peers.session_of(session.node_id) is session:
                session.link.end_session(session, "reconnecting after the peer's transient error or fault")

    def _private_update(self, session: Session, message: ChannelUpdate, raw: bytes) -> None:
        for record in self._channels.of_peer(session.node_id):
            channel = record.channel
            if message.short_channel_id in (
                channel.short_channel_id,
                channel.alias,
                channel.ready.remote_alias,
                *channel.splicing.former_short_channel_ids,
            ):
                self._handlers.gossip.private_update(record, message, raw)
