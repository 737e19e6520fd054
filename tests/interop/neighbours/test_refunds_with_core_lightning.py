"""BOLT 12 refunds with Core Lightning, which signs its own and requires a signature of ours."""

import pytest
from neighbour import installed
from scenes import all_know, at_rest, open_channel

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]


@pytest.mark.parametrize("friend", [installed("core-lightning")], indirect=True)
async def test_refunds_in_both_directions(chain, friend, cluster):
    node = await cluster(frontends=1)
    await open_channel(chain, node, friend, by_us=True)
    await all_know(friend, [node], 1)

    ours = await node.createrefund(amount_msat=200_000_000, description="sorry", signed=True)
    claimed = await friend.call("sendinvoice", invreq=ours["bolt12"], label="refund", timeout=60)
    assert (claimed["status"], claimed["amount_received_msat"]) == ("paid", 200_000_000)

    await at_rest(node)
    theirs = await friend.call("invoicerequest", amount=7_000_000, description="too much")
    assert (await node.claimrefund(refund=theirs["bolt12"]))["paid"]
