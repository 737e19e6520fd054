"""What releases have left behind: their nodes' files, the chain, and a manifest that says what is in them."""

import json
import tarfile
from functools import cache
from pathlib import Path
from types import SimpleNamespace

from packaging.version import Version
from program import earlier
from scene import ALICE
from splice_scene import TOWER
from town import Town, elapse

HERE = Path(__file__).parent
ARCHIVE, MANIFEST, FORMS, POSTGRES = "nodes.tar.xz", "manifest.json", "forms.txt", "postgres.sql"


RELEASES = sorted((path.parent.name for path in HERE.glob(f"*/{MANIFEST}")), key=Version)  # the newest last
# 0.5.0.dev1 has the scene of 0.4.0, so it is played on once only
DISTINCT = [release for release in RELEASES if release != "0.5.0.dev1"]
SCRIPTS = 100  # of a wallet: more than any has used


class Kept:
    """Of one release."""

    def __init__(self, release: str) -> None:
        self.manifest = json.loads((HERE / release / MANIFEST).read_text())
        self.forms = (HERE / release / FORMS).read_text().splitlines()
        self.names = {bytes.fromhex(node_id): name for name, node_id in self.manifest["ids"].items()}
        with tarfile.open(HERE / release / ARCHIVE) as archive:
            members = [(entry.name, archive.extractfile(entry)) for entry in archive]
            self.files = {name: file.read() for name, file in members if file is not None}

    @property
    def program(self) -> SimpleNamespace:
        """Of the release itself."""
        return earlier(self.manifest["commit"], tuple(self.manifest["program"].items()))

    def put_files(self, name: str, directory: Path) -> None:
        """A node's data_dir, as it was."""
        directory.mkdir(parents=True, exist_ok=True)
        for path, data in self.files.items():
            owner, _, file = path.partition("/")
            if owner == name and file != POSTGRES:
                (directory / file).write_bytes(data)

    def on_postgres(self, server, name: str = ALICE) -> str:
        """The URL of a database with what this node's held there."""
        url = server.database()
        server.execute(self.files[f"{name}/{POSTGRES}"].decode(), url)
        return url

    def _raws(self, what: str) -> list[bytes]:
        return [bytes.fromhex(line.decode()) for line in self.files[f"chain/{what}"].splitlines()]

    async def town(self, seed: int) -> Town:
        """At the same instant, with the same chain; nobody is up yet."""
        town = Town(tuple(self.manifest["ids"]), seed, blocks=0)
        await elapse(self.manifest["seconds"])
        node = town.chain.node
        for name in town.citizens:
            node.wallets.create(name)
        for wallet in node.wallets.loaded.values():
            for _ in range(SCRIPTS):
                wallet.keys.new_script(change=False)
                wallet.keys.new_script(change=True)
        for raw in self._raws("blocks"):
            node.chain.submit_block(raw)
        for raw in self._raws("mempool"):
            node.chain.submit(raw)
        for name, citizen in town.citizens.items():
            self.put_files(name, citizen.directory)
            citizen.settings = self.manifest.get("settings", {}).get(name, {})
        self.put_files(TOWER, town.world.directory / TOWER)
        return town


@cache
def kept(release: str) -> Kept:
    return Kept(release)
