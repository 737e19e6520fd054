"""The directory of a kept network, and the files that one is built from. No process is started."""

import json
import shutil
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from kept_network import polar_export

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.storage import ChainStorage
from lnsim.commands.importer.topologies import read_plan, with_installed_programs
from lnsim.devnet import copies
from lnsim.devnet.directory import Manifest, NetworkDirectory
from lnsim.devnet.nodes import check_plan
from lnsim.devnet.port_book import PortBook
from node.errors import Refused

SAMPLE = Path(__file__).with_name("version1")  # never regenerated


@pytest.fixture
def directory(tmp_path):
    return NetworkDirectory(Path(shutil.copytree(SAMPLE, tmp_path / "net")))


def test_a_directory_of_version_1_is_read(directory):
    manifest, plan = directory.read_manifest(), directory.read_plan()
    assert (manifest.ports["hub.api"], manifest.mine_every_s) == (23_139, 30)
    assert (list(plan.node_ids), plan.is_built, plan.topology.peers["alice"].implementation) == (
        ["hub", "alice", "bob"],
        True,
        "lnd",
    )
    with (
        closing(EmbeddedBitcoind(lambda: 1_800_000_000.0, blocks=0)) as node,
        closing(ChainStorage(directory.state / "chain", node)) as storage,
    ):
        storage.open(0)
        assert (node.chain.height, len(node.chain.mempool.entries), sorted(node.wallets.loaded)) == (
            101,
            1,
            ["", "bob"],
        )


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"version": 2, "later": 1}, "has version 2, and this lnsim reads 1"),
        ({"ports": {"hub.api": 80}}, "1024"),
        ({"port": {}}, "unknown field `port`"),
        ({"passwords": {"hub": ""}}, "passwords"),
    ],
)
def test_a_manifest_that_cannot_be_used_is_refused_and_left_alone(directory, change, says):
    path = directory.path / "network.json"
    path.write_text(text := json.dumps(json.loads(path.read_text()) | change))
    with pytest.raises(Refused, match=says):
        directory.lock()
    assert path.read_text() == text


def test_a_directory_with_other_files_is_not_taken(tmp_path):
    (tmp_path / "notes.txt").touch()
    with pytest.raises(Refused, match="has other files"):
        NetworkDirectory(tmp_path).lock()
    with pytest.raises(Refused, match="name a directory"):
        NetworkDirectory(tmp_path / "notes.txt").lock()
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]


@pytest.mark.parametrize("has_old_state", [True, False])
def test_the_next_start_finishes_a_restore_that_was_killed(directory, has_old_state):
    directory.save_snapshot("one")
    (directory.state / "later").touch()
    shutil.copytree(directory.snapshot("one").state, directory.path / ".restored")
    if not has_old_state:
        shutil.rmtree(directory.state)
    directory.lock()
    directory.unlock()
    assert sorted(path.name for path in directory.state.iterdir()) == ["chain", "plan.json"]


@pytest.mark.parametrize("is_old_gone", [False, True])
def test_the_next_start_finishes_a_snapshot_whose_replacement_was_killed(directory, is_old_gone):
    directory.save_snapshot("one")
    (directory.state / "later").touch()
    (trash := directory.snapshots / ".trash").touch()  # stops the save where it discards the old one
    with pytest.raises(NotADirectoryError):
        directory.save_snapshot("one")
    trash.unlink()
    if is_old_gone:
        (directory.snapshots / "one").rename(trash)
    assert directory.snapshot_names() == ["one"]
    directory.lock()
    directory.unlock()
    assert (directory.snapshot("one").state / "later").exists()


@pytest.mark.parametrize("how", [shutil.copytree, shutil.move])
def test_a_copy_gives_up_its_ports_and_a_moved_directory_does_not(directory, how, tmp_path):
    (directory.path / "config").mkdir(exist_ok=True)
    (directory.path / "config/backend.yaml").write_text(f"data_dir: {directory.node('hub')}")
    other = NetworkDirectory(Path(how(directory.path, tmp_path / "other")))
    copies.detach(other, other.read_manifest(), lambda *_: None)
    assert bool(other.read_manifest().ports) == (how is shutil.move)


