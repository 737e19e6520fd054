"""API schema: database copies, static channel backups and recovery."""

from collections.abc import Sequence
from typing import TypedDict

from node.schema.call import Permission, call


class DatabaseCopy(TypedDict):
    """A copy of the database, and the position at which it was taken."""

    target: str
    epoch: int
    commits: int
    duration_ms: float


class BackupInfo(TypedDict):
    """The encrypted static channel backup in hex, and the count of its channels."""

    backup: str
    channels: int


class BackedUpChannel(TypedDict):
    """A channel of a static channel backup."""

    channel_id: str
    funding_outpoint: str
    node_id: str


class SingleBackup(BackedUpChannel):
    """A channel, with an encrypted backup of it alone."""

    backup: str


class ExportedBackup(TypedDict):
    """The static channel backup, whole and by channel."""

    backup: str
    channels: list[SingleBackup]


class VerifiedBackup(TypedDict):
    """The channels of a static channel backup."""

    channels: list[BackedUpChannel]


class RestoredBackup(TypedDict):
    """The channels whose recovery has begun."""

    restored: list[BackedUpChannel]


class RecoveryProgress(TypedDict):
    """A channel whose funds are being recovered after data loss."""

    channel_id: str
    node_id: str
    capacity_sat: int
    state: str
    left_sat: int


class BackupCalls:
    """Backup and recovery."""

    @call(Permission.ADMIN)
    def backup(self, *, target: str) -> DatabaseCopy:
        """Copy the SQLite database while the node runs. `target` is a new file on the backend's host."""

    @call(Permission.READ)
    def channelbackup(self) -> BackupInfo:
        """Return the encrypted static channel backup (SCB), in hex."""

    @call(Permission.READ)
    def exportbackup(self) -> ExportedBackup:
        """Return the static channel backup as `channelbackup` does, and a backup of each channel alone."""

    @call(Permission.READ)
    def verifybackup(self, *, backup: str) -> VerifiedBackup:
        """Check that this node's seed decrypts a static channel backup, given in hex, and list its channels."""

    @call(Permission.ADMIN)
    def restorebackup(self, *, backups: Sequence[str]) -> RestoredBackup:
        """Recover the channels of static channel backups, given in hex, that the database lacks.

        Their peers are asked to force close. Channels that the database has are left as they are.
        """

    @call(Permission.ADMIN)
    def recover(self, *, source: str = "") -> list[RecoveryProgress]:
        """List channels being recovered after data loss. `source` is the path of a static channel backup to import."""
