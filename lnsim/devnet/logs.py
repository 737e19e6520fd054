"""Finds and reads the logs of a kept network, whether or not it runs."""

from pathlib import Path

from lnsim.devnet.directory import NetworkDirectory
from lnsim.scenario.workloads import BACKEND, HUB
from node.errors import Refused
from node.inputs.text import printable, quoted

MAX_TAIL_BYTES = 4 << 20


def log_path(directory: NetworkDirectory, name: str) -> Path:
    """Of a process, or of a node's backend. Raises Refused."""
    paths = {path.stem: path for path in sorted(directory.logs.glob("*.log"))}
    path = paths.get(BACKEND if name == HUB else name) or paths.get(f"{name}.{BACKEND}")
    if path is None:
        raise Refused(f"there is no log of {quoted(name)}; there are: {', '.join(paths)}")
    return path


def read_lines(path: Path, start: int | None = None) -> tuple[list[str], int]:
    """The whole lines from byte `start` on, or the last ones, and where they end. Control characters are escaped."""
    with path.open("rb") as file:
        size = file.seek(0, 2)
        start = file.seek(max(0, size - MAX_TAIL_BYTES) if start is None or start > size else start)
        data = file.read(MAX_TAIL_BYTES)
    whole = data[: data.rfind(b"\n") + 1]
    return [printable(line) for line in whole.decode(errors="replace").split("\n")[:-1]], start + len(whole)
