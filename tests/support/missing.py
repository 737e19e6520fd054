"""What a test does without an optional component: it is skipped for a user, and fails in CI."""

import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

PEERS = Path(__file__).parents[2] / ".peers"


def missing(reason: str) -> NoReturn:
    """`reason` says what is missing, and how to get it."""
    (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(reason)


def installed(program: str) -> str:
    """The path of a program that `make peers` installs, on the system or in .peers."""
    places = [str(PEERS / program / "bin"), os.environ["PATH"], "/usr/sbin"]
    return shutil.which(program, path=os.pathsep.join(places)) or missing(
        f"{program} is not installed; run `make peers`"
    )