def test_a_copy_with_real_nodes_and_its_original_exclude_each_other(directory):
    copy = Manifest(originals=[str(directory.path)]), directory.read_plan()
    with ExitStack() as held:
        copies.keep_originals_stopped(*copy, held)
        with pytest.raises(Refused, match="by a copy"):
            directory.lock()
    directory.lock()
    with ExitStack() as held, pytest.raises(Refused, match="would dial"):
        copies.keep_originals_stopped(*copy, held)
    directory.unlock()


def test_a_stored_port_is_kept_or_the_start_is_refused():
    manifest = Manifest()
    with closing(PortBook(manifest)) as book:
        port = book.port("hub.api")
    with closing(PortBook(manifest)) as book:
        assert book.port("hub.api") == port != book.port("hub.p2p")
    with (
        socket.create_server(("127.0.0.1", port)),
        pytest.raises(Refused, match=rf"{port} \(hub.api\) is in use"),
    ):
        PortBook(manifest)
    with pytest.raises(Refused, match="change one"):
        PortBook(Manifest(ports={"hub.api": port, "hub.p2p": port}))


def test_a_polar_export_gives_nodes_channels_and_automatic_mining(tmp_path):
    nodes = {"alice": "LND", "Bob-2": "c-lightning", "carol": "eclair", "chain": "litd"}
    channels = [("alice", "Bob-2", 250_000, 50_000), ("carol", "alice", 100_000, 100_000)]
    imported = read_plan(polar_export(tmp_path / "export", nodes, channels, autoMineMode=30), "alice")
    topology = imported.plan.topology
    assert {name: spec.implementation for name, spec in topology.peers.items()} == {
        "bob_2": "cln",
        "carol": "eclair",
        "chain_2": "lnd",
    }
    assert [(c.of, c.capacity_sat, c.balance) for c in topology.channels] == [
        (("hub", "bob_2"), 250_000, 0.2),
        (("carol", "hub"), 100_000, 0.9),
    ]
    assert topology.chain.block_interval_s == 30
    assert [note.split(":")[0] for note in imported.notes[1:-1]] == [
        "Renamed",
        "Renamed",
        "Changed",
        "Left out",
    ]
    with pytest.raises(Refused, match="use one of"):
        read_plan(tmp_path / "export", "dave")


def test_our_node_stands_in_for_a_program_that_is_missing(tmp_path, monkeypatch):
    monkeypatch.setenv("LND", "no-such-lnd")
    imported = with_installed_programs(read_plan(polar_export(tmp_path / "export.zip", {"alice": "LND"})))
    assert (imported.plan.topology.peers["alice"].implementation, imported.plan.lnd_apis) == (
        "ours",
        ["alice"],
    )
    assert [channel.of for channel in imported.plan.topology.channels] == [("hub", "alice")]
    assert "there is no lnd in PATH" in imported.notes[-1]


@pytest.mark.parametrize(
    ("topology", "says"),
    [
        ("{peers: {a: {count: 1, implementation: lnd, channels: {}}}}", "LND=no-such-lnd"),
        ("{peers: {a: {count: 1, implementation: ldk, channels: {}}}}", "cannot be kept"),
        ("{cluster: {tor: {}}}", "cannot be kept"),
        ("{cluster: {backend: {database: 'postgresql:///net'}}}", "backend.database out"),
    ],
)
def test_a_scenario_is_built_as_it_is_or_refused(tmp_path, monkeypatch, topology, says):
    monkeypatch.setenv("LND", "no-such-lnd")
    (tmp_path / "network.yaml").write_text(f"topology: {topology}")
    with pytest.raises(Refused, match=says):
        check_plan(with_installed_programs(read_plan(tmp_path / "network.yaml")).plan, is_kept=True)
