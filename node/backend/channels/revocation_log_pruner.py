"""Deletes the revocation logs of fully closed channels, in small batches.

Each statement checks that the channel's row is closed, which only `ChannelRegistry` can make it.
"""

from functools import partial

from node.backend.channels.channels import ChannelRecord
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import DELETE_REVOCATION_LOG, REVOCATION_LOG_EXTENTS

STEP = 10_000  # commitments whose rows are deleted per transaction, which delays payments by about 10 ms


class RevocationLogPruner:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        # by key index: the number below which all is deleted, and the last one that there is
        self._left: dict[int, tuple[int, int]] = {}

    def load(self, store: Store) -> None:
        """Resume the deletions that a restart interrupted."""
        for key_index, *numbers in REVOCATION_LOG_EXTENTS.read(store):
            last = max((number for number in numbers if number is not None), default=None)
            if last is not None:
                self._left[key_index] = (0, last)

    def closed(self, record: ChannelRecord) -> None:
        """Queue the deletion for a channel that is closed for good."""
        commit = record.channel.remote_commit
        if commit is not None and commit.number:
            # once its row is stored as closed
            self._journal.publish(partial(self._left.update, {record.key_index: (0, commit.number)}))

    def on_tick(self) -> None:
        """Delete one batch of one channel."""
        if not self._left:
            return
        key_index, (done, last) = next(iter(self._left.items()))
        bound = done + STEP
        for sql in DELETE_REVOCATION_LOG:
            self._journal.write(sql, key_index, bound)
        if bound > last:
            del self._left[key_index]
        else:
            self._left[key_index] = (bound, last)
