"""Real wallets as customers: zero-conf channels, and channels bought by LSPS1 and LSPS2."""

import json
from contextlib import asynccontextmanager

import pytest
from neighbour import KINDS, Neighbour, installed, needs
from scenes import CHANNEL_SAT, OPEN_S, PUSH_MSAT, attach, meet, pay_both_ways, pays
from waiting import until

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]

AMOUNT_MSAT = 50_000_000
LSP = {"lsps1": True, "lsps2": True, "min_fee_msat": 1_000, "fee_ppm": 100}
SHARE_MSAT = 5_000
# For an invoice without an amount, ldk-node ignores the minimum fee and takes the share of what is left after the fee.
# With these terms it arrives at the same fee, which is below the cost of the funding.
BELOW_COST = {"chain_fee_percent": 0}
ZERO_CONF_TYPE = [12, 22, 46, 50]  # static_remotekey, anchors, scid_alias, zeroconf


@asynccontextmanager
async def funded(chain, name: str, *settings: str):
    async with Neighbour(KINDS[name], chain, name, *settings) as friend:
        await friend.fund()
        yield friend


async def usable(node, friend, channels: int = 1) -> None:
    async def at_both_ends() -> bool:
        ours = sum(each["usable"] for each in await node.channels(node_id=friend.node_id))
        return ours == sum(each.usable for each in await friend.channels()) == channels

    await until(at_both_ends, OPEN_S, f"{channels} usable channels with {friend.name}")


async def confirm(chain, node, friend) -> None:
    await chain.mempool()
    await chain.mine(friend.confirmations, node, friend)

    async def is_confirmed() -> bool:
        return all(each["short_channel_id"] for each in await node.channels(node_id=friend.node_id))

    await until(is_confirmed, OPEN_S, "the channel has its short_channel_id")


@needs("ldk-node")
async def test_we_open_a_zero_conf_channel(chain, cluster):
    node = await cluster(frontends=1)
    async with funded(chain, "ldk-node", f"zero_conf_peers={json.dumps([node.node_id])}") as ldk:
        await meet(node, ldk)
        height = await chain.height()
        terms = {"funding_sat": CHANNEL_SAT, "push_msat": PUSH_MSAT, "announce": False}
        await node.open(node_id=ldk.node_id, zero_conf=True, **terms)
        await usable(node, ldk)
        await pay_both_ways(node, ldk)
        assert await chain.height() == height
        await confirm(chain, node, ldk)
        await pay_both_ways(node, ldk)


@pytest.mark.parametrize("name", [installed("ldk-node"), installed("core-lightning")])
async def test_a_listed_peer_opens_a_zero_conf_channel(chain, cluster, name):
    async with funded(chain, name) as friend:
        node = await cluster(frontends=1, channels={"zero_conf_peers": [friend.node_id]})
        await friend.connect(node.node_id, node.host, node.port)
        height = await chain.height()
        if name == "ldk-node":  # it does not ask for the channel type, and follows our minimum_depth
            await friend.open_channel(node.node_id, CHANNEL_SAT, PUSH_MSAT, announce=False)
        else:
            terms = {"amount": CHANNEL_SAT, "push_msat": PUSH_MSAT, "announce": False, "mindepth": 0}
            await friend.call("fundchannel", id=node.node_id, channel_type=ZERO_CONF_TYPE, **terms)
        await usable(node, friend)
        await pay_both_ways(node, friend)
        assert await chain.height() == height
        await confirm(chain, node, friend)
        await pay_both_ways(node, friend)


@asynccontextmanager
async def customer(chain, cluster, **terms):
    """Our LSP, a payer with a channel to it, and an ldk-node that has none."""
    lsp, payer = await cluster("lsp", 1, lsp=LSP | terms), await cluster("payer", 1)
    await attach(chain, payer, lsp)
    await payer.graph_of(1)
    source = {"node_id": lsp.node_id, "address": f"{lsp.host}:{lsp.port}"}
    async with funded(chain, "ldk-node", f"lsp={json.dumps(source)}", "alias=null") as ldk:
        yield lsp, payer, ldk


@needs("ldk-node")
@pytest.mark.parametrize("invoiced_msat", [AMOUNT_MSAT, None], ids=["fixed amount", "any amount"])
async def test_ldk_node_buys_a_channel_by_lsps2(chain, cluster, invoiced_msat):
    async with customer(chain, cluster, **({} if invoiced_msat else BELOW_COST)) as (lsp, payer, ldk):
        height = await chain.height()
        invoice = await ldk.call("invoice", amount_msat=invoiced_msat, jit=True)
        assert not await ldk.channels()
        paid = await pays(payer, invoice, **({} if invoiced_msat else {"amount_msat": AMOUNT_MSAT}))
        assert await chain.height() == height

        async def received() -> dict | None:
            payments = [each for each in await ldk.call("payments") if each["status"] == "settled"]
            return next((each for each in payments if each["payment_hash"] == paid["payment_hash"]), None)

        fee_msat = AMOUNT_MSAT - (await until(received, 30, "ldk-node is paid"))["amount_msat"]
        (order,) = await lsp.lsp_orders()
        assert fee_msat == order["fee_msat"]
        assert fee_msat > SHARE_MSAT if invoiced_msat else fee_msat == SHARE_MSAT
        await pays(payer, await ldk.invoice(1_000_000))  # an ordinary one, before the channel confirms
        await confirm(chain, lsp, ldk)
        await pay_both_ways(lsp, ldk)


@needs("ldk-node")
async def test_ldk_node_buys_a_channel_by_lsps1(chain, cluster):
    async with customer(chain, cluster) as (lsp, payer, ldk):
        order = await ldk.call("order", sat=CHANNEL_SAT, blocks=1_000)
        await pays(payer, order["payment"]["bolt11"]["invoice"])
        await confirm(chain, lsp, ldk)
        await usable(lsp, ldk)

        async def completed() -> dict | None:
            status = await ldk.call("order_status", order_id=order["order_id"])
            return status["channel"] if status["payment"]["bolt11"]["state"] == "PAID" else None

        (channel,) = await ldk.channels()
        assert (await until(completed, 30, "the order is completed"))["funding_outpoint"] == channel.funding
        assert channel.capacity_sat == CHANNEL_SAT
        await pays(payer, await ldk.invoice(AMOUNT_MSAT))
