"""The embedded chain follows a fee trace, and a second bitcoind keeps what it evicts."""

import random

import pytest

from lnsim.chain.fee_market import EstimatorModel, MarketFeerates, feerates_per_kw, schedule
from lnsim.chain.larger_mempool import UnlimitedMempoolChain
from lnsim.chain.model import ValidationRejected
from lnsim.chain.rpc.errors import RpcMethodError
from lnsim.chain.rpc.protocol import call

VBYTES = 110  # of one input and one output


def fees(block_sat_per_vbyte, mempool_sat_per_vbyte=0):
    return MarketFeerates(
        1_000 * block_sat_per_vbyte, 1_000 * mempool_sat_per_vbyte, {2: 1_000 * block_sat_per_vbyte}
    )


def send(bench, sat_per_vbyte):
    tx = bench.simple(sat_per_vbyte * VBYTES)
    bench.chain.submit(tx.raw)
    return tx


def test_a_trace_changes_by_the_same_factor_with_each_block():
    assert list(feerates_per_kw([(0, 500), (3, 4_000), (4, 300)])) == [500, 1_000, 2_000, 4_000, 300]


def test_estimates_lag_and_fall_with_the_target():
    made = schedule(
        [(0, 2_500), (1, 25_000), (3, 25_000)], 0.5, EstimatorModel(2, 0.0, 0.25), random.Random(1)
    )
    assert [each.block_min for each in made] == [10_000, 100_000, 100_000, 100_000]
    assert [each.estimates[2] for each in made] == [1_000, 1_000, 10_000, 100_000]
    assert (made[-1].mempool_min, made[-1].estimates[144]) == (50_000, 25_000)


def test_estimates_err_in_both_directions():
    made = schedule([(0, 2_500), (50, 2_500)], 0.0, EstimatorModel(error=1.0), random.Random(1))
    estimates = [each.estimates[2] for each in made]
    assert 5_000 <= min(estimates) < 6_000
    assert 17_000 < max(estimates) <= 20_000


def test_blocks_take_only_what_pays_until_the_market_ends(bench):
    bench.chain.follow_fees([fees(20), fees(10)])
    cheap, fair, high = (send(bench, rate) for rate in (2, 11, 21))
    assert bench.chain.fee_estimate(2) == 20_000
    for left in ({cheap.txid, fair.txid}, {cheap.txid}, set()):
        bench.mine()
        assert set(bench.chain.mempool.entries) == left
    assert high.txid in bench.chain.ledger.index
    assert bench.chain.fee_estimate(2) == 1_000


def test_the_mempool_evicts_by_the_feerate_with_descendants(bench):
    kept, evicted = send(bench, 2), send(bench, 2)
    children = bench.child(kept, 20 * VBYTES), bench.child(evicted, 12 * VBYTES)
    for child in children:
        bench.chain.submit(child.raw)
    bench.chain.follow_fees([fees(50, 10)])
    assert set(bench.chain.mempool.entries) == {kept.txid, children[0].txid}
    with pytest.raises(ValidationRejected, match="mempool min fee not met"):
        bench.chain.submit(evicted.raw)


def test_wallets_rebroadcast_when_the_market_is_over(bench):
    tx = send(bench, 2)
    schedule = [{"block_min": 50_000, "mempool_min": 10_000, "estimates": {"2": 40_000}}]
    call(bench.node.session(), "setfeemarket", [schedule])
    assert (tx.txid in bench.chain.mempool, bench.chain.fee_estimate(6)) == (False, 40_000)
    bench.mine()
    assert tx.txid in bench.chain.mempool
    with pytest.raises(RpcMethodError, match="schedule: Object missing required field `mempool_min`"):
        call(bench.node.session(), "setfeemarket", [[{"block_min": 1}]])


def test_a_larger_mempool_keeps_what_is_evicted_and_relays_it_with_a_child(bench):
    larger = UnlimitedMempoolChain(bench.chain)
    parent = send(bench, 2)
    bench.chain.follow_fees([fees(20, 10)] * 3)
    assert (parent.txid in bench.chain.mempool, parent.txid in larger.mempool) == (False, True)
    child = larger.submit(bench.child(parent, 50 * VBYTES).raw)
    (block,) = bench.mine()
    assert (child in bench.chain.ledger.index, list(larger.mempool)) == (True, [])
    bench.chain.invalidate(block)
    assert set(larger.mempool.entries) == {parent.txid, child}
