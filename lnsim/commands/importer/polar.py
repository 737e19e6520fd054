"""A Polar network, from its export (the zip file, or export.json) or from its directory."""

from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from lnsim.commands.importer.running import ImportedRunningNodes
from lnsim.commands.importer.sim_ln import SimLnActivity, Whole
from lnsim.scenario.archives import MAX_READ_BYTES, open_zip, read_member
from lnsim.scenario.model import NodeSpec
from node.errors import Refused
from node.inputs.files import decode_text, read_text
from node.inputs.json_files import parse_json
from node.inputs.text import quoted

EXPORT, NETWORKS = "export.json", "networks.json"
HOST = "127.0.0.1"  # Polar publishes each container's ports
ECLAIR_PASSWORD = "eclairpw"  # noqa: S105 - the same in every Polar network
# By Polar's name of an implementation: ours, and our field for each of its paths.
KINDS = {
    "LND": ("lnd", {"cert": "tlsCert", "macaroon": "adminMacaroon"}),
    "litd": ("lnd", {"cert": "tlsCert", "macaroon": "adminMacaroon"}),
    "c-lightning": (
        "cln",
        {"ca_cert": "tlsCert", "client_cert": "tlsClientCert", "client_key": "tlsClientKey"},
    ),
}


class _PolarNode(Struct):
    name: str
    implementation: str
    ports: dict[str, int | None] = {}
    paths: dict[str, str | None] = {}


class _PolarNodes(Struct):
    lightning: list[_PolarNode]


class _PolarActivity(Struct, rename="camel"):
    source: str
    destination: str
    interval_secs: Whole
    amount_msat: Whole


class _PolarSimulation(Struct):
    activity: list[_PolarActivity] = []


class _PolarNetwork(Struct):
    nodes: _PolarNodes
    simulation: _PolarSimulation | None = None


class _PolarExport(Struct):
    network: _PolarNetwork


def is_directory(path: Path) -> bool:
    """Whether it is a network's own directory, or an unpacked export."""
    is_listed = (path / "volumes").is_dir() and (path.resolve().parent / NETWORKS).is_file()
    return is_listed or (path / EXPORT).is_file()


def read(path: Path) -> ImportedRunningNodes:
    """Of a zip file, or a path that `is_directory`. Raises Refused."""
    try:
        raw, root = read_export(path)
    except Refused as error:
        raise Refused(f"{path}: is not a Polar network: {error}; export the network again") from error
    try:
        return of_export(raw, root)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error


def read_export(path: Path) -> tuple[Any, Path]:
    """What export.json holds, and the place of the network's `volumes`. Raises Refused."""
    path = path.resolve()
    if not path.is_dir():
        with open_zip(path) as archive:
            # An export that was unpacked and packed again lies in a folder.
            names = (name for name in archive.namelist() if name.rpartition("/")[2] == EXPORT)
            name = min(names, key=len, default=EXPORT)
            text = decode_text(read_member(archive, name), EXPORT)
        return parse_json(text.encode(), EXPORT), (path / name).parent
    if (path.parent / NETWORKS).is_file():  # it has today's ports, and an export those of its day
        match _read_json(path.parent / NETWORKS):
            case {"networks": [*networks]}:
                for network in networks:
                    if isinstance(network, dict) and str(network.get("id")) == path.name:
                        return {"network": network}, path
    return _read_json(path / EXPORT), path


def _read_json(file: Path) -> Any:
    return parse_json(read_text(file, "name the network's directory", MAX_READ_BYTES).encode(), str(file))


def of_export(raw: Any, root: Path) -> ImportedRunningNodes:
    """`root` holds the network's `volumes`. Raises Refused."""
    try:
        network = msgspec.convert(raw, _PolarExport).network
    except msgspec.ValidationError as error:
        raise Refused(f"{error}; export the network again") from error
    specs = [(node, _spec(node, root)) for node in network.nodes.lightning]
    notes = [
        f"Left out: {quoted(node.name)} ({quoted(node.implementation)}), which has no API that lnsim can use."
        for node, spec in specs
        if spec is None
    ]
    declared = network.simulation.activity if network.simulation else []
    activity = [
        SimLnActivity(each.source, each.destination, each.interval_secs, each.amount_msat)
        for each in declared
    ]
    return ImportedRunningNodes([(node.name, spec) for node, spec in specs if spec], activity, notes)


def _spec(node: _PolarNode, root: Path) -> NodeSpec | None:
    if node.implementation == "eclair" and node.ports.get("rest"):
        return NodeSpec(
            implementation="eclair", address=f"http://{HOST}:{node.ports['rest']}", password=ECLAIR_PASSWORD
        )
    implementation, keys = KINDS.get(node.implementation, ("", {}))
    if not (implementation and node.ports.get("grpc") and all(map(node.paths.get, keys.values()))):
        return None
    files = {field: _located(node.paths[key] or "", root) for field, key in keys.items()}
    return NodeSpec(implementation=implementation, address=f"{HOST}:{node.ports['grpc']}", **files)


def _located(exported: str, root: Path) -> str:
    """Paths are those of the exporting machine. The export's own copy is used, unless export.json stands alone."""
    _, found, within = exported.replace("\\", "/").rpartition("/volumes/")
    has_copy = found and (not root.is_dir() or (root / "volumes").is_dir())  # no directory: in a zip file
    return str(root / "volumes" / within) if has_copy else exported
