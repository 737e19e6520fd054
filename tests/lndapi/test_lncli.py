"""LND's own command line in front of this node: `LNCLI` names it, or it is in PATH. No registry has it."""

import asyncio
import json
import os
import re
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


async def started(stage, *words, role="admin", stdin=asyncio.subprocess.DEVNULL):
    where = (f"--rpcserver={stage.rpc}", f"--tlscertpath={stage.certificate}", "--network=regtest")
    return await asyncio.create_subprocess_exec(
        *(LNCLI, *where, f"--macaroonpath={stage.macaroons / f'{role}.macaroon'}", *words),
        stdin=stdin,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )


async def lncli(stage, *words, role="admin", status=0):
    """What it prints, as JSON where it is."""
    process = await started(stage, *words, role=role)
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


async def test_the_commands_that_only_show(stage):
    info = await lncli(stage, "getinfo")
    best = await lncli(stage, "chain", "getbestblock")
    assert (best["block_hash"], best["block_height"]) == (info["block_hash"], info["block_height"])
    assert await lncli(stage, "getrecoveryinfo") == {
        "recovery_mode": False,
        "recovery_finished": False,
        "progress": 0,
    }
    metrics = (await lncli(stage, "getnodemetrics"))["betweenness_centrality"]
    assert metrics.keys() == {stage.cluster.node_id, stage.alice.node_id}
    aliases = [
        alias
        for channel in (await lncli(stage, "listchannels"))["channels"]
        for alias in channel["alias_scids"]
    ]
    assert [entry["aliases"][0] for entry in (await lncli(stage, "listaliases"))["alias_maps"]] == aliases
    assert (await lncli(stage, "getmccfg"))["config"]["model"] == "BIMODAL"
    assert "`lnnode token --role tower`" in await lncli(stage, "tower", "info", status=1)
    assert "use your service manager" in await lncli(stage, "stop", status=1)


async def test_the_commands_that_change_settings_and_delete(stage):
    assert (await lncli(stage, "debuglevel", "--show"))["sub_systems"] == "BACKEND LNDAPI"
    assert (await lncli(stage, "debuglevel", "--level=warn,LNDAPI=info"))[
        "sub_systems"
    ] == "BACKEND=WRN, LNDAPI=INF"
    await lncli(stage, "peers", "updatenodeannouncement", "--alias=kettle", "--color=#102030")
    assert (await lncli(stage, "getinfo"))["alias"] == "kettle"
    payment_hash = (await lncli(stage, "addinvoice", "--amt=5"))["r_hash"]
    await lncli(stage, "cancelinvoice", payment_hash)
    await lncli(stage, "deletecanceledinvoice", payment_hash)
    assert "unable to locate invoice" in await lncli(stage, "lookupinvoice", payment_hash, status=1)
    assert "`lnnode profit`" in await lncli(stage, "deletefwdhistory", "--age=-1w", "--force", status=1)


async def psbt_open(stage, sat, *flags):
    """Answers its prompts from `wallet psbt`. Returns the funding's txid, and the transaction."""
    words = ("openchannel", "--psbt", f"--node_key={stage.alice.node_id}", f"--local_amt={sat}", *flags)
    process = await started(stage, *words, stdin=asyncio.subprocess.PIPE)
    prompt = (await process.stdout.readuntil(b"Base64 encoded PSBT (or path to")).decode()
    outputs = json.dumps({re.search(r"bcrt1\w+", prompt)[0]: sat})
    funded = await lncli(stage, "wallet", "psbt", "fund", f"--outputs={outputs}", "--sat_per_vbyte=3")
    process.stdin.write(f"{funded['psbt']}\n".encode())
    await process.stdout.readuntil(b"Signed base64 encoded PSBT")
    final = await lncli(stage, "wallet", "psbt", "finalize", funded["psbt"])
    said = (await process.communicate(f"{final['psbt']}\n".encode()))[0].decode()
    return re.search(r'"funding_txid": +"(\w+)"', said)[1], final["final_tx"]


async def pending_points(stage):
    pending = (await lncli(stage, "pendingchannels"))["pending_open_channels"]
    return [entry["channel"]["channel_point"] for entry in pending]


async def test_it_abandons_a_psbt_open_that_was_never_published(stage):
    await stage.cluster.mine(1)
    txid, tx = await psbt_open(stage, 310_000, "--no_publish")
    (point,) = await pending_points(stage)
    assert point.startswith(txid)
    assert "only available in dev builds" in await lncli(
        stage, "abandonchannel", f"--chan_point={point}", status=1
    )
    await lncli(stage, "abandonchannel", f"--chan_point={point}", "--i_know_what_i_am_doing")
    assert await pending_points(stage) == []
    assert "whose peer has not signed" in await lncli(stage, "wallet", "publishtx", tx, status=1)
    for lease in json.loads(await lncli(stage, "wallet", "listleases")):
        await lncli(stage, "wallet", "releaseoutput", lease["outpoint"])


async def test_it_opens_a_channel_by_psbt_which_cannot_be_abandoned(stage):
    txid, _ = await psbt_open(stage, 320_000)
    (point,) = await pending_points(stage)
    assert point.startswith(txid)
    await stage.cluster.mine(DEPTH)

    async def is_active():
        return point in str(await lncli(stage, "listchannels", "--active_only"))

    await wait_until(is_active, CHANNEL_TIMEOUT_S, "the new channel", pause_s=0.5)
    said = await lncli(stage, "abandonchannel", f"--chan_point={point}", "--i_know_what_i_am_doing", status=1)
    assert "use `close` or `forceclose`" in said
