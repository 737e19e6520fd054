"""`lnnode doctor` and `lnnode init` on a bitcoind as it is on a public network: syncing, pruned, or dated ahead."""

import asyncio
import time

import pytest
import yaml
from core_double import CoreDouble
from served_chain import pass_for, served
from typer.testing import CliRunner

from lnsim.chain.embedded import EmbeddedBitcoind
from node.backend.start_checks import start_problems
from node.cli import app
from node.config.loading import load
from node.config.model import BackendConfig
from node.doctor.backend import chain
from node.doctor.finding import Severity
from node.install.seed import earlier_birthday

BAD, WARNING = Severity.BAD, Severity.WARNING


@pytest.fixture
def core():
    node = EmbeddedBitcoind(time.time, blocks=3)
    yield CoreDouble(node)
    node.close()


async def complaints(core, directory, network, about, **settings):
    pass_for(core, network)
    async with served(core) as bitcoind:
        config = BackendConfig(data_dir=str(directory), network=network, bitcoind=bitcoind, **settings)
        findings = [finding async for finding in chain(config, time.time())]
    return [finding.level for finding in findings if finding.level and about in finding.text]


@pytest.mark.parametrize(
    ("network", "ahead_s", "levels"),
    [
        ("testnet4", 7_100, []),
        ("testnet", 7_100, []),
        ("mainnet", 300, []),
        ("mainnet", 7_100, [WARNING]),
        ("testnet4", 9_000, [BAD]),
    ],
)
async def test_only_a_tip_that_consensus_forbids_fails_the_clock(core, tmp_path, network, ahead_s, levels):
    core.says(time=int(time.time()) + ahead_s)
    assert await complaints(core, tmp_path, network, "clock") == levels


async def test_doctor_fails_the_pruned_bitcoind_that_the_backend_refuses(core, tmp_path):
    core.says(pruned=True, pruneheight=2)
    assert await complaints(core, tmp_path, "signet", "pruned") == [BAD]
    assert await complaints(core, tmp_path, "signet", "pruned", assume_channels_valid=True) == []


async def test_doctor_warns_of_the_bitcoind_that_the_backend_waits_for(core, tmp_path):
    core.says(headers=0, blocks=0)
    assert await complaints(core, tmp_path, "signet", "no headers yet") == [WARNING]


async def test_an_outage_of_bitcoind_is_a_passing_obstacle(core):
    assert await start_problems(BackendConfig(), core.client(), has_channels=False) == []
    core.is_there = False
    (obstacle,) = await start_problems(BackendConfig(), core.client(), has_channels=False)
    assert obstacle.is_passing


@pytest.mark.parametrize("headers", [0, 400_000])
async def test_init_dates_a_new_seed_by_the_clock_while_bitcoind_syncs(core, tmp_path, headers):
    pass_for(core, "mainnet")
    core.says(chain="main", blocks=0, headers=headers, initialblockdownload=True)
    began_s = int(time.time())
    async with served(core) as bitcoind:
        flags = [
            "--dir",
            tmp_path / "node",
            "--bitcoin-dir",
            tmp_path,
            "--address",
            "127.0.0.1",
            "--no-start",
        ]
        flags += ["--bitcoind-url", bitcoind.url, "--bitcoind-user", "u", "--bitcoind-password", "p"]
        done = await asyncio.to_thread(CliRunner().invoke, app, ["init", *map(str, flags)])
    assert done.exit_code == 0, done.output
    path = tmp_path / "node" / "backend.yaml"
    wallet = yaml.safe_load(path.read_text())["wallet"]
    assert list(wallet) == ["birthday_s"]
    assert wallet["birthday_s"] >= began_s
    assert earlier_birthday(load(BackendConfig, path, {})) == 900_000, "another seed does not inherit it"
