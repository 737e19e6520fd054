"""The real programs, found as the simulator finds them, and our own."""

import re
import subprocess
import sys
from pathlib import Path

from lnsim.peers.foreign.driver import VARIABLES, find

__all__ = ["VARIABLES", "bitcoind_version", "find", "ours"]


def bitcoind_version() -> int:
    """Of the real one; 0 where there is none."""
    if (path := find("bitcoind")) is None:
        return 0
    # else it rewrites settings.json in the user's data directory, and fails where two do so at once
    said = subprocess.run(
        [path, "-nosettings", "--version"], capture_output=True, text=True, check=True
    ).stdout
    return int(re.search(r" v(\d+)", said)[1])


def ours(program: str) -> str:
    """A command of this project, from the environment that runs the tests."""
    return str(Path(sys.executable).with_name(program))
