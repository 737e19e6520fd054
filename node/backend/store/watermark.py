"""Records the database's commit position in a file, to detect an older copy at the start."""

import errno
from pathlib import Path

import msgspec

from node.backend.store.damage import GUIDE
from node.backend.store.identity import write_durably
from node.backend.store.store import CommitPosition
from node.errors import FatalError, Refused
from node.runtime.background_write import lock_of
from node.wire.ids import NodeId

FILE = "watermark"

WARNING = (
    "what this node has signed and revoked since is not in it, and a peer whose channel is closed from such an old "
    "state may take all of it. Put the newest copy back; only if there is none, start once with "
    "--accept-older-database: then no channel is closed by us before its peer has shown where it stands. "
    f"Read {GUIDE} first"
)
EMPTY = "the database is empty: check that `database` and `data_dir` are what this node last ran with. If they are, "


class WatermarkRecord(msgspec.Struct, frozen=True):
    """Written after what it names is durable, so a sound database is never behind it."""

    node_id: str
    epoch: int
    commits: int
    engine: str = ""  # of the database; releases before 0.3.0 did not note it
    # written by a standby, which may have seen only an older copy
    is_witnessed: bool = False


class Watermark:
    """A small file beside the seed."""

    def __init__(self, directory: Path, engine: str = "") -> None:
        self._path = directory / FILE
        self._engine = engine
        self._noted: WatermarkRecord | None = None

    def last_engine(self) -> str:
        """The database engine in the watermark; empty if unknown."""
        mark = self._read()
        return "" if mark is None else mark.engine

    def vouches(self, found: CommitPosition) -> bool:
        """Whether a leader has written the watermark, and the database is not behind it."""
        mark = self._read()
        return mark is not None and not mark.is_witnessed and not _is_older(found, mark)

    def check(self, found: CommitPosition) -> None:
        """Raises Refused for an older copy."""
        mark = self._read()
        if mark is not None and _is_older(found, mark):
            raise Refused(
                f"{'' if found.commits else EMPTY}"
                f"the database is an older copy: it ends with epoch {found.epoch} and transaction {found.commits}, "
                f"{self._path} knows of epoch {mark.epoch} and transaction {mark.commits}; {WARNING}"
            )

    def _read(self) -> WatermarkRecord | None:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=WatermarkRecord)
        except FileNotFoundError:
            return None
        except msgspec.MsgspecError as error:
            raise Refused(f"{self._path}: {error}; remove it if the database is surely the newest") from error

    def note(self, node_id: NodeId, position: CommitPosition) -> None:
        """Write a durable position if it is new. Raises FatalError, and the earlier one stays."""
        self._write(WatermarkRecord(node_id.hex(), position.epoch, position.commits, self._engine))

    def witness(self, node_id: NodeId, seen: CommitPosition) -> bool:
        """Raise the watermark to what a standby has read. False if `seen` is behind. Raises Refused."""
        mark = self._read()
        if mark is not None and _is_older(seen, mark):
            return False
        is_witnessed = mark is None or mark.is_witnessed
        self._write(WatermarkRecord(node_id.hex(), seen.epoch, seen.commits, self._engine, is_witnessed))
        return True

    def _write(self, mark: WatermarkRecord) -> None:
        if mark != self._noted:
            try:
                with lock_of(self._path):
                    write_durably(self._path, msgspec.json.encode(mark) + b"\n")
            except OSError as error:
                if error.errno in (
                    errno.EMFILE,
                    errno.ENFILE,
                ):  # descriptors come back; the next note has them
                    return
                remedy = "make room" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "make it writable"
                raise FatalError(
                    f"{self._path}: {error.strerror}; nothing is lost: {remedy}, then start the backend again"
                ) from error
            self._noted = mark


def _is_older(found: CommitPosition, mark: WatermarkRecord) -> bool:
    """Whether it is behind in either count: an epoch may begin without a transaction."""
    return found.epoch < mark.epoch or found.commits < mark.commits
