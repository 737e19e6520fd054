"""`lnnode doctor` fails a database on which the backend would refuse to start."""

import time
from contextlib import closing, nullcontext

import pytest
from databases import PostgresPlace
from msgspec.structs import replace

from lnsim.chain.embedded import EmbeddedBitcoind
from node.backend.chain.wallet import choice
from node.backend.store import identity, transfer
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.store import CommitPosition
from node.backend.store.tables import META
from node.backend.store.watermark import Watermark
from node.config.model import BackendConfig, BitcoindConfig
from node.doctor import database as doctor_database
from node.doctor import wallet as doctor_wallet
from node.doctor.finding import Severity
from node.doctor.state import node_id_of
from node.errors import Refused


@pytest.fixture
def config(tmp_path, postgres):
    (tmp_path / "seed").write_text("11" * 32)
    return BackendConfig(data_dir=str(tmp_path), database=postgres.database())


def use(store, config) -> None:
    with closing(store):
        identity.remember(store, node_id_of(config))


def failures(config) -> str:
    return " ".join(
        each.text for each in doctor_database.database(config, time.time()) if each.level is Severity.BAD
    )


def test_an_empty_database_and_its_own_pass(config):
    assert failures(config) == ""
    use(PostgresPlace(config.database).open(), config)
    assert failures(config) == ""


def test_an_empty_postgresql_beside_a_used_sqlite_file(config):
    use(SqliteStore(config.directory / DATABASE), config)
    assert "this node's channels are in the SQLite file" in failures(config)


def test_sqlite_after_postgresql(config):
    Watermark(config.directory, "postgres").note(node_id_of(config), CommitPosition(1, 1))
    assert "last ran on PostgreSQL" in failures(replace(config, database=""))


@pytest.mark.parametrize(
    ("last_step", "is_on_sqlite"), [("PostgreSQL is reserved", True), ("SQLite is retired", False)]
)
def test_after_an_interrupted_migration_only_the_database_that_can_start_passes(
    config, last_step, is_on_sqlite
):
    def progress(step):
        if step == last_step:
            raise KeyboardInterrupt

    on_sqlite = replace(config, database="")
    use(SqliteStore(config.directory / DATABASE), config)
    with pytest.raises(KeyboardInterrupt):
        transfer.to_postgres(on_sqlite, config.database, progress, bytes)
    live, retired = (on_sqlite, config) if is_on_sqlite else (config, on_sqlite)
    assert failures(live) == ""
    assert ("has not finished" if is_on_sqlite else "left this node in PostgreSQL") in failures(retired)


def test_a_database_behind_the_watermark(config):
    use(PostgresPlace(config.database).open(), config)
    Watermark(config.directory, "postgres").note(node_id_of(config), CommitPosition(1, 50))
    assert "an older copy" in failures(config)


def test_another_seed_and_none(config):
    use(PostgresPlace(config.database).open(), config)
    (config.directory / "seed").write_text("22" * 32)
    assert "the database is that of node" in failures(config)
    (config.directory / "seed").unlink()
    assert "needs the seed" in failures(config)


def test_a_role_that_does_not_exist_or_may_only_read(config, postgres):
    reader = replace(config, database=config.database.replace("lnnode@", "doctors_reader@"))
    assert "doctors_reader" in failures(reader)
    postgres.execute("CREATE ROLE doctors_reader LOGIN IN ROLE pg_read_all_data")
    postgres.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC", config.database)
    assert "may not create tables" in failures(reader)
    use(PostgresPlace(config.database).open(), config)
    assert "may not write" in failures(reader)


@pytest.mark.parametrize("is_on_sqlite", [True, False])
async def test_the_database_says_which_wallet_is_checked(config, is_on_sqlite):
    """Against a bitcoind with -disablewallet, and a configuration that names a wallet which the node has left."""
    config = replace(
        config, database="" if is_on_sqlite else config.database, bitcoind=BitcoindConfig(wallet="old")
    )
    chain = EmbeddedBitcoind(time.time, blocks=1)

    def store():
        return (
            SqliteStore(config.directory / DATABASE)
            if is_on_sqlite
            else PostgresPlace(config.database).open()
        )

    async def findings():
        return [each.text async for each in doctor_wallet.examine(config, chain.client(disablewallet=True))]

    with closing(store()) as opened, closing(chain):
        identity.remember(opened, node_id_of(config))
        if is_on_sqlite:
            opened.close()
        with pytest.raises(Refused):
            await findings()
        with closing(store()) if is_on_sqlite else nullcontext(opened) as again:
            again.commit([(META.put, [(choice.KEY, choice.MOVED)])])
        assert await findings() == ["wallet: built in; the recovery words restore it"]
