"""For tests that limit real processes, which only a user who may write to its own cgroup can."""

import os

import pytest

from lnsim.commands.bench.hosts.scaling import lacks_cgroups
from lnsim.process.cgroups import ParentCgroup


def require() -> ParentCgroup:
    if lacking := lacks_cgroups():
        pytest.skip(f"needs {lacking}")
    return ParentCgroup.find()


def groups_of(pid: int | None = None) -> list[str]:
    """The names of the processes for which this run has a group."""
    owner = pid or os.getpid()
    return sorted(
        path.name.split("-")[3] for path, each in ParentCgroup.find().groups().items() if each == owner
    )
