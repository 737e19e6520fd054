"""The stress test: its forecast against closes in a real fee spike, where it shows, and the limit on HTLCs."""

from functools import partial

import msgspec
import pytest
import wallets
from chain_rig import Rig
from in_process_cli import lnnode
from ledgers import sat

from node import client
from node.backend import metrics
from node.backend.chain.stress import stress as monitor
from node.bitcoin.transaction import parse
from node.channel import effects as fx
from node.channel import events as ev
from node.config.stress import StressConfig
from node.crypto.hashes import sha256
from node.errors import DoesNotExist, Invalid, Refused
from node.operations.stress import stress
from node.wire.features import ChannelType

EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
SPIKE, CALM = 200, 10  # sat/vB
SPIKE_PER_KW = 250 * SPIKE


async def loaded(rig, *wallet_sat, settled=(900_000, 600_000, 400_000), pending=(700_000, 500_000)):
    """Bob has settled some of Alice's forwards after she left, and keeps others. Returns their last expiry."""
    rig.ledger.give(*wallet_sat)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    secrets = [sha256(b"%d" % n) for n in range(len(settled) + len(pending))]
    for n, (secret, amount_sat) in enumerate(zip(secrets, (*settled, *pending), strict=True)):
        await rig.forward(secret, amount_sat * 1_000, ahead=10 + n)
    await rig.leave(rig.alice)
    for htlc_id in range(len(settled)):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc_id, secrets[htlc_id]))
    await rig.bench.settle()
    return rig.height + 10 + len(secrets)


async def mine_what_pays(rig, blocks):
    """Blocks take only the packages that pay the market's feerate. Returns the fee of each transaction."""
    ledger, fees = rig.ledger, {}
    for _ in range(blocks):
        entries = {name: ledger.rpc("getmempoolentry", name) for name in ledger.rpc("getrawmempool")}
        txs = {}
        for name, entry in entries.items():
            if sat(entry["fees"]["ancestor"]) >= 0.98 * ledger.sat_per_vbyte * entry["ancestorsize"]:
                waiting = [name]
                for each in waiting:
                    txs[each] = bytes.fromhex(ledger.rpc("getrawtransaction", each))
                    waiting += {i.txid[::-1].hex() for i in parse(txs[each]).inputs} & entries.keys()
        ledger.mine_only(
            *(txs[name] for name in sorted(txs, key=lambda name: entries[name]["ancestorcount"]))
        )
        fees |= {name: sat(entries[name]["fees"]["base"]) for name in txs}
        await rig.seen()
    return fees


async def close_all(rig, closer, peers):
    """In a full mempool. A peer cannot get its commitment into one, so there the minimum stays below it."""
    rig.ledger.fill_mempool(SPIKE // 2 if closer == "we_close" else CALM // 2)
    rig.ledger.sat_per_vbyte = SPIKE
    await rig.blocks(empty=True)
    for peer in peers:
        if closer == "we_close":
            await rig.ask("forceclose", channel_id=rig.id_of(peer))
        else:
            rig.ledger.rpc("sendrawtransaction", rig.commitment_of(peer).hex())
    await rig.bench.until(lambda: len(rig.bench.backend.channels.closing) == len(peers))
    await rig.seen()


@wallets.ONLY_BUILTIN
@pytest.mark.parametrize("closer", ["we_close", "peers_close"])
async def test_the_closes_cost_what_was_predicted(rig, closer):
    expiry = await loaded(rig, 2_000_000, 300_000)
    carol = await rig.peer("carol")
    await rig.bench.open_from(carol)
    for peer in (rig.bob, carol):
        await rig.leave(peer)
    predicted = (await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW))[closer]
    assert (predicted["lost_sat"], predicted["waiting_channels"]) == (0, 1)
    peers = (rig.alice, rig.bob, carol)
    await close_all(rig, closer, peers)
    fees = await mine_what_pays(rig, expiry + 3 - rig.height)
    rig.ledger.sat_per_vbyte = CALM
    rig.ledger.fill_mempool(0)
    if closer == "peers_close":  # Core has been restarted with an empty mempool
        rig.ledger.rpc("sendrawtransaction", rig.commitment_of(carol).hex())
    fees |= await mine_what_pays(rig, 3)
    commitments = {rig.channel(peer).spent.txid[::-1].hex() for peer in peers}  # which the peers pay
    await rig.mine(rig.channel(rig.alice).remote.to_self_delay)
    await rig.seen()
    fees |= await mine_what_pays(rig, 2)
    assert not [claim for close in (await rig.ask("closes"))["closes"] for claim in close["claims"]]
    paid_sat = sum(fee_sat for name, fee_sat in fees.items() if name not in commitments)
    assert predicted["fee_sat"] == pytest.approx(paid_sat, rel=0.2)


