"""Our node beside real ones: one story for each thing that neighbours do to one another."""

import asyncio
import contextlib
from itertools import cycle, product

import aiohttp
import pytest
from peers import PaymentFailed
from scenes import (
    all_know,
    at_rest,
    attach,
    closed,
    meet,
    open_channel,
    pay_both_ways,
    pays,
    reconnect,
    session_of,
)
from waiting import until

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]

FEES_S = 60  # from a change of terms to a payment by them
TO_SELF_STEP = 24  # blocks at a time where hundreds have to pass
IDLE_S = 600
RECOVERY_S = 300
MEASURED_EVERY_S = 10


async def test_one_channel_and_one_payment(chain, friend, cluster):
    node = await cluster()
    await open_channel(chain, node, friend, by_us=True)
    await pay_both_ways(node, friend)


async def test_channels_of_every_type_are_opened_and_closed_by_either(chain, friend, cluster):
    node, closers = await cluster(), cycle(("us", "them", "them", "us"))
    for kind, announce, by_us in product(friend.kinds, (True, False), (True, False)):
        print(f"{kind}, {'announced' if announce else 'private'}, opened by {'us' if by_us else 'them'}")
        channel = await open_channel(chain, node, friend, by_us=by_us, kind=kind, announce=announce)
        assert (channel["type"], channel["announce"]) == (kind, announce)
        await pay_both_ways(node, friend)
        if next(closers) == "us":
            await node.close(channel_id=channel["channel_id"])
        else:
            (theirs,) = [c for c in await friend.channels() if c.node_id == node.node_id and c.usable]
            await friend.close(theirs.channel_id)
        await chain.mempool()
        await closed(chain, node, friend)


async def test_each_relays_for_the_other_and_obeys_new_fees(chain, friend, cluster):
    """west - friend - node - east: node pays west, the friend pays east."""
    node, west, east = await cluster(), await cluster("west", 1), await cluster("east", 1)
    await attach(chain, node, east)
    await open_channel(chain, node, friend, by_us=True)
    # LND passes on nothing that it learned while its graph was new: who comes too early hears of it within the hour
    await all_know(friend, (node, east), channels=2)
    await open_channel(chain, west, friend, by_us=False)
    await all_know(friend, (node, west, east), channels=3)

    async def friend_takes(fee_msat: int) -> bool:
        invoice = await west.invoice(amount_msat=10_000_000)
        return (await pays(node, invoice["bolt11"]))["fee_msat"] == fee_msat

    async def node_takes(fee_msat: int) -> bool:
        with contextlib.suppress(PaymentFailed):
            return (
                await friend.pay((await east.invoice(amount_msat=10_000_000))["bolt11"])
            ).fee_msat == fee_msat
        return False

    await until(lambda: node_takes(2_000), FEES_S, "the friend pays our fee")
    await friend.set_fees(3_000, 500)
    await until(lambda: friend_takes(8_000), FEES_S, "we pay the friend's new fee")
    await node.restart_backend(fees={"base_msat": 5_000, "ppm": 700, "cltv_delta": 80})
    await until(lambda: node_takes(12_000), FEES_S, "the friend pays our new fee")
    await at_rest(node)


async def test_mpp_keysend_and_hold_invoice_payments(chain, friend, cluster):
    node = await cluster()
    await open_channel(chain, node, friend, by_us=True)
    await open_channel(chain, node, friend, by_us=False)
    assert (await pays(node, await friend.invoice(800_000_000)))["parts"] > 1
    await at_rest(node)  # Eclair counts what is not committed yet as not there
    await friend.pay((await node.invoice(amount_msat=1_200_000_000))["bolt11"])

    assert (await node.keysend(node_id=friend.node_id, amount_msat=5_000_000))["status"] == "settled"
    await friend.keysend(node.node_id, 6_000_000)

    kept = await node.invoice(amount_msat=7_000_000, hold=True)
    given_back = await node.invoice(amount_msat=8_000_000, hold=True)
    paying, failing = (asyncio.create_task(friend.pay(i["bolt11"])) for i in (kept, given_back))
    await until(lambda: held(node, kept, given_back), 30, "both are held")
    await node.settle(preimage=kept["preimage"])
    await node.cancel(payment_hash=given_back["payment_hash"])
    assert (await paying).preimage == kept["preimage"]
    with pytest.raises(PaymentFailed):
        await failing
    await at_rest(node)


async def held(node, *invoices) -> bool:
    return {i["payment_hash"] for i in await node.invoices(state="held")} >= {
        i["payment_hash"] for i in invoices
    }


