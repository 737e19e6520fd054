"""After a force close each side sweeps its outputs, on a chain that verifies every witness."""

import pytest
from core_node import ON_BOTH_CHAINS
from force_closes import close, left, mine, paid, rest, send
from forwards import PREIMAGE, forward
from wallets import ON_BOTH_WALLETS, ON_BUILTIN

from node.bitcoin.transaction import parse, txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.model import ChannelLifecycle
from node.channel.onchain.claims import claims
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS, SETTLED_BLOCKS
from node.wire.features import ChannelType

pytestmark = [ON_BOTH_CHAINS, ON_BUILTIN]

DELAY = 144


@pytest.fixture(params=["anchors", "static_remotekey"])
async def bench(request, chain, start_bench):
    made = await start_bench(chain)
    made.type = ChannelType(anchors=request.param == "anchors")
    await made.between_two(made.type)
    return made


# bolt5.ours.balance, bolt5.ours.delay
async def test_our_balance_comes_back_after_the_delay_and_not_a_block_earlier(bench) -> None:
    alice = bench.peers[0]
    record = bench.record(alice)
    await close(bench, alice)
    await mine(bench)
    assert left(record) == ["to_local"]
    (shown,) = (await bench.backend.commands.closes())["closes"]
    assert (shown["reason"], shown["commitment"], shown["depth"]) == ("for the test", "local", 1)
    assert [claim["state"] for claim in shown["claims"]] == [
        f"waits for block {bench.backend.chain.height + DELAY}"
    ]
    await mine(bench, DELAY - 2)
    assert not record.channel.spent.outputs.keys() & {claims(record.channel, record.keys)[0].output_index}
    await mine(bench, 2)
    assert left(record) == []
    await mine(bench, IRREVOCABLE_BLOCKS)
    assert record.channel.phase is ChannelLifecycle.CLOSED


async def test_what_a_peers_commitment_leaves_us_needs_no_delay(bench) -> None:
    alice = bench.peers[0]
    record = bench.record(alice)
    await send(bench, published(alice.channel, alice.half.keys))
    await mine(bench)
    assert left(record) == ["to_remote"]
    await mine(bench, 2)
    assert left(record) == []


async def test_a_claim_is_kept_until_a_block_has_it(bench) -> None:
    """Also over a restart; then neither its row stays, nor is it sent again."""

    def stored() -> int:
        return len(bench.backend.store.rows("SELECT txid FROM publishes WHERE why = 'claim'"))

    alice = bench.peers[0]
    await send(bench, published(alice.channel, alice.half.keys))
    await mine(bench)
    assert stored() == 1
    bench.chain.chain.mine(await bench.chain.client("").new_script(), 1, [])  # full of other transactions
    await bench.until(lambda: bench.backend.chain.height == bench.chain.chain.height)
    await rest(bench)
    assert stored() == 1
    await bench.drop()
    bench.chain.mine(1)
    await bench.start()
    await rest(bench)
    await mine(bench)
    assert stored() == 0


async def test_a_cheater_loses_everything(bench) -> None:  # bolt5.revoked.balance
    alice, bob = bench.peers
    record = bench.record(alice)
    revoked = published(alice.channel, alice.half.keys)
    await paid(bench, alice, bob)
    await send(bench, revoked)
    await mine(bench)
    assert record.channel.spent.kind == "revoked"
    assert "penalty" in left(record)
    await mine(bench, 2)
    assert left(record) == []
    cheated = parse(revoked).outputs
    assert all(
        bench.chain.chain.coin((txid_of(revoked), index)) is None
        for index, output in enumerate(cheated)
        if output.sat > 330
    )


# bolt5.revoked.htlcs, bolt5.revoked.separate
async def test_a_cheater_loses_pending_htlcs_too(bench) -> None:
    alice, bob = bench.peers
    record = bench.record(alice)
    forward(bench, PREIMAGE)
    await bench.settle()  # bob has it, and does not answer yet
    revoked = published(alice.channel, alice.half.keys)
    bob.do(bob.half, ev.Fulfill(bob.receives[-1][0], PREIMAGE))
    await bench.settle()
    await send(bench, revoked)
    await mine(bench)
    assert left(record).count("penalty") == 2
    cheated = txid_of(revoked)
    taken = [sum(i.txid == cheated for i in entry.tx.inputs) for entry in bench.chain.chain.mempool]
    assert taken.count(1) >= 2, "each with a transaction of its own"
    assert max(taken) == 1
    await mine(bench, 2)
    assert left(record) == []


