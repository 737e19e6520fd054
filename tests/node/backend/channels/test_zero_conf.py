"""Zero-conf channels on both chains and with both wallets: Alice is listed and opens one, and we open one to Bob."""

import asyncio

import pytest
from backend_bench import CONFIG
from ledgers import sat
from msgspec.structs import replace

from node.bitcoin.transaction import parse
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.crypto.hashes import sha256
from node.errors import Refused
from node.schema.opening import ChannelRequest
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
    await road.bench.until(lambda: road.channel(road.bob).is_force_close_confirmed)
    assert road.channel(road.bob).spent.kind == "local"
    assert await road.claims("to_local")


async def stuck(road, amount_msat=100_000_000, blocks_left=14):
    """The txid of a funding at 1 sat/vB, with a forward that Bob does not answer."""
    await open_from(road, road.alice)
    txid = (await open_to_bob(road, feerate_per_kw=253))["funding_txid"]
    await road.forward(SECRET, amount_msat, ahead=blocks_left)
    return txid


async def fees_followed(road):
    await road.bench.until(lambda: all(task.get_name() != "fees" for task in asyncio.all_tasks()))


async def passed_over(road, blocks=1):
    """By blocks that take nothing."""
    for _ in range(blocks):
        await road.blocks(1, empty=True)
        await fees_followed(road)


def family(road, txid):
    """Count, fee and feerate of a transaction with all that descends from it."""
    entry = road.ledger.rpc("getmempoolentry", txid)
    fee_sat = sat(entry["fees"]["descendant"])
    return entry["descendantcount"], fee_sat, fee_sat * 250 // entry["descendantsize"]


async def late_alarms(road):
    return [each["text"] for each in await road.ask("alarms") if each["urgent"] and "CPFP" in each["text"]]


@pytest.mark.wallets("builtin", "bitcoind")
async def test_a_funding_is_bumped_as_its_forward_nears_expiry_also_after_a_restart(road):
    txid = await stuck(road)
    road.ledger.sat_per_vbyte = 10
    await passed_over(road, 3)
    assert family(road, txid)[0] == 1
    await road.bench.drop()
    road.ledger.mine_only()
    await road.bench.start()
    await road.bench.until(lambda: family(road, txid)[0] == 2)
    await road.restart()
    await passed_over(road, 3)
    count, _, per_kw = family(road, txid)
    assert (count, 2_490 <= per_kw < 2_600) == (2, True)
    await passed_over(road)
    count, _, per_kw = family(road, txid)
    assert (count, 4_990 <= per_kw < 5_200) == (3, True)
    await road.blocks(1)
    assert (road.channel(road.bob).depth, road.channel(road.bob).funding.txid[::-1].hex()) == (1, txid)


@pytest.mark.wallets("builtin", "bitcoind")
@pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
async def test_an_evicted_funding_returns_in_a_package_with_its_child(road):
    txid = await stuck(road, blocks_left=11)
    for sat_per_vbyte in (20, 40):  # the second time, its first child goes with it
        road.ledger.evict(txid)
        road.ledger.fill_mempool(sat_per_vbyte)
        await passed_over(road)
        count, _, per_kw = family(road, txid)
        assert (count, per_kw >= 249 * sat_per_vbyte) == (2, True)


@pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
class TestOnOneChain:
    async def test_a_funding_is_bumped_for_an_htlc_that_its_peer_sent_and_we_have_the_preimage_of(self, road):
        await open_from(road, road.alice)
        txid = (await open_to_bob(road, feerate_per_kw=253, push_msat=300_000_000))["funding_txid"]
        road.alice, road.bob = road.bob, road.alice
        await road.forward(SECRET, 100_000_000, ahead=8)
        await road.leave(road.alice)
        (htlc_id,) = road.channel(road.bob).offered
        road.bob.do(road.bob.half, ev.Fulfill(htlc_id, SECRET))
        await road.bench.settle()
        road.ledger.sat_per_vbyte = 10
        for _ in range(44):  # the incoming HTLC is closed for in 58 blocks
            road.ledger.mine_only()
        await passed_over(road)
        assert family(road, txid)[0] == 1
        await passed_over(road)
        assert family(road, txid)[0] == 2

    async def test_the_children_of_a_funding_cost_at_most_a_quarter_of_what_is_at_stake(self, road):
        txid = await stuck(road, 20_000_000, blocks_left=11)
        own_sat = family(road, txid)[1]
        for sat_per_vbyte in (8, 400, 400):
            road.ledger.sat_per_vbyte = sat_per_vbyte
            await passed_over(road)
        count, fee_sat, _ = family(road, txid)
        assert (count, 4_900 < fee_sat - own_sat <= 5_000) == (3, True)
        (text,) = await late_alarms(road)
        assert txid in text

    @pytest.mark.wallets("builtin", "bitcoind")
    async def test_a_funding_whose_change_funds_another_is_bumped_through_that_and_never_voids_it(self, road):
        txid = await stuck(road, blocks_left=11)
        coins = [f"{txid}:{each['output']}" for each in await road.ask("coins") if each["txid"] == txid]
        second = await road.ask(
            "open",
            node_id=road.alice.node_id.hex(),
            funding_sat=100_000,
            coins=coins,
        )
        road.ledger.sat_per_vbyte = 20
        await passed_over(road)
        count, _, per_kw = family(road, txid)
        assert (count, per_kw >= 4_990, family(road, second["funding_txid"])[0]) == (3, True, 2)

        road.ledger.evict(txid)
        road.ledger.fill_mempool(30)
        await passed_over(road)
        assert road.ledger.rpc("getrawmempool") == []
        (text,) = await late_alarms(road)
        assert "is needed by a funding transaction" in text
        road.ledger.fill_mempool(0)
        await passed_over(road, 2)
        assert (family(road, txid)[0] >= 3, await late_alarms(road)) == (True, [])

    @pytest.mark.wallets("builtin", "bitcoind")
    async def test_a_force_close_and_the_bumps_of_its_evicted_funding_pay_once(self, road):
        road.ledger.give(100_000)  # for the commitment's package
        txid = await stuck(road, blocks_left=11)
        road.ledger.evict(txid)
        road.ledger.fill_mempool(15)
        road.ledger.sat_per_vbyte = 30
        await road.ask("forceclose", channel_id=road.id_of(road.bob))
        await passed_over(road, 2)
        paid = family(road, txid)
        commitment = road.channel(road.bob).local_commit.txid[::-1].hex()
        assert commitment in road.ledger.rpc("getrawmempool")
        assert (paid[0], await late_alarms(road)) == (4, [])  # each of the two has one child
        await road.restart()
        await fees_followed(road)
        assert family(road, txid) == paid

    async def test_a_bumped_funding_that_confirms_raises_no_alarm(self, road):
        await stuck(road, blocks_left=11)
        road.ledger.sat_per_vbyte = 10
        await passed_over(road)
        await road.blocks(1)
        await fees_followed(road)
        assert await late_alarms(road) == []

    @pytest.mark.wallets("builtin", "bitcoind")
    async def test_the_child_that_a_funding_builds_on_is_rebroadcast_and_cannot_be_abandoned(self, road):
        txid = await stuck(road, blocks_left=11)
        road.ledger.sat_per_vbyte = 10
        await passed_over(road)
        (child,) = road.ledger.rpc("getmempoolentry", txid)["spentby"]
        second = await road.ask(
            "open", node_id=road.alice.node_id.hex(), funding_sat=100_000, coins=[f"{child}:0"]
        )
        road.ledger.evict(txid)
        with pytest.raises(Refused, match="funding transaction needs"):
            await road.ask("abandon", txid=child)
        await passed_over(road, 4)
        await road.bench.until(lambda: second["funding_txid"] in road.ledger.rpc("getrawmempool"))

    @pytest.mark.wallets("builtin", "bitcoind")
    async def test_no_funding_builds_on_a_child_whose_evicted_rival_may_confirm(self, road):
        txid = await stuck(road, blocks_left=11)
        for sat_per_vbyte in (20, 40):
            road.ledger.evict(txid)
            road.ledger.fill_mempool(sat_per_vbyte)
            await passed_over(road)
        with pytest.raises(Refused, match="the wallet"):
            await open_to_bob(road)
        await road.blocks(1)
        await open_to_bob(road)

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
        theirs, ours = sorted(a["text"] for a in await road.ask("alarms") if "zero-conf" in a["text"])
        assert road.id_of(road.bob) in ours
        assert theirs.startswith("400,000 sat of ours")

    async def test_a_batch_waits_for_every_signature(self, road):
        trust(road.alice)
        wanted = [
            {"node_id": peer.node_id.hex(), "funding_sat": 500_000, "zero_conf": True}
            for peer in (road.alice, road.bob)
        ]
        await road.ask("openmany", channels=[ChannelRequest(**each) for each in wanted])
        assert [road.channel(peer).phase for peer in (road.alice, road.bob)] == [ChannelLifecycle.NORMAL] * 2

    async def test_replaceable_inputs_fund_no_zero_conf_channel(self, road):
        with pytest.raises(Refused, match="zero_conf: an external wallet"):
            await road.ask(
                "openpsbt", channels=[ChannelRequest(road.bob.node_id.hex(), 500_000, zero_conf=True)]
            )
        txid = road.ledger.rpc("sendtoaddress", road.ledger.address(), 0.02)
        outputs = parse(bytes.fromhex(road.ledger.rpc("getrawtransaction", txid))).outputs
        index = [each.sat for each in outputs].index(2_000_000)
        with pytest.raises(Refused, match="has 0 of 1 confirmations"):
            await open_to_bob(road, coins=[f"{txid}:{index}"])