async def test_processes_of_ours_are_killed_under_payments(chain, friend, cluster):
    """Whatever dies: each payment ends one way or the other, nothing stays pending, the channel goes on."""
    node = await cluster()
    channel = await open_channel(chain, node, friend, by_us=True)
    for victim in ("frontend", "backend", "frontend", "backend"):
        running = [asyncio.create_task(try_to_pay(node, friend)) for _ in range(10)]
        await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
        if victim == "backend":
            await node.restart_backend(kill=True)
        else:
            name = await node.frontend_of(friend.node_id) or "f1"
            await node.frontends[name].kill()
            await node.start_frontend(name)
        await asyncio.gather(*running)
        await until(lambda: friend.connected(node.node_id), 60, "the friend is back")
        await at_rest(node)
        # Core Lightning remembers for an hour that a million did not pass while we were away, and tries no more than that
        await pay_both_ways(node, friend, amount_msat=500_000)
    (left,) = await node.channels()
    assert left["channel_id"] == channel["channel_id"]


async def try_to_pay(node, friend) -> None:
    """Both ways, as often as it goes; what a killed process answers is not told here."""
    for _ in range(5):
        with contextlib.suppress(PaymentFailed, aiohttp.ClientError, AssertionError):
            await pay_both_ways(node, friend, amount_msat=1_000_000)


async def test_a_peer_that_lists_channels_out_of_order_stays_connected(chain, friend, cluster):
    """It hears of an older channel last; on the next connection we ask it for all that it knows."""
    node, west, east = await cluster(), await cluster("west", 1), await cluster("east", 1)
    await attach(chain, west, east)
    await open_channel(chain, node, friend, by_us=True)
    await attach(chain, node, west)
    await all_know(friend, (node,), channels=3)
    for _ in range(3):
        await reconnect(node, friend)
        await pay_both_ways(node, friend)
    session = await session_of(node, friend)
    await chain.mine(1, node, friend)
    await pay_both_ways(node, friend)
    assert await session_of(node, friend) == session


@pytest.mark.parametrize("closer", ["us", "them"])
async def test_a_force_close_costs_one_channel_and_no_more(chain, friend, cluster, closer):
    """Another one is opened while the dead one is not buried yet, and outlasts reconnections."""
    node = await cluster()
    doomed = await open_channel(chain, node, friend, by_us=True)
    await pay_both_ways(node, friend)
    if closer == "us":
        await node.forceclose(channel_id=doomed["channel_id"])
    else:
        (theirs,) = [c for c in await friend.channels() if c.node_id == node.node_id]
        await friend.close(theirs.channel_id, force=True)
    await chain.mempool()
    await chain.mine(1, node, friend)
    await open_channel(chain, node, friend, by_us=False)
    for _ in range(2):
        await reconnect(node, friend)
        await pay_both_ways(node, friend)
    await closed(chain, node, friend, left=1, step=TO_SELF_STEP)
    await pay_both_ways(node, friend)


async def test_a_lost_disk_costs_the_channels_and_no_money(chain, friend, cluster):
    """The seed and the channel backup are left. The neighbour is asked to close, and does."""
    node = await cluster()
    await open_channel(chain, node, friend, by_us=True)
    await open_channel(chain, node, friend, by_us=False)
    await pay_both_ways(node, friend)
    await node.backend.kill()
    for path in [*node.directory.glob("lnnode.sqlite*"), node.directory / "watermark"]:
        path.unlink()
    await node.restart_backend()

    async def back() -> bool:
        lost = await node.recover()
        return len(lost) == 2 and all(channel["state"] == "done" for channel in lost)

    await chain.mine_until(back, RECOVERY_S, "both balances are claimed", node, friend)


@pytest.mark.idle
async def test_ten_idle_minutes(chain, friend, cluster):
    node = await cluster()
    await open_channel(chain, node, friend, by_us=True)
    await meet(node, friend)
    session, loop = await session_of(node, friend), asyncio.get_running_loop()
    end_s = loop.time() + IDLE_S
    while loop.time() < end_s:
        await asyncio.sleep(MEASURED_EVERY_S)
        assert await session_of(node, friend) == session
    await pay_both_ways(node, friend)


async def test_keysends_are_accepted_and_a_close_keeps_to_its_cap(chain, friend, cluster):
    """Core Lightning gives a keysend 22 blocks, and adds some at random to half of them."""
    node = await cluster()
    await open_channel(chain, node, friend, by_us=True)
    for _ in range(6):
        await friend.keysend(node.node_id, 6_000_000)
        await chain.mine(1, friend)
    await at_rest(node)
    (channel,) = await node.channels()
    assert channel["phase"] == "normal"

    await node.close(channel_id=channel["channel_id"], feerate_per_kw=2_500, max_feerate_per_kw=2_500)
    (txid,) = await chain.mempool()
    entry = await chain.rpc.call("getmempoolentry", txid)
    assert entry["fees"]["base"] * 1e8 <= 10 * entry["vsize"]
    await closed(chain, node, friend)
