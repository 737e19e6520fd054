"""A Polar network, from its export (the zip file, or export.json) or from its directory."""

import json
import zipfile
import zlib
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from lnsim.commands.importer.running import ImportedRunningNodes
from lnsim.commands.importer.sim_ln import SimLnActivity, Whole
from lnsim.scenario.model import NodeSpec
from node.errors import Refused
from node.inputs.text import quoted

EXPORT, NETWORKS = "export.json", "networks.json"
MAX_JSON_BYTES = 16 << 20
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


def is_network(path: Path) -> bool:
    """For a directory or a zip file."""
    is_listed = (path / "volumes").is_dir() and (path.resolve().parent / NETWORKS).is_file()
    return (path.suffix == ".zip" and path.is_file()) or is_listed or (path / EXPORT).is_file()


def read(path: Path) -> ImportedRunningNodes:
    """Of a path that `is_network`. Raises Refused."""
    path = path.resolve()
    try:
        if path.is_file():
            with zipfile.ZipFile(path) as zipped, zipped.open(EXPORT) as file:
                return of_export(json.loads(file.read(MAX_JSON_BYTES)), path)
        if (path.parent / NETWORKS).is_file():  # it has today's ports, and an export those of its day
            for network in json.loads((path.parent / NETWORKS).read_bytes())["networks"]:
                if str(network["id"]) == path.name:
                    return of_export({"network": network}, path)
        return of_export(json.loads((path / EXPORT).read_bytes()), path)
    except (OSError, KeyError, TypeError, ValueError, RuntimeError, zipfile.BadZipFile, zlib.error) as error:
        raise Refused(f"is not a Polar network ({quoted(str(error))}); export the network again") from error


def of_export(raw: Any, root: Path) -> ImportedRunningNodes:
    """`root` holds the network's `volumes`. Raises Refused."""
    try:
        network = msgspec.convert(raw["network"], _PolarNetwork)
    except msgspec.ValidationError as error:
        raise Refused(f"network: {error}; export the network again") from error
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
    has_copy = found and (root.is_file() or (root / "volumes").is_dir())
    return str(root / "volumes" / within) if has_copy else exported
