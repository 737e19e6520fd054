"""What our LDK peer does on chain, against another one: whatever fails here is no fault of our node."""

import psutil
import pytest
from ldk_peer import hop
from peers import PaymentFailed

from lnsim.process.api_client import CallUnanswered

pytestmark = pytest.mark.interop

FINAL_DELTA = 42  # what LdkPeer asks for where a test says nothing else


async def joined(chain, opener, accepter, sat=1_000_000, push_msat=300_000_000, **options):
    """A usable channel, as its opener sees it."""
    await opener.connect(accepter.node_id, accepter.host, accepter.port)
    await opener.open_channel(accepter.node_id, sat, push_msat, **options)
    await chain.mine(6, opener, accepter)
    await accepter.wait_channel_ready(opener.node_id)
    return await opener.wait_channel_ready(accepter.node_id)


@pytest.mark.parametrize("anchors", [True, False], ids=["anchors", "static_remotekey"])
async def test_ldk_force_closes_and_sweeps(chain, ldk, anchors):
    alice, bob = await ldk("alice", anchors=anchors), await ldk("bob")
    channel = await joined(chain, alice, bob)
    await alice.disconnect(bob.node_id)  # told of it, bob would publish his own commitment at the same time
    await alice.close(channel.channel_id, force=True)
    await chain.mempool()
    await chain.mine(6, alice, bob)
    await bob.event("channel_closed", reason="CommitmentTxConfirmed")
    await bob.event("spendable_outputs")
    await chain.mine(144, alice, bob)
    await alice.event("spendable_outputs")
    await alice.event("broadcast")


@pytest.mark.parametrize("anchors", [True, False], ids=["anchors", "static_remotekey"])
@pytest.mark.parametrize("claimed", [True, False], ids=["preimage", "timeout"])
async def test_ldk_resolves_an_htlc_on_chain(chain, ldk, anchors, claimed):
    """Whoever publishes the commitment needs the second-stage transaction: success for bob, timeout for alice."""
    alice, bob = await ldk("alice", anchors=anchors), await ldk("bob", anchors=anchors)
    channel = await joined(chain, alice, bob)
    await bob.hold()
    invoice = await bob.invoice(100_000_000)
    path = [hop(bob.node_id, channel.short_channel_id, 100_000_000, FINAL_DELTA)]
    sent = await alice.do("pay_route", bolt11=invoice, paths=[path])
    await bob.event("payment_claimable", payment_hash=sent["payment_hash"])
    closer, other = (bob, alice) if claimed else (alice, bob)
    await closer.disconnect(other.node_id)  # told of it, the other would publish its own commitment
    await closer.close(channel.channel_id, force=True)
    await closer.event("broadcast")
    if claimed:
        await bob.do("claim", payment_hash=sent["payment_hash"])
    await chain.mine(1 if claimed else FINAL_DELTA + 3, alice, bob)
    second_stage = await closer.event("broadcast")
    assert second_stage["txid"] in await chain.mempool()
    await chain.mine(6, alice, bob)
    if claimed:
        await alice.outcome(sent)
    else:
        with pytest.raises(PaymentFailed):
            await alice.outcome(sent)


async def test_ldk_follows_a_reorganisation(chain, ldk):
    alice, bob = await ldk("alice"), await ldk("bob")
    await joined(chain, alice, bob)
    await chain.mine(3, alice, bob)
    gone = await chain.rpc.call("getblockhash", chain.height - 2)
    await chain.rpc.call("invalidateblock", gone)
    await chain.mine(5, alice, bob)
    await alice.pay(await bob.invoice(1_000_000))


async def test_nothing_is_left_of_a_peer(chain, ldk, peers):
    alice, bob = await ldk("alice"), await ldk("bob")
    pids = [peer.child.process.pid for peer in (alice, bob)]
    bob.child.kill()
    with pytest.raises(CallUnanswered, match="bob has ended"):
        await bob.event("never")
    await peers.aclose()
    assert not any(psutil.pid_exists(pid) for pid in pids)
    assert not any(peer.child.directory.exists() for peer in (alice, bob))
