"""The chain watcher when bitcoind fails: a bad block, call or reindex delays only what depends on it."""

import asyncio

import pytest
from core_double import CoreDouble
from watched_chain import START_S, Watch, funded, tip_of

from lnsim.chain.embedded import EmbeddedBitcoind
from node.backend.chain.bitcoind.chain_client import BitcoindRpcError
from node.backend.chain.watch.recent_blocks import ProcessedBlocks
from node.backend.chain.watch.rescan import MAX_SKIPPED, WATCHES_AT_ONCE
from node.backend.chain.watch.watches import (
    NewTip,
    OutpointSpent,
    RegisterWatches,
    RemoveWatch,
    SpendWatch,
    Watches,
    step,
)
from node.bitcoin.block import parse_transaction


@pytest.fixture
def node():
    node = EmbeddedBitcoind(lambda: START_S)
    yield node
    node.close()


def pruned(_raw):
    raise BitcoindRpcError(-1, "Block not available (pruned data)")


FAULTS = {"pruned": pruned, "unknown": lambda _: None, "damaged": lambda raw: raw[:-1]}


class Holes:
    """The chain's client, which does not serve the blocks at `heights`."""

    def __init__(self, node, heights, fault=pruned):
        self._node, self._client, self._fault = node, node.client(""), fault
        self.heights, self.read = set(heights), []

    def __getattr__(self, name):
        return getattr(self._client, name)

    async def block(self, block_hash):
        height, raw = self._node.chain.ledger.active.index(block_hash), await self._client.block(block_hash)
        self.read.append(height)
        return self._fault(raw) if height in self.heights else raw


async def spend(node):
    """The outpoint that a new transaction in the mempool spends."""
    _, made = await funded(node)
    return parse_transaction(made.tx).inputs[0].outpoint


async def spends_in_blocks(node, count):
    outpoints = {}
    for _ in range(count):
        outpoints[node.chain.height + 1] = await spend(node)
        node.mine()
    return outpoints


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("is_past", [True, False])
async def test_an_unreadable_block_holds_up_only_the_watch_that_needs_it(node, fault, is_past):
    before = tip_of(node)
    outpoints = await spends_in_blocks(node, 3)
    client = Holes(node, {112}, FAULTS[fault])
    watch = Watch(node, start=None if is_past else before, client=client)
    for height, outpoint in outpoints.items():
        watch.watcher.watch_spent(height, *outpoint, since_height=111)
    assert {(news.key, news.height) for news in [await watch.next(), await watch.next()]} == {
        (111, 111),
        (113, 113),
    }
    assert (await watch.next(ProcessedBlocks)).read_height == (110 if is_past else 111), (
        "a restart looks there again"
    )
    assert (watch.watcher.failure, watch.watcher.unread.keys) == (None, {112})
    assert watch.watcher.is_spent_unseen(112)

    client.heights.clear()
    assert (await watch.next()).height == 112
    assert (await watch.next(ProcessedBlocks)).read_height == 113
    assert (watch.watcher.unread, watch.watcher.is_spent_unseen(112)) == (None, False)


async def test_without_a_trusted_utxo_set_an_output_may_be_spent_until_the_search_ends(node):
    ((height, outpoint),) = (await spends_in_blocks(node, 1)).items()
    client = Holes(node, {height})
    client.is_trusted = False
    watch = Watch(node, client=client)
    watch.watcher.watch_spent("funding", *outpoint, since_height=height)
    await watch.next(ProcessedBlocks)
    assert watch.watcher.is_spent_unseen("funding")


async def test_a_pruned_range_is_not_walked_to_its_end(node):
    ((height, outpoint),) = (await spends_in_blocks(node, 1)).items()
    node.mine(3 * MAX_SKIPPED)
    client = Holes(node, range(node.chain.height - 2))
    watch = Watch(node, client=client)
    watch.watcher.watch_spent("old", *outpoint, since_height=0)
    await watch.next(ProcessedBlocks)
    assert len(set(client.read)) == 3 + MAX_SKIPPED + 1
    unread = watch.watcher.unread
    assert (unread.lowest_height, unread.highest_height) == (0, node.chain.height - 3)
    client.heights.clear()
    assert (await watch.next()).height == height


async def test_the_mempool_is_watched_while_the_last_block_is_unreadable(node):
    watch = Watch(node, client=Holes(node, {111}))
    node.mine()
    watch.watcher.watch_spent("coin", *await spend(node), since_height=111)
    assert (await watch.next()).key == "coin"
    assert "block 111" in watch.watcher.failure