@EMBEDDED
@wallets.ON_BOTH_WALLETS
@pytest.mark.parametrize("deposits", [False, True])
async def test_the_predicted_loss_happens_unless_the_deposit_is_made(rig, deposits):
    await loaded(rig, 190_000, pending=())
    found = await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW, node_id=rig.alice.node_id.hex())
    predicted = found["we_close"]
    assert (found["channels"], found["htlcs"], predicted["unavoidable_sat"]) == (1, 3, 0)
    assert 0 < predicted["lost_sat"] == found["worst_channels"][0]["lost_sat"] < 1_900_000
    assert 0 < found["deposit_sat"] < 150_000
    if deposits:
        rig.ledger.give(found["deposit_sat"])
    await close_all(rig, "we_close", [rig.alice])
    first_expiry = min(each.cltv_expiry for each in rig.channel(rig.alice).received.values())
    await mine_what_pays(rig, 3 if deposits else first_expiry - rig.height)
    unclaimed_sat = sum(each["sat"] for each in await rig.claims("htlc_success"))
    assert len(await rig.claims("htlc_delayed")) > 0
    assert unclaimed_sat == (0 if deposits else predicted["lost_sat"])
    rig.ledger.fill_mempool(0)


@EMBEDDED
@wallets.ONLY_BUILTIN
async def test_a_forward_is_lost_once_and_its_deposit_covers_a_late_preimage(rig):
    await loaded(rig, 1_000, settled=(), pending=(700_000,))
    found = await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW)
    assert (found["htlcs"], found["peers_close"]["lost_sat"], found["we_close"]["lost_sat"]) == (
        2,
        700_000,
        700_000,
    )
    assert found["deposit_sat"] > 2 * 90_000 + 50_000, "two commitments, and one HTLC transaction"
    rig.ledger.give(found["deposit_sat"])
    assert (await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW))["we_close"]["lost_sat"] == 0


@EMBEDDED
@wallets.ONLY_BUILTIN
async def test_no_deposit_saves_dust_small_htlcs_or_a_channel_without_anchors(rig):
    await loaded(rig, 5_000_000, settled=(100, 20_000), pending=())
    carol = await rig.peer("carol")
    await rig.bench.open_from(carol, type=ChannelType(anchors=False))
    invoice = await rig.ask(
        "invoice", amount_msat=300_000_000, hold=True, payment_hash=sha256(b"h" * 32).hex()
    )
    await rig.pay_us(carol, invoice["bolt11"])
    found = await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW)
    lost_sat = 300 + 20_200 + 300_000  # with the forwarding fees
    assert (found["we_close"]["lost_sat"], found["we_close"]["unavoidable_sat"]) == (lost_sat, lost_sat)
    assert found["deposit_sat"] == 0


@EMBEDDED
@wallets.ONLY_BUILTIN
async def test_closes_under_way_count_with_the_utxos_that_their_bumps_spend(rig):
    await loaded(rig, 400_000, pending=())
    before = await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW, node_id=rig.alice.node_id.hex())
    rig.ledger.sat_per_vbyte = 50
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    found = await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW, node_id=rig.bob.node_id.hex())
    assert (found["channels"], found["wallet_sat"]) == (2, 400_000)
    assert found["peers_close"]["wallet_fee_sat"] == pytest.approx(
        before["we_close"]["wallet_fee_sat"], rel=0.1
    )
    await rig.blocks(empty=False)
    found = await rig.ask("stress", feerate_per_kw=SPIKE_PER_KW, node_id=rig.bob.node_id.hex())
    assert found["we_close"]["cpfp_fee_sat"] == 0
    assert found["we_close"]["htlc_fee_sat"] == pytest.approx(120_000, rel=0.15), (
        "one transaction for all three"
    )


@EMBEDDED
@wallets.ONLY_BUILTIN
async def test_the_configured_feerate_shows_in_alarms_metrics_and_the_command(rig, monkeypatch):
    await loaded(rig, 30_000, pending=())
    backend = rig.bench.backend
    monkeypatch.setattr(monitor, "MAX_PAUSE_S", 0.0)
    backend.chain.stress.due_s = 0.0
    await rig.bench.until(lambda: backend.chain.stress.last is not None)
    found = msgspec.convert(await rig.ask("stress", cached=True), client.Stress)
    assert (found.feerate_per_kw, found.we_close.lost_sat) == (25_000, 1_900_600)
    (alarm,) = [each for each in await rig.ask("alarms") if "100 sat/vB" in each["text"]]
    assert "1,900,600 sat" in alarm["text"]
    assert f"{found.deposit_sat:,} sat" in alarm["remedy"]
    samples = {(s.name, s.labels.get("case")): s.value for m in metrics.gather(backend) for s in m.samples}
    assert samples["lnnode_stress_lost_sat", "we_close"] == 1_900_600
    assert samples["lnnode_stress_deposit_sat", None] == found.deposit_sat
    printed = await lnnode(rig.ask, stress, None, 100.0)

    assert "1 channel with" in await lnnode(rig.ask, stress, rig.alice.node_id.hex()[:10])
    assert "2 channels with 3 HTLCs at 100 sat/vB" in printed
    assert f"Deposit {found.deposit_sat:,} sat" in printed
    rig.ledger.give(found.deposit_sat)
    await rig.bench.until(lambda: backend.chain.stress.last.deposit_sat == 0)
    assert not [each for each in await rig.ask("alarms") if "100 sat/vB" in each["text"]]


