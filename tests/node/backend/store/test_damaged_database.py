"""A damaged database is refused with the name of the recovery guide."""

import sqlite3
from contextlib import closing

import pytest
from backend_bench import Bench, ask

from node.errors import Refused


def zero_a_page(path):
    with closing(sqlite3.connect(path)) as db:
        (page,) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'channels'").fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(bytes(4096))


def running(sql):
    def damage(path):
        with closing(sqlite3.connect(path)) as db, db:
            db.execute(sql)

    return damage


@pytest.mark.parametrize(
    "damage",
    [zero_a_page, running("UPDATE invoices SET data = x'c1'"), running("DROP TABLE payments")],
    ids=["page", "row", "table"],
)
async def test_the_start_names_the_recovery_guide(tmp_path, chain, damage):
    bench = await Bench(tmp_path, chain).start()
    await ask(bench, "invoice", amount_msat=1_000)
    await bench.drop()
    damage(next(tmp_path.rglob("*.sqlite")))
    with pytest.raises(Refused, match=r"is damaged.*docs/operate/backup-recovery\.md"):
        await bench.start()
    bench.backend.store.close()
