"""Failover between bitcoinds, on virtual time: which is used, and what a lagging or lying one can do."""

import asyncio
import functools
import inspect
from contextlib import suppress

import pytest
from backend_bench import BenchRuntime
from several_bitcoinds import NOW_S, FaultyServer, failing

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.keys import address_of
from lnsim.chain.rpc.protocol import call
from lnsim.stages.world.loop import run
from node.backend.chain.bitcoind import monitor
from node.backend.chain.bitcoind.bitcoinds import Bitcoinds
from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    BlockId,
    BroadcastDisputed,
    ChainUnavailable,
)
from node.backend.chain.bitcoind.source import ANSWER_S
from node.backend.chain.watch.block_follower import BlockFollower, DisconnectedBlock
from node.bitcoin.block import parse_block, parse_transaction, serialize_transaction
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxIn, TxOut
from node.chain import failover
from node.config.model import BackendConfig

TICK_S = 0.05
ANYONES = p2wsh(b"\x51")
BLOCKS = 102
COIN_SAT = 1_000_000


@functools.cache
def mined():
    """A chain whose last block pays three outputs that anyone can spend."""
    node = EmbeddedBitcoind(lambda: NOW_S, blocks=BLOCKS - 2)
    node.mine()
    for _ in range(3):
        call(node.session(), "sendtoaddress", [address_of(ANYONES), "0.01"])
    node.mine()
    blocks = [node.chain.block(each).raw for each in node.chain.ledger.active[1:]]
    coins = [outpoint for outpoint, coin in node.chain.ledger.coins.items() if coin.script == ANYONES]
    node.close()
    return blocks, coins


def spend(outpoint, sat=COIN_SAT, fee_sat=1_000):
    return serialize_transaction(
        2, [TxIn(*outpoint, 0, witness=(b"\x51",))], [TxOut(sat - fee_sat, ANYONES)], 0
    )


class Pair:
    """Two bitcoinds with the same blocks, their client, and a follower that records its steps."""

    def __init__(self):
        self.first, self.second = FaultyServer("first"), FaultyServer("second")
        blocks, self.coins = mined()
        for raw in blocks:
            self.first.chain.submit_block(raw)
        self.second.follow(self.first.chain)
        self.follower, self.client, self.undone = None, None, []

    async def start(self, followed=()):
        if self.client is not None:
            self.client.stop()
        self.runtime = BenchRuntime()
        self.client = Bitcoinds(self.runtime, BackendConfig(), [self.first.server(), self.second.server()])
        await self.client.start(followed)
        tip = self.follower.tip if self.follower else BlockId(BLOCKS, self.first.chain.ledger.active[BLOCKS])
        self.follower = BlockFollower(self.client, tip)

    async def follow(self):
        with suppress(ChainUnavailable):
            self.undone += [
                each async for each in self.follower.advance() if isinstance(each, DisconnectedBlock)
            ]

    async def until(self, condition, within_s=60.0):
        """Returns how long it took."""
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        async with asyncio.timeout(within_s):
            while not condition():
                await self.follow()
                await asyncio.sleep(TICK_S if loop.time() < start_s + 1 else 10 * TICK_S)
        return loop.time() - start_s

    async def passing(self, span_s):
        end_s = asyncio.get_running_loop().time() + span_s
        await self.until(lambda: asyncio.get_running_loop().time() >= end_s, 2 * span_s + 60)

    async def reach(self, server, within_s=60.0):
        return await self.until(lambda: self.follower.tip.hash == server.chain.tip.hash, within_s)

    async def fail_over(self):
        self.first.is_dead = True
        await self.until(lambda: self.in_use == ["second"])

    @property
    def standings(self):
        return [each.standing for each in self.client.statuses]

    @property
    def in_use(self):
        return [each.url for each in self.client.statuses if each.is_in_use]

    @property
    def alarming(self):
        return [each.url for each in self.client.statuses if each.is_alarming]


def virtual(test):
    """Runs the test on virtual time; its first argument is a started Pair."""

    def wrapper(**arguments):
        async def main():
            await pair.start()
            await test(pair, **arguments)
            assert not pair.runtime.failures
            pair.client.stop()

        pair = Pair()
        try:
            run(main())
        finally:
            pair.first.node.close()
            pair.second.node.close()

    signature = inspect.signature(test)
    wrapper.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    return wrapper