@EMBEDDED
async def test_bad_arguments_and_a_silent_wallet_are_refused(rig):
    ask = partial(rig.ask, "stress")
    assert (await ask())["channels"] == 0
    with pytest.raises(Invalid, match="feerate_per_kw: 200 is out of range"):
        await ask(feerate_per_kw=200)
    with pytest.raises(Invalid, match="cached"):
        await ask(feerate_per_kw=1_000, cached=True)
    with pytest.raises(DoesNotExist, match="no channel with"):
        await ask(node_id=rig.bob.node_id.hex())
    with pytest.raises(Refused, match="matches no peers"):
        await lnnode(rig.ask, stress, "zz")
    rig.ledger.failing["listunspent"] = -18
    with pytest.raises(Refused, match="cannot be listed"):
        await ask()


@pytest.fixture
async def limited(embedded_ledger, tmp_path):
    """Its wallet pays for two commitments and two HTLC transactions at 200 sat/vB."""
    config = StressConfig(sat_per_vbyte=SPIKE, limit_htlcs=True)
    rig = await Rig.start(embedded_ledger, tmp_path / "node", stress=config)
    rig.ledger.give(440_000)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    await rig.bench.until(lambda: rig.bench.backend.chain.stress.limit.wallet_sat > 0)
    yield rig
    await rig.bench.drop()
    assert not rig.bench.runtime.failures


async def is_forwarded(rig, n, amount_sat=800_000):
    before = len(rig.bob.channel.received)
    await rig.forward(bytes([n]) * 32, amount_sat * 1_000)
    return len(rig.bob.channel.received) > before


async def test_the_limit_admits_only_what_the_wallet_could_claim(limited):
    rig = limited
    assert [await is_forwarded(rig, n) for n in range(3)] == [True, True, False]
    assert (await rig.ask("stress"))["deposit_sat"] == 0
    await rig.restart()
    await rig.meet(rig.alice, rig.bob)
    assert not await is_forwarded(rig, 3), "those in flight still count"
    invoice = await rig.ask("invoice", amount_msat=500_000_000)
    await rig.pay_us(rig.alice, invoice["bolt11"])
    assert (len(rig.alice.told(fx.HtlcFailed)), rig.bench.backend.chain.stress.limit.refused) == (3, 2)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, bytes(32)))
    await rig.bench.settle()
    assert await is_forwarded(rig, 4)
    rig.ledger.give(100_000)
    await rig.bench.until(lambda: rig.bench.backend.chain.stress.limit.wallet_sat > 500_000)
    assert await is_forwarded(rig, 5)


async def test_small_htlcs_are_limited_only_where_they_burden_large_ones(limited):
    rig = limited
    assert all([await is_forwarded(rig, n) for n in range(2)])
    assert not all([await is_forwarded(rig, n, 5_000) for n in range(2, 6)])
    assert (await rig.ask("stress"))["deposit_sat"] == 0
    for htlc_id in range(2):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc_id, bytes([htlc_id]) * 32))
    await rig.bench.settle()
    assert all([await is_forwarded(rig, n, 5_000) for n in range(6, 30)])


@EMBEDDED
async def test_the_limit_and_the_feerate_change_while_the_node_runs(rig):
    await loaded(rig, 400_000, settled=(), pending=(800_000, 800_000))
    await rig.meet(rig.alice)
    backend = rig.bench.backend
    for sat_per_vbyte, is_admitted in ((SPIKE, False), (SPIKE // 2, True)):
        config = StressConfig(sat_per_vbyte=sat_per_vbyte, limit_htlcs=True)
        backend.reconfigure(msgspec.structs.replace(backend.config, stress=config))
        assert (await rig.ask("stress", cached=True))["feerate_per_kw"] == 250 * sat_per_vbyte
        assert await is_forwarded(rig, sat_per_vbyte) == is_admitted
