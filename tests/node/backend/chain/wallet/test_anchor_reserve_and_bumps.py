"""The anchor reserve, and manual fee bumps above the automatic feerate."""

import pytest
from backend_bench import Bench
from core_node import ON_BOTH_CHAINS
from force_closes import close, left, rest, send

from node.backend.chain.wallet.reserve import SAT_PER_CHANNEL
from node.channel.commitments import published
from node.errors import Refused
from node.wire.features import ChannelType

pytestmark = ON_BOTH_CHAINS


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    await made.connect(made.peer("alice"), made.frontend())
    await made.open_from(made.peers[0], type=ChannelType(anchors=True))
    yield made
    assert not made.runtime.failures
    await made.drop()


async def test_a_channel_leaves_enough_to_close_it(bench) -> None:
    wallet_sat = await bench.chain.client("").wallet_balance()
    with pytest.raises(Refused, match=f"at most {wallet_sat - 2 * SAT_PER_CHANNEL} sat"):
        await bench.backend.commands.open(
            node_id=bench.peers[0].node_id.hex(), funding_sat=wallet_sat - SAT_PER_CHANNEL
        )
    assert len(bench.backend.channels.by_id) == 1
    info = await bench.backend.commands.getinfo()
    assert info["wallet"]["kept_for_closes_sat"] == SAT_PER_CHANNEL


async def test_an_operator_pays_more_for_a_claim(bench) -> None:
    alice = bench.peers[0]
    record = bench.record(alice)
    channel_id = record.channel.channel_id.hex()
    with pytest.raises(Refused, match="not force-closed"):
        await bench.backend.commands.bump(channel_id=channel_id, feerate_per_kw=10_000)
    await send(bench, published(alice.channel, alice.half.keys))
    bench.chain.mine(1)
    await bench.until(lambda: left(record) == ["to_remote"])
    await rest(bench)
    (before,) = bench.chain.chain.mempool
    await bench.backend.commands.bump(channel_id=channel_id, feerate_per_kw=10_000)
    await rest(bench)
    (after,) = bench.chain.chain.mempool
    assert after.fee_sat > 20 * before.fee_sat
    assert 9_900 <= after.fee_sat * 1_000 // after.tx.weight <= 10_100
    with pytest.raises(Refused, match="253 to"):
        await bench.backend.commands.bump(channel_id=channel_id, feerate_per_kw=1)


async def test_an_operator_pushes_a_commitment_that_nothing_hurries(bench) -> None:
    alice = bench.peers[0]
    await close(bench, alice)
    commitment = bench.record(alice).channel.channel_id.hex()
    before = sum(entry.fee_sat for entry in bench.chain.chain.mempool)
    await bench.backend.commands.bump(channel_id=commitment, feerate_per_kw=20_000)
    await rest(bench)
    entries = list(bench.chain.chain.mempool)
    assert len(entries) == 2
    assert sum(entry.fee_sat for entry in entries) > before + 20_000


async def test_a_commitment_is_pushed_with_change_that_no_block_has_yet(bench) -> None:
    """bitcoind before version 30 takes no package whose child spends such coins, and takes them one by one."""
    wallet = bench.chain.client("")
    await wallet.send_to_address(await wallet.new_address(), await wallet.wallet_balance() - 100_000, 1_000)
    await push(bench, 20_000)
    entries = list(bench.chain.chain.mempool)
    assert len(entries) == 3, "the child pays for the parent of its UTXO too"
    assert 19_000 <= sum(e.fee_sat for e in entries) * 1_000 // sum(e.tx.weight for e in entries) <= 21_000
    bench.chain.mine(1)


async def test_cpfp_gets_a_commitment_into_a_full_mempool(bench) -> None:
    """There its child has to come with it, and with coins of a block, though newer ones would do."""
    wallet, mempool = bench.chain.client(""), bench.chain.chain.mempool
    await wallet.send_to_address(await wallet.new_address(), 1_000_000, 5_000)
    mempool.min_sat_per_kvb = 15_000
    known = set(mempool.entries)
    await push(bench, 4_000)  # 16 sat/vB, as little as it takes
    assert feerate_of_new(bench, known) >= 3_750


def feerate_of_new(bench: Bench, known: set[bytes]) -> int:
    """What the commitment and its child pay together."""
    commitment, child = (e for e in bench.chain.chain.mempool if e.tx.txid not in known)
    return (commitment.fee_sat + child.fee_sat) * 1_000 // (commitment.tx.weight + child.tx.weight)


async def push(bench: Bench, feerate_per_kw: int) -> None:
    """Close by force, and have an operator hurry it."""
    await close(bench, bench.peers[0])
    channel_id = bench.record(bench.peers[0]).channel.channel_id.hex()
    await bench.backend.commands.bump(channel_id=channel_id, feerate_per_kw=feerate_per_kw)
    await rest(bench)
