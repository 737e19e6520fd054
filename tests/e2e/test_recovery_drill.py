"""The commands of docs/operate/backup-recovery.md, as they stand there, on real processes."""

import asyncio
import re
import shutil
from pathlib import Path
from subprocess import PIPE, STDOUT

import pytest
from cluster_network import build_network

from lnsim.chain.chain_control import over_rpc
from lnsim.peers.hub import HUB, InitialUtxos
from lnsim.process.process import command
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster

pytestmark = pytest.mark.e2e

MANUAL = Path(__file__).parents[2] / "docs" / "operate" / "backup-recovery.md"
COMMAND = re.compile(r"^ *(lnnode .*)$", re.MULTILINE)
PEERS = ["alice", "bob"]
FEES_SAT = 5_000  # of each channel
BACK_S = 120.0


def drill() -> list[str]:
    """The database copy, the recovery with a static channel backup, and the one without."""
    return COMMAND.findall(MANUAL.read_text().partition("## Recover from a frontend")[0])


class Site(ManualCluster):
    """A host that was configured by hand, on bitcoind's wallet: /var/lib/lnnode and /etc/lnnode are the test's."""

    async def _start_hub(self) -> None:
        self.safe = self.directory / "elsewhere"
        self.safe.mkdir()
        await self.start_chain(dict.fromkeys((HUB, *PEERS), InitialUtxos()))
        await self.start_units()

    async def start_units(self) -> None:
        await self.start_backend({"channel_backup": {"command": f"cat > {self.safe}/channels.backup"}})
        await self.start_frontend("f1", {})

    async def run(self, line: str) -> str:
        here = {
            "/var/lib/lnnode": str(self.directory / HUB),
            "/etc/lnnode": str(self.directory),
            "lnnode recover": f"lnnode recover {self.directory}/backend.yaml",
            "NODE_ID@HOST:PORT": f"{self.peers[0].node_id}@{self.peers[0].address}",
        }
        for theirs, ours in here.items():
            line = line.replace(theirs, ours)
        argv = [*command("lnnode"), *line.split()[1:]]
        process = await asyncio.create_subprocess_exec(
            *argv, cwd=self.safe, stdin=PIPE, stdout=PIPE, stderr=STDOUT
        )
        said, _ = await process.communicate((self.safe / "words").read_bytes() if "--words" in argv else b"")
        assert process.returncode == 0, f"{line}: {said.decode()}"
        return said.decode()

    async def wallet_sat(self) -> int:
        chain = over_rpc(self.endpoint["rpc_url"], self.endpoint["user"], self.endpoint["password"])
        return await chain.wallet_msat(HUB) // 1_000

    async def lose_the_disk(self) -> None:
        """The words were written down on the first day, and the backup with each channel."""
        await self.run("lnnode words /etc/lnnode/backend.yaml --out words")
        await self.supervisor.stop(["f1", "backend"])
        shutil.rmtree(self.directory / HUB)


async def test_every_balance_is_back_after_the_drill(tmp_path) -> None:
    copy, restore, look, _ = drill()
    site = Site(tmp_path, 1, PEERS, lambda *_: None)
    try:
        await site.start()
        await build_network(site)
        channels = await site.api.call("channels")
        wanted_sat = await site.wallet_sat()
        wanted_sat += sum(channel["local_msat"] // 1_000 - FEES_SAT for channel in channels)
        await site.run(copy)
        assert (site.directory / HUB / "copy.sqlite").stat().st_size
        await site.lose_the_disk()

        assert "Start the node" in await site.run(restore)
        await site.start_units()

        async def done() -> bool:
            await site.mine(1)
            said = await site.run(look)
            return f"{len(channels)} channels lost, {len(channels)} of them done" in said

        await wait_until(done, BACK_S, "all channels are done", 1.0)
        assert await site.wallet_sat() >= wanted_sat
    finally:
        await site.stop()
    assert site.supervisor.left_over() == 0


async def test_peer_storage_restores_the_channels_without_a_backup_file(tmp_path) -> None:
    *_, ask = drill()
    site = Site(tmp_path, 1, PEERS, lambda *_: None)
    try:
        await site.start()
        await build_network(site)
        count = len(await site.api.call("channels"))

        async def kept() -> bool:
            return (await site.api.call("getinfo"))["channel_backup"]["peers"] == len(PEERS)

        await wait_until(kept, BACK_S, "the peers have a copy")
        await site.lose_the_disk()
        (site.safe / "channels.backup").unlink()
        await site.run(ask)
        await site.start_units()
        assert f"{count} channels lost" in await site.run(ask.replace(" --words", ""))
    finally:
        await site.stop()
