"""Checkpoints of idle peer sessions, which let a session continue after a backend restart.

The argument is in docs/decisions/0012: where there is a row, row and stored channels describe the same moment, all
channels were quiet in it, and the counts say which messages came before.
"""

import msgspec

from node.backend.channels.channels import ChannelRegistry
from node.backend.features import NEED_INTERACTIVE_TX, through
from node.backend.link.session import Session
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.backend.store.tables import META, SESSIONS, SessionRow
from node.link.messages import HeldSession
from node.wire.features import Features
from node.wire.ids import NodeId

NO_FEATURES = Features()
FEATURES_KEY = "session_features"


class SessionCheckpoint(msgspec.Struct, frozen=True):
    """The message counts of a session at a moment when all its channels were idle."""

    frontend_id: str
    number: int
    received: int
    sent: int


def refusal(checkpoint: SessionCheckpoint, frontend_id: str, held: HeldSession) -> str | None:
    """Why a session that a frontend holds can't go on from a checkpoint; None where it can."""
    if (checkpoint.frontend_id, checkpoint.number) != (frontend_id, held.number):
        return "not the newest session"
    if held.received != checkpoint.sent:
        return f"out of step: the peer was sent {held.received} messages, the channels say {checkpoint.sent}"
    if not held.acked <= checkpoint.received <= held.sent:
        return f"out of step: {held.acked} to {held.sent} are held, the channels say {checkpoint.received}"
    return None


class SessionCheckpoints:
    """Writes the rows. Takes part in every transaction that is closed, after all that may still store a channel."""

    def __init__(self, journal: Journal, channels: ChannelRegistry, features: Features = NO_FEATURES) -> None:
        self._journal = journal
        self._channels = channels
        self._sessions: dict[NodeId, Session] = {}
        self._held: dict[NodeId, SessionCheckpoint] = {}
        self._stored: dict[NodeId, SessionCheckpoint] = {}
        self._moved: dict[NodeId, bool] = {}  # whether a message has changed its counts
        self._due = False
        self._features = self._former_features = Features(features.bits & NEED_INTERACTIVE_TX.bits)
        self._inherited = set[NodeId]()  # peers whose sessions an earlier backend began
        journal.before_commit(self._write)

    def load(self, store: Store) -> None:
        """Load the previous backend's checkpoints. Their frontends may still hold those sessions."""
        for node_id, frontend_id, number, received, sent in SESSIONS.all.read(store):
            checkpoint = SessionCheckpoint(frontend_id, number, received, sent)
            self._stored[node_id] = self._held[node_id] = checkpoint
        self._former_features = Features.from_bytes(store.meta(FEATURES_KEY) or b"")
        if self._former_features != self._features:
            self._inherited = set(self._held)
            self._journal.write(META.put, FEATURES_KEY, self._features.to_bytes())

    def has_other_features(self, node_id: NodeId, capabilities: tuple[str, ...]) -> bool:
        """Whether the init of a held session offered other channel features than this backend would."""
        is_changed = through(capabilities, self._former_features) != through(capabilities, self._features)
        return is_changed and node_id in self._inherited

    def restored(self) -> Statements:
        """After loading an older database: drop all checkpoints, so that no session is resumed."""
        self._stored.clear()
        self._held.clear()
        return [(SESSIONS.delete_all, [()])]

    @property
    def held(self) -> list[NodeId]:
        """The peers whose sessions wait for their frontend."""
        return list(self._held)

    def begin(self, session: Session) -> None:
        """A peer's session is ready: the newest, whatever there was."""
        self._held.pop(session.node_id, None)
        self._inherited.discard(session.node_id)
        self._sessions[session.node_id] = session
        session.ledger = self
        self._moved.setdefault(session.node_id, False)

    def follows(self, session: Session) -> bool:
        """False while the backend holds a message of the session that it has neither stored nor answered."""
        return self._sessions.get(session.node_id) is session

    def moved(self, session: Session) -> None:
        """Note that a message was received or queued."""
        if self._sessions.get(session.node_id) is session:
            self._moved[session.node_id] = True

    def hold(self, session: Session) -> None:
        """The session's link is gone; from here on its counts stand still."""
        self._held[session.node_id] = _of(session)
        del self._sessions[session.node_id]
        self._moved.setdefault(session.node_id, False)

    def of(self, node_id: NodeId) -> SessionCheckpoint | None:
        """From where a held session may go on."""
        return self._held.get(node_id)

    def forget(self, node_id: NodeId) -> None:
        """The peer's session is over."""
        for kept in (self._sessions, self._held, self._moved):
            kept.pop(node_id, None)
        if self._stored.pop(node_id, None) is not None:
            self._journal.write(SESSIONS.delete, node_id)

    def on_tick(self) -> None:
        """Also write the checkpoints that are worth no commit of their own: of new sessions, and of strangers."""
        if self._moved:
            self._due = True
            self._journal.wake()

    def _write(self) -> None:
        """Store each idle peer's channels with its checkpoint, and delete checkpoints that are outdated."""
        due, self._due = self._due, False
        if not due and self._journal.is_empty and not self._has_channel_peer_moved():
            return
        for node_id in list(self._moved):
            records = self._channels.of_peer(node_id)
            if all(record.channel.is_quiet for record in records):
                for record in records:
                    if record.is_dirty:
                        self._journal.store(record)
                self._put(node_id)
                del self._moved[node_id]
            elif node_id in self._stored and any(map(self._journal.is_stored, records)):
                del self._stored[node_id]
                self._journal.write(SESSIONS.delete, node_id)

    def _has_channel_peer_moved(self) -> bool:
        """Its messages are about to be sent or acknowledged, even if they change no channel, like peer_storage."""
        return any(
            has_moved and self._channels.of_peer(node_id) for node_id, has_moved in self._moved.items()
        )

    def _put(self, node_id: NodeId) -> None:
        session = self._sessions.get(node_id)
        checkpoint = self._held[node_id] if session is None else _of(session)
        if self._stored.get(node_id) != checkpoint:
            self._stored[node_id] = checkpoint
            self._journal.write(SESSIONS.put, *SessionRow(node_id, *msgspec.structs.astuple(checkpoint)))


def _of(session: Session) -> SessionCheckpoint:
    return SessionCheckpoint(
        session.link.frontend_id, session.number, session.receive_window.sequence, session.decided
    )
