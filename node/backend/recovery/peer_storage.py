"""Stores peers' backup blobs, and returns them when they connect (BOLT 1, peer_storage)."""

from collections.abc import Callable
from typing import Protocol

from node.backend.channels.channels import ChannelRegistry
from node.backend.link.session import Session
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import PEER_STORAGE, PeerStorageRow
from node.runtime import logs
from node.wire.bolt1 import PeerStorage, PeerStorageRetrieval
from node.wire.ids import NodeId

MAX_BLOB_SIZE = 65_531  # BOLT 1
MAX_BYTES = (
    1 << 28
)  # of all peers: 4,096 full blobs; they are in memory, since each must be sent first on a connection
WRITES_AT_ONCE = 4  # in one sweep, twice a second: payments share the transaction
FORGET_AFTER_BLOCKS = 2_016  # BOLT 1, peer_storage_retrieval: after the last channel

log = logs.get("peer_storage")


class BackupRetrievalHandler(Protocol):
    """Receives the blobs that peers have stored for us."""

    def brought(self, session: Session, blob: bytes) -> None: ...


class PeerStorageServer:
    """Implements `handlers.PeerStorageHandler`."""

    def __init__(
        self,
        journal: Journal,
        channels: ChannelRegistry,
        owner: BackupRetrievalHandler,
        height: Callable[[], int],
    ) -> None:
        """`height` returns the chain's height."""
        self._journal = journal
        self._channels = channels
        self._owner = owner
        self._height = height
        self._seen_height = 0
        self._blobs: dict[NodeId, bytes] = {}
        self._gone: dict[NodeId, int] = {}  # peers without channels, and since which height
        self._size = 0
        self._unwritten: dict[NodeId, None] = {}  # a peer that sends often is written once in a while

    def load(self, store: Store) -> None:
        for node_id, gone_height, blob in PEER_STORAGE.all.read(store):
            self._blobs[node_id] = blob
            self._size += len(blob)
            if gone_height:
                self._gone[node_id] = gone_height

    def greet(self, session: Session) -> None:
        """Return the peer's blob right after init: one that lost its data needs it before reestablishing."""
        blob = self._blobs.get(session.node_id)
        if blob is not None:
            session.post(self._journal, PeerStorageRetrieval(blob))  # bolt1.peer_storage.back

    def receive(self, session: Session, message: PeerStorage | PeerStorageRetrieval) -> None:
        if isinstance(message, PeerStorageRetrieval):
            self._owner.brought(session, message.blob)
        # bolt1.peer_storage.keep
        elif self._channels.has_funded_channel(session.node_id) and len(message.blob) <= MAX_BLOB_SIZE:
            self._keep(session.node_id, message.blob)

    def _keep(self, node_id: NodeId, blob: bytes) -> None:
        known = self._blobs.get(node_id, b"")
        size = self._size - len(known) + len(blob)
        if size > MAX_BYTES:
            log.warning("no_room", peer=node_id.hex())
        elif blob != known:
            self._blobs[node_id], self._size = blob, size  # bolt1.peer_storage.newest
            self._unwritten[node_id] = None

    def on_tick(self) -> None:
        """Write a few new blobs and, at each block, expire those of peers without channels."""
        for node_id in list(self._unwritten)[:WRITES_AT_ONCE]:
            del self._unwritten[node_id]
            self._write(node_id)
        height = self._height()
        if height != self._seen_height:
            self._seen_height = height
            self._forget(height)

    def _write(self, node_id: NodeId) -> None:
        row = PeerStorageRow(node_id, self._gone.get(node_id, 0), self._blobs[node_id])
        self._journal.write(PEER_STORAGE.put, *row)

    def _forget(self, height: int) -> None:
        for node_id in list(self._blobs):
            if node_id in self._channels.by_peer:
                if self._gone.pop(node_id, None) is not None:
                    self._unwritten[node_id] = None
            elif node_id not in self._gone:
                self._gone[node_id] = height
                self._unwritten[node_id] = None
            elif height >= self._gone[node_id] + FORGET_AFTER_BLOCKS:  # bolt1.peer_storage.forget
                self._size -= len(self._blobs.pop(node_id))
                del self._gone[node_id]
                self._unwritten.pop(node_id, None)
                self._journal.write(PEER_STORAGE.delete, node_id)
