"""charge-lnd, which sets fees by rules: `CHARGE_LND` names it, or it is in PATH. PyPI does not have it."""

import asyncio
import os
import shutil

import pytest

from lnsim.process.waiting import wait_until

CHARGE_LND = os.environ.get("CHARGE_LND") or shutil.which("charge-lnd")
TOLD_S = 20.0

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(
        CHARGE_LND is None, reason="charge-lnd is missing: put it into PATH, or name it in CHARGE_LND"
    ),
]


async def charge(stage, *rules: str) -> str:
    """One run with this policy for all channels; what it says."""
    config = stage.directory / "charge.config"
    config.write_text("\n".join(("[default]", *rules)))
    process = await asyncio.create_subprocess_exec(
        *(CHARGE_LND, "-v", "--grpc", stage.rpc, "-c", str(config)),
        *("--tlscert", str(stage.certificate), "--macaroon", str(stage.macaroons / "admin.macaroon")),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    said = (await process.communicate())[0].decode()
    assert process.returncode == 0, said
    assert "Error" not in said, said
    return said


async def terms(stage) -> dict:
    (found,) = (await stage.cluster.api.call("fees"))["channels"]
    return found


async def test_rules_set_fees_and_switch_a_channel_off_and_on(stage):
    await charge(stage, "strategy = static", "base_fee_msat = 3", "fee_ppm = 33")
    assert ((await terms(stage))["base_msat"], (await terms(stage))["ppm"]) == (3, 33)
    await charge(stage, "strategy = disable")
    assert (await terms(stage))["disabled"]

    async def is_known():
        """It goes by what the network was told."""
        known = (await stage.cluster.api.call("graph"))["channels"][0]["short_channel_id"]
        said = (await stage.cluster.api.call("graphchannel", short_channel_id=known))["terms"]
        return any(each and each["disabled"] for each in said)

    await wait_until(is_known, TOLD_S, "an update that says so")
    await charge(stage, "strategy = onchain_fee", "onchain_fee_btc = 0.01", "base_fee_msat = 3")
    seen = await terms(stage)
    assert not seen["disabled"]
    assert seen["ppm"] != 33
