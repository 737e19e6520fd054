"""Setting or removing `database` moves no rows: the start is refused, and no option makes it close the channels."""

import pytest
from backend_bench import Bench, FastStore
from databases import PostgresPlace

from node.backend.store.sqlite_store import DATABASE
from node.channel.model import ChannelLifecycle
from node.errors import Refused


class Host:
    def __init__(self, bench, url):
        self.bench, self.url, self.alice = bench, url, bench.peer(bench.directory.name)

    async def start(self, *, on_postgres, **options):
        self.bench.changes["database"] = self.url if on_postgres else ""
        store = PostgresPlace(self.url).open() if on_postgres else FastStore(self.bench.directory / DATABASE)
        try:
            await self.bench.start(store, **options)
        except Refused:
            store.close()
            raise
        await self.bench.connect(self.alice, self.bench.frontend())
        await self.bench.settle()

    async def open(self, *, on_postgres):
        await self.start(on_postgres=on_postgres)
        await self.bench.open_from(self.alice)
        await self.bench.drop()

    async def goes_on(self, *, on_postgres):
        await self.start(on_postgres=on_postgres)
        assert self.bench.record(self.alice).channel.is_usable
        assert self.alice.channel.phase is ChannelLifecycle.NORMAL
        await self.bench.drop()


@pytest.fixture
def host(tmp_path, chain, postgres):
    return Host(Bench(tmp_path, chain), postgres.database())


@pytest.mark.parametrize("has_watermark", [True, False])
async def test_a_sqlite_node_is_refused_on_postgres(host, tmp_path, has_watermark):
    await host.open(on_postgres=False)
    if not has_watermark:
        (tmp_path / "watermark").unlink()
    for accept_older in (False, True):
        with pytest.raises(Refused) as refusal:
            await host.start(on_postgres=True, accept_older=accept_older)
        assert str(tmp_path / DATABASE) in str(refusal.value)
        assert "--accept-older-database" not in str(refusal.value)
    await host.goes_on(on_postgres=False)


async def test_a_postgres_node_is_refused_on_sqlite(host):
    await host.open(on_postgres=True)
    for accept_older in (False, True):
        with pytest.raises(Refused, match=r"last ran on PostgreSQL.*set `database` again"):
            await host.start(on_postgres=False, accept_older=accept_older)
    await host.goes_on(on_postgres=True)


async def test_an_unused_sqlite_file_does_not_stop_a_new_postgres_node(host, tmp_path):
    FastStore(tmp_path / DATABASE).close()
    await host.open(on_postgres=True)
    await host.goes_on(on_postgres=True)
