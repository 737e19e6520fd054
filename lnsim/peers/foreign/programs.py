"""Where other people's programs are: in PATH, or where an environment variable each says."""

import os
import shutil
from pathlib import Path

from node.errors import Refused

VARIABLES = {
    "bitcoind": "BITCOIND",
    "lnd": "LND",
    "lightningd": "LIGHTNINGD",
    "eclair-node.sh": "ECLAIR",
    "electrum": "ELECTRUM",
    "node": "NODE",  # Node.js, which runs LDK
}


def find(program: str) -> str | None:
    """Its path, or None where this machine lacks it."""
    named = os.environ.get(VARIABLES[program])
    return named if named and Path(named).exists() else shutil.which(named or program)


def require(program: str, asked_by: str) -> str:
    """Its path. Raises Refused with the remedy where this machine lacks it."""
    path = find(program)
    if path is None:
        variable = VARIABLES[program]
        named = f"{variable}={os.environ[variable]} is no program" if os.environ.get(variable) else ""
        raise Refused(
            f"{asked_by}: {named or f'there is no {program} in PATH'}; install it, or say where it is: {variable}=/path/to/{program}"
        )
    return path