async def test_a_transaction_that_is_not_served_hides_no_other(node):
    first, second = await spend(node), await spend(node)
    client = Holes(node, ())
    (bad,), serve = await client.mempool_spenders([first]), client.raw_transaction

    async def raw_transaction(txid):
        return pruned(None) if txid == bad else await serve(txid)

    client.raw_transaction = raw_transaction
    watch = Watch(node, client=client)
    for outpoint in (first, second):
        watch.watcher.watch_spent(outpoint, *outpoint, since_height=111)
    assert (await watch.next()).key == second
    await watch.next(ProcessedBlocks)
    assert watch.watcher.mempool_failure
    bad = None
    assert (await watch.next()).key == first


async def test_a_bitcoind_that_reindexes_is_no_reorg(node):
    old = node.mine(10)
    core = CoreDouble(node)
    watch = Watch(node, client=core.client())
    await watch.next(ProcessedBlocks)
    node.chain.invalidate(old[0])
    core.says(headers=120)
    news = asyncio.ensure_future(watch.next(NewTip | OutpointSpent))
    watch.watcher.watch_gone("public", bytes(32), 0)
    while watch.watcher.failure is None:
        await asyncio.wait((news,), timeout=0.002)
        assert not news.done()
    assert (watch.watcher.lag.behind, watch.watcher.lag.unread) == (10, 0)
    watch.watcher.forget("public")
    node.chain.reconsider(old[0])
    node.mine()
    assert (await news).height == 121


async def test_a_bitcoind_that_is_behind_us_does_not_hide_a_spend(node):
    """As after a failover between two calls."""
    ((height, outpoint),) = (await spends_in_blocks(node, 1)).items()
    client, block = node.client(""), tip_of(node).hash
    unspent = client.unspent

    async def lagging_unspent(outpoints):
        node.chain.invalidate(block)
        client.unspent = unspent
        asyncio.get_running_loop().call_soon(node.chain.reconsider, block)
        return await unspent(outpoints)

    client.unspent = lagging_unspent
    watch = Watch(node, client=client)
    watch.watcher.watch_spent("close", *outpoint, since_height=height, mempool=False)
    assert isinstance(await watch.next(OutpointSpent | ProcessedBlocks), OutpointSpent)


@pytest.mark.parametrize("has_state", [True, False])
async def test_lag_is_known_from_the_first_block_of_a_catch_up(node, has_state):
    core = CoreDouble(node)
    watch = Watch(node, client=core.client())
    node.mine(40)
    if not has_state:
        core.errors["getblockchaininfo"] = (-1, "injected")
    await watch.tip(111)
    assert watch.watcher.lag.unread == (39 if has_state else 31)
    await watch.tip(150)
    assert watch.watcher.lag.unread == 0


async def test_outputs_whose_spender_does_not_matter_cost_no_block(node):
    ((_, spent),) = (await spends_in_blocks(node, 1)).items()
    unspent = node.wallets.loaded[""].spendable()[0].outpoint
    client = Holes(node, ())
    watch = Watch(node, client=client)
    for number in range(WATCHES_AT_ONCE):
        watch.watcher.watch_gone(number, *unspent)
    watch.watcher.watch_gone("closed", *spent)
    assert await watch.next() == OutpointSpent("closed", b"", b"", 111)
    assert not client.read


async def test_an_output_that_was_gone_before_a_reorged_block_is_reported_again(node):
    ((_, spent),) = (await spends_in_blocks(node, 1)).items()
    node.mine(1)
    watch = Watch(node)
    watch.watcher.watch_gone("closed", *spent)
    assert await watch.next() == OutpointSpent("closed", b"", b"", 112)

    node.chain.invalidate(node.chain.tip.hash)
    node.mine(2)

    while not isinstance(news := await watch.next(), OutpointSpent):
        pass
    assert news == OutpointSpent("closed", b"", b"", 113)


def test_a_watch_is_added_and_forgotten_without_a_copy_of_the_others(node):
    watches = Watches(tip_of(node))
    tables = (watches.spends, watches.by_outpoint, watches.urgent)
    watches, _ = step(watches, RegisterWatches((SpendWatch("coin", (bytes(32), 0)),)))
    assert [len(table) for table in tables] == [1, 1, 1]
    step(watches, RemoveWatch("coin"))
    assert not any(tables)
