"""The directory of a kept network: its versioned files, its lock and its snapshots.

network.json   version, ports and passwords, which no restore changes
state/         all that a snapshot holds: plan.json, chain/ and nodes/NAME/
snapshots/     for each, a copy of the two above
"""

import fcntl
import os
import re
import shutil
import stat
from contextlib import suppress
from pathlib import Path
from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta, Struct

from lnsim.chain.fee_market import MarketFeerates
from lnsim.process.fork_server import ForkServer
from lnsim.scenario.model import Topology
from lnsim.scenario.workloads import HUB
from node.errors import Invalid, Refused
from node.inputs.files import read_text
from node.inputs.json_files import parse_json
from node.inputs.text import quoted
from node.runtime.files import raise_file_limit
from node.runtime.private_files import write_private

T = TypeVar("T")

VERSION = 1
MANIFEST, PLAN, RUNNING, LOCK = "network.json", "plan.json", "running.json", "lock"
MAX_FILE_BYTES = 64 << 20
RUN_KIND = "net"  # of its run directory, which has the sockets
MARKER = "LNSIM_STARTED_FOR"  # in the environment of each of its processes: the directory
SNAPSHOT_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
REPLACEMENT = ".new-"  # before the name of a snapshot that is complete, and not yet in its place
PRELOADED = ("lnsim.devnet.programs",)
PRELOADED_FOR_LND = ("lndapi.cli", "lndapi.rpc")


class Manifest(Struct, forbid_unknown_fields=True):
    version: int = VERSION
    ports: dict[str, Annotated[int, Meta(ge=1_024, le=65_535)]] = {}  # by NODE.PURPOSE
    passwords: dict[str, Annotated[str, Meta(min_length=1)]] = {}
    mine_every_s: Annotated[float, Meta(gt=0)] | None = None
    originals: list[str] = []  # the directories of which this one is a copy, or a copy's copy


class Plan(Struct, forbid_unknown_fields=True):
    """The nodes of a network. The channels of `topology` are those of the first start."""

    topology: Topology
    unnumbered: list[str] = []  # groups of one whose node has the group's name
    lnd_apis: list[str] = []  # our nodes with `lnd-api` in front
    seed: int = 0
    is_built: bool = False
    node_ids: dict[str, str] = {}
    runes: dict[str, str] = {}  # of Core Lightning nodes
    clock_offset_s: float = 0.0
    source: Topology | None = None  # as the file of the first start gave it
    fees_after_spike: MarketFeerates | None = None  # while a job has raised them

    def serve_lnd_api_of_hub(self, *, is_served: bool) -> None:
        """Each start chooses that anew."""
        self.lnd_apis = [name for name in self.lnd_apis if name != HUB] + [HUB] * is_served


class Running(Struct, frozen=True):
    """Written by the process that runs the network."""

    pid: int
    socket: str
    sessions: list[int]  # of the processes that it has started


class _Versioned(Struct):
    version: int


