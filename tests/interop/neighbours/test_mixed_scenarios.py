"""`lnsim run` with nodes of other implementations in the same network, started and commanded by it."""

import asyncio
import json
from pathlib import Path

import pytest
from programs import VARIABLES, find, ours

LIBRARY = Path(__file__).parents[3] / "scenarios"
pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]


async def lnsim_run(path: Path, *options: str) -> dict:
    pipe = asyncio.subprocess.PIPE
    argv = [ours("lnsim"), "run", path, "--json", *options]
    process = await asyncio.create_subprocess_exec(*argv, stdout=pipe, stderr=pipe)
    said, complained = await process.communicate()
    assert process.returncode == 0, (said.decode()[-3000:], complained.decode()[-3000:])
    return json.loads(said.splitlines()[-1])


def needs(*programs: str):
    missing = [
        f"{each} is neither in PATH nor named by {VARIABLES[each]}" for each in programs if not find(each)
    ]
    return pytest.mark.skip(reason=missing[0]) if missing else ()


@pytest.mark.parametrize(
    ("name", "real"),
    [
        pytest.param("three-hops", "false", marks=needs("lnd")),
        pytest.param("three-hops", "true", marks=needs("lnd", "bitcoind")),
        pytest.param("lnd-killed", "false", marks=needs("lnd")),
        pytest.param("three-implementations", "false", marks=needs("lnd", "lightningd")),
    ],
)
async def test_a_network_of_several_implementations_keeps_every_msat(name, real):
    result = await lnsim_run(LIBRARY / f"{name}.yaml", "--set", f"topology.chain.bitcoind={real}")
    assert result["complaints"] == []
    assert result["versions"]["lnds"].startswith("LND ")
    assert result["metrics"]["lnds1.cpu_share.mean"] > 0
