"""Recovers the channels that the database has lost, from a static channel backup.

Their peers are asked to force close, and our balance is swept as for any other channel. We broadcast no
commitment, since we have none.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from node.backend.chain.chain_service import ChainService
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.link.session import Session
from node.backend.peers.dialler import Dialler
from node.backend.recovery.peer_storage import PeerStorageServer
from node.backend.recovery.static_backups import StaticBackupWriter, read_backup
from node.backend.store.journal import Journal
from node.backend.store.store import Store, StoreUnavailable
from node.backend.store.tables import CHANNEL_OF_ID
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

RETRY_S = 1.0  # while the database is unavailable

log = logs.get("recovery")


class ChannelRecovery:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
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
        self._store = store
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

        It may be only part of a backup, so it is treated like a peer's copy.
        """
        by_id = self._channels.by_id
        missing = [each for each in backup.channels if each.channel_id not in by_id]
        self.backups.taking_up += 1
        await self._recover_from_peer(backup)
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
        lost = [r for r in self._channels.by_id.values() if r.channel.phase is ChannelLifecycle.DATA_LOSS]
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
        self.backups.brought(session, backup.height, blob)
        self.backups.taking_up += 1
        self._runtime.spawn(self._recover_from_peer(backup), "recovery")

    async def _recover_from_peer(self, backup: StaticBackup) -> None:
        try:
            if await self._take_up(backup):
                self.backups.pause()
        finally:
            self.backups.taking_up -= 1

    async def _take_up(self, backup: StaticBackup) -> bool:
        """Recover the backup's missing channels, and return whether there were any."""
        for each in backup.channels:
            self._catch_up(each, backup.height)
        by_id = self._channels.by_id
        missing = [each for each in backup.channels if each.channel_id not in by_id]
        lost = await self._unknown_channels(missing) if missing else []
        taken = [each for each in lost if each.channel_id not in by_id]
        if taken and not self._predates_a_channel(backup):
            self._channels.mark_database_stale()
        again = [each for each in backup.channels if self._reaches_further(each, backup.height)]
        for each in (*taken, *again):
            self._add(each, backup.height)
        self.backups.learn(backup.channels)
        for node_id in dict.fromkeys(each.node_id for each in (*taken, *again)):
            # it may already have sent channel_reestablish, and got an unknown-channel error
            self._channels.delivery.end_session(node_id, "channels were recovered")
        return bool(taken)

    def _catch_up(self, kept: ChannelBackup, height: int) -> None:
        """Follow a dual-funded open that went on after the copy that we have of it."""
        record = self._channels.by_id.get(kept.channel_id)
        if record is None or record.key_index != kept.key_index:
            return
        if record.channel.phase in OPENING:
            # no backup has an unsigned open, so ours is stale: it is forgotten, and then recovered
            self._channels.apply(record, ev.DatabaseRestored())
        elif (event := missing_funding(record.channel, kept, height)) is not None:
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

    async def _unknown_channels(self, channels: list[ChannelBackup]) -> list[ChannelBackup]:
        await self._journal.stored()  # the row of a channel that was just forgotten is gone
        while True:
            try:
                return await self._runtime.run_blocking(
                    "store", partial(_unknown_channels, self._store, channels)
                )
            except StoreUnavailable:
                await asyncio.sleep(RETRY_S)

    def _add(self, kept: ChannelBackup, height: int) -> None:
        keys = self._channels.keys(kept.key_index, kept.node_id)
        channel = recovered_channel(kept, height, keys, self._node_id, self._chain_hash)
        log.warning("channel_recovered", channel=channel.channel_id.hex(), peer=kept.node_id.hex())
        record = self._channels.add(channel, keys, kept.key_index, (fx.StoreChannel(),))
        self._chain.watches.search(record)
        if kept.address:
            self._dialler.know(kept.node_id, kept.address)


def _unknown_channels(store: Store, channels: Iterable[ChannelBackup]) -> list[ChannelBackup]:
    return [each for each in channels if not CHANNEL_OF_ID.read(store, each.channel_id)]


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
