"""Outputs without a deadline are swept in one batch, which delays no output with a deadline."""

import pytest
from backend_bench import Bench
from core_node import ON_BOTH_CHAINS
from force_closes import left, mine, paid, rest, send
from forwards import PREIMAGE, forward
from wallets import ON_BUILTIN

from node.bitcoin.transaction import txid_of
from node.channel import events as ev
from node.channel.commitments import published
from node.wire.features import ChannelType

pytestmark = [ON_BOTH_CHAINS, ON_BUILTIN]


@pytest.fixture
async def bench(chain, start_bench):
    made = await start_bench(chain)
    await made.between_two(ChannelType(anchors=True))
    return made


async def both_close(bench: Bench) -> set[bytes]:
    """In one block; the ids of what ended the channels."""
    closes = [published(peer.channel, peer.half.keys) for peer in bench.peers]
    for close in closes:
        await send(bench, close)
    await mine(bench)
    return {txid_of(close) for close in closes}


def claims_of(bench: Bench, closes: set[bytes]) -> list[int]:
    """Of each transaction that waits for a block, how many outputs of theirs it takes."""
    taken = [sum(i.txid in closes for i in entry.tx.inputs) for entry in bench.chain.chain.mempool]
    return sorted(count for count in taken if count)


async def test_two_balances_come_back_in_one_transaction(bench) -> None:
    closes = await both_close(bench)
    assert claims_of(bench, closes) == [2]
    await mine(bench, 2)
    assert [left(bench.record(peer)) for peer in bench.peers] == [[], []]


async def test_only_what_is_too_dear_to_take_is_called_so(bench) -> None:
    """Whoever reads it gives the money up; a claim that is a moment old has no bid either."""
    sweeper, chain = bench.backend.chain.sweeper, bench.chain.chain
    carol = bench.peer("carol")
    await bench.connect(carol, bench.frontends[0])
    await bench.open_from(carol, type=ChannelType(anchors=True), push_msat=1_500_000)
    record, close = bench.record(carol), published(carol.channel, carol.half.keys)

    def state() -> str:
        (claim,) = sweeper.overview(record)
        return str(claim["state"])

    chain.fee_estimates |= {144: 10_000}
    await send(bench, close)
    bench.backend.channels.apply(record, ev.FundingSpent(close, chain.height))
    assert state() == "not bid for yet"
    await mine(bench)
    assert state() == "not worth its fee now"
    chain.fee_estimates.clear()
    await mine(bench)
    assert state() == "waits for a block"


async def test_an_output_too_small_for_both_the_dust_limit_and_the_relay_fee_is_given_up(bench) -> None:
    """Of 376 sat, 294 must remain, and 82 pay for no relay. Such a sweep was rejected at every block."""
    chain, carol = bench.chain.chain, bench.peer("carol")
    await bench.connect(carol, bench.frontends[0])
    await bench.open_from(carol, type=ChannelType(anchors=True), push_msat=376_000)
    record, close = bench.record(carol), published(carol.channel, carol.half.keys)
    chain.fee_estimates |= {144: 253}
    await send(bench, close)
    await mine(bench, 2)
    (claim,) = bench.backend.chain.sweeper.overview(record)
    assert claim["state"] == "not worth its fee now"


async def test_outputs_with_a_deadline_are_not_batched(bench) -> None:
    """Alice publishes a state that she has revoked: everything but our own balance in it has a deadline."""
    alice, bob = bench.peers
    revoked = published(alice.channel, alice.half.keys)
    await paid(bench, alice, bob)
    honest = published(bob.channel, bob.half.keys)
    for close in (revoked, honest):
        await send(bench, close)
    await mine(bench)
    assert claims_of(bench, {txid_of(revoked), txid_of(honest)}) == [1, 2]


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_batch_is_bumped_and_rebroadcast_as_a_whole(bench, restarts) -> None:
    chain = bench.chain.chain
    closes = await both_close(bench)
    (before,) = list(chain.mempool)
    if restarts:
        await bench.drop()
        await bench.start()
    await rest(bench)
    assert [entry.tx.txid for entry in chain.mempool] == [before.tx.txid]

    chain.fee_estimates |= {144: 9_000}
    bench.backend.chain.sweeper.look()
    await rest(bench)
    (raised,) = list(chain.mempool)
    assert raised.fee_sat > 1.25 * before.fee_sat
    assert claims_of(bench, closes) == [2]

    chain.mempool.remove(raised.tx.txid)
    bench.backend.chain.sweeper.look()
    await rest(bench)
    assert claims_of(bench, closes) == [2]
    chain.fee_estimates.clear()


async def test_an_htlc_claim_is_not_batched_with_balances(bench) -> None:
    forward(bench, PREIMAGE)
    await bench.settle()
    expiry = next(iter(bench.record(bench.peers[1]).channel.offered.values())).cltv_expiry
    await mine(bench, expiry - bench.chain.chain.height - 1)
    closes = await both_close(bench)
    assert claims_of(bench, closes) == [1, 2]
