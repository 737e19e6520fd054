"""Each admission rule refuses a real peer's channel, and the peer shows our reason to its user."""

import asyncio
from contextlib import aclosing

import pytest
from neighbour import KINDS, Neighbour, needs
from scenes import CHANNEL_SAT, meet

from lnsim.process.api_client import CallFailed
from node.client import AsyncClient

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]


@pytest.mark.parametrize(
    ("friend", "is_dual_funded"),
    [
        pytest.param(name, is_dual_funded, marks=needs(name))
        for name, is_dual_funded in (("lnd", False), ("core-lightning", False), ("core-lightning", True))
    ],
)
async def test_a_refused_peer_shows_our_reason(chain, cluster, friend, is_dual_funded):
    settings = ("experimental-dual-fund",) if is_dual_funded else ()
    async with Neighbour(KINDS[friend], chain, friend, *settings) as peer:
        await peer.fund()
        node = await cluster(frontends=1, features={"dual_funding": is_dual_funded})
        await peer.synced(await chain.height())

        async def open_channel():
            await meet(node, peer)
            await peer.open_channel(node.node_id, CHANNEL_SAT, announce=False)

        async def assert_refused(reason):
            with pytest.raises(CallFailed, match=reason) as failed:
                await open_channel()
            print(failed.value)

        for key, value, reason in (
            ("min_channel_sat", "2M", "1000000 sat is below this node's minimum of 2000000 sat"),
            ("max_channel_sat", "500k", "1000000 sat is above this node's maximum of 500000 sat"),
            ("private_channels", False, "accepts no private channels"),
            ("allowed_peers", [node.node_id], "accepts channels from listed peers only"),
            ("refused_peers", [peer.node_id], "accepts no channels from your node id"),
            ("without_acceptor", "refuse", "channel acceptor is offline"),
        ):
            await node.setconfig(values={f"admission.{key}": value})
            await assert_refused(reason)
            await node.setconfig(unset=[f"admission.{key}"])

        api = AsyncClient(f"unix:{node.directory / 'api.sock'}")
        async with aclosing(api.acceptor()) as lines:

            async def answer(**decision):
                while (request := (await anext(lines))["open"]) is None:
                    pass
                assert (request["node_id"], request["dual_funded"]) == (peer.node_id, is_dual_funded)
                if decision:
                    await api.answeropen(request_id=request["request_id"], **decision)

            await anext(lines)
            await asyncio.gather(assert_refused("not today"), answer(accept=False, reason="not today"))
            await node.setconfig(values={"admission.acceptor_timeout_s": 1})
            await asyncio.gather(assert_refused("did not answer in time"), answer())
            await node.setconfig(unset=["admission.acceptor_timeout_s"])
            assert await node.channels() == []
            await asyncio.gather(open_channel(), answer(accept=True))
        await chain.mempool()
        assert len(await node.channels()) == 1
