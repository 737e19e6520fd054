"""A peer that steals: it keeps the commitments that gave it most, and publishes one that it has revoked since."""

from typing import Any

from msgspec import Struct

from node.backend.backend import Backend
from node.backend.channels.channels import Record
from node.bitcoin.transaction import txid
from node.channel.commitments import published
from node.channel.model import SAT, LocalCommit
from node.errors import Refused

# The node signs our commitment of this number only once it has our revocation of the one before the last: that of the last may
# still be on its way, and without it nobody can punish us.
SURELY_REVOKED = 2


class Kept(Struct, frozen=True):
    """A commitment as it could have been published when it was the newest."""

    number: int
    local_msat: int
    tx: bytes


class Cheater:
    """The node beside it is an honest one, and learns of the theft from the chain like everybody else."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._kept: dict[bytes, Kept] = {}  # by channel: the one with the largest balance so far

    def remember(self) -> None:
        """Look at every channel; to be asked again and again, for what is not seen can't be published."""
        for record in self._backend.channels.by_id.values():
            commit, best = record.channel.local_commit, self._kept.get(record.channel.channel_id)
            if commit is not None and (best is None or commit.local_msat > best.local_msat):
                tx = published(record.channel, record.keys)
                self._kept[record.channel.channel_id] = Kept(commit.number, commit.local_msat, tx)

    async def cheat(self) -> dict[str, Any]:
        """Publish what gains most: the channel, what it held for us, and what we claim. Raises Refused."""
        gains = [
            (gain, record)
            for record in self._backend.channels.by_id.values()
            if (gain := self._gain(record)) > 0
        ]
        if not gains:
            raise Refused("no revoked commitment is worth more than the newest")
        _, record = max(gains, key=lambda each: each[0])
        kept, stake_msat = self._kept[record.channel.channel_id], record.channel.local_msat
        await self._backend.client.send_raw_transaction(kept.tx)
        return {
            "channel_id": record.channel.channel_id.hex(),
            "stake_msat": stake_msat,
            "claimed_msat": kept.local_msat,
            "txid": txid(kept.tx)[::-1].hex(),
        }

    def _gain(self, record: Record) -> int:
        commit, kept = record.channel.local_commit, self._kept.get(record.channel.channel_id)
        if commit is None or kept is None or not record.channel.is_usable:
            return 0
        return gain_sat(kept, commit)


def gain_sat(kept: Kept, newest: LocalCommit) -> int:
    """What an old state would bring, in whole satoshis: the chain knows no others. 0 where it may not be revoked."""
    if kept.number + SURELY_REVOKED > newest.number:
        return 0
    return (kept.local_msat - newest.local_msat) // SAT
