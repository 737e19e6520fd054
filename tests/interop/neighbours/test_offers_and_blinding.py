"""BOLT 12 offers, blinded payments and attribution data between real neighbours and our nodes."""

import asyncio
import re
from base64 import b64decode, b64encode
from itertools import permutations

import pytest
import pytest_asyncio
from neighbour import installed, needs
from peers import PaymentFailed
from star import Star, star
from waiting import until

from lnsim.process.api_client import CallFailed

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

WITH_OFFERS = ("core-lightning", "ldk-node", "eclair")
EACH = [installed(name) for name in WITH_OFFERS]
AMOUNT_MSAT = 12_345_678
HELD_S = 0.5
REFUSED_FOR_ITS_REPLY_PATH = re.compile(r"InvalidResponsePayload.*ReplyPath.*Invoice\(")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def network():
    async with star() as network:
        yield network


async def offer_behind(network: Star, payee: str, first: str = "hub") -> str:
    """An offer whose blinded paths begin at that node. ldk-node cannot be told, and has only the hub to choose."""
    if payee == "ldk-node":
        return await network[payee].offer(AMOUNT_MSAT, "coffee")
    return await network[payee].offer(AMOUNT_MSAT, "coffee", network[first].node_id)


async def introduction_nodes(network: Star, offer: str) -> set[str]:
    """Of the payment paths in an invoice for the offer."""
    invoice = await network.east.fetchinvoice(offer=offer)
    return set(invoice["introduction_nodes"])


def settled(paid: dict) -> dict:
    assert paid["status"] == "settled", paid
    return paid


@pytest.mark.parametrize("name", EACH)
async def test_we_pay_the_offer_of_a_peer(network, name):
    offer = await network[name].offer(AMOUNT_MSAT, "coffee")
    paid = settled(await network.hub.payoffer(offer=offer, payer_note="thanks"))
    assert paid["amount_msat"] == AMOUNT_MSAT


@pytest.mark.parametrize("name", EACH)
async def test_we_pay_an_offer_behind_a_blinded_path(network, name):
    offer = await offer_behind(network, name)
    async with network.forwarding("east", name):
        settled(await network.east.payoffer(offer=offer))


@pytest.mark.parametrize("name", EACH)
async def test_a_peer_pays_our_offer(network, name):
    offer = await network.hub.createoffer(amount_msat=AMOUNT_MSAT, description="tea", blinded=False)
    paid = await network[name].pay_offer(offer["bolt12"], AMOUNT_MSAT)
    received = await network.hub.received(payment_hash=paid.payment_hash)
    assert (received["offer_id"], received["paid"]) == (offer["offer_id"], True)
    assert received["received_msat"] >= AMOUNT_MSAT


@pytest.mark.parametrize("name", EACH)
async def test_our_offer_behind_a_blinded_path_is_paid(network, name):
    offer = await network.east.createoffer(amount_msat=AMOUNT_MSAT, description="tea", blinded=True)
    async with network.forwarding(name, "east"):
        paid = await network[name].pay_offer(offer["bolt12"], AMOUNT_MSAT)
    assert (await network.east.received(payment_hash=paid.payment_hash))["received_msat"] >= AMOUNT_MSAT


@pytest.mark.parametrize(("payer", "payee"), [installed(*pair) for pair in permutations(WITH_OFFERS, 2)])
async def test_their_blinded_payments_pass_through_us(network, payer, payee):
    offer = await offer_behind(network, payee)
    assert await introduction_nodes(network, offer) == {network.hub.node_id}
    if (payer, payee) == ("core-lightning", "ldk-node"):
        # The reply path starts at the payer. LDK would connect to it, but loopback addresses are not announced.
        await network[payer].connect(network[payee].node_id, network[payee].host, network[payee].port)
    try:
        async with network.forwarding(payer, payee):
            await network[payer].pay_offer(offer, AMOUNT_MSAT)
    except CallFailed as failed:
        if (payer, payee) == ("eclair", "ldk-node") and REFUSED_FOR_ITS_REPLY_PATH.search(str(failed)):
            pytest.xfail(
                "we relayed the invoice, but Eclair before 0.14.1 refuses the reply path that LDK adds"
            )
        raise


@needs("core-lightning", "eclair")
async def test_we_relay_inside_a_blinded_path(network):
    """Core Lightning is the introduction node, so the path key comes in its update_add_htlc."""
    offer = await offer_behind(network, "eclair", first="core-lightning")
    assert await introduction_nodes(network, offer) == {network["core-lightning"].node_id}
    async with network.forwarding("core-lightning", "eclair"):
        settled(await network["wallet"].payoffer(offer=offer))


