"""Lets the user edit a text in their editor."""

import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from node.errors import Refused
from node.inputs.files import decode_text


@contextmanager
def edited(text: str, suffix: str) -> Iterator[str]:
    """The text as it was saved. If the block raises Refused, the file is kept and the error names it."""
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    handle, name = tempfile.mkstemp(suffix, "lnnode-")
    path = Path(name)
    with os.fdopen(handle, "wb") as file:
        file.write(text.encode())
    if status := subprocess.call(f"{editor} {shlex.quote(name)}", shell=True):  # noqa: S602 - the user's own editor
        path.unlink()
        raise Refused(f"EDITOR: {editor} ended with status {status}, so nothing was changed; set another")
    try:
        yield decode_text(path.read_bytes(), name)
    except Refused as error:
        raise Refused(f"{error}. Your edits are in {path}", error_code=error.error_code) from error
    path.unlink()
