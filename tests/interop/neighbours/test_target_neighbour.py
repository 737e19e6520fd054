"""`lnsim run FILE --target`: simulated peers with channels at a real neighbour, paying each other through it."""

import asyncio
import json

import pytest
from programs import ours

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
    """What a command says on its last line, aimed at the neighbour."""
    rpc = chain.url.replace("//", f"//{chain.rpc.user}:{chain.rpc.password}@")
    argv = [ours("lnsim"), *arguments, "--json", "--target", friend.address, "--chain", rpc]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*argv, stdout=pipe, stderr=pipe)
    said, complained = await process.communicate()
    assert process.returncode == 0, (said.decode()[-3000:], complained.decode()[-3000:])
    return json.loads(said.splitlines()[-1])


async def test_a_neighbour_relays_beside_our_node(chain, friend):
    rows = (await lnsim(chain, friend, "bench", "relay", "--seconds", "3"))["relay"]
    assert len(rows) == 2
    assert all(row["settled_per_s"] > 0 and row["relay_cpu_ms"] > 0 for row in rows.values())


async def test_a_neighbour_is_the_target_of_a_scenario(chain, friend, tmp_path):
    path = tmp_path / "through.yaml"
    path.write_text(SCENARIO)
    assert (await lnsim(chain, friend, "run", path))["complaints"] == []