@needs("core-lightning", "eclair")
async def test_our_unannounced_node_is_paid_through_a_real_introduction_node(network):
    offer = (await network["wallet"].createoffer(amount_msat=AMOUNT_MSAT, description="tea"))["bolt12"]
    assert await introduction_nodes(network, offer) == {network["core-lightning"].node_id}
    async with network.forwarding("eclair", "core-lightning"):
        paid = await network["eclair"].pay_offer(offer, AMOUNT_MSAT)
    assert (await network["wallet"].received(payment_hash=paid.payment_hash))["paid"]


@needs("ldk-node")
async def test_refunds_in_both_directions(network):
    ldk, hub = network["ldk-node"], network.hub
    claimed = await hub.claimrefund(refund=await ldk.call("refund", amount_msat=AMOUNT_MSAT))
    assert claimed["paid"]
    assert (await hub.received(payment_hash=claimed["payment_hash"]))["received_msat"] >= AMOUNT_MSAT
    refund = await hub.createrefund(amount_msat=AMOUNT_MSAT, description="sorry", blinded=False)
    payment_hash = await ldk.call("claim_refund", refund=refund["bolt12"])

    async def is_refunded() -> bool:
        payments = await ldk.call("payments")
        return any((each["payment_hash"], each["status"]) == (payment_hash, "settled") for each in payments)

    await until(is_refunded, 60, "ldk-node has its refund")


@needs("lnd")
async def test_lnd_pays_lnd_through_a_blinded_path_with_us(network):
    invoice = await network["lnd-2"].blinded_invoice(AMOUNT_MSAT)
    paths = (await network["lnd"].get(f"/v1/payreq/{invoice}"))["blinded_paths"]
    introductions = {b64decode(path["blinded_path"]["introduction_node"]).hex() for path in paths}
    assert introductions == {network.hub.node_id}
    async with network.forwarding("lnd", "lnd-2"):
        await network["lnd"].pay(invoice)


@needs("lnd")
async def test_a_failure_in_a_blinded_path_reaches_lnd_as_ours(network):
    payer, payee = network["lnd"], network["lnd-2"]
    invoice = await payee.blinded_invoice(AMOUNT_MSAT)
    payment_hash = bytes.fromhex((await payer.get(f"/v1/payreq/{invoice}"))["payment_hash"])
    await payee.post("/v2/invoices/cancel", payment_hash=b64encode(payment_hash).decode())
    with pytest.raises(PaymentFailed) as failed:
        await payer.pay(invoice)
    failures = {
        (each["failure"]["code"], each["failure"]["failure_source_index"]) for each in failed.value.attempts
    }
    assert failures == {("INVALID_ONION_BLINDING", 1)}


@needs("lnd")
async def test_we_pay_the_blinded_invoices_of_lnd(network):
    settled(await network.hub.pay(bolt11=await network["lnd"].blinded_invoice(AMOUNT_MSAT)))
    async with network.forwarding("east", "lnd"):
        settled(await network.east.pay(bolt11=await network["lnd"].blinded_invoice(AMOUNT_MSAT)))


@needs("ldk-node")
async def test_ldk_verifies_our_attribution_data(network):
    """LDK logs each hop's hold time once it has verified that hop's HMAC."""
    ldk, east = network["ldk-node"], network.east
    log = ldk.directory / "ldk_node.log"
    before = len(log.read_text())
    invoice = await east.invoice(amount_msat=AMOUNT_MSAT, hold=True, payment_hash="ab" * 32)
    paying = asyncio.create_task(ldk.pay(invoice["bolt11"]))

    async def is_held() -> bool:
        return (await east.received(payment_hash=invoice["payment_hash"]))["state"] == "held"

    await until(is_held, 60, "east holds the payment")
    await asyncio.sleep(HELD_S)  # the time that is to be reported
    await east.cancel(payment_hash=invoice["payment_hash"])
    with pytest.raises(PaymentFailed):
        await paying
    await ldk.pay((await east.invoice(amount_msat=AMOUNT_MSAT))["bolt11"])
    text = log.read_text()[before:]
    held_ms = {int(hop): int(ms) for hop, ms in re.findall(r"hold time at pos (\d+): (\d+) ms", text)}
    assert held_ms.keys() == {0, 1}
    assert held_ms[0] >= held_ms[1] >= HELD_S * 1_000 - 100
    assert "HMAC in attribution data" not in text  # an invalid one, of the failure or of the fulfill
