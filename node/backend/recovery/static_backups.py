"""Writes the static channel backup to a file, a hook command, the frontends and peer storage.

The format is in `node.channel.static_backup`. A backup is written in the background once its channels are
durable, and a failed write is retried. No copy is replaced by one that knows less: the file and the peers'
blobs are read first. The command's copy cannot be read, so the command is paused while the database is
suspect.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import count
from operator import attrgetter
from pathlib import Path

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.link.session import Session
from node.backend.recovery.backup_sequence import BackupSequence
from node.backend.store.identity import write_durably
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.backend.store.tables import META
from node.channel import static_backup
from node.channel.static_backup import (
    ChannelBackup,
    StaticBackup,
    backup_of,
    merged,
    pack,
    pack_for_peer,
    unpack,
)
from node.config.backup import ChannelBackupConfig
from node.crypto.hashes import sha256
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.backup_command import BackupCommand
from node.runtime.batched_iteration import BatchCursor
from node.runtime.runtime import Runtime
from node.schema.status import BackupStatus
from node.wire.bolt1 import PeerStorage
from node.wire.features import Feature
from node.wire.ids import ChannelId, NodeId

FILE = "channels.backup"  # in the data_dir
DELIVERED, PAUSED = "backup_delivered", "backup_paused"  # in the store, of the command
MAX_BACKUP_SIZE = 1 << 28  # a million channels
COMMAND_TIMEOUT_S = 60.0
RETRY_S = 60.0
ANSWER_S = 5.0  # a peer that has our backup returns it within this time; otherwise we send it
LOOK_S = 5.0  # between two checks of the peers' copies
PEER_PAUSE_S = 60.0  # BOLT 1, peer_storage: a peer may delay storing more frequent updates
MAX_LOOKED_AT = 1_000  # peers in one sweep, some milliseconds
MAX_PEERS_AT_ONCE = 20  # in one sweep: 64 KiB each

log = logs.get("static_backup")


class _PeerCopy:
    """When, and in which session, a peer last had our backup."""

    __slots__ = ("sent_s", "session")

    def __init__(self) -> None:
        self.session = ""
        self.sent_s = float("-inf")


class StaticBackupWriter:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        address_of: Callable[[NodeId], str],
        secret: bytes,
        config: ChannelBackupConfig,
        directory: Path,
        height: Callable[[], int],
        take_up: Callable[[StaticBackup], Awaitable[object]],
        on_sealed: Callable[[bytes, bytes], None],
    ) -> None:
        """`height` returns the chain's height. `take_up` recovers the channels that only the file has.

        `on_sealed` is called with the digest of a backup's channels, and the encrypted backup.
        """
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._address_of = address_of
        self._secret = secret
        self._directory = directory
        self._config = self._wanted = config
        self._has_begun = False
        self._on_sealed = on_sealed
        self._take_up = take_up
        self._in_file = b""  # digest of what we last read or wrote there
        self._delivered = b""  # digest of the command, and the channels that it last took
        self._is_paused = False
        self.taking_up = 0  # copies that peers brought, and that are being compared with the database
        self._height = height
        self.failure = ""  # why the last one was not written everywhere
        self._known: dict[ChannelId, ChannelBackup] = {}
        self._is_new = False  # whether that differs from the newest backup
        self._channel_backups: tuple[ChannelBackup, ...] = ()  # in that backup, by peer
        self._backup_height = 0
        self._next: tuple[ChannelBackup, ...] | None = None  # the backup that waits for its commit
        self.sequence = BackupSequence(runtime, journal)
        self._edition = self._next_edition = 0  # their sequence numbers
        self._written = 0
        self._is_writing = False
        self._failed_s = 0.0
        self._looked_s = 0.0
        self._peers: dict[NodeId, _PeerCopy] = {}
        self._current = set[NodeId]()  # peers whose copy has the same channels as a new one would
        self._changed = set[NodeId]()  # peers whose channels differ from the newest backup
        self._next_changed = set[NodeId]()
        self._rounds = BatchCursor[NodeId](MAX_LOOKED_AT)
        self._runner = BackupCommand()
        self._is_file_read = asyncio.Event()  # or has failed to be
        journal.before_commit(self._collect)
        journal.after_commit(self.look)

    @property
    def file(self) -> Path:
        return Path(self._config.file).expanduser() if self._config.file else self._directory / FILE

    @property
    def _command(self) -> str:
        return self._config.command

    def configure(self, config: ChannelBackupConfig) -> None:
        """A new file or command gets the newest backup, once the change is durable and a write under way has ended."""
        self._journal.reply(partial(self._take_config, config))

    def _take_config(self, config: ChannelBackupConfig) -> None:
        self._wanted = config
        if config != self._config and not self._is_writing:
            self._config, self._written = config, 0
            self._start()

    @property
    def state(self) -> BackupStatus:
        """The newest backup's channel count, write failure, and number of peers that have it."""
        return {"channels": len(self._channel_backups), "failure": self.failure, "peers": len(self._current)}

    @property
    def newest(self) -> bytes:
        """The file's current or pending content. It is encrypted, so it can be kept anywhere."""
        return pack(self._secret, self._backup_height, self._channel_backups, self._edition)

    def singles(self) -> Iterator[tuple[ChannelBackup, bytes]]:
        """Each channel of `newest`, with a backup of it alone."""
        height, sequence = self._backup_height, self._edition
        return ((each, pack(self._secret, height, (each,), sequence)) for each in self._channel_backups)

    # contents

    def load(self, store: Store) -> None:
        self.sequence.load(store)
        self._delivered = store.meta(DELIVERED) or b""
        self._is_paused = store.meta(PAUSED) is not None

    def begin(self) -> None:
        """Start. The file is read even if there is nothing to write: the database may be lost, or old."""
        self._has_begun = True
        self._journal.wake()
        self._start()

    def learn(self, channels: Iterable[ChannelBackup]) -> None:
        """Merge another copy's data on our live channels into the backup."""
        for each in channels:
            channel_id = each.channel_id
            if channel_id in self._channels.by_id:
                known = self._known.get(channel_id)
                self._known[channel_id] = now = each if known is None else merged(each, known)
                if now != known:
                    self._is_new = True
                    self._changed.add(now.node_id)
                    self._journal.wake()

    def _collect(self) -> None:
        """Snapshot the channels before each commit.

        A backup that is ahead of the database would make that look stale after a crash.
        """
        if not self._has_begun or not (self._channels.moved or self._is_new):
            return
        moved, self._channels.moved = self._channels.moved, {}
        self._look_at(moved)
        if self._is_new:
            # with no channels at the start nothing is written: a copy elsewhere may have some
            self._next = tuple(sorted(self._known.values(), key=attrgetter("node_id", "key_index")))
            self._next_edition = self.sequence.next(self._height())
            self._is_new, self._next_changed, self._changed = False, self._changed, set()

    def look(self) -> None:
        """After each commit: the state collected before it is durable, and becomes the next backup."""
        if self._next is not None:
            self._channel_backups, self._next, self._backup_height = self._next, None, self._height()
            self._edition = self._next_edition
            self._outdate_copies(self._next_changed)
            self._start()

    def _outdate_copies(self, changed: Collection[NodeId]) -> None:
        """A peer's blob holds a few hundred channels, so on a large node a change concerns few of them."""
        if 0 < len(changed) * static_backup.MAX_IN_BLOB < len(self._channel_backups):
            for node_id in changed:
                self._current.difference_update(static_backup.peers_holding(self._channel_backups, node_id))
        else:
            self._current.clear()

    def _look_at(self, channel_ids: Iterable[ChannelId]) -> None:
        """Update these channels' entries; few of 50,000 change per commit. A live one is never dropped."""
        for channel_id in channel_ids:
            record, known = self._channels.by_id.get(channel_id), self._known.pop(channel_id, None)
            now = None if record is None else self._backup_of(record) or known
            if now is not None:
                self._known[channel_id] = now = now if known is None else merged(known, now)
            if now != known:
                self._is_new = True
                self._changed.update(each.node_id for each in (now, known) if each is not None)

    def _backup_of(self, record: ChannelRecord) -> ChannelBackup | None:
        return backup_of(record.channel, record.key_index, self._address_of(record.node_id))

    # file and command

    @property
    def is_paused(self) -> bool:
        """Whether the command is not run, because the copy that it would replace may have channels that we lack."""
        return self._is_paused and bool(self._command)

    def restored(self) -> Statements:
        """After a restore without the file, pause the command: its copy is the only one of later channels."""
        self.sequence.reset()
        if self.file.exists():
            return []
        self._is_paused = True
        return [(META.put, [(PAUSED, b"")])]

    def note_rollback(self, sequence: int = 0) -> None:
        """The database has turned out stale: number the backups anew, above this one."""
        self.sequence.reset(sequence)
        self._is_new |= bool(self._known)
        self._changed.update(self._channels.by_peer)

    def pause(self) -> None:
        """Pause the command. The file did not show that the database is stale, so it may be as old."""
        self._is_paused = True
        self._journal.write(META.put, PAUSED, b"")

    def unpause(self) -> None:
        """Resume the command, once the operator has recovered from the newest copy."""
        if self._is_paused:
            self._is_paused = False
            self._journal.write(META.delete, PAUSED)
            self.deliver_again()

    def _start(self) -> None:
        if not self._is_writing:
            self._is_writing = True
            self._runtime.spawn(self._write(), "static backup")

    async def _write(self) -> None:
        """Write until the newest backup is written. Changes during a slow command are batched."""
        try:
            await self._read_first()
            self._is_file_read.set()
            while self._written != self._edition:
                self._written = self._edition
                seal = partial(self._seal, self._backup_height, self._channel_backups, self._edition)
                data, timeless = await self._runtime.run_blocking("static backup", seal)
                self._on_sealed(sha256(timeless), data)  # first: the file or the command may fail
                if self._command:  # a replaced leader must not overwrite its successor's copy
                    await self._journal.stored()
                keep = partial(self._keep, data, timeless)
                if digest := await self._runtime.run_blocking("static backup", keep):
                    self._delivered = digest
                    self._journal.write(META.put, DELIVERED, digest)
                await self._read_first()
            if self.failure:
                log.info("static_backup_written_again")
            self.failure = ""
        except Refused as error:
            self._written = 0
            self.failure, self._failed_s = str(error), self._runtime.monotonic()
            log.error("static_backup_failed", error=self.failure)
        finally:
            self._is_writing = False
            self._is_file_read.set()
        self._take_config(self._wanted)

    async def _read_first(self) -> None:
        """Recover from a file that we did not write before replacing it. Raises Refused."""
        try:
            sealed = await self._runtime.run_blocking("static backup", self._foreign)
            if sealed is None:
                return
            try:
                backup = unpack(self._secret, sealed)
            except MalformedMessage as error:
                await self._set_aside(str(error))
                return
        except OSError as error:
            raise Refused(f"channel_backup.file: {self.file}: {error.strerror}") from error
        await self._take_up(backup)
        self._in_file = sha256(sealed)
        await self._journal.stored()  # the backup that has its channels

    def _foreign(self) -> bytes | None:
        try:
            sealed = read_backup(self.file)
        except FileNotFoundError:
            return None
        return None if sha256(sealed) == self._in_file else sealed

    async def _set_aside(self, why: str) -> None:
        aside = await self._runtime.run_blocking("static backup", partial(_rename_unread, self.file))
        log.error("static_backup_not_read", error=f"{self.file}: {why}", kept_as=str(aside))
        records = self._channels.by_id.values()
        if not records or any(record.channel.restart.is_old_copy for record in records):
            self.pause()

    def _seal(self, height: int, channels: tuple[ChannelBackup, ...], sequence: int) -> tuple[bytes, bytes]:
        """The backup, and the same without its height and number, which changes only with the channels."""
        return pack(self._secret, height, channels, sequence), pack(self._secret, 0, channels)

    def _keep(self, data: bytes, timeless: bytes) -> bytes:
        """Write the file and run the command, in a thread. Raises Refused.

        Returns the digest of what the command took, if it was run.
        """
        try:
            write_durably(self.file, data)
        except OSError as error:
            raise Refused(f"channel_backup.file: {self.file}: {error.strerror}") from error
        self._in_file = sha256(data)
        if not self._command or self._is_paused:
            return b""
        digest = sha256(self._command.encode() + timeless)
        if digest == self._delivered:
            return b""  # a start from a machine snapshot would replace a newer copy with it
        self._runner.run(self._command, data, COMMAND_TIMEOUT_S)
        return digest

    async def for_trial(self, *, may_be_empty: bool) -> bytes:
        """The newest backup, to try a command with; nothing while the copy that it replaces may know more."""
        await self._is_file_read.wait()
        await self._journal.stored()
        is_stale = any(record.channel.restart.is_old_copy for record in self._channels.by_id.values())
        if self._is_paused or self.taking_up or is_stale or not (self._channel_backups or may_be_empty):
            return b""
        seal = partial(pack, self._secret, self._backup_height, self._channel_backups, self._edition)
        return await self._runtime.run_blocking("settings", seal)

    def deliver_again(self) -> None:
        """After a trial, which may have left a partial or older copy where the command writes."""
        self._delivered, self._written = b"", 0
        self._start()

    def stop(self) -> None:
        self._runner.stop()

    # peers

    def on_tick(self) -> None:
        """Retry a failed write, and send the backup to peers that lack it."""
        now_s = self._runtime.monotonic()
        if now_s < self._looked_s + LOOK_S:
            return
        self._looked_s = now_s
        if self.failure and now_s >= self._failed_s + RETRY_S:
            self._start()
        sent = 0
        for node_id in self._rounds.next(self._channels.by_peer):
            self._look_at(self._channels.by_peer.get(node_id, ()))  # its address may be another one
            if self._is_new:
                self._journal.wake()
            session = self._channels.delivery.session_of(node_id)
            if sent < MAX_PEERS_AT_ONCE and session is not None and self._lacks(session, now_s):
                blob = pack_for_peer(
                    self._secret, self._backup_height, self._channel_backups, node_id, self._edition
                )
                session.post(self._journal, PeerStorage(blob))
                self._has(session).sent_s = now_s
                sent += 1
        for node_id in self._peers.keys() - self._channels.by_peer.keys():
            del self._peers[node_id]
            self._current.discard(node_id)

    def _lacks(self, session: Session, now_s: float) -> bool:
        if now_s < session.since_s + ANSWER_S or not self._channel_backups:
            return False
        if self.taking_up or self._is_new or self._next is not None:  # the peer's copy may have more channels
            return False
        if not session.features.supports(Feature.OPTION_PROVIDE_STORAGE):
            return False
        kept = self._peers.setdefault(session.node_id, _PeerCopy())
        is_current = kept.session == session.name and session.node_id in self._current
        return not is_current and now_s >= kept.sent_s + PEER_PAUSE_S

    def _has(self, session: Session) -> _PeerCopy:
        """Record that the peer has our current backup."""
        kept = self._peers.setdefault(session.node_id, _PeerCopy())
        kept.session = session.name
        self._current.add(session.node_id)
        return kept

    def brought(self, session: Session, backup: StaticBackup, blob: bytes) -> None:
        """Note whether the blob that the peer returned is our current backup."""
        if blob == pack_for_peer(
            self._secret, backup.height, self._channel_backups, session.node_id, backup.sequence
        ):
            self._has(session)


def read_backup(path: Path) -> bytes:
    """Read a backup file, up to MAX_BACKUP_SIZE. Raises OSError."""
    with path.open("rb") as file:
        return file.read(MAX_BACKUP_SIZE)


def _rename_unread(path: Path) -> Path:
    """Rename an unreadable backup to an unused name."""
    names = (path.with_name(f"{path.name}.unread{f'.{n}' if n else ''}") for n in count())
    return path.rename(next(name for name in names if not name.exists()))
