"""Zero-fee channels with Eclair: opened by either side, used, and force-closed by each while the mempool is full."""

import asyncio
import signal
from contextlib import contextmanager

import pytest
import pytest_asyncio
from bitcoin import COIN_BTC, PASSWORD, USER, Bitcoin
from chain_rpc import JsonRpc
from neighbour import NEIGHBOURS, Neighbour, needs
from programs import bitcoind_version
from scenes import CLOSE_S, OPEN_S, at_rest, fill, open_channel, pay_both_ways, pays
from waiting import until

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(1_500), needs("eclair")]

ZERO_FEE = "zero_fee_commitments"
HTLC_MSAT, DELAY_BLOCKS = 200_000_000, 12
FEES_SAT = 50_000  # more than one side pays
# in sat/vB: what `fill` pays, what blocks take, what Eclair believes, and our estimate
FLOOR, MINED, THEIRS, OURS = 34, 38, 40, 66
SETTINGS = (
    f"features.{ZERO_FEE} = optional",
    f"on-chain-fees.max-closing-feerate = {THEIRS}",
    *(f"on-chain-fees.default-feerates.{name} = {THEIRS}" for name in ("slow", "medium", "fast", "fastest")),
)


class BitcoinWithoutEstimate(Bitcoin):
    """Core would learn a low estimate from dozens of deposits. Without one, the node pays twice the mempool's minimum."""

    async def pay(self, *addresses):
        if not self.bitcoind:
            await super().pay(*addresses)
            return
        await self.rpc.call("sendmany", "", {each: COIN_BTC * addresses.count(each) for each in addresses})
        await self.mine()


@pytest_asyncio.fixture
async def chain():
    async with BitcoinWithoutEstimate(
        "-maxmempool=5", embedded=bitcoind_version() < NEIGHBOURS["eclair"].bitcoind
    ) as chain:
        yield chain


@pytest_asyncio.fixture
async def eclair(chain):
    async with Neighbour(NEIGHBOURS["eclair"], chain, "eclair", *SETTINGS) as friend:
        await friend.fund()
        print(f"{await friend.version()} on {chain.name}")
        yield friend


@contextmanager
def paused(process):
    """Otherwise it answers the other's error with its own commitment, and either may confirm."""
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


async def paying_packages(chain):
    """The mempool's entries that a block takes, parents first."""
    entries = await chain.rpc.call("getrawmempool", True)
    found = {}
    for name, entry in entries.items():
        if entry["fees"]["ancestor"] * 1e8 >= MINED * entry["ancestorsize"]:
            found |= {each: entries[each] for each in (*entry["depends"], name)}
    return found


async def full_block(chain, *synced):
    await chain.rpc.call(
        "generateblock", await chain.rpc.call("getnewaddress"), list(await paying_packages(chain))
    )
    height = await chain.height()
    await asyncio.gather(*(node.synced(height) for node in synced))


async def package(chain, commitment_txid, sat_per_vbyte):
    """The commitment's child, once the two pay this much."""

    async def child():
        for name, entry in (await paying_packages(chain)).items():
            is_enough = entry["fees"]["ancestor"] * 1e8 >= 0.95 * sat_per_vbyte * entry["ancestorsize"]
            if entry["depends"] == [commitment_txid] and is_enough:
                return await chain.rpc.call("getrawtransaction", name, True)
        return None

    return await until(child, OPEN_S, f"a child of the commitment at {sat_per_vbyte} sat/vB")


async def hold(node, eclair):
    """Eclair pays an invoice that the node holds. Returns the invoice, the payment's id, and the channel."""
    invoice = await node.invoice(amount_msat=HTLC_MSAT, hold=True)
    payment_id = await eclair.call("payinvoice", invoice=invoice["bolt11"])
    await until(lambda: node.invoices(state="held"), OPEN_S, "the HTLC is held")
    (details,) = await node.channeldetails()
    return invoice, payment_id, details


async def close_of(node):
    return next(iter((await node.closes(mempool=True))["closes"]), None)


async def wallet_sat(chain, name):
    return round(1e8 * await JsonRpc(f"{chain.url}/wallet/{name}", USER, PASSWORD).call("getbalance"))


async def test_zero_fee_channels_are_opened_used_and_force_closed_from_each_side_in_a_spike(
    chain, cluster, eclair
):
    nodes = closer, other = [
        await cluster(name, 1, features={ZERO_FEE: True}, channels={"to_self_delay": DELAY_BLOCKS})
        for name in ("closer", "other")
    ]
    for node in nodes:
        assert (await open_channel(chain, node, eclair, by_us=node is other, kind=ZERO_FEE))[
            "type"
        ] == ZERO_FEE
        await pay_both_ways(node, eclair)
        await pays(node, await eclair.invoice(100_500))  # trimmed, and it leaves a fraction for the anchor
        await at_rest(node)
    held = {node: await hold(node, eclair) for node in nodes}
    await fill(chain)
    if not chain.bitcoind:
        await chain.rpc.call("setfeeestimate", 1, f"{OURS / 1e5:.8f}")
    await full_block(chain, *nodes, eclair)
    assert (await chain.rpc.call("getmempoolinfo"))["mempoolminfee"] * 1e5 >= FLOOR - 2
    before_sat = {name: await wallet_sat(chain, name) for name in ("other", "eclair")}

    invoice, _, details = held[closer]
    with paused(eclair.child.process):
        await closer.forceclose(channel_id=details["channel_id"])
        await closer.settle(preimage=invoice["preimage"])
        assert (await package(chain, details["commitment"]["txid"], OURS))["version"] == 3
        await full_block(chain, *nodes)

    invoice, _, details = held[other]
    theirs = details["commitment"]["remote_txid"]
    with paused(other.backend.process):
        await eclair.close(details["channel_id"], force=True)
        await package(chain, theirs, THEIRS)
    await until(lambda: close_of(other), OPEN_S, "the close is seen")
    await other.settle(preimage=invoice["preimage"])
    child = await package(chain, theirs, OURS)
    assert [each["txid"] for each in child["vin"]] == [theirs] * 2, (
        "our balance pays, in place of Eclair's child"
    )

    async def claimed():
        await full_block(chain, *nodes, eclair)
        sent = [(await eclair.call("getsentinfo", id=payment_id))[-1] for _, payment_id, _ in held.values()]
        return all(each["status"]["type"] == "sent" for each in sent)

    await until(claimed, OPEN_S, "Eclair has both preimages from the chain")
    await full_block(chain, *nodes, eclair)
    assert [each["what"] for each in (await close_of(closer))["claims"]] == ["to_local", "htlc_delayed"]
    assert not (await close_of(other))["claims"]

    async def eclair_has_its_balance():
        await full_block(chain, *nodes, eclair)
        return await wallet_sat(chain, "eclair") - before_sat["eclair"] > 400_000 + 200_000 - FEES_SAT

    await until(eclair_has_its_balance, CLOSE_S, "Eclair has swept both commitments")
    assert 800_000 - FEES_SAT < await wallet_sat(chain, "other") - before_sat["other"] < 800_000
