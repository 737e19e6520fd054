"""`lnnode db migrate`: wherever it stops, exactly one database can start, and that one has everything."""

import os
import re
import subprocess
import sys
from contextlib import closing, suppress
from itertools import count

import pytest
from backend_bench import Bench, BenchRuntime, FastStore
from databases import PostgresPlace
from msgspec.structs import replace

from node.backend.store import leadership, transfer
from node.backend.store.lease import connect
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.store import SCHEMA
from node.backend.store.tables import GOSSIP, META, TABLES
from node.backend.store.watermark import FILE, Watermark
from node.channel.model import ChannelLifecycle
from node.config.model import BackendConfig
from node.errors import Refused


class KilledError(Exception):
    pass


def dies_after(steps):
    left = count(steps, -1)

    def progress(_):
        if next(left) == 0:
            raise KilledError

    return progress


def quietly(_):
    pass


class Place:
    """A stopped node with one channel, on SQLite."""

    def __init__(self, directory, chain, url):
        self.directory, self.url = directory, url
        self.bench = Bench(directory, chain)
        self.config = BackendConfig(data_dir=str(directory), lease_s=2)

    async def make(self):
        bench = await self.bench.start(FastStore(self.directory / DATABASE))
        self.peer = bench.peer("peer")
        await bench.connect(self.peer, bench.frontend())
        await bench.open_from(self.peer)
        await bench.settle()
        self.epoch = bench.backend.epoch
        await bench.drop()
        return self

    def open(self, engine):
        return (
            PostgresPlace(self.url).open() if engine == "postgres" else FastStore(self.directory / DATABASE)
        )

    async def lead(self):
        """As `lnnode backend` does, which may write the watermark before it is refused."""
        return await leadership.lead(replace(self.config, database=self.url), BenchRuntime(), standby=False)

    async def starts(self, engine, **options):
        """If it does, its channel goes on, and frontends see a higher epoch."""
        bench, store = self.bench, await self.lead() if engine == "postgres" else self.open(engine)
        bench.changes["database"] = self.url if engine == "postgres" else ""
        try:
            await bench.start(store, **options)
        except Refused:
            store.close()
            return False
        try:
            await bench.connect(self.peer, bench.frontend())
            await bench.settle()
            (record,) = bench.backend.channels.by_id.values()
            assert (record.channel.is_usable, self.peer.channel.phase) == (True, ChannelLifecycle.NORMAL)
            assert bench.backend.epoch > self.epoch
            self.epoch = bench.backend.epoch
        finally:
            await bench.drop()
        return True

    def move(self, engine, progress=quietly):
        (transfer.to_postgres if engine == "postgres" else transfer.to_sqlite)(
            self.config, self.url, progress, os.urandom
        )


@pytest.fixture
async def place(tmp_path, chain, postgres):
    return await Place(tmp_path, chain, postgres.database()).make()


@pytest.mark.parametrize(("source", "target"), [("sqlite", "postgres"), ("postgres", "sqlite")])
async def test_killed_after_any_step_exactly_one_copy_starts(place, source, target):
    live = []
    for steps in count():
        place.move(source)
        try:
            place.move(target, dies_after(steps))
        except KilledError:
            live.append([engine for engine in (target, source) if await place.starts(engine)])
        else:
            break
    switch = live.index([target])
    assert switch > 1
    assert live == [[source]] * switch + [[target]] * (len(live) - switch)
    assert await place.starts(target)
    assert not await place.starts(source, accept_older=True)


async def test_running_it_again_finishes_it(place):
    for engine in ("postgres", "sqlite"):
        for steps in range(3):
            with suppress(KilledError):
                place.move(engine, dies_after(steps))
        place.move(engine)
        place.move(engine)
        assert await place.starts(engine)


async def test_a_standby_cannot_lead_once_sqlite_may_take_over(place, tmp_path_factory, chain):
    def stop_before_the_switch(step):
        with closing(connect(place.url, "test")) as db:
            if db.execute("SELECT 1 FROM meta WHERE key = 'handover'").fetchone():
                raise KilledError

    place.move("postgres")
    with pytest.raises(KilledError):
        place.move("sqlite", stop_before_the_switch)
    elsewhere = Place(tmp_path_factory.mktemp("standby"), chain, place.url)
    (elsewhere.directory / "seed").write_bytes((place.directory / "seed").read_bytes())
    assert not await elsewhere.starts("postgres")


async def test_more_rows_than_a_batch_go_there_and_back(place):
    rows = [(number % 3, number.to_bytes(4, "little"), number, b"x") for number in range(2_500)]
    with closing(place.open("sqlite")) as store:
        store.commit([(GOSSIP.put, rows)])
        before = {
            name: sorted(store.rows(table.all.sql)) for name, table in TABLES.items() if table is not META
        }
    place.move("postgres")
    place.move("sqlite")
    with closing(place.open("sqlite")) as store:
        assert {name: sorted(store.rows(TABLES[name].all.sql)) for name in before} == before


def test_every_table_and_column_is_copied(tmp_path):
    with closing(SqliteStore(tmp_path / DATABASE)) as store:
        names = re.findall(r"CREATE TABLE (\w+)", SCHEMA)
        columns = {name: {row[1] for row in store.rows(f"PRAGMA table_info({name})")} for name in names}
    assert columns == {name: set(table.columns) for name, table in TABLES.items()}


async def test_a_stale_source_is_refused(place):
    old = (place.directory / DATABASE).read_bytes()
    assert await place.starts("sqlite")
    (place.directory / DATABASE).write_bytes(old)
    with pytest.raises(Refused, match="older copy"):
        place.move("postgres")


async def test_a_file_from_before_the_node_ran_on_postgresql_is_refused(place):
    with closing(place.open("sqlite")) as store:
        Watermark(place.directory, "postgres").note(store.meta("node_id"), store.found)
    with pytest.raises(Refused, match="last ran on PostgreSQL"):
        place.move("postgres")
    assert not await place.starts("sqlite")


async def test_a_source_of_unknown_age_can_still_be_started_as_an_older_copy(place):
    (place.directory / FILE).unlink()
    for engine in ("postgres", "sqlite"):
        place.move(engine)
        with closing(place.open(engine)) as store:
            assert not Watermark(place.directory).vouches(store.found)


async def test_a_live_target_is_not_overwritten(place):
    old = (place.directory / DATABASE).read_bytes()
    place.move("postgres")
    (place.directory / DATABASE).write_bytes(old)
    for engine in ("postgres", "sqlite"):
        with pytest.raises(Refused, match="both hold this node"):
            place.move(engine)


async def test_a_running_backend_is_not_moved(place):
    with closing(place.open("sqlite")), pytest.raises(Refused, match="another backend is running"):
        place.move("postgres")


@pytest.mark.e2e
async def test_the_command_moves_to_the_configured_database(place, tmp_path):
    (file := tmp_path / "backend.yaml").write_text(
        f"data_dir: {tmp_path}\ndatabase: {place.url}\nbitcoind: {{user: u, password: p}}\n"
    )
    command = [sys.executable, "-c", "from node.cli import main; main()", "db", "migrate", str(file)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: ASYNC221 - nothing else runs
    assert "channels: 1 rows copied and verified" in done.stdout, done.stderr
    assert await place.starts("postgres")
