"""Keeps a copy of a network from its original: it has the same keys, and its old states would force close every channel."""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from lnsim.devnet.directory import Manifest, NetworkDirectory, Plan
from lnsim.scenario.model import OURS
from node.config.addresses import kind_of
from node.errors import Refused
from node.inputs.yaml_files import read_yaml

PEER_ADDRESSES = "addresses.json"  # in the run directory


class PeerAddresses(Struct, frozen=True):
    """Where our nodes may dial by themselves. What they have stored may be the original's."""

    by_node_id: dict[str, str]
    is_copy: bool

    def instead_of(self, node_id: str, stored: list[str]) -> list[str]:
        if node_id not in self.by_node_id:  # an application's node has its channels with the original
            return [] if self.is_copy else stored
        own = self.by_node_id[node_id]
        return list(dict.fromkeys(each if kind_of(each) == "onion" else own for each in stored))


def read_peer_addresses(run_directory: Path) -> PeerAddresses:
    return msgspec.json.decode((run_directory / PEER_ADDRESSES).read_bytes(), type=PeerAddresses)


def detach(directory: NetworkDirectory, manifest: Manifest, say: Callable[[str, str], None]) -> None:
    """At a copy's first start, drop the ports that it shares with its original. A moved directory keeps its ports."""
    with suppress(Refused, KeyError):  # it has never run, or nothing is left where it did
        config = read_yaml(directory.path / "config/backend.yaml")
        original = NetworkDirectory(Path(config.get("backend", config)["data_dir"], "../../.."))
        theirs = original.read_manifest()
        if original.path != directory.path and theirs.passwords["chain"] == manifest.passwords["chain"]:
            manifest.ports = {
                key: port for key, port in manifest.ports.items() if port not in theirs.ports.values()
            }
            manifest.originals = sorted({*manifest.originals, str(original.path)})
            say("info", f"this is a copy of {original.path}, so it gets ports of its own")
    manifest.originals = [path for path in manifest.originals if path != str(directory.path)]
    directory.write(manifest)


def keep_originals_stopped(manifest: Manifest, plan: Plan, held: ExitStack) -> None:
    """A real node cannot be kept from dialling its old peers. Raises Refused."""
    if all(spec.implementation == OURS for spec in plan.topology.peers.values()):
        return
    for original in (NetworkDirectory(Path(path)) for path in manifest.originals):
        held.callback(original.unlock)
        if original.has_network and not original.lock_shared():
            raise Refused(
                "this copy's real nodes would dial the running network that it was taken of; "
                f"stop that with `lnsim net down --dir {original.path}`"
            )
