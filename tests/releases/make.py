"""Keeps the databases of this release: `python tests/releases/make.py`, on the commit that is released. See README.md."""

import io
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

HERE = Path(__file__).parent
sys.path[:0] = [str(HERE.parents[1]), str(HERE.parent / "support")]  # the project, and what its tests share

import lsp_scene  # noqa: E402 - from there
import scene  # noqa: E402 - likewise
import splice_scene  # noqa: E402 - likewise
from databases import PostgresPlace  # noqa: E402 - likewise
from forms import forms  # noqa: E402 - likewise
from inventory import greetings, inventory, settings  # noqa: E402 - likewise
from kept import ARCHIVE, FORMS, MANIFEST, POSTGRES  # noqa: E402 - likewise
from postgres_server import Server  # noqa: E402 - likewise
from program import PARTS  # noqa: E402 - likewise
from town import DATABASE, Town, files  # noqa: E402 - likewise

from lnsim.stages.world.loop import run  # noqa: E402 - likewise
from node.backend.store.sqlite_store import SqliteStore  # noqa: E402 - likewise
from node.backend.store.store import SCHEMA_VERSION  # noqa: E402 - likewise
from node.backend.store.tables import TABLES  # noqa: E402 - likewise
from node.config.model import LogConfig  # noqa: E402 - likewise
from node.runtime import logs  # noqa: E402 - likewise
from node.runtime.release import release  # noqa: E402 - likewise

SEED = 1
PEOPLE = (*scene.NAMES, *lsp_scene.NAMES, *splice_scene.NAMES)
ON_POSTGRES = (scene.ALICE, "ruth", "uma")
NOISE = ("SET ", "SELECT pg_catalog.set_config", "--", "\\", "COMMENT ")  # of pg_dump: for its own version


async def lived() -> tuple[dict[str, bytes], dict]:
    """All files of all nodes and the chain, as the power cut left them; and what is known of that instant."""
    town = Town(PEOPLE, SEED)
    try:
        await scene.play(town)
        now_s = town.world.loop.time()
        town.kill()
        assert town.world.complaints == []
        found = {
            f"{name}/{path.name}": path.read_bytes()
            for name in (*PEOPLE, splice_scene.TOWER)
            for path in files(town.world.directory / name)
        }
        chain = town.chain.node.chain
        blocks = [chain.ledger.at(height).raw.hex() for height in range(1, chain.height + 1)]
        pending = [entry.tx.raw.hex() for entry in chain.mempool.entries.values()]
        found["chain/blocks"], found["chain/mempool"] = (
            "\n".join(raws).encode() for raws in (blocks, pending)
        )
        ids = {name: citizen.node_id for name, citizen in town.citizens.items()}
        known = {"release": release(), "commit": _commit(), "program": PARTS, "schema": SCHEMA_VERSION}
        settings = {name: citizen.settings for name, citizen in town.citizens.items() if citizen.settings}
        return found, known | {"seconds": now_s, "ids": ids, "settings": settings}
    finally:
        town.close()


def _commit() -> str:
    head = ["git", "rev-parse", "HEAD"]
    return subprocess.run(head, cwd=HERE, check=True, capture_output=True, text=True).stdout.strip()


def on_postgres(database: Path) -> bytes:
    """The same rows, written by a backend on PostgreSQL; in SQL that any of its versions takes."""
    server = Server()
    try:
        place = PostgresPlace(server.database())
        sqlite, store = SqliteStore(database), place.open()
        store.commit([(table.put, table.all.read(sqlite)) for table in TABLES.values()])
        store.close()
        epoch, commits = sqlite.found
        sqlite.close()
        server.execute("DELETE FROM meta WHERE key = 'commits'", place.url)
        server.execute(
            f"UPDATE lease SET epoch = {epoch}, commits = {commits}, holder = '', until = '2000-01-01'",
            place.url,
        )
        dump = ["pg_dump", "--inserts", "--rows-per-insert=50", "--no-owner", place.url]
        text = subprocess.run(dump, check=True, capture_output=True, text=True).stdout
    finally:
        server.end()
    lines = [line for line in text.splitlines() if line and not line.startswith(NOISE)]
    return "\n".join(["SET check_function_bodies = off;", *lines]).encode()


def described(found: dict[str, bytes], known: dict) -> dict:
    names = {bytes.fromhex(node_id): name for name, node_id in known["ids"].items()}
    nodes = {}
    with tempfile.TemporaryDirectory() as scratch:
        for name in PEOPLE:
            path = Path(scratch) / name
            path.write_bytes(found[f"{name}/{DATABASE}"])
            store = SqliteStore(path)
            nodes[name] = inventory(store, names)
            nodes[name]["greetings"] = greetings(store, found[f"{name}/seed"].decode())
            nodes[name]["settings"] = settings(store, found[f"{name}/seed"].decode())
            store.close()
        for name in ON_POSTGRES:
            found[f"{name}/{POSTGRES}"] = on_postgres(Path(scratch) / name)
    return known | {"nodes": nodes}


def packed(found: dict[str, bytes]) -> bytes:
    """The same bytes for the same files."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:xz", preset=9) as tar:
        for name in sorted(found, key=lambda name: (name.rpartition("/")[2], name)):  # alike next to alike
            entry = tarfile.TarInfo(name)
            entry.size = len(found[name])
            tar.addfile(entry, io.BytesIO(found[name]))
    return archive.getvalue()


def main() -> None:
    with logs.for_a_while(LogConfig(level="critical", format="text")):
        found, known = run(lived())
        manifest = described(found, known)
    target = HERE / manifest["release"]
    target.mkdir(exist_ok=True)
    (target / ARCHIVE).write_bytes(packed(found))
    (target / MANIFEST).write_text(json.dumps(manifest, indent=1) + "\n")
    (target / FORMS).write_text("\n".join(forms()) + "\n")
    print(f"{target}: {sum(path.stat().st_size for path in target.iterdir())} bytes")


if __name__ == "__main__":
    main()
