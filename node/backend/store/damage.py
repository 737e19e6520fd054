"""The error for a damaged database."""

import sqlite3
import struct
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from node.errors import ErrorCode, Refused

GUIDE = "docs/operate/backup-recovery.md"


def damaged(place: object, cause: object) -> Refused:
    """With the code of an internal error, since an API call that meets it may have taken effect."""
    return Refused(
        f"{place}: the database is damaged ({cause}); keep it, check the disk, and read the recovery guide, "
        f"{GUIDE}, before you restore a backup: an old state can lose funds",
        error_code=ErrorCode.INTERNAL_ERROR,
    )


@contextmanager
def loading(place: object) -> Iterator[None]:
    """Report decoding errors at startup as damage: a database does not notice damage within a value."""
    try:
        yield
    except (msgspec.DecodeError, UnicodeDecodeError, struct.error, sqlite3.DatabaseError) as error:
        raise damaged(place, f"what is stored cannot be read: {error}") from error