@virtual
async def test_the_first_is_used_and_a_block_that_reaches_the_second_first_causes_no_switch(pair):
    pair.second.node.mine()
    await pair.passing(monitor.GRACE_S / 2)
    pair.first.follow(pair.second.chain)
    await pair.reach(pair.first)
    await pair.passing(5)
    assert (pair.in_use, pair.standings, pair.alarming) == (["first"], ["synced", "synced"], [])
    assert pair.client.switches == 0
    assert "getblock" not in pair.second.calls


@pytest.mark.parametrize(("fault", "within_s"), [("dead", 1.0), ("*", ANSWER_S + 1.5), ("getblock", 12.0)])
@virtual
async def test_one_that_dies_or_hangs_is_replaced_within_seconds_and_takes_over_again(pair, fault, within_s):
    switches = []
    pair.client.on_switch = lambda: switches.append(pair.in_use)
    pair.first.is_dead, pair.first.hangs = fault == "dead", {fault}
    pair.second.node.mine()
    pair.first.follow(pair.second.chain)
    await pair.reach(pair.second, within_s + monitor.GRACE_S)
    assert (pair.in_use, pair.client.is_trusted) == (["second"], False)
    pair.first.is_dead, pair.first.hangs = False, set()
    await pair.until(lambda: pair.standings == ["synced", "synced"])
    assert await pair.until(lambda: pair.in_use == ["first"]) > failover.FAIL_BACK_S - 2
    assert (switches, pair.undone, pair.alarming) == ([["second"], ["first"]], [], [])


@virtual
async def test_zmq_notices_come_from_the_one_in_use_alone(pair):
    async def next_transaction():
        while (hint := await pair.client.next()) is None:
            pass
        return hint

    unheard, heard, later = map(spend, pair.coins)
    pair.second.chain.submit(unheard)
    await pair.passing(1)
    pair.first.chain.submit(heard)
    assert await next_transaction() == heard
    await pair.fail_over()
    assert pair.alarming == ["first"]
    pair.second.chain.submit(later)
    assert await next_transaction() == later


@virtual
async def test_a_lagging_one_is_waited_for_and_causes_no_reorg_but_gets_broadcasts(pair):
    pair.first.node.mine(3)
    await pair.reach(pair.first)
    assert (pair.standings, pair.alarming) == (["synced", "behind"], ["second"])
    pair.first.is_dead = True
    await pair.passing(20)
    with pytest.raises(ChainUnavailable):
        await pair.client.unspent(pair.coins)
    assert await pair.client.send_raw_transaction(spend(pair.coins[0])) in pair.second.chain.mempool

    await pair.start([BlockId(BLOCKS, pair.first.chain.ledger.active[BLOCKS]), pair.follower.tip])
    await pair.passing(5)
    with pytest.raises(
        ChainUnavailable, match="second: it is at block 102, below blocks that the node has seen"
    ):
        await pair.client.state()
    pair.second.follow(pair.first.chain)
    pair.second.node.mine()
    await pair.reach(pair.second)
    assert not pair.undone


@virtual
async def test_one_block_behind_is_an_alarm_only_when_it_lasts(pair):
    pair.first.node.mine()
    await pair.reach(pair.first)
    assert await pair.until(lambda: pair.alarming == ["second"]) > failover.BEHIND_ALARM_S - 1


@virtual
async def test_the_most_work_is_followed_also_where_only_a_fallback_has_it(pair):
    pair.first.node.mine(2)
    await pair.reach(pair.first)
    pair.second.chain.mine(ANYONES, 2)
    await pair.until(lambda: pair.standings == ["synced", "forked"])
    assert (pair.alarming, pair.undone) == (["second"], [])
    pair.second.node.mine()
    await pair.reach(pair.second)
    assert (pair.standings, pair.in_use, len(pair.undone)) == (["forked", "synced"], ["second"], 2)


@virtual
async def test_a_reorg_is_followed_across_blocks_that_only_the_dead_one_had(pair):
    pair.first.node.mine()
    await pair.reach(pair.first)
    pair.first.is_dead = True
    pair.second.chain.mine(ANYONES, 2)
    await pair.reach(pair.second)
    assert [each.height for each in pair.undone] == [BLOCKS + 1]


@virtual
async def test_blocks_are_taken_back_only_when_all_that_had_them_have(pair):
    await pair.fail_over()
    tip = pair.second.chain.tip.hash
    pair.second.chain.invalidate(tip)
    await pair.passing(10)
    assert not pair.undone
    pair.first.is_dead = False
    pair.first.chain.invalidate(tip)
    await pair.reach(pair.first)
    assert len(pair.undone) == 1


