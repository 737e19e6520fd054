"""Splices in and out with Core Lightning and Eclair, begun by either side, with payments while they are unconfirmed."""

import pytest
from msgspec.structs import replace
from neighbour import installed
from peers import PaymentFailed
from scenes import (
    GRAPH_S,
    OPEN_S,
    at_rest,
    closed,
    is_usable,
    open_channel,
    pay_both_ways,
    reconnect,
    seen_by_both,
)
from waiting import until

from node.backend.chain.splicer import QUIESCENCE_S

pytestmark = [
    pytest.mark.neighbours,
    pytest.mark.timeout(1_500),
    pytest.mark.parametrize("friend", [installed("core-lightning"), installed("eclair")], indirect=True),
]

FEATURES = {"splicing": True}


class Splices:
    def __init__(self, chain, node, friend, channel_id):
        self.chain, self.node, self.friend, self.channel_id = chain, node, friend, channel_id

    async def channel(self):
        (found,) = await self.node.channels(node_id=self.friend.node_id)
        return found

    async def until(self, condition, what, wait_s=OPEN_S):
        try:
            return await until(condition, wait_s, what)
        except TimeoutError as late:
            late.add_note(await seen_by_both(self.node, self.friend))
            raise

    async def ours(self, amount_sat, **more):
        await at_rest(self.node)
        await self.node.splice(channel_id=self.channel_id, amount_sat=amount_sat, **more)

    async def theirs(self, amount_sat):
        friend = self.friend
        await at_rest(self.node)
        if friend.name == "core-lightning":
            method = "splicein" if amount_sat > 0 else "spliceout"
            await friend.call(method, channel=self.channel_id, amount=str(abs(amount_sat)))
        elif amount_sat > 0:
            await friend.call("splicein", channelId=self.channel_id, amountIn=amount_sat)
        else:
            address = await self.chain.rpc.call("getnewaddress", "", "bech32")
            await friend.call("spliceout", channelId=self.channel_id, amountOut=-amount_sat, address=address)

    async def pending(self, count=1):
        """The newest of so many candidates, once the mempool has it."""

        async def is_broadcast():
            splices = (await self.channel())["splices"]
            is_signed = len(splices) == count and splices[-1]["state"] == "unconfirmed"
            return (
                is_signed
                and splices[-1]["txid"] in await self.chain.rpc.call("getrawmempool")
                and splices[-1]
            )

        return await self.until(is_broadcast, "the splice is broadcast")

    async def lock(self, count=1):
        """Pays both ways before and after. Returns by how much the capacity and our balance have grown."""
        splice = await self.pending(count)
        await pay_both_ways(self.node, self.friend)
        await at_rest(self.node)
        before = await self.channel()
        await self.chain.mine(self.friend.confirmations, self.node, self.friend)

        async def is_locked():
            ours, (theirs,) = await self.channel(), await self.friend.channels()
            is_same = ours["capacity_sat"] == theirs.capacity_sat == splice["capacity_sat"]
            return is_same and theirs.usable and ours["funding_txid"] == splice["txid"] and ours

        after = await self.until(is_locked, "the splice is locked")
        await pay_both_ways(self.node, self.friend)
        return after["capacity_sat"] - before["capacity_sat"], (
            after["local_msat"] - before["local_msat"]
        ) // 1_000

    async def empty_blocks(self):
        """Eclair takes an RBF only three blocks after the last attempt."""
        for _ in range(3):
            await self.chain.rpc.call("generateblock", await self.chain.rpc.call("getnewaddress"), [])
        await self.friend.synced(await self.chain.height())

    async def announced(self):
        async def is_in_our_graph():
            name = (await self.channel())["short_channel_id"]
            return any(
                c["short_channel_id"] == name and all(c["updates"])
                for c in (await self.node.graph())["channels"]
            )

        await self.until(is_in_our_graph, "the splice is announced, with both policies", GRAPH_S)


async def opened(chain, cluster, friend, *, by_us):
    node = await cluster(frontends=1, features=FEATURES)
    channel = await open_channel(chain, node, friend, by_us=by_us)
    return Splices(chain, node, friend, channel["channel_id"])


async def test_we_splice_in_and_out_and_bump(chain, cluster, friend):
    splices = await opened(chain, cluster, friend, by_us=False)
    node = splices.node
    await splices.ours(500_000)
    await splices.pending()
    await reconnect(node, friend)
    assert await splices.lock() == (500_000, 500_000)
    await splices.announced()

    await splices.ours(-200_000, address=await chain.rpc.call("getnewaddress", "", "bech32"))
    await splices.pending()
    await splices.empty_blocks()
    bumped = await node.bumpsplice(channel_id=splices.channel_id, feerate_per_kw=5_000)
    assert await splices.lock(2) == (-200_000 - bumped["fee_sat"],) * 2
    await node.close(channel_id=splices.channel_id)
    await closed(chain, node, friend, step=20)


