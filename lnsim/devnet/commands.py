"""The commands of a running network, as `lnsim net` and the web page send them, and a client for its socket."""

import socket
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from lnsim.devnet.directory import RUN_KIND, NetworkDirectory
from lnsim.process.run_directory import live_run_directories
from node.errors import Refused

MAX_BLOCKS = 10_000
MAX_REQUEST_BYTES = 1 << 20

SatPerVbyte = Annotated[float, Meta(ge=1, le=10_000)]


class NotRunning(Refused):
    """No process runs this network."""


class _Command(Struct, frozen=True, forbid_unknown_fields=True, tag_field="command", tag=str.lower):
    """Amounts are text, such as 50k."""


class Status(_Command, frozen=True):
    after: int = 0  # the number of the last event that the caller has


class Mine(_Command, frozen=True):
    blocks: Annotated[int, Meta(ge=1, le=MAX_BLOCKS)] = 1


class Automine(_Command, frozen=True):
    every: str  # a duration, or off


class Fund(_Command, frozen=True):
    target: str  # a node or an address
    amount: str
    mine: bool = True


class Feerate(_Command, frozen=True):
    sat_per_vbyte: SatPerVbyte
    min_sat_per_vbyte: SatPerVbyte = 1.0  # of what blocks take


class Add(_Command, frozen=True):
    name: str
    implementation: Literal["ours", "lnd", "cln", "eclair"] = "ours"
    lnd_api: bool = False


class Open(_Command, frozen=True):
    node: str
    peer: str
    amount: str
    push: str = "0"
    private: bool = False
    mine: bool = True


class Close(_Command, frozen=True):
    node: str
    channel: str  # the peer's name, or the beginning of a channel id
    force: bool = False
    mine: bool = True


class Invoice(_Command, frozen=True):
    node: str
    amount: str
    description: str = ""


class Pay(_Command, frozen=True):
    node: str
    target: str  # a node or a BOLT 11 invoice
    amount: str = ""


class Stop(_Command, frozen=True):
    name: str  # a process or a node
    kill: bool = False


class Start(_Command, frozen=True):
    name: str


class Logs(_Command, frozen=True):
    name: str


class Connection(_Command, frozen=True):
    name: str


class Cli(_Command, frozen=True):
    """Runs one of a node's own command line programs, without a shell."""

    name: str
    line: str


class Save(_Command, frozen=True):
    name: str
    replace: bool = False


class Restore(_Command, frozen=True):
    name: str


class Delete(_Command, frozen=True):
    name: str


class Run(_Command, frozen=True):
    line: str = ""  # a workload's kind, and its FIELD=VALUE
    file: str = ""  # or a scenario file
    duration: str = ""
    wait: bool = False
    directory: str = ""  # of the caller, for relative paths


class Cancel(_Command, frozen=True):
    job: int


class Down(_Command, frozen=True):
    pass


Command = (
    Status
    | Mine
    | Automine
    | Fund
    | Feerate
    | Add
    | Open
    | Close
    | Invoice
    | Pay
    | Stop
    | Start
    | Logs
    | Connection
    | Cli
    | Save
    | Restore
    | Delete
    | Run
    | Cancel
    | Down
)


def locate(path: Path | None) -> NetworkDirectory:
    """The network of --dir, or else the only one that this user runs. Raises Refused."""
    if path is not None:
        (directory := NetworkDirectory(path)).read_manifest()
        return directory
    links = (
        place / "network" for place in live_run_directories(RUN_KIND) if (place / "control.sock").exists()
    )
    directories = [NetworkDirectory(link) for link in links]
    if not directories:
        raise NotRunning("no network is running; start one with `lnsim up`, or name it with --dir")
    if len(directories) > 1:
        paths = ", ".join(str(directory.path) for directory in directories)
        raise Refused(f"several networks are running; choose one with --dir: {paths}")
    return directories[0]


def send(directory: NetworkDirectory, command: Command) -> Any:
    """The command's result. Raises Refused."""
    running = directory.read_running()
    with socket.socket(socket.AF_UNIX) as connection:
        # The file of a copied directory names the original's socket.
        is_own = running is not None and Path(running.socket).with_name("network").resolve() == directory.path
        if running is None or not is_own or connection.connect_ex(running.socket):
            raise NotRunning(
                f"{directory.path}: is not running; start it with `lnsim up --dir {directory.path}`"
            )
        with suppress(OSError, msgspec.DecodeError), connection.makefile("rb") as lines:
            connection.sendall(msgspec.json.encode(command) + b"\n")
            answer = msgspec.json.decode(lines.readline())
            if "error" in answer:
                raise Refused(answer["error"])
            return answer["result"]
    raise Refused("the network stopped before it answered")
