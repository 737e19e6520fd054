"""The static channel backups (SCB) that a frontend keeps for the node. They are encrypted with a key that it lacks.

A frontend cannot tell whether a new backup has fewer channels, as that of a leader on a restored database
may. So a backup replaces only one from the same run of a leader, and `lnnode recover` merges them all.
"""

from contextlib import suppress
from pathlib import Path

from node.errors import Refused
from node.membership.files import make_directory
from node.membership.join_protocol import EncryptedBackup
from node.runtime.private_files import write_private

DIRECTORY = "backups"  # in cluster.directory
PATTERN = "channels-*.backup"
MAX_KEPT = 32


def has_backup(directory: Path, backup_id: str) -> bool:
    return any((directory / DIRECTORY).glob(f"channels-*-{backup_id}.backup"))


def keep_backup(directory: Path, backup: EncryptedBackup) -> None:
    """The new file is durable before an old one goes. Raises Refused."""
    place = directory / DIRECTORY
    make_directory(place)
    path = place / f"channels-{backup.run}-{backup.id}.backup"
    write_private(path, backup.sealed)
    try:
        others = sorted(set(place.glob(PATTERN)) - {path}, key=lambda each: -each.stat().st_mtime)
        replaced = [each for each in others if each.name.startswith(f"channels-{backup.run}-")]
        earlier = [each for each in others if each not in replaced]
        for each in (*replaced, *earlier[MAX_KEPT - 1 :]):
            with suppress(FileNotFoundError):
                each.unlink()
    except OSError as error:
        raise Refused(f"{place}: {error.strerror}; let this user write there") from error