@virtual
async def test_a_reindex_of_the_only_one_that_has_the_tip_is_no_reorg(pair):
    pair.first.node.mine(2)
    await pair.reach(pair.first)
    pair.first.lies["getblockchaininfo"] = lambda info: info | {"headers": BLOCKS + 2}
    pair.first.chain.invalidate(pair.first.chain.ledger.active[BLOCKS])
    await pair.passing(10)
    assert (pair.standings, pair.undone) == (["behind", "behind"], [])


@virtual
async def test_blocks_that_a_pruned_one_lacks_come_from_another(pair):
    old = pair.first.chain.ledger.at(5)
    pair.first.lies["getblock"] = failing(-1, "Block not available (pruned data)")
    pair.first.lies["getblockchaininfo"] = lambda info: info | {"pruned": True, "pruneheight": 50}
    assert await pair.client.block(old.hash) == old.raw
    assert await pair.client.block_txids(old.hash) == old.txids
    assert (await pair.client.state()).pruned_below is None
    pair.second.is_dead = True
    with pytest.raises(BitcoindRpcError, match="pruned"):
        await pair.client.block(old.hash)


def without_witness(raw, block_hash, verbosity):
    block = parse_block(bytes.fromhex(raw))
    tx = block.transactions[-1]
    bare = serialize_transaction(tx.version, [TxIn(*each.outpoint, 0) for each in tx.inputs], tx.outputs, 0)
    return raw.replace(tx.raw.hex(), bare.hex())


def without_transaction(raw, block_hash, verbosity):
    block = parse_block(bytes.fromhex(raw))
    return (block.header + b"\x01" + block.transactions[0].raw).hex()


def with_repeated_transaction(raw, block_hash, verbosity):
    block = parse_block(bytes.fromhex(raw))
    return (block.header + b"\x04" + b"".join(block.transactions[n].raw for n in (0, 1, 2, 2))).hex()


LIES = {
    "chainwork": ("getblockchaininfo", lambda info: info | {"chainwork": "f" * 64}, "chainwork"),
    "height": ("getblockchaininfo", lambda info: info | {"blocks": 500}, "no headers"),
    "shape": ("getblockchaininfo", lambda info: info | {"headers": "many"}, "malformed"),
    "no reply": ("getblockchaininfo", lambda _: [], "malformed"),
    "work": ("getblockheader", lambda raw, *_: raw[:144] + "ffff001d" + raw[152:], "proof of work"),
    "another block": ("getblock", lambda *_: mined()[0][3].hex(), "another hash"),
    "dropped": ("getblock", without_transaction, "merkle root"),
    "repeated": ("getblock", with_repeated_transaction, "merkle root"),
    "witness": ("getblock", without_witness, "witnesses"),
    "withheld": ("getblock", failing(-5, "Block not found"), "does not serve"),
}


@pytest.mark.parametrize("lie", LIES)
@virtual
async def test_a_longer_branch_that_is_not_proved_is_not_followed(pair, lie):
    method, pair.second.lies[LIES[lie][0]], why = LIES[lie]
    pair.first.node.mine()
    await pair.reach(pair.first)
    pair.second.chain.mine(ANYONES, 2, [spend(coin) for coin in pair.coins[:2]])
    await pair.until(lambda: pair.standings == ["synced", "faulty"])
    await pair.passing(failover.QUARANTINE_S + 5)
    assert why in pair.client.statuses[1].why
    assert (pair.in_use, pair.alarming, pair.undone) == (["first"], ["second"], [])
    del pair.second.lies[method]
    await pair.reach(pair.second)


@virtual
async def test_one_on_another_network_is_never_used(pair):
    pair.second.lies["getblockhash"] = lambda found, height: found if height else "11" * 32
    await pair.start()
    assert pair.client.statuses[1].why == "it is on another chain, and the node on regtest"
    pair.first.is_dead = True
    with pytest.raises(ChainUnavailable):
        await pair.client.send_raw_transaction(spend(pair.coins[0]))
    assert not pair.second.chain.mempool.entries


