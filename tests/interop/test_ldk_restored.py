"""LDK with a monitor from an old backup: it publishes what it has revoked, and we take all of the channel."""

import pytest
from peer_channels import opened_by_peer, pays
from waiting import until

pytestmark = pytest.mark.interop


@pytest.mark.parametrize("kind", ["anchors", "static_remotekey"])
async def test_an_old_monitor_costs_ldk_its_channel(chain, ldk, cluster, kind):
    node, alice = await cluster(), await ldk("alice", anchors=kind == "anchors", remembers=True)
    channel = await opened_by_peer(chain, node, alice)
    then = (await alice.do("states"))["count"] - 1
    for _ in range(3):
        await alice.pay((await node.invoice(amount_msat=100_000_000, description="a lot"))["bolt11"])
    await pays(node, await alice.invoice(1_000_000))
    await alice.do("restore", state=then)
    published = await alice.event("broadcast")

    await chain.mine(1, node)

    async def to_be_taken():
        closes = (await node.closes())["closes"]
        claims = [claim for close in closes for claim in close["claims"]]
        if not claims or closes[0]["commitment"] != "revoked":
            return None
        return (closes[0]["txid"], claims) if all(claim["txid"] for claim in claims) else None

    txid, claims = await until(to_be_taken, 60, "we claim what it published")
    assert txid == published["txid"]
    assert channel["capacity_sat"] - 5_000 < sum(claim["sat"] for claim in claims) < channel["capacity_sat"]
    await chain.mine(1, node)

    async def taken():
        return not (await node.closes())["closes"][0]["claims"]

    await until(taken, 60, "all of it is ours")
    alarms = [alarm["text"] for alarm in await node.alarms()]
    assert any("revoked commitments" in text for text in alarms)
