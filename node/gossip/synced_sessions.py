"""Tracks the sessions from which the graph is complete: compared in full, and with nothing lost since.

The backend numbers its requests in rounds, and begins a new round when earlier syncs no longer count.
"""

from collections.abc import Callable
from typing import NamedTuple

MAX_GROWTH = (
    100  # channels beyond twice a peer's, by which a small graph may have grown since it was compared
)


class _FinishedSync(NamedTuple):
    sync_round: int
    named: int  # channels that the peer listed


class SyncedSessions:
    """Mutable; one for each frontend."""

    def __init__(self) -> None:
        self._running: dict[int, int] = {}  # by session, the round of its full sync
        self._synced: dict[int, _FinishedSync] = {}  # the latest last
        self._verifying: dict[int, None] = {}  # sessions whose answers may not have reached the graph yet

    def begin(self, session: int, sync_round: int) -> None:
        self._running[session] = sync_round

    def finish(self, session: int, *, is_complete: bool, named: int = 0) -> None:
        """A sync or a repair has ended. `is_complete`: the peer answered all of it, and knows the graph."""
        sync_round = self._running.pop(session, 0)
        if not is_complete:
            self._synced.pop(session, None)
            return
        self._verifying[session] = None
        if sync_round:
            self._synced.pop(session, None)
            self._synced[session] = _FinishedSync(sync_round, named)

    def leave(self, session: int) -> None:
        for sessions in (self._running, self._synced, self._verifying):
            sessions.pop(session, None)

    def forget_rounds(self) -> None:
        """Another backend counts its rounds anew."""
        self._running.clear()
        self._synced.clear()

    def note_verified(self, is_pending: Callable[[int], bool]) -> None:
        self._verifying = {session: None for session in self._verifying if is_pending(session)}

    def latest_round(self, has_lost: Callable[[int], bool], channels: int) -> int:
        """The round of the latest sync that still holds; 0 if none does. `channels`: unspent ones in our graph.

        A peer whose graph was as empty as ours no longer counts once another has shown us a large one.
        """
        for session, finished in reversed(self._synced.items()):
            knows_graph = channels <= 2 * finished.named + MAX_GROWTH
            if knows_graph and session not in self._verifying and not has_lost(session):
                return finished.sync_round
        return 0
