"""Zero-conf channels on both chains and with both wallets: Alice is listed and opens one, and we open one to Bob."""

import pytest
from backend_bench import CONFIG
from msgspec.structs import replace

from node.backend.api.wanted import Wanted
from node.bitcoin.transaction import parse
from node.channel import events as ev
from node.channel.model import Phase
from node.crypto.hashes import sha256
from node.errors import Refused
from node.wire import bolt1

SECRET = b"s" * 32


@pytest.fixture
async def road(rig):
    rig.ledger.give(3_000_000)
    rig.bench.config = replace(CONFIG, zero_conf_peers=(rig.alice.node_id.hex().upper(),))
    await rig.restart()
    await rig.meet(rig.alice, rig.bob)
    trust(rig.bob)
    return rig


def trust(peer):
    terms = peer.terms
    peer.terms = lambda node_id: replace(terms(node_id), allows_zero_conf=True)


async def open_from(road, peer):
    peer.open(road.bench.backend.node_id, zero_conf=True)
    await road.bench.settle()
    await peer.fund()
    await road.bench.settle()


async def open_to_bob(road, **options):
    bob = road.bob.node_id.hex()
    return await road.ask(
        "open", node_id=bob, funding_sat=1_000_000, announce=False, zero_conf=True, **options
    )


async def forwarded(road):
    road.bob.answers[sha256(SECRET)] = lambda htlc_id: ev.Fulfill(htlc_id, SECRET)
    await road.forward(SECRET)
    return await road.ask("forwards")


@pytest.mark.wallets("builtin", "bitcoind")
async def test_a_forward_needs_no_block_and_the_funding_is_never_replaced(road):
    await open_from(road, road.alice)  # whose funding no mempool has
    txid = (await open_to_bob(road))["funding_txid"]
    views = await road.ask("channels")
    assert [(v["state"], v["zero_conf"], v["short_channel_id"]) for v in views] == [
        ("normal", True, None)
    ] * 2
    (forward,) = await forwarded(road)
    assert [forward["in_channel"], forward["out_channel"]] == [view["alias"] for view in views]

    with pytest.raises(Refused, match="funds a channel"):
        await road.ask("rbf", txid=txid, feerate_per_kw=10_000)
    road.ledger.evict(txid)
    with pytest.raises(Refused, match="cannot be abandoned"):
        await road.ask("abandon", txid=txid)
    await road.restart()
    await road.blocks(1, empty=True)
    await road.bench.until(lambda: txid in road.ledger.rpc("getrawmempool"))
    await road.blocks(1)
    assert road.channel(road.bob).depth == 1


@pytest.mark.wallets("builtin", "bitcoind")
async def test_a_force_close_confirms_with_its_funding(road):
    made = await open_to_bob(road)
    await road.ask("forceclose", channel_id=made["channel_id"])
    await road.bench.until(lambda: len(road.ledger.rpc("getrawmempool")) >= 2)
    await road.blocks(1)
    await road.bench.until(lambda: road.channel(road.bob).is_on_chain)
    assert road.channel(road.bob).spent.kind == "local"
    assert await road.claims("to_local")


@pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
class TestOnOneChain:
    async def test_a_peer_that_is_not_listed_gets_an_error(self, road):
        road.bob.open(road.bench.backend.node_id, zero_conf=True)
        await road.bench.settle()
        assert b"listed peers only" in next(m for m in road.bob.heard if isinstance(m, bolt1.Error)).data

    async def test_the_real_id_names_it_once_it_confirms_and_a_reorg_does_not_stop_it(self, road):
        await open_from(road, road.alice)
        road.ledger.mine_only(road.alice.funding_tx)
        await road.seen()
        channel = road.channel(road.alice)
        assert road.bench.backend.announcer.channel_of(channel.short_channel_id) is None  # its type hides it
        await open_to_bob(road, channel_type="anchors")
        await road.blocks(1)
        channel = road.channel(road.bob)
        assert road.bench.backend.announcer.channel_of(channel.short_channel_id) == channel.channel_id

        road.ledger.rpc("invalidateblock", road.ledger.rpc("getbestblockhash"))
        await road.blocks(2, empty=True)
        assert road.channel(road.bob).short_channel_id is None
        assert len(await forwarded(road)) == 1

    async def test_an_unconfirmed_funding_raises_an_alarm_at_either_end(self, road):
        await open_from(road, road.alice)
        await open_to_bob(road)
        await road.blocks(12, empty=True)
        ours, theirs = (a["text"] for a in await road.ask("alarms") if "zero-conf" in a["text"])
        assert road.id_of(road.bob) in ours
        assert theirs.startswith("400,000 sat of ours")

    async def test_a_batch_waits_for_every_signature(self, road):
        trust(road.alice)
        wanted = [
            {"node_id": peer.node_id.hex(), "funding_sat": 500_000, "zero_conf": True}
            for peer in (road.alice, road.bob)
        ]
        await road.ask("openmany", channels=[Wanted(**each) for each in wanted])
        assert [road.channel(peer).phase for peer in (road.alice, road.bob)] == [Phase.NORMAL] * 2

    async def test_what_others_could_replace_does_not_fund_it(self, road):
        with pytest.raises(Refused, match="zero_conf: an external wallet"):
            await road.ask("openpsbt", channels=[Wanted(road.bob.node_id.hex(), 500_000, zero_conf=True)])
        txid = road.ledger.rpc("sendtoaddress", road.ledger.address(), 0.02)
        outputs = parse(bytes.fromhex(road.ledger.rpc("getrawtransaction", txid))).outputs
        index = [each.sat for each in outputs].index(2_000_000)
        with pytest.raises(Refused, match="has 0 of 1 confirmations"):
            await open_to_bob(road, coins=[f"{txid}:{index}"])
