"""The sequence numbers that this database has sealed into static channel backups.

Each run of a backend counts on from a random jump. So a database that was rolled back never reuses the numbers
that it has lost, and still tells them from its own after it has passed them.
"""

from enum import Enum, auto

from msgspec import Struct, msgpack

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META
from node.runtime.runtime import Runtime

KEY = "backup_sequence"
MAX_RUNS = 256  # backups of earlier ones prove nothing
JUMP_BYTES = 4
HEIGHT_SHIFT = 40  # a new database begins above the numbers of earlier blocks


class BackupOrigin(Enum):
    OWN = auto()  # this database sealed it
    LOST = auto()  # it was sealed by commits that this database lacks
    UNKNOWN = auto()  # it has no number, or one from before this database's


class SealedSequences(Struct, frozen=True):
    last: int = 0
    runs: tuple[tuple[int, int], ...] = ()  # the first and last number of each, oldest first


class BackupSequence:
    def __init__(self, runtime: Runtime, journal: Journal) -> None:
        self._runtime = runtime
        self._journal = journal
        self._sealed = SealedSequences()
        self._is_new_run = True

    def load(self, store: Store) -> None:
        if (stored := store.meta(KEY)) is not None:
            self._sealed = msgpack.decode(stored, type=SealedSequences)

    def origin(self, sequence: int) -> BackupOrigin:
        runs = self._sealed.runs
        if not runs or sequence < runs[0][0]:
            return BackupOrigin.UNKNOWN
        is_own = any(first <= sequence <= last for first, last in runs)
        return BackupOrigin.OWN if is_own else BackupOrigin.LOST

    def next(self, height: int) -> int:
        """A new number. It may be sealed once this transaction is durable."""
        number, runs = self._sealed.last + 1, self._sealed.runs
        if self._is_new_run:
            jump = int.from_bytes(self._runtime.entropy(JUMP_BYTES), "big")
            number, self._is_new_run = max(number, height << HEIGHT_SHIFT) + jump, False
            runs = (*runs[1 - MAX_RUNS :], (number, number))
        self._store(SealedSequences(number, (*runs[:-1], (runs[-1][0], number))))
        return number

    def reset(self, sequence: int = 0) -> None:
        """Once a rollback is known, its backups stop being proof, or a peer could replay one after each start."""
        self._is_new_run = True
        self._store(SealedSequences(max(self._sealed.last, sequence) + (1 << HEIGHT_SHIFT)))

    def _store(self, sealed: SealedSequences) -> None:
        self._sealed = sealed
        self._journal.write(META.put, KEY, msgpack.encode(sealed))
