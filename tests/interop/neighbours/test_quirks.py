"""What one implementation does its own way: transient errors, fee limits, short expiries, hang-ups, a pruned graph."""

import asyncio
import resource

import pytest
from neighbour import Neighbour, installed
from scenes import (
    all_know,
    at_rest,
    attach,
    closed,
    is_usable,
    open_channel,
    pay_both_ways,
    pays,
    reconnect,
    session_of,
)
from waiting import until

from lnsim.peers.foreign.core_lightning import CoreLightningDriver

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]
with_lnd = pytest.mark.parametrize("friend", [installed("lnd")], indirect=True)
with_core_lightning = pytest.mark.parametrize("friend", [installed("core-lightning")], indirect=True)


@with_lnd
async def test_a_channel_outlives_a_full_disk_at_lnd(chain, friend, cluster):
    """It cannot store our revocation or its signature, says so in an `error`, and keeps the channel."""
    node = await cluster()
    channel = await open_channel(chain, node, friend, by_us=True)
    bolt11, session = await friend.invoice(5_000_000), await session_of(node, friend)
    held = await node.invoice(amount_msat=7_000_000, hold=True)
    paying = asyncio.create_task(friend.pay(held["bolt11"]))
    await until(lambda: node.invoices(state="held"), 30, "LND's payment is held")

    pid, unlimited = friend.child.process.pid, resource.RLIM_INFINITY
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, unlimited))
    await node.settle(preimage=held["preimage"])

    async def hung_up() -> bool:
        return await session_of(node, friend) != session

    await until(hung_up, 30, "the session ends")
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (unlimited, unlimited))
    assert "internal error" in (node.directory / "backend.log").read_text()
    await until(lambda: is_usable(node, friend), 120, "the channel is usable again")
    await asyncio.gather(paying, return_exceptions=True)  # LND's own call may break on the disk
    await at_rest(node)
    assert (await node.channels())[0]["local_msat"] == channel["local_msat"] + 7_000_000
    await pays(node, bolt11)


@with_lnd
async def test_lnd_knows_our_alias_again_after_it_has_pruned_us(chain, friend, cluster):
    node = await cluster(flush_interval_s=60)

    async def knows_us() -> bool:
        nodes = (await friend.get("/v1/graph"))["nodes"]
        return any(each["pub_key"] == node.node_id and each["alias"] == node.name for each in nodes)

    channel = await open_channel(chain, node, friend, by_us=True)
    await until(knows_us, 20, "LND has our node_announcement")
    await node.close(channel_id=channel["channel_id"])
    await chain.mempool()
    await closed(chain, node, friend)
    assert not await knows_us()
    await open_channel(chain, node, friend, by_us=True)
    await until(knows_us, 20, "LND has our node_announcement again")


@with_core_lightning
@pytest.mark.parametrize("closer", ["us", "them"])
async def test_an_unconfirmed_force_close_leaves_the_other_channel_usable(chain, friend, cluster, closer):
    node = await cluster()
    doomed = await open_channel(chain, node, friend, by_us=True)
    await open_channel(chain, node, friend, by_us=True)
    if closer == "us":
        await node.forceclose(channel_id=doomed["channel_id"])
    else:
        await friend.disconnect(node.node_id)
        await friend.call("close", id=doomed["channel_id"], unilateraltimeout=1)
    await chain.mempool()
    await until(lambda: is_usable(node, friend), 60, "the other channel is usable")
    await reconnect(node, friend)
    session = await session_of(node, friend)
    for _ in range(3):
        await pay_both_ways(node, friend)
    assert await session_of(node, friend) == session


@with_core_lightning
async def test_we_forward_to_an_invoice_with_a_final_cltv_of_ten(chain, friend, cluster):
    node, payer = await cluster(), await cluster("payer", 1)
    await attach(chain, payer, node)
    await open_channel(chain, node, friend, by_us=True)
    await all_know(friend, (node, payer), channels=2)
    await payer.synced(await chain.height())
    bolt11 = await friend.invoice(10_000_000)
    assert (await friend.call("decode", string=bolt11))["min_final_cltv_expiry"] == 10
    await pays(payer, bolt11)


class WithFeeLimits(CoreLightningDriver):
    """As on mainnet; on regtest it checks no feerate."""

    async def command(self):
        return [*await super().command(), "--ignore-fee-limits=false"]


@pytest.mark.parametrize(
    "chain", ["embedded"], indirect=True
)  # its estimates and its mempool's floor can be set
@pytest.mark.parametrize("name", [installed("core-lightning")])
async def test_core_lightning_accepts_our_feerates_through_a_spike(chain, cluster, name):
    """It opens no channel below 100 sat/vB at first, and later takes no update_fee below 15."""
    await chain.rpc.call("setfeeestimate", 1, "0.002")
    await chain.rpc.call("setmempoolminfee", "0.00015")
    node = await cluster()
    async with Neighbour(WithFeeLimits, chain, name) as friend:
        await open_channel(chain, node, friend, by_us=True, announce=False)

        async def feerate_per_kw() -> int:
            return (await friend.call("listpeerchannels"))["channels"][0]["feerate"]["perkw"]

        first_per_kw, session = await feerate_per_kw(), await session_of(node, friend)
        await chain.rpc.call("setfeeestimate", 1, "0.0006")
        await chain.rpc.call("setfeeestimate", 100, "0.00016")
        await chain.mine(1, node, friend)

        async def has_fallen() -> bool:
            return await feerate_per_kw() < first_per_kw

        await until(has_fallen, 60, "the commitment's feerate follows the estimates down")
        await pay_both_ways(node, friend)
        assert await session_of(node, friend) == session
