"""The installed version of the package, and its installation time."""

from functools import cache
from importlib.metadata import PackageNotFoundError, files, version
from pathlib import Path


@cache
def release() -> str:
    """The installed version when it was first asked for: pip may replace it while this process runs."""
    try:
        return version("lnsim")
    except PackageNotFoundError:
        return "unknown"


def installed_s() -> float:
    """When pip installed it; 0 if that is unknown."""
    try:
        record = next(each for each in files("lnsim") or () if each.name == "RECORD")
        return Path(str(record.locate())).stat().st_mtime
    except (PackageNotFoundError, StopIteration, OSError):
        return 0.0