class NetworkDirectory:
    """A network's directory, or a snapshot's."""

    def __init__(self, path: Path) -> None:
        self.path = path.expanduser().resolve()
        self.state, self.logs = self.path / "state", self.path / "logs"
        self.snapshots = self.path / "snapshots"
        self._lock: int | None = None

    @property
    def has_network(self) -> bool:
        return (self.path / MANIFEST).is_file()

    def node(self, name: str) -> Path:
        return self.state / "nodes" / name

    def fork_server(self, *, with_lnd_api: bool) -> ForkServer:
        raise_file_limit()  # for the ports and sockets of each node, here and in its process
        return ForkServer([*PRELOADED, *PRELOADED_FOR_LND * with_lnd_api], {MARKER: str(self.path)})

    def lock(self) -> None:
        """Take the directory, which is created if need be. Raises Refused."""
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise Refused(
                f"--dir {self.path}: {error.strerror}; name a directory that you can write"
            ) from error
        if not os.access(self.path, os.R_OK | os.W_OK | os.X_OK):
            raise Refused(f"--dir {self.path}: Permission denied; name a directory that you can write")
        if self.has_network:
            self.read_manifest()
        elif {path.name for path in self.path.iterdir()} - {LOCK, f"{MANIFEST}.new"}:
            raise Refused(f"--dir {self.path}: has other files and no network; name a new or empty directory")
        if not self._flock(fcntl.LOCK_EX):
            running = self.read_running()
            raise Refused(
                f"{self.path}: is running already (pid {running.pid}); stop it with `lnsim net down`"
                if running
                else f"{self.path}: is in use by another start, or by a copy or a test with its real nodes; wait for that"
            )
        self._finish_restore()
        self._finish_save()

    def lock_shared(self) -> bool:
        """Keep the network from being started. False if it is running."""
        return self._flock(fcntl.LOCK_SH)

    def unlock(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _flock(self, kind: int) -> bool:
        self._lock = os.open(self.path / LOCK, os.O_RDONLY | os.O_CREAT, 0o600)
        try:
            fcntl.flock(self._lock, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            self.unlock()
        return self._lock is not None

    def read_manifest(self) -> Manifest:
        """Raises Refused."""
        if not self.has_network:
            raise Refused(f"{self.path}: has no network; `lnsim up --dir {self.path}` makes one")
        if (version := _read(self.path / MANIFEST, _Versioned).version) != VERSION:
            raise Refused(
                f"{self.path / MANIFEST}: has version {version}, and this lnsim reads {VERSION}; upgrade lnsim"
            )
        return _read(self.path / MANIFEST, Manifest)

    def read_plan(self) -> Plan | None:
        """None if the first start ended before it was written. Raises Refused."""
        return _read(self.state / PLAN, Plan) if (self.state / PLAN).exists() else None

    def read_running(self) -> Running | None:
        """It outlasts a kill."""
        with suppress(Refused):
            return _read(self.path / RUNNING, Running)
        return None

    def write(self, record: Manifest | Plan | Running) -> None:
        path = {Manifest: self.path / MANIFEST, Plan: self.state / PLAN, Running: self.path / RUNNING}
        text = msgspec.json.format(msgspec.json.encode(record)) + b"\n"
        path[type(record)].parent.mkdir(mode=0o700, exist_ok=True)
        write_private(path[type(record)], text)

    # Snapshots. No process may write meanwhile.

    def snapshot_names(self) -> list[str]:
        manifests = self.snapshots.glob(f"*/{MANIFEST}")
        names = {path.parent.name.removeprefix(REPLACEMENT) for path in manifests}
        return sorted(filter(SNAPSHOT_NAME.fullmatch, names))

    def snapshot(self, name: str) -> "NetworkDirectory":
        """Raises Refused if there is none of this name, or if this release cannot read it."""
        self._check_exists(name)
        snapshot = NetworkDirectory(self.snapshots / name)
        snapshot.read_manifest()
        if snapshot.read_plan() is None:
            raise Refused(f"{snapshot.path}: lacks state/{PLAN}; delete this snapshot")
        return snapshot

    def check_new_snapshot(self, name: str, *, replace: bool) -> None:
        if not SNAPSHOT_NAME.fullmatch(name):
            raise Invalid(f"snapshot {quoted(name)}: use up to 64 letters, digits, _, . and -")
        if name in self.snapshot_names() and not replace:
            raise Refused(f"snapshot {name}: exists; choose another name, or add --replace")

    def save_snapshot(self, name: str) -> None:
        """A kill at any point leaves the old snapshot or the new one."""
        self._finish_save()
        draft = self.snapshots / ".draft"
        shutil.rmtree(draft, ignore_errors=True)
        copy_files(self.state, draft / self.state.name)
        shutil.copy(self.path / MANIFEST, draft)
        draft.rename(self.snapshots / f"{REPLACEMENT}{name}")
        self._finish_save()

    def _finish_save(self) -> None:
        for new in list(self.snapshots.glob(f"{REPLACEMENT}*")):
            _replace(new.with_name(new.name.removeprefix(REPLACEMENT)), new)

    def delete_snapshot(self, name: str) -> None:
        """Raises Refused."""
        self._check_exists(name)
        _discard(self.snapshots / name)

    def _check_exists(self, name: str) -> None:
        if name not in (names := self.snapshot_names()):
            raise Refused(f"there is no snapshot {quoted(name)}; there are: {', '.join(names) or 'none'}")

    def restore(self, snapshot: "NetworkDirectory") -> None:
        """A kill at any point leaves the old state or the new one."""
        draft = self.path / ".draft"
        shutil.rmtree(draft, ignore_errors=True)
        copy_files(snapshot.state, draft)
        draft.rename(self.path / ".restored")
        self._finish_restore()

    def _finish_restore(self) -> None:
        if (restored := self.path / ".restored").exists():
            _replace(self.state, restored)


def as_stored(topology: Topology) -> Topology:
    """Equal to what is read back: JSON has no tuples for the settings within."""
    return msgspec.json.decode(msgspec.json.encode(topology), type=Topology)


def copy_files(source: Path, target: Path) -> None:
    """Without sockets, and without LND's own logs."""

    def ignored(directory: str, names: list[str]) -> list[str]:
        sockets = [name for name in names if stat.S_ISSOCK(Path(directory, name).lstat().st_mode)]
        return [*sockets, *["logs"] * ("tls.cert" in names)]

    shutil.copytree(source, target, symlinks=True, ignore=ignored)


def _replace(path: Path, new: Path) -> None:
    if path.exists():
        _discard(path)
    new.rename(path)


def _discard(path: Path) -> None:
    """Renamed first, so that no half-deleted directory keeps its name."""
    trash = path.with_name(".trash")
    shutil.rmtree(trash, ignore_errors=True)
    shutil.rmtree(path.rename(trash))


def _read(path: Path, kind: type[T]) -> T:
    """People edit these files, to change a port."""
    text = read_text(path, "restore a snapshot", MAX_FILE_BYTES)
    try:
        return msgspec.convert(parse_json(text.encode(), str(path)), kind)
    except msgspec.ValidationError as error:
        raise Refused(f"{path}: {error}; repair it, or take the copy from a snapshot") from error
