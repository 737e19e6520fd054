"""Dual-funded opens with Core Lightning and Eclair: in both directions, with RBF, and across a restart."""

from contextlib import asynccontextmanager

import pytest
from neighbour import KINDS, Neighbour, installed
from scenes import CHANNEL_SAT, OPEN_S, PUSH_MSAT, closed, meet, pay_both_ways, pays, seen_by_both
from waiting import until

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]

SETTINGS = {
    "core-lightning": (
        *("experimental-dual-fund", "funder-policy=match", "funder-policy-mod=50"),
        *("funder-lease-requests-only=false", "funder-fuzz-percent=0"),
    ),
    "eclair": (
        'features.option_dual_fund = "optional"',
        "channel.funding.remote-rbf-limits.attempt-delta-blocks = 0",
    ),
}
ON = {"features": {"dual_funding": True}}


@pytest.fixture(params=[installed(name) for name in SETTINGS])
def friend(request):
    """Its name only: the chain is chosen by this parameter, and the story starts it with its own settings."""
    return request.param


@asynccontextmanager
async def met(chain, cluster, name):
    async with Neighbour(KINDS[name], chain, name, *SETTINGS[name]) as peer:
        await peer.fund()
        print(f"{await peer.version()} on {chain.name}")
        node = await cluster(frontends=1, dual_funding={"match_percent": 30, "peers": [peer.node_id]}, **ON)
        await peer.synced(await chain.height())
        await meet(node, peer)
        yield node, peer


async def in_mempool(chain, txid=None, other_than=None):
    async def there():
        (*found,) = await chain.rpc.call("getrawmempool")
        return found[0] if found and found[0] != other_than and txid in (None, found[0]) else None

    return await until(there, OPEN_S, "the funding transaction is in the mempool")


async def usable(chain, node, peer, channels):
    await chain.mine(peer.confirmations, node, peer)

    async def at_both_ends():
        ours = [each for each in await node.channels() if each["usable"]]
        return ours if len(ours) == sum(each.usable for each in await peer.channels()) == channels else None

    try:
        return await until(at_both_ends, OPEN_S, f"{channels} usable channels")
    except TimeoutError as late:
        late.add_note(await seen_by_both(node, peer))
        raise


async def bumps(peer, name, channel):
    """The neighbour replaces the funding of its own open."""
    if name == "eclair":
        terms = {"targetFeerateSatByte": 20, "fundingFeeBudgetSatoshis": 50_000}
        await peer.call("rbfopen", channelId=channel["channel_id"], **terms)
        return
    outputs = (await peer.call("listfunds"))["outputs"]
    utxos = [f"{each['txid']}:{each['output']}" for each in outputs if each["reserved"]]
    terms = {"satoshi": CHANNEL_SAT, "feerate": "12000perkw", "startweight": 214, "excess_as_change": True}
    made = await peer.call("utxopsbt", utxos=utxos, reservedok=True, **terms)
    about = {"channel_id": channel["channel_id"]}
    made = await peer.call(
        "openchannel_bump",
        amount=CHANNEL_SAT,
        initialpsbt=made["psbt"],
        funding_feerate="12000perkw",
        **about,
    )
    while not made["commitments_secured"]:
        made = await peer.call("openchannel_update", psbt=made["psbt"], **about)
    signed = await peer.call("signpsbt", psbt=made["psbt"])
    await peer.call("openchannel_signed", signed_psbt=signed["signed_psbt"], **about)


async def test_each_side_opens_and_replaces_a_dual_funded_channel(chain, cluster, friend):
    async with met(chain, cluster, friend) as (node, peer):
        push_msat = PUSH_MSAT if friend == "eclair" else 0  # it contributes nothing without a plugin
        made = await node.open(
            node_id=peer.node_id, funding_sat=CHANNEL_SAT, push_msat=push_msat, feerate_per_kw=2_500
        )
        await in_mempool(chain, made["funding_txid"])
        (first,) = await node.channels()
        assert first["capacity_sat"] == CHANNEL_SAT * (
            1 if friend == "eclair" else 1.5
        )  # it may withdraw in the RBF
        made = await node.bumpopen(channel_id=made["channel_id"], feerate_per_kw=4_000)
        await in_mempool(chain, made["funding_txid"])
        await node.restart_backend(kill=True)
        (ours,) = await usable(chain, node, peer, 1)
        assert (ours["funding_txid"], ours["contributed_sat"]) == (made["funding_txid"], CHANNEL_SAT)
        await pays(node, await peer.invoice(100_000_000))  # above its reserve
        await pay_both_ways(node, peer)
        await node.close(channel_id=ours["channel_id"])
        await closed(chain, node, peer)

        await meet(node, peer)
        await peer.open_channel(node.node_id, CHANNEL_SAT)
        first = await in_mempool(chain)
        (pending,) = await node.channels()
        await bumps(peer, friend, pending)
        second = await in_mempool(chain, other_than=first)
        (theirs,) = await usable(chain, node, peer, 1)
        assert (theirs["funding_txid"], theirs["is_opener"]) == (second, False)
        assert (theirs["capacity_sat"], theirs["local_msat"]) == (1_300_000, 300_000_000)
        await pay_both_ways(node, peer)
