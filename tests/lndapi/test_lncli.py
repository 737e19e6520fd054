"""LND's own command line in front of this node: `LNCLI` names it, or it is in PATH. No registry has it."""

import asyncio
import json
import os
import shutil

import pytest
from lnd_stage import CHANNEL_TIMEOUT_S

from lnsim.chain.model import DEPTH
from lnsim.process.waiting import wait_until

LNCLI = os.environ.get("LNCLI") or shutil.which("lncli")

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(LNCLI is None, reason="lncli is missing: put it into PATH, or name it in LNCLI"),
]


async def lncli(stage, *words, role="admin", status=0):
    """What it prints, as JSON where it is."""
    where = (f"--rpcserver={stage.rpc}", f"--tlscertpath={stage.certificate}", "--network=regtest")
    process = await asyncio.create_subprocess_exec(
        *(LNCLI, *where, f"--macaroonpath={stage.macaroons / f'{role}.macaroon'}", *words),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    said = (await process.communicate())[0].decode()
    assert process.returncode == status, said
    return json.loads(said) if said.startswith("{") else said


async def test_lncli_read_commands(stage):
    info = await lncli(stage, "getinfo")
    assert info["identity_pubkey"] == stage.cluster.node_id
    (channel,) = (await lncli(stage, "listchannels"))["channels"]
    assert channel["remote_pubkey"] == stage.alice.node_id
    assert int((await lncli(stage, "walletbalance"))["confirmed_balance"]) > 0
    (peer,) = (await lncli(stage, "listpeers"))["peers"]
    assert peer["pub_key"] == stage.alice.node_id
    assert (await lncli(stage, "newaddress", "p2wkh"))["address"].startswith("bcrt1")
    assert len((await lncli(stage, "describegraph"))["nodes"]) == 2


async def test_it_is_paid_and_pays(stage):
    made = await lncli(stage, "addinvoice", "--amt=5000", "--memo=tea")
    paid = await stage.alice.call("pay", bolt11=made["payment_request"], timeout_s=30)
    assert paid["status"] == "settled"
    known = await lncli(stage, "lookupinvoice", paid["payment_hash"])
    assert (known["state"], known["amt_paid_sat"], known["memo"]) == ("SETTLED", "5000", "tea")
    asked = await stage.alice.call("invoice", amount_msat=3_000_000, description="leaves")
    said = await lncli(stage, "payinvoice", "--force", "--json", asked["bolt11"])
    assert said["status"] == "SUCCEEDED"
    (newest,) = (await lncli(stage, "listpayments", "--max_payments=1"))["payments"]
    assert newest["value_sat"] == "3000"


async def test_it_changes_a_fee_and_signs(stage):
    (channel,) = (await lncli(stage, "listchannels"))["channels"]
    terms = (
        "--base_fee_msat=7",
        "--fee_rate_ppm=77",
        "--time_lock_delta=90",
        f"--chan_point={channel['channel_point']}",
    )
    await lncli(stage, "updatechanpolicy", *terms)
    (fee,) = (await lncli(stage, "feereport"))["channel_fees"]
    assert (fee["base_fee_msat"], fee["fee_per_mil"]) == ("7", "77")
    signed = await lncli(stage, "signmessage", "hello")
    assert len(signed["signature"]) == 104


async def test_it_disables_a_channel_builds_a_route_and_asks_for_fees(stage):
    (channel,) = (await lncli(stage, "listchannels"))["channels"]
    for action, disabled in (("disable", True), ("enable", False)):
        await lncli(
            stage, "updatechanstatus", f"--chan_point={channel['channel_point']}", f"--action={action}"
        )
        (terms,) = (await stage.cluster.api.call("fees"))["channels"]
        assert terms["disabled"] is disabled
    made = await lncli(stage, "buildroute", "--amt=5000", f"--hops={stage.alice.node_id}")
    assert made["route"]["hops"][0]["chan_id"] == channel["scid"]
    asked = await lncli(stage, "wallet", "estimatefeerate", "6")
    assert int(asked["sat_per_kw"]) >= 253


async def test_a_macaroon_that_only_reads_pays_nothing(stage):
    asked = await stage.alice.call("invoice", amount_msat=3_000_000)
    said = await lncli(stage, "payinvoice", "--force", asked["bolt11"], role="readonly", status=1)
    assert "permission denied" in said


async def test_it_opens_and_closes_a_channel(stage):
    opened = await lncli(stage, "openchannel", f"--node_key={stage.alice.node_id}", "--local_amt=500000")
    await stage.cluster.mine(DEPTH)

    async def active():
        channels = (await lncli(stage, "listchannels", "--active_only"))["channels"]
        return [each["channel_point"] for each in channels if each["capacity"] == "500000"]

    await wait_until(active, CHANNEL_TIMEOUT_S, "the new channel", pause_s=0.5)
    (point,) = await active()
    assert point.startswith(opened["funding_txid"])
    said = await lncli(stage, "closechannel", f"--chan_point={point}")
    (closing,) = (await lncli(stage, "pendingchannels"))["waiting_close_channels"]
    assert closing["channel"]["channel_point"] == point
    assert closing["closing_txid"] in str(said)
