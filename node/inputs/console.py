"""Reports a user's error as one line on stderr and exits, without a traceback."""

import errno
import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

from node.errors import FatalError, Refused
from node.inputs.log_sink import LogSink
from node.inputs.text import printable_lines

FAILED = 1  # a restart may help
REFUSED = 2  # the user has to change something

_FILE_REMEDIES = {
    errno.EACCES: "check its owner and mode, or run as the user that owns it",
    errno.ENOSPC: "make room on the disk",
    errno.EEXIST: "a file is in the way; move it, or name another path",
}


@contextmanager
def reporting(program: str) -> Iterator[None]:
    """Around a program's entry point."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding.lower() != "utf-8":
        sys.stdout.reconfigure(errors="backslashreplace")  # a description may have any character
    try:
        yield
    except Refused as error:
        fail(program, str(error), FAILED if isinstance(error, FatalError) else REFUSED)
    except OSError as error:
        if error.filename is None and error.errno != errno.ENOSPC:
            raise  # not about a user's file, so it is our bug
        remedy = _FILE_REMEDIES.get(error.errno or 0, "check the path")
        status = FAILED if error.errno == errno.ENOSPC else REFUSED
        fail(program, f"{error.filename or 'cannot write'}: {error.strerror}; {remedy}", status)


def fail(program: str, text: str, status: int) -> NoReturn:
    LogSink(sys.stderr).write(f"{program}: {printable_lines(text)}\n")
    sys.exit(status)
