"""Checks that this machine has what an onion service needs. Only this module imports without it."""

import shutil
from importlib.util import find_spec

from node.errors import Refused
from node.runtime.extras import pip_install

PROGRAMS = ("tor", "tor-gencert")
PACKAGE = "stem"


def require_tor(asked_by: str) -> None:
    """Raises Refused with the remedy for what is missing."""
    for program in PROGRAMS:
        if not shutil.which(program):
            raise Refused(f"{asked_by}: there is no {program} on this machine; Debian: apt-get install tor")
    if find_spec(PACKAGE) is None:
        raise Refused(f"{asked_by}: {PACKAGE} is missing; install the extra: {pip_install('tor')}")
