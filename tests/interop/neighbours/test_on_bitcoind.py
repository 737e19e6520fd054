"""Two nodes of ours as real processes, on the embedded chain and on a real bitcoind, from the funding to the last claim."""

import asyncio

import pytest
import pytest_asyncio
from bitcoin import PASSWORD, USER, Bitcoin
from chain_rpc import JsonRpc
from cluster_node import LNNODE, CallFailed, ClusterNode
from programs import VARIABLES, find
from scenes import attach, fill, pays
from waiting import until

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]
MISSING = pytest.mark.skipif(not find("bitcoind"), reason=f"no bitcoind in PATH or {VARIABLES['bitcoind']}")

HTLC_MSAT = 40_000_000
CLAIM_S = 300
BURIED_STEP = 12  # blocks at a time once all that hurries is claimed
FEES_SAT = 100_000  # more than all claims of a test pay together


@pytest_asyncio.fixture(params=["embedded", pytest.param("core", marks=MISSING)])
async def chain(request):
    """Its mempool is full with a few of our transactions."""
    async with Bitcoin("-maxmempool=5", embedded=request.param == "embedded") as chain:
        yield chain


@pytest_asyncio.fixture
async def pair(chain, cluster):
    """Two nodes with a channel, the first one's, half of it with the other."""
    ours, east = await cluster("ours", 1), await cluster("east", 1)
    await attach(chain, ours, east)
    return ours, east


async def both_pay(ours: ClusterNode, east: ClusterNode) -> None:
    for payer, payee in ((ours, east), (east, ours)):
        await pays(payer, (await payee.invoice(amount_msat=10_000_000))["bolt11"])


async def test_a_channel_outlives_bitcoinds_restart_and_a_reorganisation(chain, pair):
    ours, east = pair
    await both_pay(ours, east)
    await chain.restart()
    await chain.mine(1, ours, east)
    await both_pay(ours, east)
    await attach(chain, east, ours)  # the wallet is not loaded any more, until somebody asks for it
    await chain.reorganise(7, ours, east)  # the funding's block and all since
    await both_pay(ours, east)
    for channel in await ours.channels():
        await ours.close(channel_id=channel["channel_id"])
    await chain.mempool(2)

    async def closed() -> bool:
        return not await ours.channels() and not await east.channels()

    await chain.mine_until(closed, CLAIM_S, "both channels are closed", ours, east)


async def test_both_sides_sweep_their_outputs_after_a_force_close(chain, pair):
    """HTLCs both ways, one of each kind paid out by its preimage, the other given back by time."""
    ours, east = pair
    before_sat = await worth(chain, ours, east)
    invoices = {
        node: [await node.invoice(amount_msat=HTLC_MSAT, hold=True) for _ in range(2)] for node in pair
    }
    paying = [asyncio.create_task(ours.pay(bolt11=i["bolt11"])) for i in invoices[east]]
    paying += [asyncio.create_task(east.pay(bolt11=i["bolt11"])) for i in invoices[ours]]
    for node in pair:
        await until(lambda node=node: held(node, 2), 30, f"{node.name} holds both")
    (channel,) = await ours.channels()
    await ours.forceclose(channel_id=channel["channel_id"])
    await chain.mempool()
    await chain.mine(1, ours, east)
    for node in pair:
        await node.settle(preimage=invoices[node][0]["preimage"])

    async def all_taken() -> bool:
        closes = [close for node in pair for close in (await node.closes())["closes"]]
        return all(close["depth"] > 6 and not close["claims"] for close in closes)

    await chain.mine_until(lambda: settled(paying, 2), CLAIM_S, "two preimages are seen", ours, east)
    await chain.mine_until(all_taken, CLAIM_S, "nothing is left", ours, east, step=BURIED_STEP)
    results = [(await task)["status"] for task in paying]
    assert sorted(results) == ["failed", "failed", "settled", "settled"]
    assert before_sat - FEES_SAT < await worth(chain, ours, east) < before_sat


async def held(node: ClusterNode, count: int) -> bool:
    return len(await node.invoices(state="held")) == count


async def settled(paying: list[asyncio.Task], count: int) -> bool:
    return sum(task.done() and task.result()["status"] == "settled" for task in paying) == count


async def worth(chain: Bitcoin, *nodes: ClusterNode) -> int:
    """What they have in channels and wallets."""
    total_sat = 0.0
    for node in nodes:
        wallet = JsonRpc(f"{chain.url}/wallet/{node.name}", USER, PASSWORD)
        balances = (await wallet.call("getbalances"))["mine"]
        total_sat += 1e8 * (
            balances["trusted"] + balances["untrusted_pending"] + balances.get("nonmempool", 0)
        )
        total_sat += sum(c["local_msat"] / 1_000 for c in await node.channels() if c["usable"])
    return round(total_sat)


async def test_a_full_mempool_takes_a_commitment_with_its_child(chain, pair):
    """We are the payee: the timeout of a payment of our own has no deadline, and would not be worth the fee."""
    ours, east = pair
    invoice = await ours.invoice(amount_msat=5 * HTLC_MSAT, hold=True)
    paying = asyncio.create_task(east.pay(bolt11=invoice["bolt11"]))
    await until(lambda: held(ours, 1), 30, "there is something at stake")
    (channel,) = await ours.channels()
    await fill(chain)
    known = set(await chain.rpc.call("getrawmempool"))
    await ours.forceclose(channel_id=channel["channel_id"])
    await ours.settle(preimage=invoice["preimage"])
    await chain.mine(1, ours, east)

    async def there() -> bool:
        is_mined = any(close["depth"] for close in (await ours.closes())["closes"])  # if they were quick
        return is_mined or len(set(await chain.rpc.call("getrawmempool")) - known) >= 2

    await until(there, 60, "the commitment and its child are in the mempool or in the block")
    paying.cancel()


async def test_a_locked_wallet_opens_nothing_and_closes_all(chain, pair):
    ours, east = pair
    wallet = JsonRpc(f"{chain.url}/wallet/ours", USER, PASSWORD)
    await wallet.call("encryptwallet", "secret")
    with pytest.raises(CallFailed, match="passphrase"):
        await ours.open(node_id=east.node_id, funding_sat=500_000)
    assert await wallet.call("listlockunspent") == []
    assert 'wallet: "ours" is locked, no channel can be opened' in await doctor(ours)
    (channel,) = await ours.channels()
    await ours.forceclose(channel_id=channel["channel_id"])
    await chain.mempool(1)
    await chain.mine(1, ours, east)


async def doctor(node: ClusterNode) -> str:
    command = LNNODE, "doctor", node.directory / "backend.yaml"
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    said, _ = await process.communicate()
    return " ".join(said.decode().split())