async def test_the_peer_splices_in_and_out(chain, cluster, friend):
    splices = await opened(chain, cluster, friend, by_us=True)
    await splices.theirs(300_000)
    count = 1
    if friend.name == "eclair":
        await splices.pending()
        await splices.empty_blocks()
        await friend.call(
            "rbfsplice",
            channelId=splices.channel_id,
            targetFeerateSatByte=30,
            fundingFeeBudgetSatoshis=50_000,
        )
        count = 2
    grown_sat, ours_sat = await splices.lock(count)
    assert (grown_sat, ours_sat) == (pytest.approx(300_000, abs=10_000), 0)
    await splices.announced()

    await splices.theirs(-100_000)
    await splices.pending()
    await reconnect(splices.node, friend)
    grown_sat, ours_sat = await splices.lock()
    assert (grown_sat, ours_sat) == (pytest.approx(-100_000, abs=10_000), 0)
    await splices.node.forceclose(channel_id=splices.channel_id)
    (commitment,) = await chain.mempool()
    await chain.mine(1, splices.node, friend)
    (closing,) = await splices.node.channeldetails(channel_id=splices.channel_id)
    assert (closing["close"]["txid"], closing["close"]["depth"]) == (commitment, 1)


async def unsigned_splice_in(splices):
    """Core Lightning's user builds a splice-in by PSBT, and we sign it first. Returns the PSBT."""
    friend, channel_id = splices.friend, splices.channel_id
    if friend.name != "core-lightning":
        pytest.skip("it signs at once")
    funds = await friend.call(
        "fundpsbt", satoshi="110000sat", feerate="2000perkw", startweight=900, excess_as_change=True
    )
    built = await friend.call(
        "splice_init",
        channel_id=channel_id,
        relative_amount=100_000,
        initialpsbt=funds["psbt"],
        force_feerate=True,
    )
    while not built.get("commitments_secured"):
        built = await friend.call("splice_update", channel_id=channel_id, psbt=built["psbt"])
    return built["psbt"]


async def test_the_peers_user_signs_after_more_than_a_minute(chain, cluster, friend):
    splices = await opened(chain, cluster, friend, by_us=False)
    psbt = await unsigned_splice_in(splices)

    async def is_stalled():
        return (await splices.channel())["state"] == "stalled by a splice"

    await splices.until(is_stalled, "payments no longer wait for it", 2 * QUIESCENCE_S)
    signed = await friend.call("signpsbt", psbt=psbt)
    await friend.call("splice_signed", channel_id=splices.channel_id, psbt=signed["signed_psbt"])
    assert await splices.lock() == (100_000, 0)


async def test_the_peer_reconnects_before_its_user_has_signed(chain, cluster, friend):
    """It sends tx_abort after our tx_signatures, but keeps the splice."""
    splices = await opened(chain, cluster, friend, by_us=True)
    node = splices.node
    await unsigned_splice_in(splices)
    await node.disconnect(node_id=friend.node_id)

    async def is_usable_again():
        channel = await splices.channel()
        return channel["usable"] and [each["state"] for each in channel["splices"]] == ["aborted"]

    await splices.until(is_usable_again, "it has shown that it still has the splice")
    await pay_both_ways(node, friend)
    await reconnect(node, friend)
    await splices.ours(50_000)
    assert await splices.lock(2) == (50_000, 50_000)


async def test_payments_beyond_the_peers_pending_splice_out_fail_and_the_channel_goes_on(
    chain, cluster, friend
):
    """Core Lightning offers them: one within its reserve, and one beyond its balance."""
    splices = await opened(chain, cluster, friend, by_us=True)
    await splices.theirs(-300_000)
    splice, channel = await splices.pending(), await splices.channel()
    left_sat = channel["remote_msat"] // 1_000 - (channel["capacity_sat"] - splice["capacity_sat"])
    for amount_sat in (left_sat - 2_000, left_sat + 100_000):
        invoice = await splices.node.invoice(amount_msat=1_000 * amount_sat)
        (theirs,) = await friend.channels()
        with pytest.raises(PaymentFailed):
            await friend.pay_over(replace(theirs, channel_id="unchecked by the driver"), invoice["bolt11"])
        await splices.until(lambda: is_usable(splices.node, friend), "the channel is usable at both")
        await at_rest(splices.node)
    await splices.lock()
