"""The feerates that we propose and accept follow the fee estimates."""

import asyncio

import pytest
from backend_bench import Bench
from core_double import CoreDouble

from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.errors import Refused
from node.wire import bolt1, bolt2
from node.wire.features import ChannelType


async def mine_at(bench, monkeypatch, feerate_per_kw, blocks):
    """Blocks of a chain whose estimates are so high."""
    estimates = bench.chain.chain.fee_estimates
    monkeypatch.setitem(estimates, 6, 4 * feerate_per_kw)  # sat/kvB
    for _ in range(blocks):
        bench.chain.mine(1)
        height = bench.chain.chain.height
        await bench.until(lambda height=height: bench.backend.chain.height == height)
        await bench.settle()


async def test_no_channel_is_opened_for_more_than_half_of_it(chain, tmp_path, monkeypatch):
    bench = await Bench(tmp_path / "node", chain).start()
    bob = bench.peer("bob")
    await bench.connect(bob, bench.frontend())
    await mine_at(bench, monkeypatch, 1_250_000, 1)
    opening = asyncio.ensure_future(
        bench.backend.commands.open(node_id=bob.node_id.hex(), funding_sat=1_000_000)
    )
    await bench.until(opening.done)
    with pytest.raises(Refused, match="of fees for a channel of 1000000"):
        opening.result()
    await bench.settle()
    assert not await chain.client("").locked()
    await bench.drop()


async def test_our_commitment_feerate_follows_the_estimate(chain, tmp_path, monkeypatch):
    bench = await Bench(tmp_path / "node", chain).start()
    bob = bench.peer("bob")
    await bench.connect(bob, bench.frontend())
    await bench.open_to(bob)
    bench.backend.client.fund, paid = observed(bench.backend.client.fund)
    await mine_at(bench, monkeypatch, 40_000, 1)
    # bolt2.update_fee.our_rate
    assert [message.feerate_per_kw for message in bob.heard if isinstance(message, bolt2.UpdateFee)] == [
        5_000
    ]

    for kind in ("static_remotekey", "anchors"):
        opening = asyncio.ensure_future(
            bench.backend.commands.open(
                node_id=bob.node_id.hex(), funding_sat=1_000_000, channel_type=kind, announce=False
            )
        )
        await bench.until(opening.done)
        opening.result()
    asked = [message.feerate_per_kw for message in bob.heard if isinstance(message, bolt2.OpenChannel)]
    # bolt2.open_channel.our_feerate
    assert asked[1:] == [40_000, 30_000]  # with anchors too, Core Lightning wants half of its slow estimate
    assert paid == [40_000, 40_000]  # bolt2.funding_created.our_fee
    await bench.drop()


@pytest.mark.parametrize("ledger", ["core"], indirect=True)
async def test_a_commitment_follows_the_floor_of_a_real_mempool(rig):
    rig.ledger.give(5_000_000)
    await rig.seen()
    await rig.bench.open_to(rig.bob)
    rig.ledger.restart("-minrelaytxfee=0.00015001")
    await rig.blocks()
    await rig.bench.until(lambda: rig.bob.channel.local_commit.feerate_per_kw >= 3_751)


def observed(fund):
    """The wallet's answer to a wish, and what rates were asked for."""
    rates = []

    async def asked(script, amount_sat, feerate_per_kw, *more):
        rates.append(feerate_per_kw)
        return await fund(script, amount_sat, feerate_per_kw, *more)

    return asked, rates


async def test_an_opener_may_not_lower_the_fee_below_all_that_is_mined(chain, tmp_path, monkeypatch):
    bench = await Bench(tmp_path / "node", chain).start()
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice, type=ChannelType(anchors=False))
    # a low estimate counts a while: the peer may still go by it
    await mine_at(bench, monkeypatch, 50_000, 6)
    alice.do(alice.half, ev.ProposeFeerate(253))
    await bench.settle()
    assert any(
        isinstance(message, bolt1.Warning) and b"fee rate 253" in message.data for message in alice.heard
    )
    channel = bench.record(alice).channel
    assert channel.phase is ChannelLifecycle.NORMAL
    assert channel.local_commit.feerate_per_kw == 2_500
    assert not bench.runtime.failures
    await bench.drop()


async def test_blocks_that_come_together_are_followed_by_one_look_at_the_fees(chain, tmp_path, monkeypatch):
    bench = await Bench(tmp_path / "node", chain).start()
    await bench.settle()
    client, floors = bench.backend.client, []
    ask = client.mempool_floor
    client.mempool_floor = lambda: floors.append(bench.backend.chain.height) or ask()
    monkeypatch.setitem(chain.chain.fee_estimates, 6, 4 * 7_000)
    chain.mine(10)
    await bench.until(lambda: bench.backend.chain.feerate_per_kw == 7_000)
    await bench.settle()
    assert floors == [chain.chain.height]
    await bench.drop()


async def test_the_estimates_are_known_before_the_first_peer_or_command(chain, tmp_path, monkeypatch):
    monkeypatch.setitem(chain.chain.fee_estimates, 6, 4 * 120_000)
    bench = await Bench(tmp_path / "node", chain).start()
    assert bench.backend.chain.commitment_feerate_per_kw(anchors=False) == 120_000
    assert bench.backend.channels.policy.max_feerate_per_kw == 1_200_000
    await bench.drop()


async def test_failed_estimates_are_fetched_again_without_a_block(chain, tmp_path, monkeypatch):
    monkeypatch.setitem(chain.chain.fee_estimates, 6, 4 * 120_000)
    core = CoreDouble(chain)
    core.errors["getmempoolinfo"] = (-1, "busy")
    bench = await Bench(tmp_path / "node", core).start()
    await bench.settle()
    assert bench.backend.chain.feerate_per_kw == 2_500

    core.errors.clear()
    await bench.backend.chain.look()
    await bench.until(lambda: bench.backend.chain.feerate_per_kw == 120_000)
    await bench.settle()

    core.asked.clear()
    await bench.backend.chain.look()
    await bench.settle()
    assert "estimatesmartfee" not in core.asked
    await bench.drop()
