"""A restart at every block does not keep raising a sweep's fee."""

import pytest
from backend_bench import Bench
from core_node import ON_BOTH_CHAINS
from force_closes import close, mine, rest, send
from forwards import PREIMAGE, forward

from node.channel.commitments import published
from node.wire.features import ChannelType

pytestmark = ON_BOTH_CHAINS


async def test_restarts_do_not_raise_a_sweeps_fee(chain, tmp_path) -> None:
    bench = await Bench(tmp_path / "node", chain).start()
    await bench.between_two(ChannelType(anchors=True))
    alice, bob = bench.peers
    forward(bench, PREIMAGE)
    await bench.settle()
    await close(bench, bob)
    expiry = next(iter(bench.record(bob).channel.offered.values())).cltv_expiry
    await mine(bench, expiry - chain.chain.height - 1)
    await send(bench, published(alice.channel, alice.half.keys))
    await mine(bench)

    def bids() -> list[tuple[bytes, int]]:
        return sorted((entry.tx.txid, entry.fee_sat) for entry in chain.chain.mempool)

    first = bids()
    assert len(first) == 2  # the HTLC's timeout, and our balance with Alice
    for _ in range(4):
        await bench.drop()
        await bench.start()
        await rest(bench)
        chain.chain.mine(await chain.client("").new_script(), 1, [])  # full of others' transactions
        await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
        await rest(bench)
    assert bids() == first
    await mine(bench, 1)
    assert bids() == []
    assert not bench.runtime.failures
    await bench.drop()


async def one_coin_left(bench) -> None:
    """An operator has locked all others."""
    wallet = bench.chain.client("").rpc
    coins = await wallet.call("listunspent")
    await wallet.call("lockunspent", False, [{"txid": c["txid"], "vout": c["vout"]} for c in coins[1:]])


# bolt5.failing.raise_fee, bolt5.htlc_txs.fee
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_wallet_with_one_utxo_can_replace_its_fee_bumps(chain, tmp_path, restarts) -> None:
    """First the commitment's child, then the claim of its HTLC: the dearer one spends the same coin again."""
    bench = await Bench(tmp_path / "node", chain).start()
    await bench.between_two(ChannelType(anchors=True))
    bob = bench.peers[1]
    forward(bench, PREIMAGE)
    await bench.settle()
    await one_coin_left(bench)

    def fees() -> int:
        return sum(entry.fee_sat for entry in chain.chain.mempool)

    async def raised() -> None:
        before = fees()
        assert before
        if restarts:
            await bench.drop()
            await bench.start()
        for target in chain.chain.fee_estimates:
            chain.chain.fee_estimates[target] *= 2
        bench.backend.chain.sweeper.look()
        await rest(bench)
        assert fees() > 1.25 * before

    chain.chain.fee_estimates |= dict.fromkeys((2, 6, 24, 144), 12_000)
    await close(bench, bob)
    bench.backend.chain.sweeper.look()
    await rest(bench)
    await raised()
    await mine(bench)
    chain.chain.fee_estimates |= dict.fromkeys((2, 6, 24, 144), 8_000)
    expiry = next(iter(bench.record(bob).channel.offered.values())).cltv_expiry
    await mine(bench, expiry - chain.chain.height)
    await raised()
    chain.chain.fee_estimates.clear()
    await bench.chain.client("").rpc.call("lockunspent", True)
    assert not bench.runtime.failures
    await bench.drop()
