"""A peer that breaches: it saves its most favourable commitments, and publishes one that it has revoked."""

from typing import Any

from msgspec import Struct

from node.backend.backend import Backend
from node.backend.channels.channels import ChannelRecord
from node.bitcoin.transaction import txid
from node.channel.commitments import published
from node.channel.model import SAT, LocalCommit
from node.errors import Refused

# The node signs our commitment N only once it has our revocation of N-2. That of N-1 may still be in flight,
# and without it the node cannot penalize us.
SURELY_REVOKED = 2


class SavedCommitment(Struct, frozen=True):
    """A signed commitment transaction, saved while it was the latest."""

    number: int
    local_msat: int
    tx: bytes


class BreachingPeer:
    """The node that it acts for is honest, and learns of the breach from the chain."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._kept: dict[bytes, SavedCommitment] = {}  # by channel: the one with the largest balance so far

    def remember(self) -> None:
        """Save the best commitment of every channel. Call it often: only a saved one can be published."""
        for record in self._backend.channels.by_id.values():
            commit, best = record.channel.local_commit, self._kept.get(record.channel.channel_id)
            if commit is not None and (best is None or commit.local_msat > best.local_msat):
                tx = published(record.channel, record.keys)
                self._kept[record.channel.channel_id] = SavedCommitment(commit.number, commit.local_msat, tx)

    def may_cheat(self) -> bool:
        return any(self._gain(record) > 0 for record in self._backend.channels.by_id.values())

    async def cheat(self) -> dict[str, Any]:
        """Publish the most profitable one. Returns the channel, our true balance and our claim. Raises Refused."""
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

    def _gain(self, record: ChannelRecord) -> int:
        commit, kept = record.channel.local_commit, self._kept.get(record.channel.channel_id)
        if commit is None or kept is None or not record.channel.is_usable:
            return 0
        return gain_sat(kept, commit)


def gain_sat(kept: SavedCommitment, newest: LocalCommit) -> int:
    """The gain from an old commitment, in whole satoshis as on-chain. 0 if it may not be revoked yet."""
    if kept.number + SURELY_REVOKED > newest.number:
        return 0
    return (kept.local_msat - newest.local_msat) // SAT
