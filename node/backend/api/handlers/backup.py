"""API handlers: database copies, static channel backups and recovery."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from node.backend.api.chunked import collect
from node.backend.api.handlers.base import Handlers
from node.backend.chain.wallet.fundings import outpoint_text
from node.channel.static_backup import ChannelBackup, StaticBackup
from node.errors import Invalid, MalformedMessage
from node.schema.backup import (
    BackedUpChannel,
    BackupInfo,
    DatabaseCopy,
    ExportedBackup,
    RecoveryProgress,
    RestoredBackup,
    VerifiedBackup,
)


class BackupHandlers(Handlers):
    async def exportbackup(self) -> ExportedBackup:
        backups = self._node.recovery.backups
        whole, singles = backups.newest, backups.singles()
        return {
            "backup": whole.hex(),
            "channels": await collect(
                {**_backed_up_channel(each), "backup": sealed.hex()} for each, sealed in singles
            ),
        }

    async def verifybackup(self, *, backup: str) -> VerifiedBackup:
        return {"channels": await collect(map(_backed_up_channel, self._decrypt(backup, "backup").channels))}

    async def restorebackup(self, *, backups: Sequence[str]) -> RestoredBackup:
        opened = [self._decrypt(each, "backups") for each in backups]
        restored = [each for backup in opened for each in await self._node.recovery.restore(backup)]
        return {"restored": [_backed_up_channel(each) for each in restored]}

    def _decrypt(self, text: str, name: str) -> StaticBackup:
        try:
            return self._node.recovery.unsealed(bytes.fromhex(text))
        except ValueError as error:
            raise Invalid(f"{name}: is not hex") from error
        except MalformedMessage as error:
            raise Invalid(f"{name}: {error}") from error

    async def backup(self, *, target: str) -> DatabaseCopy:
        if not Path(target).is_absolute():
            raise Invalid(f"target: {target!r:.80} is relative; give an absolute path on the backend's host")
        node = self._node
        started_s, before = node.runtime.monotonic(), node.store.position
        await node.runtime.run_blocking("backup", partial(node.store.backup, Path(target)))
        return {
            "target": target,
            "epoch": before.epoch,
            "commits": before.commits,
            "duration_ms": 1_000 * (node.runtime.monotonic() - started_s),
        }

    async def channelbackup(self) -> BackupInfo:
        backups = self._node.recovery.backups
        return {"backup": backups.newest.hex(), "channels": backups.state["channels"]}

    async def recover(self, *, source: str) -> list[RecoveryProgress]:
        if source and not Path(source).is_absolute():
            raise Invalid(f"source: {source!r:.80} is relative; give an absolute path on the backend's host")
        if source:
            await self._node.recovery.from_file(Path(source))
        return self._node.recovery.progress()


def _backed_up_channel(kept: ChannelBackup) -> BackedUpChannel:
    return {
        "channel_id": kept.channel_id.hex(),
        "funding_outpoint": outpoint_text((kept.funding_txid, kept.output_index)),
        "node_id": kept.node_id.hex(),
    }
