"""Reads a user's file within limits, and tells by its first bytes what it holds. Its name does not matter."""

import codecs
import gzip
import json
import lzma
import re
import zlib
from collections.abc import Generator, Iterable
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Literal, NamedTuple

from node.errors import Refused
from node.inputs.files import MAX_TEXT_BYTES

MAX_JSON_BYTES = 256 << 20  # the public graph as describegraph prints it has about 60 MB
CHUNK_BYTES = 1 << 20

_ZIP, _XZ, _GZIP = (b"PK\x03\x04", b"PK\x05\x06"), b"\xfd7zXZ\x00", b"\x1f\x8b"
_JSON = re.compile(r"\s*([{\[]|//|/\*)")  # with a comment it is invalid, and the JSON parser says why


class FileContent(NamedTuple):
    kind: Literal["zip", "json", "text"]
    data: bytearray  # UTF-8 without a byte order mark; empty for a zip file


def read_content(path: Path, remedy: str, max_text_bytes: int = MAX_TEXT_BYTES) -> FileContent:
    """Reads once, so `path` may be a pipe, and unpacks xz and gzip. `remedy` is for a missing file. Raises Refused."""
    with closing(_chunks(path, remedy)) as chunks:
        head = next(chunks, b"")
        if head.startswith(_ZIP):
            return FileContent("zip", bytearray())
        encoding = json.detect_encoding(head)  # PowerShell redirects output as UTF-16
        if _JSON.match(head.decode(encoding, "replace")):
            return FileContent("json", _as_utf8(chain([head], chunks), encoding, path, MAX_JSON_BYTES))
        return FileContent("text", _as_utf8(chain([head], chunks), encoding, path, max_text_bytes))


def _chunks(path: Path, remedy: str) -> Generator[bytes]:
    try:
        with path.open("rb") as file:
            magic = file.peek(len(_XZ))
            unpack = lzma.open if magic.startswith(_XZ) else gzip.open if magic.startswith(_GZIP) else None
            with unpack(file) if unpack else file as stream:
                while chunk := stream.read(CHUNK_BYTES):
                    yield chunk
    except (EOFError, MemoryError, lzma.LZMAError, gzip.BadGzipFile, zlib.error) as error:
        raise Refused(f"{path}: is compressed, and damaged or truncated; copy the file again") from error
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; {remedy}") from error


def _as_utf8(chunks: Iterable[bytes], encoding: str, path: Path, max_bytes: int) -> bytearray:
    decoder, data = codecs.getincrementaldecoder(encoding)(), bytearray()
    for chunk in chain(chunks, [b""]):
        try:
            data += decoder.decode(chunk, final=not chunk).encode()
        except UnicodeDecodeError as error:
            line = data.count(b"\n") + error.object.count(b"\n", 0, error.start) + 1
            raise Refused(f"{path}, line {line}: is not UTF-8 text; save the file as UTF-8") from None
        if len(data) > max_bytes:
            raise Refused(
                f"{path}: is larger than {max_bytes >> 20} MiB, which is the limit; use a smaller file"
            )
    return data
