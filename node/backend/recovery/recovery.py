"""Recovers the channels that the database has lost, from a static channel backup.

Their peers are asked to force close, and our balance is swept as for any other channel. We broadcast no
commitment, since we have none.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from node.backend.chain.chain_service import ChainService
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.link.session import Session
from node.backend.peers.dialler import Dialler
from node.backend.recovery.backup_sequence import BackupOrigin
from node.backend.recovery.peer_storage import PeerStorageServer
from node.backend.recovery.static_backups import StaticBackupWriter, read_backup
from node.backend.store.journal import Journal
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import OPENING, ChannelLifecycle
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import SETTLED_BLOCKS
from node.channel.static_backup import (
    ChannelBackup,
    StaticBackup,
    missing_funding,
    recovered_channel,
    rescan_height,
    unpack,
)
from node.config.model import BackendConfig
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.schema.backup import RecoveryProgress
from node.wire.ids import NodeId

log = logs.get("recovery")


class ChannelRecovery:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        channels: ChannelRegistry,
        dialler: Dialler,
        chain: ChainService,
        config: BackendConfig,
        secret: bytes,
        node_id: NodeId,
        chain_hash: bytes,
        on_sealed: Callable[[bytes, bytes], None],
    ) -> None:
        """`secret` seals the backup. `on_sealed`: as in `StaticBackupWriter`."""
        self._runtime = runtime
        self._journal = journal
        self._channels = channels
        self._dialler = dialler
        self._chain = chain
        self._secret = secret
        self._node_id = node_id
        self._chain_hash = chain_hash
        self._heard: dict[NodeId, str] = {}  # the session on which each peer returned our backup
        self.peer_storage = PeerStorageServer(journal, channels, self, lambda: chain.height)
        self.backups = StaticBackupWriter(
            runtime,
            journal,
            channels,
            dialler.address_of,
            secret,
            config.channel_backup,
            config.directory,
            lambda: chain.height,
            self._take_up,
            on_sealed,
        )

    async def begin(self) -> None:
        """Start the backup writer, which reads an existing backup file before it writes one."""
        self.backups.begin()

    async def from_file(self, path: Path) -> None:
        """Recover the channels that the file has and the database lacks. Raises Refused."""
        await self._take_up(await self._open(path))
        await self._journal.stored()
        self.backups.unpause()

    def unsealed(self, sealed: bytes) -> StaticBackup:
        """Decrypt a backup. Raises MalformedMessage."""
        return unpack(self._secret, sealed)

    async def restore(self, backup: StaticBackup) -> list[ChannelBackup]:
        """Recover the backup's missing channels, and return them.

        It may be only part of a backup, so it pauses the command like a peer's copy.
        """
        by_id = self._channels.by_id
        missing = [each for each in backup.channels if each.channel_id not in by_id]
        self.backups.taking_up += 1
        await self._recover_part(backup, is_from_peer=False)
        await self._journal.stored()
        return [each for each in missing if each.channel_id in by_id]

    async def _open(self, path: Path) -> StaticBackup:
        try:
            sealed = await self._runtime.run_blocking("recovery", partial(read_backup, path))
            return unpack(self._secret, sealed)
        except OSError as error:
            raise Refused(f"{path}: {error.strerror}") from error
        except MalformedMessage as error:
            raise Refused(f"{path}: {error}") from error

    def progress(self) -> list[RecoveryProgress]:
        """The progress of each lost channel's recovery."""
        lost = self._channels.summary[ChannelLifecycle.DATA_LOSS]
        return [
            _progress(r, is_connected=self._channels.delivery.session_of(r.node_id) is not None) for r in lost
        ]

    def brought(self, session: Session, blob: bytes) -> None:
        """Handle a peer_storage_retrieval: recover any channels in it that we have lost."""
        try:
            backup = unpack(self._secret, blob)
        except MalformedMessage as error:
            log.info("not_ours", peer=session.node_id.hex(), error=str(error))
            return
        if self._heard.get(session.node_id) == session.name:
            return  # BOLT 1: once after init; each look at it costs the database something
        self._heard[session.node_id] = session.name
        self.backups.brought(session, backup, blob)
        if self.backups.sequence.origin(backup.sequence) is not BackupOrigin.OWN:
            self.backups.taking_up += 1
            self._runtime.spawn(self._recover_part(backup, is_from_peer=True), "recovery")

    async def _recover_part(self, backup: StaticBackup, *, is_from_peer: bool) -> None:
        # releases without sequence numbers have deleted rows that their backups name
        may_pause = backup.sequence or self._is_trusted(backup, is_from_peer=is_from_peer)
        try:
            if await self._take_up(backup, is_from_peer=is_from_peer) and may_pause:
                self.backups.pause()
        finally:
            self.backups.taking_up -= 1

    def _is_trusted(self, backup: StaticBackup, *, is_from_peer: bool) -> bool:
        """Whether what only this backup has may count as lost. A peer can return any backup that it ever had."""
        origin = self.backups.sequence.origin(backup.sequence)
        if origin is not BackupOrigin.UNKNOWN:
            return origin is BackupOrigin.LOST
        if is_from_peer:  # only where that stops the enforcement of no channel
            channels = (record.channel for record in self._channels.by_id.values())
            return all(ch.is_stale or ch.is_pending_inbound for ch in channels)
        return not self._predates_a_channel(backup)

    async def _take_up(self, backup: StaticBackup, *, is_from_peer: bool = False) -> bool:
        """Recover the backup's missing channels, and return whether there were any."""
        is_trusted = self._is_trusted(backup, is_from_peer=is_from_peer)
        if is_lost := self.backups.sequence.origin(backup.sequence) is BackupOrigin.LOST:
            self.backups.note_rollback(backup.sequence)
            self._channels.mark_database_stale()
        await self._journal.stored()  # a deposed leader gets its successor's backups, and cannot commit
        for each in backup.channels:
            self._catch_up(each, backup.height, is_trusted=is_trusted or not is_from_peer)
        taken = [each for each in backup.channels if not self._channels.is_id_taken(each.channel_id)]
        if taken and is_trusted and not is_lost:
            self._channels.mark_database_stale()
        again = [each for each in backup.channels if self._reaches_further(each, backup.height)]
        for each in (*taken, *again):
            self._add(each, backup.height)
        self.backups.learn(backup.channels)
        for node_id in dict.fromkeys(each.node_id for each in (*taken, *again)):
            # it may already have sent channel_reestablish, and got an unknown-channel error
            self._channels.delivery.end_session(node_id, "channels were recovered")
        return bool(taken)

    def _catch_up(self, kept: ChannelBackup, height: int, *, is_trusted: bool) -> None:
        """Follow a dual-funded open that went on after the copy that we have of it."""
        if (record := self._channels.by_id.get(kept.channel_id)) is None:
            return
        if record.key_index != kept.key_index:  # an unfunded open has taken the lost channel's id
            self._channels.apply(record, ev.AbandonOpening("this channel id is in use"))
            return
        if record.channel.phase in OPENING:
            # no backup has an unsigned open, so ours is stale: it is forgotten, and then recovered
            self._channels.apply(record, ev.DatabaseRestored())
        elif (is_trusted or record.channel.is_stale) and (
            event := missing_funding(record.channel, kept, height)
        ):
            self._channels.apply(record, event)
            self._chain.watches.search(record)

    def _predates_a_channel(self, backup: StaticBackup) -> bool:
        """Whether it is older than a channel that this database opened, and so no evidence that the database is stale."""
        opened = (r.channel.funding for r in self._channels.by_id.values() if not r.channel.is_recovered)
        return any(each is not None and backup.height + SETTLED_BLOCKS < each.first_height for each in opened)

    def _reaches_further(self, kept: ChannelBackup, height: int) -> bool:
        """Whether the channel was recovered from a backup whose rescan may have ended above the close."""
        record = self._channels.by_id.get(kept.channel_id)
        if record is None or not record.channel.is_recovered or record.channel.spent is not None:
            return False
        funding = record.channel.funding
        if funding is None or funding.outpoint != (kept.funding_txid, kept.output_index):
            return False
        return not funding.height and rescan_height(kept, height) < funding.first_height

    def _add(self, kept: ChannelBackup, height: int) -> None:
        keys = self._channels.keys(kept.key_index, kept.node_id)
        channel = recovered_channel(kept, height, keys, self._node_id, self._chain_hash)
        log.warning("channel_recovered", channel=channel.channel_id.hex(), peer=kept.node_id.hex())
        record = self._channels.add(channel, keys, kept.key_index, (fx.StoreChannel(),))
        self._chain.watches.search(record)
        if kept.address:
            self._dialler.know(kept.node_id, kept.address)


def _progress(record: ChannelRecord, *, is_connected: bool) -> RecoveryProgress:
    channel, spent = record.channel, record.channel.spent
    left = claims(channel, record.keys)
    if spent is None:
        state = "the peer is asked to close" if is_connected else "the peer is away"
    elif not spent.height:
        state = "the close waits for a block"
    elif left:
        state = f"to be had from block {max(claim.from_height for claim in left)} on"
    else:
        state = "done"
    return {
        "channel_id": channel.channel_id.hex(),
        "node_id": record.node_id.hex(),
        "capacity_sat": channel.funding_sat,
        "state": state,
        "left_sat": sum(claim.sat for claim in left),
    }
