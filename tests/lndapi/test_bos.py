"""balanceofsatoshis 17 in front of this node: `BOS` names it, or it is in PATH. No command here asks a public service."""

import asyncio
import json
import os
import re
import shutil

import pytest
import pytest_asyncio
from lnd_stage import CHANNEL_TIMEOUT_S, Stage

from lnsim.chain.model import DEPTH
from lnsim.process.waiting import wait_until
from node.bitcoin.transaction import compact_signature
from node.crypto import keys
from node.crypto.hashes import sha256

BOS = os.environ.get("BOS") or shutil.which("bos")
ELSEWHERE = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
MESSAGE, SIGNATURE, DATE = "34349334", "34349337", "34349343"  # custom records

pytestmark = [
    pytest.mark.tools,
    pytest.mark.timeout(300),
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(BOS is None, reason="bos is missing: put it into PATH, or name it in BOS"),
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stage(tmp_path_factory):
    async with Stage(tmp_path_factory.mktemp("lnd"), "bob") as stage:
        credentials = {
            "cert": stage.certificate.read_bytes().hex(),
            "macaroon": stage.macaroon(),
            "socket": stage.rpc,
        }
        (stage.directory / "bos" / "hub").mkdir(parents=True)
        (stage.directory / "bos" / "hub" / "credentials.json").write_text(json.dumps(credentials))
        yield stage


async def bos(stage, *words, until=""):
    """What it prints until it exits, or up to a line with `until`."""
    process = await asyncio.create_subprocess_exec(
        *(BOS, *words),
        env=os.environ | {"BOS_DATA_PATH": str(stage.directory / "bos"), "BOS_DEFAULT_SAVED_NODE": "hub"},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    said = ""
    try:
        async for line in process.stdout:
            said += re.sub(r"\x1b\[[0-9;]*m", "", line.decode())
            if until and until in said:
                return said
        assert await process.wait() == 0
        return said
    finally:
        print(said)
        if process.returncode is None:
            process.kill()
            await process.communicate()


async def test_it_probes_and_sends_a_signed_message(stage):
    await bos(stage, "send", stage.alice.node_id, "--amount=2100", "--message=for the tea")
    (received,) = await stage.alice.call("invoices", state="settled")
    records = {number: bytes.fromhex(value) for number, value in received["custom_records"].items()}
    assert (received["received_msat"], records[MESSAGE]) == (2_100_000, b"for the tea")
    sender = bytes.fromhex(stage.cluster.node_id)
    signed = sender + bytes.fromhex(stage.alice.node_id) + records[DATE] + records[MESSAGE]
    assert keys.verify(sender, sha256(signed), compact_signature(records[SIGNATURE] + b"\1"))


async def test_it_opens_two_channels_with_one_transaction(stage):
    peers = [peer.node_id for peer in stage.cluster.peers]
    options = "--amount=300000", "--amount=400000", "--internal-fund-at-fee-rate=3"
    said = await bos(stage, "open", *peers, *options, until="transaction_id:")  # it stays to renew its leases
    txid = re.search(r"transaction_id: +(\w+)", said)[1]
    await stage.cluster.mine(DEPTH)

    async def are_usable():
        channels = await stage.cluster.api.call("channels")
        new = [
            channel["capacity_sat"]
            for channel in channels
            if channel["funding_txid"] == txid and channel["usable"]
        ]
        return sorted(new) == [300_000, 400_000]

    await wait_until(are_usable, CHANNEL_TIMEOUT_S, "both channels", pause_s=0.5)


async def test_it_funds_signs_and_broadcasts_a_payment(stage):
    funding = asyncio.ensure_future(bos(stage, "fund", ELSEWHERE, "54321", "--fee-rate=4", "--broadcast"))

    async def is_sent():
        return funding.done() or ELSEWHERE in str(await stage.cluster.api.call("transactions"))

    await wait_until(is_sent, 2 * CHANNEL_TIMEOUT_S, "the payment", pause_s=0.5)
    await stage.cluster.mine(1)
    assert "transaction_confirmed_in_block" in await funding


async def test_it_sees_the_watchtower_client(stage):
    assert re.search(r"is_wtclientrpc_enabled: +true", await bos(stage, "call", "getWalletVersion"))
