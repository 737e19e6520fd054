"""One thing is found by its name, and what is not there is said to be missing: programs tell that from a wrong name."""

import pytest
from backend_bench import Bench, ask
from strangers import Strangers, offer

from node.errors import AlreadyDone, DoesNotExist, Refused
from node.gossip.validation import GossipVerdict


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    yield made
    assert not made.runtime.failures
    await made.drop()


async def test_an_invoice_is_made_once(bench):
    made = await ask(bench, "invoice", amount_msat=5_000, preimage="07" * 32)
    seen = await ask(bench, "received", payment_hash=made["payment_hash"])
    assert (seen["number"], seen["preimage"]) == (made["number"], None)
    with pytest.raises(AlreadyDone):
        await ask(bench, "invoice", amount_msat=5_000, preimage="07" * 32)
    for name in ("received", "payment", "cancel"):
        with pytest.raises(DoesNotExist):
            await ask(bench, name, payment_hash="08" * 32)


async def test_strangers_and_their_channel(bench):
    strangers = Strangers()
    await strangers.fund(bench.chain)
    bench.chain.mine(6)
    await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
    height = bench.chain.chain.height - 5
    assert await offer(bench, await strangers.announcement(bench.chain, height)) is GossipVerdict.ACCEPTED
    (known,) = (await ask(bench, "graph"))["channels"]
    found = await ask(bench, "graphchannel", short_channel_id=known["short_channel_id"])
    assert found == {**known, "terms": [None, None]}
    node = await ask(bench, "graphnode", node_id=known["node_1"])
    assert (node["channels"], node["announced"], node["alias"]) == ([found], False, "")
    with pytest.raises(DoesNotExist):
        await ask(bench, "graphchannel", short_channel_id="1x1x1")
    with pytest.raises(DoesNotExist):
        await ask(bench, "graphnode", node_id=bench.backend.node_id.hex())
    with pytest.raises(Refused, match="BLOCKxTXxOUTPUT"):
        await ask(bench, "graphchannel", short_channel_id="1x1")
