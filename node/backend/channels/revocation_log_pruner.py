"""Deletes the revocation logs of fully closed channels, in small batches."""

from node.backend.channels.channels import ChannelRecord
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import DELETE_REVOCATION_LOG, REVOCATION_LOG_EXTENTS
from node.wire.ids import ChannelId

STEP = 10_000  # commitments whose rows are deleted per transaction, which delays payments by about 10 ms


class RevocationLogPruner:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        # by channel: the number below which all is deleted, and the last one that there is
        self._left: dict[ChannelId, tuple[int, int]] = {}

    def load(self, store: Store) -> None:
        """Resume the deletions that a restart interrupted."""
        for channel_id, *numbers in REVOCATION_LOG_EXTENTS.read(store):
            last = max((number for number in numbers if number is not None), default=None)
            if last is not None:
                self._left[channel_id] = (0, last)

    def closed(self, record: ChannelRecord) -> None:
        """Queue the deletion for a channel that is closed for good."""
        commit = record.channel.remote_commit
        if commit is not None:
            self._left[record.channel.channel_id] = (0, commit.number)

    def on_tick(self) -> None:
        """Delete one batch of one channel."""
        if not self._left:
            return
        channel_id, (done, last) = next(iter(self._left.items()))
        bound = done + STEP
        for sql in DELETE_REVOCATION_LOG:
            self._journal.write(sql, channel_id, bound)
        if bound > last:
            del self._left[channel_id]
        else:
            self._left[channel_id] = (bound, last)