# bolt5.ours.timeout, bolt5.ours.second_stage, bolt5.theirs.timeout, bolt5.htlcs.fail_upstream
@pytest.mark.parametrize("whose", ["ours", "theirs"])
async def test_an_htlc_that_nobody_claims_comes_back_and_is_failed_upstream(bench, whose) -> None:
    alice, bob = bench.peers
    record = bench.record(bob)
    forward(bench, PREIMAGE)
    await bench.settle()
    expiry = next(iter(record.channel.offered.values())).cltv_expiry
    if whose == "ours":
        await close(bench, bob)
    else:
        await send(bench, published(bob.channel, bob.half.keys))
    await mine(bench, expiry - bench.chain.chain.height)
    assert any("timeout" in what for what in left(record))
    assert not alice.told(fx.HtlcFailed)
    await mine(bench, SETTLED_BLOCKS + 2)
    assert alice.told(fx.HtlcFailed)
    await mine(bench, DELAY)
    assert left(record) == []


# bolt5.ours.success, bolt5.ours.second_stage, bolt5.theirs.success
@pytest.mark.parametrize("whose", ["ours", "theirs"])
async def test_a_preimage_takes_what_was_offered_to_us(bench, whose) -> None:
    """Bob fulfils downstream; Alice is gone, and her HTLC is claimed on the chain."""
    alice, bob = bench.peers
    record = bench.record(alice)
    forward(bench, PREIMAGE)
    await bench.settle()
    commitment = published(alice.channel, alice.half.keys)
    alice.disconnect()
    bench.frontends[0].sessions.pop(1)
    if whose == "ours":
        await close(bench, alice)
    else:
        await send(bench, commitment)
    await mine(bench)
    assert not any("success" in what for what in left(record))
    bob.do(bob.half, ev.Fulfill(bob.receives[-1][0], PREIMAGE))
    await rest(bench)
    assert any("success" in what for what in left(record))
    await mine(bench, 2)
    assert not any("success" in what for what in left(record))
    await mine(bench, DELAY + 1)
    assert left(record) == []


# bolt5.htlc_txs.agreed_fee
@pytest.mark.parametrize("bench", ["static_remotekey"], indirect=True)
async def test_a_claim_whose_fee_was_agreed_goes_out_whatever_fees_are_now(bench) -> None:
    """It may be mined when they fall again, and costs nothing until then."""
    bob, chain = bench.peers[1], bench.chain.chain
    forward(bench, PREIMAGE)
    await bench.settle()
    await close(bench, bob)
    expiry = next(iter(bench.record(bob).channel.offered.values())).cltv_expiry
    await mine(bench, expiry - chain.height - 1)
    chain.fee_estimates |= dict.fromkeys((2, 6, 24, 144), 900_000)
    await mine(bench)
    assert any(entry.tx.locktime == expiry for entry in chain.mempool)
    chain.fee_estimates.clear()


# bolt5.failing.anchor
@pytest.mark.parametrize("bench", ["anchors"], indirect=True)
@pytest.mark.parametrize("whose", ["ours", "theirs"])
async def test_a_commitment_that_pays_too_little_is_pushed_by_its_anchor(bench, whose) -> None:
    """Its fee was agreed when blocks were empty; the HTLC in it has a deadline."""
    bob = bench.peers[1]
    record = bench.record(bob)
    forward(bench, PREIMAGE)
    await bench.settle()
    commitment = published(record.channel, record.keys)
    if whose == "theirs":
        commitment = published(bob.channel, bob.half.keys)
    chain = bench.chain.chain
    chain.fee_estimates |= {2: 80_000, 6: 60_000, 24: 40_000, 144: 20_000}
    if whose == "ours":
        await close(bench, bob)
    else:
        await send(bench, commitment)
    bench.backend.chain.sweeper.look()
    await rest(bench)
    (child,) = [
        e.tx for e in chain.mempool.entries.values() if txid_of(commitment) in {i.txid for i in e.tx.inputs}
    ]
    assert child
    chain.mempool.remove(
        child.txid
    )  # full, or bitcoind was restarted: fees need not rise for it to come back
    bench.backend.chain.sweeper.look()
    await rest(bench)
    assert any(txid_of(commitment) in {i.txid for i in entry.tx.inputs} for entry in chain.mempool)
    await mine(bench)
    assert record.channel.spent.height
    chain.fee_estimates.clear()


@pytest.mark.parametrize("bench", ["anchors"], indirect=True)
@ON_BOTH_WALLETS
async def test_coins_of_the_wallet_are_lent_to_claims_and_come_back(bench) -> None:
    """A bid that was replaced, and one that a block holds, keep no coin from anybody."""
    bob = bench.peers[1]
    record, wallet = bench.record(bob), bench.backend.wallet
    forward(bench, PREIMAGE)
    await bench.settle()
    await close(bench, bob)
    expiry = next(iter(record.channel.offered.values())).cltv_expiry
    await mine(bench, expiry - bench.chain.chain.height)
    assert await wallet.locked() == frozenset(), "bitcoind knows whose it is, once the bid is out"
    bench.chain.chain.fee_estimates |= {2: 80_000, 6: 60_000, 24: 40_000, 144: 20_000}
    bench.backend.chain.sweeper.look()
    await rest(bench)
    assert await wallet.locked() == frozenset()
    await mine(bench, 2)
    assert await wallet.locked() == frozenset()
    bench.chain.chain.fee_estimates.clear()
