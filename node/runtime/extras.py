"""Tells the user how to install a package extra that a command needs."""

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from node.errors import Refused

EXTRA_OF = {
    "boto3": "aws",
    "botocore": "aws",
    "multiprocess": "sim",
    "pbk": "sim",
    "plotly": "sim",
    "psutil": "sim",
    "psycopg": "postgres",
    "ray": "ray",
    "stem": "tor",
}


def install_line(error: ModuleNotFoundError) -> str:
    """The pip command for a missing extra. Re-raises the error if no extra has the module, since that is our bug."""
    module = (error.name or "").partition(".")[0]
    if module not in EXTRA_OF:
        raise error
    return f"{module} is missing; run: {pip_install(EXTRA_OF[module])}"


def pip_install(extra: str) -> str:
    return f"{pip_command()} install 'lnsim[{extra}]'"


def pip_command() -> str:
    """The pip of this installation. A bare `pip` is usually the system's, which would look for lnsim in a registry."""
    return f"{shlex.quote(sys.executable)} -m pip"


@contextmanager
def needing_extras() -> Iterator[None]:
    """Raises Refused with the install line, in place of a failed import."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise Refused(install_line(error)) from error
