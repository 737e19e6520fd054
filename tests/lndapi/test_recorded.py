"""`lnsim record` asks a node that runs, by its own API and by LND's, and both tell it the same."""

import asyncio
import sys

import pytest
from lnd_stage import Stage

from lnsim.scenario.load import load

pytestmark = pytest.mark.e2e

PAYMENTS = 25


async def lnsim(*arguments):
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "lnsim.commands.cli", *map(str, arguments), stderr=asyncio.subprocess.PIPE
    )
    _, said = await process.communicate()
    return process.returncode, said.decode()


async def test_what_went_through_a_node_is_recorded(tmp_path):
    async with Stage(tmp_path, "bob") as stage:
        (bob,) = stage.others
        for _ in range(PAYMENTS):
            invoice = await bob.call("invoice", amount_msat=2_345_678, description="", expiry_s=600)
            assert (await stage.alice.call("pay", bolt11=invoice["bolt11"], timeout_s=30))[
                "status"
            ] == "settled"
        api = f"unix:{stage.directory / 'hub' / 'api.sock'}"
        lnd = ("--lnd", stage.rest, "--tls-cert", stage.certificate)
        macaroon = stage.macaroons / "readonly.macaroon"
        ours, theirs, refused = tmp_path / "ours.yaml", tmp_path / "theirs.yaml", tmp_path / "refused.yaml"
        assert await lnsim("record", ours, "--api", api) == (0, f"{PAYMENTS} forwards read\n")
        assert await lnsim("record", theirs, *lnd, "--macaroon", macaroon) == (
            0,
            f"{PAYMENTS} forwards read\n",
        )
        status, said = await lnsim("record", refused, *lnd, "--macaroon", stage.certificate)
    assert (status, refused.exists()) == (2, False)
    assert "the macaroon one of its own?" in said
    assert ours.read_text() == theirs.read_text()
    (paying,) = load(ours).workloads
    assert paying.amount_msat == (2_000_000, 2_000_000)
