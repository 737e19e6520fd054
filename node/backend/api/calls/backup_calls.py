"""Calls that carry static channel backups in their arguments and answers."""

from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.backend.chain.wallet.fundings import named
from node.channel.static_backup import Remains, StaticBackup
from node.errors import Invalid, MalformedMessage


class BackupCalls(Calls):
    async def exportbackup(self) -> View:
        """Return the static channel backup as `channelbackup` does, and a backup of each channel alone."""
        backups = self._node.recovery.backups
        whole, singles = backups.newest, backups.singles()
        return {
            "backup": whole.hex(),
            "channels": await listed(_channel(each) | {"backup": sealed.hex()} for each, sealed in singles),
        }

    async def verifybackup(self, *, backup: str) -> View:
        """Check that this node's seed decrypts a static channel backup, given in hex, and list its channels."""
        return {"channels": [_channel(each) for each in self._unsealed(backup, "backup").channels]}

    async def restorebackup(self, *, backups: list[str]) -> View:
        """Recover the channels of static channel backups, given in hex, that the database lacks.

        Their peers are asked to force close. Channels that the database has are left as they are.
        """
        opened = [self._unsealed(each, "backups") for each in backups]
        restored = [each for backup in opened for each in await self._node.recovery.restore(backup)]
        return {"restored": [_channel(each) for each in restored]}

    def _unsealed(self, text: str, name: str) -> StaticBackup:
        try:
            return self._node.recovery.unsealed(bytes.fromhex(text))
        except ValueError as error:
            raise Invalid(f"{name}: is not hex") from error
        except MalformedMessage as error:
            raise Invalid(f"{name}: {error}") from error


def _channel(kept: Remains) -> View:
    return {
        "channel_id": kept.channel_id.hex(),
        "funding_outpoint": named((kept.funding_txid, kept.output_index)),
        "node_id": kept.node_id.hex(),
    }
