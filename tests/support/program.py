"""A node's program: today's, or that of an earlier release, which the project's history has, loaded beside it."""

import io
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from importlib import invalidate_caches
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest

from node.moved import OldPaths

PROJECT = Path(__file__).parents[2]
# What is needed of it, and where that lies; kept with each release, since things move.
PARTS = {
    "Backend": "node.backend.backend",
    "SqliteStore": "node.backend.store.sqlite_store",
    "Bitcoind": "node.backend.chain.bitcoind.client:BitcoindClient",
    "BitcoindRpc": "node.backend.chain.bitcoind.rpc",
    "Frontend": "node.frontend.frontend",
    "BackendConfig": "node.config.model",
    "BitcoindConfig": "node.config.model",
    "ChannelConfig": "node.config.model",
    "FrontendConfig": "node.config.model",
    "Refused": "node.errors",
}


def program(parts: Mapping[str, str] = PARTS) -> SimpleNamespace:
    """Of whatever `node` is at this moment."""
    places = {name: place if ":" in place else f"{place}:{name}" for name, place in parts.items()}
    return SimpleNamespace(**{name: resolve_name(place) for name, place in places.items()})


@cache
def earlier(commit: str, parts: tuple[tuple[str, str], ...]) -> SimpleNamespace:
    with tempfile.TemporaryDirectory() as directory:
        unpack(commit, directory)
        with _first(directory):
            return program(dict(parts))


def lnnode_of(commit: str, version: str, directory: Path) -> tuple[str, ...]:
    """The command line of an earlier release's `lnnode`."""
    unpack(commit, directory)
    (directory / f"lnsim-{version}.dist-info").mkdir()
    (directory / f"lnsim-{version}.dist-info" / "METADATA").write_text(f"Name: lnsim\nVersion: {version}\n")
    return (
        sys.executable,
        "-c",
        f"import sys; sys.path.insert(0, {str(directory)!r}); import node.cli; node.cli.main()",
    )


def unpack(commit: str, directory) -> None:
    """Skips where the history was left behind."""
    packed = subprocess.run(["git", "archive", commit, "node"], cwd=PROJECT, capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"the project's history lacks {commit}; in a shallow clone: git fetch --unshallow")
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12 has an older Python
        archive.extractall(directory)


@contextmanager
def _first(directory: str) -> Iterator[None]:
    """`node` is the one in this directory. What was imported keeps the modules that it knows."""
    todays, finders = _forget(), sys.meta_path[:]
    sys.meta_path.remove(OldPaths)  # there, the old paths are the real ones
    sys.path.insert(0, directory)
    invalidate_caches()
    try:
        yield
    finally:
        sys.path.remove(directory)
        sys.meta_path[:] = finders
        _forget()
        sys.modules.update(todays)


def _forget() -> dict[str, object]:
    names = [name for name in sys.modules if name.partition(".")[0] == "node"]
    return {name: sys.modules.pop(name) for name in names}
