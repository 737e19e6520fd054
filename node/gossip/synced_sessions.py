"""Tracks the sessions from which the graph is complete: compared in full, and with nothing lost since.

The backend numbers its requests in rounds, and begins a new round when earlier syncs no longer count.
"""

from collections.abc import Callable


class SyncedSessions:
    """Mutable; one for each frontend."""

    def __init__(self) -> None:
        self._running: dict[int, int] = {}  # by session, the round of its full sync
        self._synced: dict[int, int] = {}  # likewise, once that has finished; the latest last
        self._verifying: dict[int, None] = {}  # sessions whose answers may not have reached the graph yet

    def begin(self, session: int, sync_round: int) -> None:
        self._running[session] = sync_round

    def finish(self, session: int, *, is_complete: bool) -> None:
        """A sync or a repair has ended. `is_complete`: the peer answered all of it, and knows the graph."""
        sync_round = self._running.pop(session, 0)
        if not is_complete:
            self._synced.pop(session, None)
            return
        self._verifying[session] = None
        if sync_round:
            self._synced.pop(session, None)
            self._synced[session] = sync_round

    def leave(self, session: int) -> None:
        for sessions in (self._running, self._synced, self._verifying):
            sessions.pop(session, None)

    def forget_rounds(self) -> None:
        """Another backend counts its rounds anew."""
        self._running.clear()
        self._synced.clear()

    def note_verified(self, is_pending: Callable[[int], bool]) -> None:
        self._verifying = {session: None for session in self._verifying if is_pending(session)}

    def latest_round(self, has_lost: Callable[[int], bool]) -> int:
        """The round of the latest sync that still holds; 0 if none does."""
        for session in reversed(self._synced):
            if session not in self._verifying and not has_lost(session):
                return self._synced[session]
        return 0
