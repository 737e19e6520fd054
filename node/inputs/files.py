"""Reads text files in UTF-8 or UTF-16, with or without a BOM, and with any line ending."""

import codecs
from pathlib import Path

from node.errors import Invalid

MAX_TEXT_BYTES = 1 << 20


def read_text(
    path: Path, remedy: str = "name a file that can be read", max_bytes: int = MAX_TEXT_BYTES
) -> str:
    """The text, with LF line endings. Raises Invalid, beginning with the path; `remedy` is for a missing file."""
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        raise Invalid(f"{path}: {error.strerror}; {remedy}") from error
    if len(data) > max_bytes:
        raise Invalid(f"{path}: larger than {max_bytes} bytes, the limit for a text file")
    return decode_text(data, str(path))


def read_secret(path: Path, remedy: str = "name a file that can be read") -> str:
    """A token, seed or key, without the whitespace around it. Raises Invalid."""
    return read_text(path, remedy).strip()


def decode_text(data: bytes, source: str) -> str:
    """Raises Invalid, which shows nothing of `data`: it may be a secret."""
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # as PowerShell's `>` writes
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise Invalid(f"{source}, line {line}: is not UTF-8 text; save the file as UTF-8") from None
    if "\0" in text:
        raise Invalid(f"{source}: is not UTF-8 text; save the file as UTF-8")
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