@virtual
async def test_the_first_overrules_the_chainwork_of_a_fallback_that_was_alone_at_the_start(pair):
    pair.first.is_dead = True
    pair.second.lies["getblockchaininfo"] = lambda info: info | {"chainwork": "f" * 60}
    await pair.start()
    assert pair.in_use == ["second"]
    pair.first.is_dead = False
    await pair.until(lambda: pair.standings == ["synced", "faulty"])
    assert (pair.in_use, pair.undone) == (["first"], [])


@virtual
async def test_a_fallback_alone_at_the_start_must_continue_the_stored_chain(pair):
    pair.first.node.mine()
    pair.second.chain.mine(ANYONES, 5)
    pair.first.is_dead = True
    await pair.start([BlockId(BLOCKS + 1, pair.first.chain.tip.hash)])
    assert (pair.standings, pair.in_use) == (["away", "forked"], [])


@virtual
async def test_old_headers_are_forgotten(pair, monkeypatch):
    monkeypatch.setattr(monitor, "KEPT_HEADERS", 10)
    for _ in range(2):
        pair.first.node.mine(15)
        await pair.reach(pair.first)
    assert len(pair.client._monitor.headers.by_hash) <= 30
    assert await pair.client.block_hashes([1, BLOCKS + 30, BLOCKS + 31]) == [
        *(pair.first.chain.ledger.active[height] for height in (1, BLOCKS + 30)),
        None,
    ]
    await pair.passing(2)
    assert pair.standings == ["synced", "behind"]
    pair.second.follow(pair.first.chain)
    await pair.until(lambda: pair.standings == ["synced", "synced"])


@virtual
async def test_a_fallbacks_fee_estimates_are_bounded_until_blocks_bear_them_out(pair):
    pair.first.chain.fee_estimates = {1: 20_000}
    pair.second.chain.fee_estimates = {1: 800_000}
    assert await pair.client.fee_estimate(2) == 5_000
    await pair.fail_over()
    assert await pair.client.fee_estimate(2) == 20_000
    assert pair.client.statuses[1].has_doubted_fees
    pair.second.lies["getmempoolinfo"] = lambda info: info | {"mempoolminfee": 5, "minrelaytxfee": 5}
    assert await pair.client.mempool_floor() == 20_000
    pair.second.chain.mine(ANYONES, 1, [spend(pair.coins[0], fee_sat=70_000)])
    await pair.reach(pair.second)
    assert await pair.client.fee_estimate(2) == 200_000
    assert not pair.client.statuses[1].has_doubted_fees
    pair.second.chain.fee_estimates = {1: 1_000}
    assert await pair.client.fee_estimate(2) == 1_250


@pytest.mark.parametrize(
    ("method", "lie", "question"),
    [
        (
            "getrawtransaction",
            lambda *_: spend((bytes(32), 1)).hex(),
            lambda client: client.raw_transaction(bytes(32)),
        ),
        ("gettxspendingprevout", lambda *_: [], lambda client: client.mempool_spenders([(bytes(32), 0)])),
        ("getmempoolentry", lambda *_: {"fees": None}, lambda client: client.mempool_entry(bytes(32))),
    ],
)
@virtual
async def test_an_answer_that_cannot_be_true_reaches_no_caller(pair, method, lie, question):
    await pair.fail_over()
    pair.second.lies[method] = lie
    with pytest.raises(ChainUnavailable):
        await question(pair.client)
    assert pair.standings == ["away", "faulty"]


@virtual
async def test_a_rescan_gets_no_old_block_that_is_not_an_ancestor_of_the_tip(pair, monkeypatch):
    monkeypatch.setattr(monitor, "FIRST_HEADERS", 10)
    await pair.start()
    await pair.fail_over()
    active = pair.second.chain.ledger.active
    assert await pair.client.proved_block_hashes([BLOCKS, 60, 91]) == [active[n] for n in (BLOCKS, 60, 91)]
    pair.second.lies["getblockhash"] = lambda found, height: active[5][::-1].hex() if height == 40 else found
    with pytest.raises(ChainUnavailable, match="block 40 is no ancestor"):
        await pair.client.proved_block_hashes([0, 40])


@virtual
async def test_only_the_first_ones_block_filters_count(pair):
    assert await pair.client.blocks_matching([ANYONES], 1, BLOCKS) is None
    pair.first.node.blockfilterindex = pair.second.node.blockfilterindex = True
    assert await pair.client.blocks_matching([b"\x51", ANYONES], 1, BLOCKS) == [BLOCKS]
    assert await pair.client.blocks_matching([ANYONES], BLOCKS, BLOCKS + 1) is None
    await pair.fail_over()
    assert await pair.client.blocks_matching([ANYONES], 1, BLOCKS) is None


