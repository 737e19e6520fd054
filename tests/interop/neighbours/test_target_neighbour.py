"""`lnsim run FILE --target`: simulated peers with channels at a real neighbour, paying each other through it."""

import asyncio
import json

import pytest
from programs import find, ours

from lnsim.commands.bench.rivals import RIVALS

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]

SCENARIO = """
# Peers pay each other through a node that was not started here.
duration_s: 10
topology:
  peers:
    people: {count: 5, channels: {announce: false}}
workloads:
  - {run: payments, payers: [people], payees: [people], rate_per_s: 2, keysend: 0, amount_msat: [10_000, 1_000_000]}
expect:
  - payments.settled >= 10
"""


async def lnsim(chain, friend, *arguments) -> dict:
    """What a command says, aimed at the neighbour."""
    rpc = chain.url.replace("//", f"//{chain.rpc.user}:{chain.rpc.password}@")
    return await last_line(*arguments, "--target", friend.address, "--chain", rpc)


async def last_line(*arguments) -> dict:
    argv = [ours("lnsim"), *arguments, "--json"]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*argv, stdout=pipe, stderr=pipe)
    said, complained = await process.communicate()
    assert process.returncode == 0, (said.decode()[-3000:], complained.decode()[-3000:])
    return json.loads(said.splitlines()[-1])


async def test_a_neighbour_relays_beside_our_node(chain, friend):
    rows = (await lnsim(chain, friend, "bench", "relay", "--seconds", "3"))["relay"]
    assert len(rows) == 2
    assert all(row["settled_per_s"] > 0 and row["relay_cpu_ms"] > 0 for row in rows.values())


@pytest.mark.parametrize("name", RIVALS)
async def test_the_benchmark_starts_a_tuned_neighbour(name):
    if missing := [program for program in (RIVALS[name].kind.program, "bitcoind") if not find(program)]:
        pytest.skip(f"not in PATH: {', '.join(missing)}")
    options = "--against", name, "--seconds", "1", "--load", "1:10", "--load", "2:100"
    rows = (await last_line("bench", "relay", *options))["relay"]
    assert rows["lnsim"]["chain"] == rows[name]["chain"] != "lnsim chain"
    assert rows[name]["settings"] == " ".join(RIVALS[name].settings)
    assert rows[name]["failed"] == 0
    assert all(load["settled_per_s"] > 0 for load in rows[name]["loads"].values())


async def test_a_neighbour_is_the_target_of_a_scenario(chain, friend, tmp_path):
    path = tmp_path / "through.yaml"
    path.write_text(SCENARIO)
    assert (await lnsim(chain, friend, "run", path))["complaints"] == []
