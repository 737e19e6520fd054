"""Adversarial force closes, each under its name in `docs/develop/onchain-cases.md`.

Alice pays Bob through us; his channel ends on the chain, and hers should go on.
"""

import asyncio

import pytest
from backend_bench import Bench, FastStore
from core_double import CoreDouble
from core_node import ON_BOTH_CHAINS
from force_closes import close, mine, rest, seen, send, spending
from road import AMOUNT_MSAT, Road
from wallets import ON_BOTH_WALLETS, ON_BUILTIN, ONLY_BITCOIND

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError
from node.backend.store.store import StoreUnavailable
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.channel import deadlines
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.model import ChannelLifecycle
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import anchor
from node.channel.onchain.spends import SETTLED_BLOCKS
from node.config.model import BitcoindConfig
from node.crypto.hashes import sha256
from node.feebump.planner.caps import MAX_NO_DEADLINE_FEE_SAT, NO_DEADLINE_BUDGET_PERCENT

pytestmark = [ON_BOTH_CHAINS, ON_BUILTIN]

SECRET = sha256(b"what Bob knows")
AHEAD, DELTA = 40, 80


@pytest.fixture
async def road(chain, start_bench):
    bitcoind = BitcoindConfig(poll_interval_s=0.01)
    made = await start_bench(CoreDouble(chain), bitcoind=bitcoind)
    return await Road(made).build()


async def block(road, *txs: bytes) -> None:
    """One that holds these, whatever they pay."""
    road.bench.chain.chain.mine(await road.bench.chain.client("").new_script(), 1, txs)
    await road.bench.until(lambda: road.bench.backend.chain.height == road.height)
    await rest(road.bench)


async def empty(road, count: int) -> None:
    """Blocks without a transaction: whoever mines them takes none of ours."""
    for _ in range(count):
        await block(road)


async def test_a_stuck_close_takes_no_second_channel_with_it(road):
    """Nobody mines our commitment. Alice gets her HTLC back before it expires, and Bob's late claim is told as a loss."""
    bench, alice, bob = road.bench, road.alice, road.bob
    await road.forward(SECRET, ahead=AHEAD, delta=DELTA)
    await close(bench, bob)
    until = AHEAD + DELTA - deadlines.STUCK_FAILURE_BLOCKS
    await empty(road, until - 1)
    assert not alice.told(fx.HtlcFailed)
    await empty(road, 1)
    assert alice.told(fx.HtlcFailed)
    assert road.channel(alice).phase is ChannelLifecycle.NORMAL

    assert bench.backend.books.totals.sum.lost_sat == 0
    ours = published(road.channel(bob), bench.record(bob).keys)
    await block(road, ours)
    bob.do(bob.half, ev.Fulfill(0, SECRET))
    await block(road, spending(bob.half, seen(bob.half, ours, road.height)["success"]))
    assert bench.backend.books.totals.sum.lost_sat == AMOUNT_MSAT // 1_000
    assert road.channel(alice).phase is ChannelLifecycle.NORMAL


def is_timeout_in_mempool(road, outpoint) -> bool:
    inputs = (txin for entry in road.bench.chain.chain.mempool for txin in entry.tx.inputs)
    return any(txin.outpoint == outpoint and SECRET not in txin.witness for txin in inputs)


@pytest.mark.parametrize("is_failed_upstream", [True, False])
async def test_a_claim_with_the_preimage_is_outbid_only_once_the_forward_has_failed_upstream(
    road, is_failed_upstream
):
    bench, alice, bob = road.bench, road.alice, road.bob
    await road.forward(SECRET, ahead=AHEAD, delta=DELTA)
    await close(bench, bob)
    await empty(road, AHEAD + DELTA - deadlines.STUCK_FAILURE_BLOCKS - (0 if is_failed_upstream else 2))
    assert bool(alice.told(fx.HtlcFailed)) == is_failed_upstream
    ours = published(road.channel(bob), bench.record(bob).keys)
    await block(road, ours)
    bob.do(bob.half, ev.Fulfill(0, SECRET))
    claim = seen(bob.half, ours, road.height)["success"]
    mempool = bench.chain.chain.mempool
    mempool.remove(mempool.spenders[claim.outpoint])
    await send(bench, spending(bob.half, claim))
    await bench.until(lambda: alice.told(fx.HtlcFulfilled) or is_timeout_in_mempool(road, claim.outpoint))
    await mine(bench)
    assert (claim.output_index in road.channel(bob).spent.preimage_outputs) != is_failed_upstream
    assert claim.output_index in road.channel(bob).spent.outputs
    assert bool(alice.told(fx.HtlcFulfilled)) != is_failed_upstream
    assert bench.backend.books.totals.sum.lost_sat == 0