@pytest.mark.parametrize(
    ("first", "second", "told"),
    [
        ("accepts", "accepts", None),
        ("accepts", "rejects", None),
        ("accepts", "hangs", None),
        ("hangs", "accepts", None),
        ("dead", "accepts", None),
        ("rejects", "rejects", BitcoindRpcError),
        ("rejects", "accepts", BroadcastDisputed),
        ("rejects", "hangs", BroadcastDisputed),
        ("hangs", "rejects", BroadcastDisputed),
        ("dead", "dead", ChainUnavailable),
    ],
)
@virtual
async def test_a_broadcast_is_rejected_only_if_nobody_can_have_taken_it(pair, first, second, told):
    ways = {pair.first: first, pair.second: second}
    for server, way in ways.items():
        server.is_dead, server.hangs = way == "dead", {"*"} if way == "hangs" else set()
        server.chain.mempool.min_sat_per_kvb = 100_000 if way == "rejects" else 0
    tx, error = spend(pair.coins[0]), None
    try:
        async with asyncio.timeout(ANSWER_S + 2 if first != "accepts" else TICK_S):
            await pair.client.send_raw_transaction(tx)
    except (BitcoindRpcError, ChainUnavailable) as raised:
        error = type(raised)
    assert error is told
    await asyncio.sleep(TICK_S)
    for server, way in ways.items():
        assert (parse_transaction(tx).txid in server.chain.mempool) == (way == "accepts")


@pytest.mark.parametrize("as_package", [True, False])
@virtual
async def test_a_fuller_mempool_gets_parent_and_child_as_a_package(pair, as_package):
    pair.second.chain.mempool.min_sat_per_kvb = 50_000
    parent = spend(pair.coins[0])
    child = spend((parse_transaction(parent).txid, 0), COIN_SAT - 1_000, 30_000)
    if as_package:
        await pair.client.submit_package([parent, child])
    else:
        await pair.client.send_raw_transaction(parent)
        await pair.client.send_raw_transaction(child, is_child=True)
    await pair.until(lambda: len(pair.second.chain.mempool.entries) == 2, 1)
    assert len(pair.first.chain.mempool.entries) == 2


@virtual
async def test_a_node_that_catches_up_reads_no_block_that_a_fallback_makes_up(pair, monkeypatch):
    monkeypatch.setattr(monitor, "FIRST_HEADERS", 2)
    pair.second.chain.mine(ANYONES, 1, [spend(pair.coins[0])])
    forged = pair.second.chain.tip.hash
    pair.first.node.mine(5)
    pair.second.follow(pair.first.chain)
    await pair.start([pair.follower.tip])
    pair.first.is_dead = True
    await pair.client.state()
    assert pair.in_use == ["second"]
    pair.second.lies["getblockhash"] = lambda found, at: forged[::-1].hex() if at == BLOCKS + 1 else found
    with pytest.raises(ChainUnavailable):
        await anext(pair.follower.advance())
    assert (pair.follower.tip.height, pair.standings) == (BLOCKS, ["away", "faulty"])


@pytest.mark.parametrize("fault", ["rejects", "lags and rejects"])
@virtual
async def test_no_fallback_gets_what_bitcoinds_wallet_does_not_know(pair, fault):
    """Its inputs would look unspent and `transactions` would not list it, so that a retry pays twice."""
    if fault == "lags and rejects":
        pair.second.node.mine()
        await pair.reach(pair.second)
    pair.first.chain.mempool.min_sat_per_kvb = 100_000
    with pytest.raises(BitcoindRpcError):
        await pair.client.bitcoind_wallet.send(spend(pair.coins[0]))
    await pair.passing(2)
    assert not pair.second.chain.mempool.entries
    name = await pair.client.bitcoind_wallet.send(spend(pair.coins[0], fee_sat=50_000))
    await pair.until(lambda: name in pair.second.chain.mempool, 1)


@virtual
async def test_a_reply_that_is_nested_too_deeply_is_a_fault_of_its_sender(pair):
    async def post(*_):
        return 200, b'{"id":0,"result":' + b"[" * 100_000

    pair.second.post = post
    await pair.passing(2)
    assert pair.standings == ["synced", "faulty"]
