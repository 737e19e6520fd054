"""npm's `lightning`, which ThunderHub and Balance of Satoshis speak to LND with: its own calls, over gRPC."""

import asyncio
import base64
import hashlib
import json
from pathlib import Path

import pytest
import pytest_asyncio
from gateway_invoices import AMOUNT_MSAT, FEE_MSAT, Buyer
from missing import missing

from lnsim.process.waiting import wait_until

CLIENT = Path(__file__).parents[1] / "interop" / "npm"
ANSWER_S = 30.0

pytestmark = [
    pytest.mark.interop,
    pytest.mark.asyncio(loop_scope="module"),
]


@pytest.fixture(scope="module", autouse=True)
def client_is_installed():
    if not (CLIENT / "node_modules" / "lightning").exists():
        missing("npm's `lightning` is not installed; run `make peers`")


class Refusal(Exception):  # noqa: N818 - the client's answer
    pass


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client(stage):
    """`await client("getWalletInfo")`: what the client makes of our answer."""
    secrets = [
        base64.b64encode(stage.certificate.read_bytes()).decode(),
        base64.b64encode(bytes.fromhex(stage.macaroon())).decode(),
    ]
    process = await asyncio.create_subprocess_exec(
        *("node", str(CLIENT / "lnd_client.mjs"), stage.rpc, *secrets),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=1 << 24,
    )
    assert await asyncio.wait_for(process.stdout.readline(), ANSWER_S)

    async def call(name, until=None, **fields):
        process.stdin.write(json.dumps({"call": name, "with": fields, "until": until}).encode() + b"\n")
        answer = json.loads(await asyncio.wait_for(process.stdout.readline(), ANSWER_S))
        if "error" in answer:
            raise Refusal(answer["error"])
        return answer["result"]

    yield call
    process.stdin.close()
    await process.wait()


async def test_node_info_calls(stage, client):
    info = await client("getWalletInfo")
    assert info["public_key"] == stage.cluster.node_id
    assert (info["active_channels_count"], info["is_synced_to_chain"]) == (1, True)
    assert (await client("getIdentity"))["public_key"] == stage.cluster.node_id
    assert (await client("getHeight"))["current_block_height"] == info["current_block_height"]
    assert "build_tags" in await client("getWalletVersion")
    signed = await client("signMessage", message="it is me")
    seen = await client("verifyMessage", message="it is me", signature=signed["signature"])
    assert seen["signed_by"] == stage.cluster.node_id


async def test_coins_and_channels(stage, client):
    assert (await client("getChainBalance"))["chain_balance"] > 0
    coins = (await client("getUtxos"))["utxos"]
    assert sum(coin["tokens"] for coin in coins) == (await client("getChainBalance"))["chain_balance"]
    funding, *others = (await client("getChainTransactions"))["transactions"]
    assert funding["is_outgoing"]
    assert funding["tokens"] == 2_000_000 + funding["fee"]
    assert not any(each["is_outgoing"] for each in others)
    assert (await client("createChainAddress", format="p2wpkh"))["address"].startswith("bcrt1")
    (channel,) = (await client("getChannels"))["channels"]
    assert (channel["partner_public_key"], channel["capacity"]) == (stage.alice.node_id, 2_000_000)
    assert (await client("getChannelBalance"))["channel_balance"] == channel["local_balance"]
    assert (await client("getPendingChannels"))["pending_channels"] == []
    assert (await client("getClosedChannels"))["channels"] == []
    (peer,) = (await client("getPeers"))["peers"]
    assert peer["public_key"] == stage.alice.node_id


async def test_being_paid_and_paying(stage, client):
    made = await client("createInvoice", tokens=2_000, description="soup")
    assert not (await client("getInvoice", id=made["id"]))["is_confirmed"]
    decoded = await client("decodePaymentRequest", request=made["request"])
    assert (decoded["tokens"], decoded["description"]) == (2_000, "soup")
    assert (await stage.alice.call("pay", bolt11=made["request"], timeout_s=30))["status"] == "settled"
    seen = await client("getInvoice", id=made["id"])
    assert (seen["is_confirmed"], seen["received"]) == (True, 2_000)
    assert (await client("getInvoices", limit=5))["invoices"][0]["id"] == made["id"]

    asked = await stage.alice.call("invoice", amount_msat=1_500_000, description="bread")
    paid = await client("payViaPaymentRequest", request=asked["bolt11"], max_fee=10)
    assert (paid["id"], paid["safe_tokens"]) == (asked["payment_hash"], 1_500)
    assert (await client("getPayment", id=asked["payment_hash"]))["is_confirmed"]
    assert (await client("getPayments", limit=5))["payments"][0]["id"] == asked["payment_hash"]


async def test_the_client_reads_the_graph(stage, client):
    node = await client("getNode", public_key=stage.alice.node_id)
    assert node["alias"] == "alice"
    (channel,) = (await client("getChannels"))["channels"]
    edge = await client("getChannel", id=channel["id"])
    assert {policy["public_key"] for policy in edge["policies"]} == {
        stage.alice.node_id,
        stage.cluster.node_id,
    }
    assert (await client("getNetworkInfo"))["channel_count"] == 1
    assert (await client("getForwards"))["forwards"] == []


async def test_the_htlc_interceptor(stage, client):
    buyer = Buyer(stage)
    asked = await client("subscribeToForwardRequests", until="forward_request")
    assert asked["hash"] == hashlib.sha256(buyer.preimage).hexdigest()
    assert (asked["mtokens"], asked["fee_mtokens"]) == (str(AMOUNT_MSAT), str(FEE_MSAT))
    buyer.paying.cancel()


async def test_the_client_settles_a_hold_invoice(stage, client):
    secret = b"\11" * 32
    made = await client("createHodlInvoice", tokens=100, id=hashlib.sha256(secret).hexdigest())
    paying = asyncio.create_task(stage.alice.call("pay", bolt11=made["request"], timeout_s=30))

    async def held():
        return bool((await client("getInvoice", id=made["id"])).get("is_held"))

    await wait_until(held, ANSWER_S, "a payment that is held")
    await client("settleHodlInvoice", secret=secret.hex())
    assert (await paying)["status"] == "settled"
