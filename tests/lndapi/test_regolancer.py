"""regolancer, which rebalances along routes that it queries and probes itself: `REGOLANCER` names it, or it is in PATH."""

import asyncio
import csv
import os
import shutil

import pytest
import pytest_asyncio
from lnd_ring import ALICE_TO_BOB_SAT, Ring

REGOLANCER = os.environ.get("REGOLANCER") or shutil.which("regolancer")
RUN_S = 60.0

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(
        REGOLANCER is None, reason="regolancer is missing: put it into PATH, or name it in REGOLANCER"
    ),
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring(tmp_path_factory):
    async with Ring(tmp_path_factory.mktemp("lnd")) as ring:
        yield ring


async def rebalance(ring, place, *options):
    """From the channel with alice to that with bob. Returns what it printed, and the sat that its statistics claim."""
    source, target = await ring.channel(ring.alice), await ring.channel(ring.bob)
    process = await asyncio.create_subprocess_exec(
        *(REGOLANCER, f"--connect={ring.rpc}", f"--tlscert={ring.certificate}", "--network=regtest"),
        *(f"--macaroon-dir={ring.macaroons}", f"--from={source['chan_id']}", f"--to={target['chan_id']}"),
        *("--perc=90", "--fee-limit-ppm=5000", "--stat=moved.csv", *options),
        cwd=place,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        said = (await asyncio.wait_for(process.communicate(), RUN_S))[0].decode()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert "Success!" in said, said
    (moved,) = csv.DictReader((place / "moved.csv").read_text().splitlines())
    assert (moved["from_channel"], moved["to_channel"]) == (source["chan_id"], target["chan_id"])
    moved_sat = int(moved["amount_msat"]) // 1_000
    await ring.until_balance(ring.bob, int(target["local_balance"]) + moved_sat)
    return said, moved_sat


async def test_it_rebalances(ring, tmp_path):
    _, moved_sat = await rebalance(ring, tmp_path, "--amount=50000")
    assert moved_sat == 50_000


async def test_it_probes_for_an_amount_that_gets_through(ring, tmp_path):
    said, moved_sat = await rebalance(ring, tmp_path, f"--amount={2 * ALICE_TO_BOB_SAT}", "--probe-steps=3")
    assert "TEMPORARY_CHANNEL_FAILURE" in said
    assert "is good enough" in said
    assert 0 < moved_sat < ALICE_TO_BOB_SAT
