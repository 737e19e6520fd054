"""Reads single files from a zip file, such as a Polar export, in bounded memory."""

import io
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from node.errors import Refused
from node.inputs.text import quoted

MAX_READ_BYTES = 16 << 20  # of the list of its files, and of any one that is unpacked


class _BoundedFile(io.FileIO):
    """`zipfile` has no limit of its own on the list of files, which it reads in one call."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > MAX_READ_BYTES:
            raise Refused(f"its list of files is larger than {MAX_READ_BYTES >> 20} MiB, which is the limit")
        return super().read(size)


@contextmanager
def open_zip(path: Path) -> Iterator[zipfile.ZipFile]:
    """Raises Refused, without the path, also for damage that is found while reading."""
    try:
        with _BoundedFile(path) as file, zipfile.ZipFile(file) as archive:
            yield archive
    except OSError as error:
        raise Refused(error.strerror or "the zip file cannot be read") from error
    except (ValueError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error) as error:
        raise Refused(f"the zip file is damaged or encrypted: {quoted(str(error))}") from error


def read_member(archive: zipfile.ZipFile, name: str, max_bytes: int = MAX_READ_BYTES) -> bytes:
    """Raises Refused."""
    try:
        member = archive.getinfo(name)
    except KeyError:
        raise Refused(f"the zip file has no {quoted(name)}") from None
    if member.file_size > max_bytes:
        raise Refused(f"{quoted(name)} unpacks to {member.file_size:,} bytes, and the limit is {max_bytes:,}")
    if member.compress_type not in (
        zipfile.ZIP_STORED,
        zipfile.ZIP_DEFLATED,
    ):  # others unpack without a bound
        raise Refused(f"{quoted(name)} is compressed by another method than deflate")
    with archive.open(member) as file:
        return file.read(member.file_size)
