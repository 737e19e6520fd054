"""Replaces another program's configuration file atomically, after that program has validated it."""

import os
from collections.abc import Callable
from pathlib import Path

from node.errors import Refused


def read_text(path: Path) -> str:
    """Empty for a file that is not there. Raises Refused."""
    try:
        return path.read_text(errors="replace")
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; let this user read it") from error


def replace_checked(path: Path, text: str, check: Callable[[Path], object] = lambda _: None) -> None:
    """`check` gets the draft, and raises Refused to keep the old file. Raises Refused."""
    draft = path.with_name(f".{path.name}.new")
    try:
        try:
            with draft.open("w", encoding="utf-8") as file:
                os.fchmod(file.fileno(), 0o644)
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            check(draft)
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; make room, or let this user write there") from error
