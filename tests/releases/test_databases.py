"""Every database that a release has left opens, on both engines, and says what it said then."""

import pytest
from databases import PostgresPlace
from inventory import greetings, inventory, settings
from kept import POSTGRES, RELEASES, kept
from town import DATABASE

from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import SCHEMA_VERSION
from node.backend.store.tables import CHANNELS, CLOSED
from node.channel.model import decode

NODES = [(release, name) for release in RELEASES for name in kept(release).manifest["ids"]]
ON_POSTGRES = [(release, name) for release, name in NODES if f"{name}/{POSTGRES}" in kept(release).files]


def test_release_databases_exist():
    assert {"0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"} <= set(RELEASES)


def check(store, found, name):
    """Amounts, HTLCs and phases are those of the manifest, and peers hear what they would have heard."""
    told = inventory(store, found.names)
    told["greetings"] = greetings(store, found.files[f"{name}/seed"].decode())
    told["settings"] = settings(store, found.files[f"{name}/seed"].decode())
    closed = [
        (row.channel_id, decode(row.data).remote_node_id) for row in CHANNELS.all.read(store) if row.closed
    ]
    assert sorted(CLOSED.all.read(store)) == sorted(closed)
    store.close()
    for what, expected in found.manifest["nodes"][name].items():
        assert told[what] == expected, what


@pytest.mark.parametrize(("release", "name"), NODES)
def test_on_sqlite(release, name, tmp_path):
    found = kept(release)
    found.put_files(name, tmp_path)
    for _ in range(2):  # brought up to date, and opened again
        check(SqliteStore(tmp_path / DATABASE), found, name)


@pytest.mark.parametrize(("release", "name"), ON_POSTGRES)
def test_on_postgresql(release, name, postgres):
    found = kept(release)
    url = found.on_postgres(postgres, name)
    for _ in range(2):
        check(PostgresPlace(url).open(), found, name)


@pytest.mark.parametrize("release", [r for r in RELEASES if kept(r).manifest["schema"] < SCHEMA_VERSION])
def test_that_release_refuses_a_database_of_today(release, tmp_path):
    then = kept(release).program
    SqliteStore(tmp_path / DATABASE).close()
    with pytest.raises(then.Refused, match="start the newer release"):
        then.SqliteStore(tmp_path / DATABASE)