async def test_an_htlc_that_no_commitment_has_an_output_for_waits_for_none(road):
    await road.forward(SECRET, 200_000)
    await close(road.bench, road.bob)
    await empty(road, 1)
    assert road.alice.told(fx.HtlcFailed)


def child_of(road, commitment: bytes):
    """What is in the mempool to push it."""
    children = [
        e for e in road.bench.chain.chain.mempool if txid_of(commitment) in {i.txid for i in e.tx.inputs}
    ]
    return children[0] if children else None


@pytest.fixture
def dear(chain):
    """Blocks have become dear since our commitments were agreed on."""
    chain.chain.fee_estimates |= {2: 80_000, 6: 60_000, 24: 40_000, 144: 20_000}
    yield
    chain.chain.fee_estimates.clear()


async def test_where_only_our_balance_waits_little_is_paid_for_haste(road, dear):
    await close(road.bench, road.bob)
    ours = published(road.channel(road.bob), road.bench.record(road.bob).keys)
    balance_sat = road.channel(road.bob).local_msat // 1_000
    pushed = child_of(road, ours)
    assert (
        0
        < pushed.fee_sat
        <= min(balance_sat * NO_DEADLINE_BUDGET_PERCENT // 100, MAX_NO_DEADLINE_FEE_SAT) + 100
    )


async def test_a_commitment_that_pays_enough_is_pushed_by_nobody(road):
    """With an HTLC it would get a child, against pinning."""
    await close(road.bench, road.bob)
    ours = published(road.channel(road.bob), road.bench.record(road.bob).keys)
    assert txid_of(ours) in road.bench.chain.chain.mempool
    assert child_of(road, ours) is None


async def test_the_peers_commitment_was_first_and_is_the_one_that_is_pushed(road, dear):
    await road.forward(SECRET)
    theirs = published(road.bob.channel, road.bob.half.keys)
    await send(road.bench, theirs)
    await close(road.bench, road.bob)
    assert child_of(road, theirs)
    await road.mine(1)
    assert road.channel(road.bob).spent.kind == "remote"


@ONLY_BITCOIND
async def test_a_commitment_is_mined_while_its_child_is_made(road, dear):
    """The child is refused, and no coin stays locked for it."""
    core = road.bench.chain
    await road.forward(SECRET)

    def mine_first(method: str) -> None:
        if method == "signrawtransactionwithwallet":
            core.after = str
            core.mine(1)

    core.after = mine_first
    await close(road.bench, road.bob)
    await road.mine(2)
    assert road.channel(road.bob).spent.height
    assert await core.client("").locked() == frozenset()


@ONLY_BITCOIND
async def test_an_empty_wallet_holds_up_what_it_pays_for_and_nothing_else(road):
    """Our balance with Alice pays its own way; the HTLC waits for coins, and takes the first that come."""
    bench, core = road.bench, road.bench.chain

    def out(peer, what: str) -> list[bool]:
        shown = bench.backend.chain.sweeper.overview(bench.record(peer))
        return [claim["txid"] is not None for claim in shown if claim["what"] == what]

    await road.forward(SECRET, ahead=20)
    await close(bench, road.bob)
    await send(bench, published(road.alice.channel, road.alice.half.keys))
    core.changes["listunspent"] = lambda _: []
    await road.mine(20)
    await empty(road, 1)
    assert (out(road.bob, "htlc_timeout"), out(road.alice, "to_remote")) == ([False], [True])
    del core.changes["listunspent"]
    await empty(road, 1)
    assert out(road.bob, "htlc_timeout") == [True]


async def test_a_replaced_time_out_is_back_before_the_next_block(road):
    """Bob replaces it with his claim and that with something else, so that nothing is left: replacement cycling."""
    bench, mempool = road.bench, road.bench.chain.chain.mempool
    await road.forward(SECRET, ahead=20)
    ours = published(road.channel(road.bob), bench.record(road.bob).keys)
    await close(bench, road.bob)
    await road.mine(20)
    await empty(road, 1)
    claim = seen(road.bob.half, ours, road.height)
    (place,) = [index for name, index in mempool.spenders if name == txid_of(ours)]

    async def vanished() -> None:
        mempool.remove(mempool.spenders[txid_of(ours), place])
        await bench.until(lambda: (txid_of(ours), place) in mempool.spenders)

    await vanished()
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    claim = spending(road.bob.half, seen(road.bob.half, ours, road.height)["success"])
    mempool.remove(mempool.spenders[txid_of(ours), place])
    await bench.chain.client("").send_raw_transaction(claim)
    await bench.until(lambda: bool(road.alice.told(fx.HtlcFulfilled)))
    await vanished()
    assert road.channel(road.alice).phase is ChannelLifecycle.NORMAL


async def test_a_peer_that_fills_the_family_of_its_commitment_does_not_shut_us_out(road, dear):
    """It hangs all the descendants that Core 30 allows on its own anchor, and they pay nearly nothing."""
    bench, chain = road.bench, road.bench.chain.chain
    await road.forward(SECRET)
    theirs = published(road.bob.channel, road.bob.half.keys)
    open_to_all = p2wsh(b"\x51")
    funded = await bench.chain.client("").fund(open_to_all, 100_000, 1_000)
    await block(road, funded.tx)
    await bench.chain.client("").send_raw_transaction(theirs)
    hook = anchor(road.bob.channel, theirs)
    inputs = (
        TxIn(hook.txid, hook.output_index),
        TxIn(txid_of(funded.tx), funded.output_index, witness=(b"\x51",)),
    )
    left_sat = 99_000
    bare = Transaction(2, inputs, (TxOut(left_sat, open_to_all),), 0).serialize()
    last = first = signed(road.bob.channel, road.bob.half.keys, hook, bare, 0)
    for _ in range(24):
        await bench.chain.client("").send_raw_transaction(last)
        left_sat -= 200
        spent = TxIn(txid_of(last), 0, witness=(b"\x51",))
        last = Transaction(2, (spent,), (TxOut(left_sat, open_to_all),), 0).serialize()
    await rest(bench)
    bench.backend.chain.sweeper.look()
    await rest(bench)
    children = {e.tx.txid for e in chain.mempool if txid_of(theirs) in {i.txid for i in e.tx.inputs}}
    assert len(children - {txid_of(first)}) == 1, "ours, beside Bob's"


@ON_BOTH_WALLETS
async def test_an_htlc_that_is_on_the_chain_on_both_sides_is_taken_on_both(road):
    """Both peers closed. Bob shows the preimage, and it opens Alice's HTLC in her commitment."""
    bench = road.bench
    await road.forward(SECRET, ahead=20)
    commitments = [published(peer.channel, peer.half.keys) for peer in (road.alice, road.bob)]
    await block(road, *commitments)
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    await block(
        road, spending(road.bob.half, seen(road.bob.half, commitments[1], road.height)["htlc_success"])
    )
    found = bench.backend.chain.sweeper.overview(bench.record(road.alice))
    assert [claim["sat"] for claim in found if claim["what"] == "success"] == [AMOUNT_MSAT // 1_000 + 200]
    await road.mine(2)
    await rest(bench)
    assert not any(
        c["what"] == "success" for c in bench.backend.chain.sweeper.overview(bench.record(road.alice))
    )


@ON_BOTH_WALLETS
async def test_bitcoind_is_away_in_the_middle_of_a_close(road):
    """For twenty blocks; the HTLC had expired meanwhile, and is the first thing that is taken."""
    bench, core = road.bench, road.bench.chain
    await road.forward(SECRET, ahead=20)
    await close(bench, road.bob)
    await road.mine(2)
    core.is_there = False
    core.mine(20)
    await bench.until(lambda: bench.backend.chain.failure is not None)
    core.is_there = True
    await bench.until(lambda: bench.backend.chain.height == road.height)
    await rest(bench)
    await road.mine(SETTLED_BLOCKS + 1)
    assert road.alice.told(fx.HtlcFailed)
    assert road.channel(road.alice).phase is ChannelLifecycle.NORMAL


async def test_a_cheater_was_faster_while_we_were_down_and_the_loss_is_told(road):
    """We were away for longer than its delay: it has its balance, and what is left is ours."""
    bench, bob = road.bench, road.bob
    revoked, cheater = published(bob.channel, bob.half.keys), bob.channel
    await road.forward(SECRET, ahead=30)
    bob.do(bob.half, ev.Fulfill(0, SECRET))
    await bench.settle()
    await bench.drop()
    chain = bench.chain.chain
    script = await bench.chain.client("").new_script()
    chain.mine(script, 1, [revoked])
    delay = cheater.remote.to_self_delay
    bench.chain.mine(delay)
    bob.half.channel = cheater
    kept = seen(bob.half, revoked, chain.height - delay)["to_local"]
    chain.mine(script, 1, [spending(bob.half, kept)])
    await bench.start()
    await bench.until(lambda: bench.backend.chain.watches.lost_sat == kept.sat)
    await mine(bench, 3)
    record = bench.record(bob)
    assert record.channel.spent.kind == "revoked"
    assert bench.backend.chain.sweeper.overview(record) == []


async def test_ten_closes_go_on_with_the_next_backend(road):
    """It takes over in the middle of them: each is claimed, and none is paid for twice."""
    bench = road.bench
    for _ in range(4):
        await bench.open_from(road.alice)
        await bench.open_from(road.bob)
    halves = [*road.alice.halves, *road.bob.halves]
    assert len(halves) == 10
    await block(road, *(published(half.channel, half.keys) for half in halves))
    mempool = bench.chain.chain.mempool
    await bench.until(lambda: sum(len(entry.tx.inputs) for entry in mempool) == 10)
    before = set(mempool.entries)
    await bench.drop()
    await bench.start()
    await rest(bench)
    assert set(mempool.entries) == before
    await road.mine(2)
    await rest(bench)
    records = bench.backend.channels.by_id.values()
    assert [bench.backend.chain.sweeper.overview(record) for record in records] == [[]] * 10


class DyingStore(FastStore):
    """Writes nothing any more, as if the power had gone."""

    is_dead = False

    def commit(self, statements):
        if self.is_dead:
            raise StoreUnavailable("too late")
        return super().commit(statements)


async def test_killed_between_a_preimage_and_its_commit_it_learns_it_again(chain, tmp_path):
    """Alice hears nothing of what is not durable, and the next life reads it where it was."""
    (tmp_path / "node").mkdir()
    path = tmp_path / "node" / "db.sqlite"
    bench = await Bench(tmp_path / "node", CoreDouble(chain)).start(DyingStore(path))
    road = await Road(bench).build()
    await road.forward(SECRET)
    theirs = published(road.bob.channel, road.bob.half.keys)
    await block(road, theirs)
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    claim = spending(road.bob.half, seen(road.bob.half, theirs, road.height)["htlc_success"])
    bench.backend.store.is_dead = True
    chain.chain.mine(await chain.client("").new_script(), 1, [claim])
    await bench.until(lambda: road.channel(road.bob).offered[0].resolution is not None)
    for _ in range(100):
        bench.moved()
        await asyncio.sleep(0)
    assert not road.alice.told(fx.HtlcFulfilled)
    await bench.drop()
    await bench.start()
    await bench.connect(road.alice, bench.frontend())
    await bench.until(lambda: bool(road.alice.told(fx.HtlcFulfilled)))
    await bench.settle()
    assert len(road.alice.told(fx.HtlcFulfilled)) == 1
    assert not bench.runtime.failures
    await bench.drop()


async def test_many_closes_in_one_block_leave_the_loop_its_turns(road):
    """Payments of other channels go on meanwhile: between two turns one channel is told of its end, or of a block."""
    bench = road.bench
    for _ in range(4):
        await bench.open_from(road.alice)
        await bench.open_from(road.bob)
    closed = [published(half.channel, half.keys) for peer in bench.peers for half in peer.halves]
    records = list(bench.backend.channels.by_id.values())

    async def told_at_once(height: int) -> int:
        """The most of them between two turns."""
        known, most = 0, 0
        while known < len(records):
            await asyncio.sleep(0)
            now = sum(r.channel.spent is not None and r.channel.height == height for r in records)
            known, most = now, max(most, now - known)
        return most

    script = await bench.chain.client("").new_script()
    bench.chain.chain.mine(script, 1, closed)
    await bench.until(lambda: all(record.channel.is_force_close_confirmed for record in records))
    await rest(bench)
    for _ in range(2):
        bench.chain.chain.mine(script, 1, [])
        assert await told_at_once(road.height) <= 2
        await rest(bench)


async def test_what_is_urgent_is_bid_for_first(road):
    """Fees were higher than all that there is to be had, and fall."""
    bench, chain = road.bench, road.bench.chain.chain
    await road.forward(SECRET, ahead=20)
    chain.fee_estimates |= dict.fromkeys((2, 6, 24, 144), 900_000)
    await block(road, *(published(peer.channel, peer.half.keys) for peer in (road.alice, road.bob)))
    await empty(road, 20)
    for name in list(chain.mempool.entries):  # what was out for our balances
        chain.mempool.remove(name)
    chain.fee_estimates.clear()
    bench.backend.chain.sweeper.look()
    await bench.until(lambda: len(chain.mempool.entries) == 2)
    assert next(iter(chain.mempool)).tx.locktime, "the HTLC; nobody else can have our balances"


class Listener:
    """Hears of the chain what the graph does."""

    def __init__(self, handler) -> None:
        self.handler, self.spent = handler, []
        self.tip = handler.tip

    def public_spent(self, short_channel_id, height) -> None:
        self.spent.append((short_channel_id, height))


async def test_a_public_channel_is_watched_though_bitcoind_was_away_at_first(road):
    bench, core = road.bench, road.bench.chain
    listener = bench.backend.chain._handler = Listener(bench.backend.chain._handler)
    public = road.channel(road.bob).short_channel_id
    core.is_there = False
    bench.backend.chain.watch_public(public)
    await rest(bench)
    core.is_there = True
    await empty(road, 1)
    await block(road, published(road.bob.channel, road.bob.half.keys))
    await bench.until(lambda: listener.spent == [(public, road.height)])


async def test_a_preimage_for_a_closed_channel_is_used_before_the_next_block(road):
    """Alice has closed; Bob, whose channel goes on, shows it in a message."""
    await road.forward(SECRET)
    theirs = published(road.alice.channel, road.alice.half.keys)
    await block(road, theirs)
    (place,) = [
        index
        for index, output in enumerate(parse(theirs).outputs)
        if output.sat == AMOUNT_MSAT // 1_000 + 200
    ]
    mempool = road.bench.chain.chain.mempool
    assert (txid_of(theirs), place) not in mempool.spenders
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    await road.bench.until(lambda: (txid_of(theirs), place) in mempool.spenders)


@pytest.mark.parametrize("has_htlc", [True, False])
@ON_BOTH_WALLETS
async def test_a_commitment_that_the_mempool_would_not_have_comes_in_with_its_child(road, dear, has_htlc):
    """Mempools are full, and ask for more than was agreed on."""
    mempool = road.bench.chain.chain.mempool
    if has_htlc:
        await road.forward(SECRET)
    ours = published(road.channel(road.bob), road.bench.record(road.bob).keys)
    mempool.min_sat_per_kvb = 8_000
    try:
        with pytest.raises(BitcoindRpcError, match="min fee not met"):
            await road.bench.chain.client("").send_raw_transaction(ours)
        await close(road.bench, road.bob)
        await road.bench.until(lambda: txid_of(ours) in mempool)
        assert child_of(road, ours)
    finally:
        mempool.min_sat_per_kvb = 0
